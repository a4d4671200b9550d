//! The rate at which entries are committed.
//!
//! A distant member of a busy cluster always appears to lag by the entries of one round trip, because its
//! acknowledgements are still in flight. The rate distinguishes that part of its lag from a real backlog.

use std::time::Duration;

use tokio::time::Instant;

/// The minimum time over which the rate is measured.
const MIN_PERIOD: Duration = Duration::from_millis(200);

#[derive(Default)]
pub(super) struct CommitRate {
    /// The start of the current period, and the commit index at that time.
    period_start: Option<(Instant, u64)>,
    entries_per_second: f64,
}

impl CommitRate {
    /// Records the current commit index.
    pub(super) fn observe(&mut self, commit_index: u64) {
        if let Some((at, earlier_index)) = self.period_start {
            if at.elapsed() < MIN_PERIOD {
                return;
            }
            let entries = commit_index.saturating_sub(earlier_index);
            self.entries_per_second = entries as f64 / at.elapsed().as_secs_f64();
        }
        self.period_start = Some((Instant::now(), commit_index));
    }

    /// Returns the number of entries that are committed within `time`.
    pub(super) fn entries_within(&self, time: Duration) -> u64 {
        (self.entries_per_second * time.as_secs_f64()) as u64
    }
}
