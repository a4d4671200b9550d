//! The proposer's record of how long its entries take to commit and to be applied.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tokio::time::Instant;

/// The commit latency is the least of this many samples.
const LATENCY_SAMPLES: usize = 4;

/// A longer commit is an outage, not a long link.
const MAX_COMMIT_LATENCY: Duration = Duration::from_secs(1);

/// The store counts as busy while a committed entry has waited this long to be applied.
const MAX_APPLY_DELAY: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct Progress {
    /// The commit times of the entries that are not applied yet, by turn.
    unapplied: BTreeMap<u64, Instant>,
    /// The turn of the last small entry that was proposed with no other uncommitted. Only such entries are samples, because the
    /// limit on the work in flight would otherwise grow with the load that it permits.
    sampled_turn: u64,
    commit_latencies: VecDeque<Duration>,
    /// The last time at which an entry was applied late.
    busy_until: Option<Instant>,
}

impl Progress {
    pub(crate) fn sample(&mut self, turn: u64) {
        self.sampled_turn = turn;
    }

    pub(crate) fn note_committed(&mut self, turn: u64, latency: Duration) {
        let earlier = self.unapplied.insert(turn, Instant::now());
        assert!(earlier.is_none(), "an entry commits only once");
        if turn == self.sampled_turn && latency <= MAX_COMMIT_LATENCY {
            self.commit_latencies.push_front(latency);
            self.commit_latencies.truncate(LATENCY_SAMPLES);
        }
    }

    /// Records that an entry was applied, or has failed.
    pub(crate) fn note_finished(&mut self, turn: u64) {
        if self.unapplied.remove(&turn).is_some_and(|at| at.elapsed() >= MAX_APPLY_DELAY) {
            self.busy_until = Some(Instant::now());
        }
    }

    /// Returns the time in which an entry commits if it waits for no other.
    pub(crate) fn commit_latency(&self) -> Duration {
        self.commit_latencies.iter().copied().min().unwrap_or_default()
    }

    pub(crate) fn was_store_busy_within(&self, time: Duration) -> bool {
        self.busy_until.is_some_and(|until| until.elapsed() < time)
    }

    pub(crate) fn is_store_busy(&self) -> bool {
        let oldest = self.unapplied.values().next();
        oldest.is_some_and(|committed_at| committed_at.elapsed() >= MAX_APPLY_DELAY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn latency_follows_the_link_but_not_the_queue() {
        let mut progress = Progress::default();
        progress.sample(1);
        (1..=9).for_each(|turn| progress.note_committed(turn, turn as u32 * 100 * MS));
        assert_eq!(progress.commit_latency(), 100 * MS);
        for turn in 10..14 {
            progress.sample(turn);
            progress.note_committed(turn, 150 * MS);
        }
        assert_eq!(progress.commit_latency(), 150 * MS);
    }
}
