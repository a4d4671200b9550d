//! Staleness tracking: an upper bound on the age of a node's applied state.
//!
//! A follower periodically requests the read index (`check_in`). Once it has applied that index, its state includes
//! every write that was acknowledged before it *sent* the request. Until then it is older, however often the leader
//! makes contact, because installing a snapshot, a slow disk or log replay after a restart all take time.
//!
//! The commit index in a heartbeat gives no such bound: the heartbeat may have waited in a socket while this process was
//! suspended, or come from a leader that has already been replaced.
//!
//! A leader knows the commit index, but its followers may apply an entry and serve it before the leader does (`ApplyLag`).

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

/// A follower's record of leader contact and of how recent its applied state is.
#[derive(Default)]
pub struct Freshness {
    state: Mutex<State>,
    apply_lag: Arc<ApplyLag>,
}

/// The times at which the commit index advanced, from which follows how late the store is.
#[derive(Default)]
pub(crate) struct ApplyLag(Mutex<VecDeque<Commit>>);

struct Commit {
    at: Instant,
    /// The commit index plus one.
    end: u64,
}

impl ApplyLag {
    /// The number of commits whose times are kept. Older ones count as made at the time of the oldest.
    const MAX_COMMITS: usize = 1_024;

    pub(crate) fn note_commit(&self, end: u64, applied_end: u64) {
        let mut commits = self.waiting(applied_end);
        if commits.len() == Self::MAX_COMMITS {
            commits[1].at = commits[0].at;
            commits.pop_front();
        }
        commits.push_back(Commit { at: Instant::now(), end });
    }

    /// Returns how long the oldest committed entry that is not applied has been waiting.
    pub(crate) fn get(&self, applied_end: u64) -> Duration {
        self.waiting(applied_end).front().map_or(Duration::ZERO, |commit| commit.at.elapsed())
    }

    fn waiting(&self, applied_end: u64) -> MutexGuard<'_, VecDeque<Commit>> {
        let mut commits = self.0.lock();
        while commits.pop_front_if(|commit| commit.end <= applied_end).is_some() {}
        commits
    }
}

#[derive(Default)]
struct State {
    /// The time of the last leader contact.
    last_contact: Option<Instant>,
    /// The request time of a read index that is not yet known to be applied, and that index plus one.
    pending_commit: Option<(Instant, u64)>,
    /// The latest time at which everything that was committed by then is known to be applied on this node.
    fresh_at: Option<Instant>,
}

impl State {
    fn note_applied(&mut self, applied_end: u64) {
        if let Some((at, _)) = self.pending_commit.take_if(|(_, end)| *end <= applied_end) {
            self.fresh_at = Some(at);
        }
    }
}

impl Freshness {
    /// Records a message from the leader.
    pub(crate) fn note_message(&self) {
        self.state.lock().last_contact = Some(Instant::now());
    }

    /// Records that all entries committed before `at` are below `committed_end`. `applied_end` is the local applied
    /// index plus one.
    pub(crate) fn note_committed(&self, at: Instant, committed_end: u64, applied_end: u64) {
        let mut state = self.state.lock();
        state.note_applied(applied_end);
        // Ignore newer indexes while one is pending. The age of a state that always lags slightly is then
        // overestimated, never underestimated.
        state.pending_commit.get_or_insert((at, committed_end));
        state.note_applied(applied_end);
    }

    /// Returns the time since the last leader contact.
    pub(crate) fn time_since_contact(&self) -> Option<Duration> {
        self.state.lock().last_contact.map(|at| at.elapsed())
    }

    /// Returns the maximum age of a state that has applied all entries below `applied_end`.
    pub fn age(&self, applied_end: u64) -> Option<Duration> {
        let mut state = self.state.lock();
        state.note_applied(applied_end);
        state.fresh_at.map(|at| at.elapsed())
    }

    /// Resets the state for a new incarnation.
    pub fn forget(&self) {
        *self.state.lock() = State::default();
        self.apply_lag.waiting(0).clear();
    }

    pub(crate) fn apply_lag(&self) -> &Arc<ApplyLag> {
        &self.apply_lag
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn apply_lag_is_never_underestimated() {
        let (lag, second) = (ApplyLag::default(), Duration::from_secs(1));
        for end in 1..=2_000 {
            lag.note_commit(end, 0);
            advance(second).await;
        }
        assert_eq!(lag.waiting(0).len(), ApplyLag::MAX_COMMITS);
        let lags = [0, 10, 1_990, 2_000].map(|applied_end| lag.get(applied_end).as_secs());
        assert_eq!(lags, [2_000, 2_000, 10, 0]);
    }

    #[tokio::test(start_paused = true)]
    async fn age_counts_from_the_last_fully_applied_commit_index() {
        let second = Duration::from_secs(1);
        let freshness = Freshness::default();
        assert_eq!((freshness.time_since_contact(), freshness.age(9)), (None, None));
        freshness.note_message();
        assert_eq!(freshness.time_since_contact(), Some(Duration::ZERO));
        assert_eq!(freshness.age(9), None, "the leader does not know the commit index");
        freshness.note_message();
        freshness.note_committed(Instant::now(), 10, 9);
        assert_eq!(freshness.age(9), None);
        advance(second).await;
        freshness.note_message();
        freshness.note_committed(Instant::now(), 20, 9);
        assert_eq!(
            freshness.age(10),
            Some(second),
            "the first commit index is applied, the second is not"
        );
        freshness.note_message();
        freshness.note_committed(Instant::now(), 20, 20);
        assert_eq!(freshness.age(20), Some(Duration::ZERO));
        advance(second).await;
        freshness.note_message();
        freshness.note_committed(Instant::now(), 30, 20);
        advance(second).await;
        assert_eq!(freshness.time_since_contact(), Some(second));
        assert_eq!(freshness.age(20), Some(2 * second));
        assert_eq!(freshness.age(30), Some(second));
        freshness.forget();
        assert_eq!((freshness.time_since_contact(), freshness.age(30)), (None, None));
    }
}
