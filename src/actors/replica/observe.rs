//! Metrics and warnings for operators: replication lag per member, the tombstone count, and clock skew.
//!
//! Replication does not depend on any of this, and clocks are never corrected. The only effect of skew is that a fast
//! clock wins conflicts.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

use super::Core;
use crate::actors::messages::replica::ObservedReplicas;
use crate::eventual::Vector;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::replica::Replica;

/// The maximum number of version vectors in the history. At the limit every second one is dropped, so a long lag is
/// measured less precisely.
const MAX_VECTORS: usize = 256;

/// The offset from the members' median clock above which a warning is logged.
const MAX_OFFSET_MS: u64 = 500;

/// The time for which the offset must persist before the warning, since a delayed message looks like a lagging clock.
const SKEW_WARNING_DELAY: Duration = Duration::from_secs(5);

/// The state kept between observations.
#[derive(Default)]
pub(crate) struct Observer {
    history: History,
    /// The members that have a lag metric.
    names: Vec<String>,
    skewed_since: Option<Instant>,
    has_warned: bool,
}

/// This node's recent version vectors with the time each was first seen, oldest first. Each vector covers the earlier
/// ones.
#[derive(Default)]
struct History(VecDeque<(Vector, Instant)>);

impl History {
    fn note(&mut self, own: &Vector) {
        match self.0.back() {
            Some((last, _)) if last == own => return,
            // A full resync starts from an empty vector.
            Some((last, _)) if !own.covers_all(last) => self.0.clear(),
            _ => {}
        }
        if self.0.len() == MAX_VECTORS {
            self.0 = self.0.drain(..).step_by(2).collect();
        }
        self.0.push_back((own.clone(), Instant::now()));
    }

    /// Returns the number of recorded vectors that `theirs` covers.
    fn covered_by(&self, theirs: &Vector) -> usize {
        self.0.partition_point(|(own, _)| theirs.covers_all(own))
    }

    /// Returns the age of the oldest change that a member with the vector `theirs` is missing.
    fn lag_of(&self, theirs: &Vector) -> Duration {
        self.0.get(self.covered_by(theirs)).map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    /// Drops the vectors that all members cover.
    fn trim<'a>(&mut self, all: impl Iterator<Item = &'a Vector>) {
        let covered = all.map(|theirs| self.covered_by(theirs)).min();
        self.0.drain(..covered.unwrap_or(self.0.len()));
    }
}

/// Returns how far this node's clock is ahead of the median of all clocks, given each other member's offset from this
/// node.
fn offset_ms(others: impl Iterator<Item = i64>) -> i64 {
    let mut all: Vec<i64> = others.chain([0]).collect();
    all.sort_unstable();
    all[(all.len() - 1) / 2].midpoint(all[all.len() / 2]).saturating_neg()
}

impl Core {
    pub(crate) fn observe(&self, observer: &mut Observer, state: &KvSnapshot, replica: &Replica) {
        let metrics = &self.env.metrics;
        metrics.replica_members.set(self.other_names(replica).count() as u64 + 1);
        metrics.replica_tombstones.set(state.tombstone_stamp_count());
        metrics.replica_origins.set(replica.standing.vector.origins() as u64);
        let lag_seconds = self.observe_lag(observer, replica);
        let offset_ms =
            offset_ms(self.peers.borrow().ready().map(|(_, peer)| peer.clock_ahead_ms()));
        self.observe_clock(observer, offset_ms);
        let clock_skew_ms = observer.has_warned.then_some(offset_ms);
        self.env.local.observed.store(ObservedReplicas { lag_seconds, clock_skew_ms }.into());
    }

    fn observe_lag(
        &self,
        Observer { history, names, .. }: &mut Observer,
        replica: &Replica,
    ) -> BTreeMap<String, u64> {
        let metrics = &self.env.metrics.peers;
        if !self.other_names(replica).eq(names.iter()) {
            *names = self.other_names(replica).cloned().collect();
            metrics.forget_replica_lag();
        }
        // A member that has sent no message since this node started may be missing everything.
        let (peers, empty) = (self.peers.borrow(), Vector::default());
        let vector_of = |name| peers.get(name).map_or(&empty, |peer| &peer.sync_state.vector);
        history.note(&replica.standing.vector);
        history.trim(names.iter().map(|name| vector_of(name)));
        let observed = names.iter().map(|name| {
            let lag = history.lag_of(vector_of(name));
            metrics.set_replica_lag(name, lag);
            (name.clone(), lag.as_secs())
        });
        observed.collect()
    }

    fn observe_clock(&self, observer: &mut Observer, offset_ms: i64) {
        let peers = self.peers.borrow();
        self.env.metrics.replica_clock_offset_ms.set(offset_ms);
        for (name, peer) in peers.ready() {
            self.env.metrics.peers.set_replica_clock_offset(name, peer.clock_ahead_ms());
        }
        if offset_ms.unsigned_abs() <= MAX_OFFSET_MS {
            observer.skewed_since = None;
            if std::mem::take(&mut observer.has_warned) {
                log::info!(
                    "clock skew resolved: this node's clock agrees with the other members again"
                );
            }
            return;
        }
        let is_persistent =
            observer.skewed_since.get_or_insert_with(Instant::now).elapsed() >= SKEW_WARNING_DELAY;
        if is_persistent && !std::mem::replace(&mut observer.has_warned, true) {
            let (direction, outcome) =
                if offset_ms > 0 { ("ahead of", "win") } else { ("behind", "lose") };
            log::warn!(
                "clock skew: this node's clock is {} ms {direction} the members' median, so its writes {outcome} \
                 conflicts; synchronize the clocks",
                offset_ms.unsigned_abs()
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::eventual::Origin;

    const SECOND: Duration = Duration::from_secs(1);

    fn up_to(revision: u64) -> Vector {
        [(Origin::new(1, 1), revision)].into_iter().collect()
    }

    /// Returns the history of a node that wrote once per second.
    async fn history_of(writes: u64) -> History {
        let mut history = History::default();
        for revision in 1..=writes {
            history.note(&up_to(revision));
            advance(SECOND).await;
        }
        history
    }

    #[tokio::test(start_paused = true)]
    async fn lag_is_the_age_of_the_oldest_missing_change() {
        let mut history = history_of(10).await;
        history.note(&up_to(10));
        let lags = |history: &History| [0, 7, 10].map(|has| history.lag_of(&up_to(has)).as_secs());
        assert_eq!(lags(&history), [10, 3, 0]);
        history.trim([up_to(7), up_to(10)].iter());
        assert_eq!((history.0.len(), lags(&history)), (3, [3, 3, 0]));
        history.note(&Vector::default());
        assert_eq!(lags(&history), [0, 0, 0], "a node in a full resync has nothing to replicate");
    }

    #[tokio::test(start_paused = true)]
    async fn long_lag_is_measured_in_bounded_memory() {
        let history = history_of(2_000).await;
        assert!(history.0.len() <= MAX_VECTORS);
        assert_eq!(history.lag_of(&up_to(0)), 2_000 * SECOND);
        assert_eq!(history.lag_of(&up_to(1_995)), 5 * SECOND);
    }

    #[test]
    fn offset_is_relative_to_the_median_clock() {
        let offset = |others: &[i64]| offset_ms(others.iter().copied());
        assert_eq!(offset(&[]), 0);
        assert_eq!(offset(&[-9_000, -9_002]), 9_000);
        assert_eq!(offset(&[9_000, -2]), 0);
        assert_eq!(offset(&[9_000]), -4_500, "with two clocks, the wrong one cannot be identified");
    }
}
