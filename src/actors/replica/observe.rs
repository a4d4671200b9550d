//! What operators are told: how far each member lags, how much waits to be forgotten, and whether this node's clock is off.
//!
//! Nothing depends on it. No clock is corrected either: one that is ahead wins conflicts, and that is all.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use super::Core;
use crate::eventual::Vector;
use crate::storage::kv::KvSnapshot;
use crate::storage::kv::replica::Replica;

/// Vectors that are remembered. Then every second one goes, so the lag of a member that is away for long is known less exactly.
const MAX_VECTORS: usize = 256;

/// A clock that is further from the members' median is warned about.
const MAX_OFFSET_MS: u64 = 500;

/// It has to be off for so long: a message that waited on its way looks like a clock that is behind.
const OFF_FOR: Duration = Duration::from_secs(5);

/// What is kept from one look to the next.
#[derive(Default)]
pub struct Observer {
    history: History,
    /// The members that the metrics name.
    names: Vec<String>,
    off_since: Option<Instant>,
    has_warned: bool,
}

/// What this node had, and since when; oldest first. Each vector covers those before it.
#[derive(Default)]
struct History(VecDeque<(Vector, Instant)>);

impl History {
    fn note(&mut self, own: &Vector) {
        match self.0.back() {
            Some((last, _)) if last == own => return,
            // A node that returns begins with an empty vector.
            Some((last, _)) if !own.covers_all(last) => self.0.clear(),
            _ => {}
        }
        if self.0.len() == MAX_VECTORS {
            self.0 = self.0.drain(..).step_by(2).collect();
        }
        self.0.push_back((own.clone(), Instant::now()));
    }

    /// How many of the vectors a member covers.
    fn covered_by(&self, theirs: &Vector) -> usize {
        self.0.partition_point(|(own, _)| theirs.covers_all(own))
    }

    /// For how long this node has had something that a member lacks.
    fn lag_of(&self, theirs: &Vector) -> Duration {
        self.0.get(self.covered_by(theirs)).map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    /// Forgets what all members have.
    fn trim<'a>(&mut self, all: impl Iterator<Item = &'a Vector>) {
        let covered = all.map(|theirs| self.covered_by(theirs)).min();
        self.0.drain(..covered.unwrap_or(self.0.len()));
    }
}

/// By how much this node's clock is ahead of the median of all, given by how much each other one is ahead of it.
fn offset_ms(others: impl Iterator<Item = i64>) -> i64 {
    let mut all: Vec<i64> = others.chain([0]).collect();
    all.sort_unstable();
    all[(all.len() - 1) / 2].midpoint(all[all.len() / 2]).saturating_neg()
}

impl Core {
    pub fn observe(&self, observer: &mut Observer, state: &KvSnapshot, replica: &Replica) {
        let metrics = &self.around.metrics;
        metrics.replica_members.set(self.other_names(replica).count() as u64 + 1);
        metrics.replica_tombstones.set(state.stamps_alone());
        metrics.replica_origins.set(replica.standing.vector.origins() as u64);
        self.observe_lag(observer, replica);
        self.observe_clock(observer);
    }

    fn observe_lag(&self, Observer { history, names, .. }: &mut Observer, replica: &Replica) {
        let metrics = &self.around.metrics.peers;
        if !self.other_names(replica).eq(names.iter()) {
            *names = self.other_names(replica).cloned().collect();
            metrics.forget_replica_lag();
        }
        // A member that was not heard since this node started may lack everything.
        let (peers, nothing) = (self.peers.borrow(), Vector::default());
        let vector_of = |name| peers.get(name).map_or(&nothing, |peer| &peer.standing.vector);
        history.note(&replica.standing.vector);
        history.trim(names.iter().map(|name| vector_of(name)));
        for name in names.iter() {
            metrics.set_replica_lag(name, history.lag_of(vector_of(name)));
        }
    }

    fn observe_clock(&self, observer: &mut Observer) {
        let peers = self.peers.borrow();
        let offset_ms = offset_ms(peers.ready().map(|(_, peer)| peer.clock_ahead_ms()));
        self.around.metrics.replica_clock_offset_ms.set(offset_ms);
        if offset_ms.unsigned_abs() <= MAX_OFFSET_MS {
            observer.off_since = None;
            if std::mem::take(&mut observer.has_warned) {
                log::info!("this node's clock agrees with the members' again");
            }
            return;
        }
        let is_off = observer.off_since.get_or_insert_with(Instant::now).elapsed() >= OFF_FOR;
        if is_off && !std::mem::replace(&mut observer.has_warned, true) {
            let (way, fate) = if offset_ms > 0 { ("ahead of", "win") } else { ("behind", "lose") };
            log::warn!(
                "this node's clock is {} ms {way} the members' median, so its writes {fate} conflicts: synchronize the clocks",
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

    /// Of a node that wrote once a second.
    async fn history_of(writes: u64) -> History {
        let mut history = History::default();
        for revision in 1..=writes {
            history.note(&up_to(revision));
            advance(SECOND).await;
        }
        history
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_lags_by_the_age_of_the_oldest_change_that_it_lacks() {
        let mut history = history_of(10).await;
        history.note(&up_to(10));
        let lags = |history: &History| [0, 7, 10].map(|has| history.lag_of(&up_to(has)).as_secs());
        assert_eq!(lags(&history), [10, 3, 0]);
        history.trim([up_to(7), up_to(10)].iter());
        assert_eq!((history.0.len(), lags(&history)), (3, [3, 3, 0]));
        history.note(&Vector::default());
        assert_eq!(lags(&history), [0, 0, 0], "a node that returns has nothing to give");
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_that_is_away_for_long_costs_bounded_memory_and_shows_all_of_its_lag() {
        let history = history_of(2_000).await;
        assert!(history.0.len() <= MAX_VECTORS);
        assert_eq!(history.lag_of(&up_to(0)), 2_000 * SECOND);
        assert_eq!(history.lag_of(&up_to(1_995)), 5 * SECOND);
    }

    #[test]
    fn only_the_clock_that_differs_from_most_is_off() {
        let offset = |others: &[i64]| offset_ms(others.iter().copied());
        assert_eq!(offset(&[]), 0);
        assert_eq!(offset(&[-9_000, -9_002]), 9_000);
        assert_eq!(offset(&[9_000, -2]), 0);
        assert_eq!(offset(&[9_000]), -4_500, "of two nobody knows which");
    }
}
