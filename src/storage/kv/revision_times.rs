//! The revisions of the history that may have been current at a wall-clock time.
//!
//! A binary search of the versions' times (`authorship`) gives the exact answer. Versions of an eventually consistent store or of
//! an older level have no time, but the time marks of the retention bound them. The answer is then exact if no key of interest
//! changed within those bounds.

use super::batch::Batch;
use super::clock_steps::{ClockStep, Reading, readings};
use super::view::KvSnapshot;
use super::{ChangeStep, HistoryError, SYSTEM};
use crate::storage::error::StorageError;
use crate::types::{KeyRange, Outcome, Revision};

/// Limits the search for changes. A step reads one change, or skips a batch of them.
const MAX_SEARCH_STEPS: usize = 256;
/// A bound on the drift of the log clock: half a second for each full restart, of which there may be one every 5 s.
const MS_PER_DRIFT_MS: u64 = 10;
/// The same for each term, because a node that crashes at its start restarts more often.
const DRIFT_PER_TERM_MS: u64 = 500;

/// The key of [`KvSnapshot::forked_at_ms`] in the system tree. The value is little-endian.
pub(in crate::storage) const FORKED_AT: &[u8] = b"forked-at";

impl Batch<'_> {
    pub(super) fn record_fork(&mut self, unix_ms: u64) -> Result<Outcome, StorageError> {
        self.txn.put(SYSTEM, FORKED_AT, &unix_ms.to_le_bytes()).map(|_| Outcome::None)
    }
}

impl KvSnapshot {
    /// Returns the wall-clock time at which the store was last found to have gone back to an older state.
    pub fn forked_at_ms(&self) -> Result<Option<u64>, StorageError> {
        let stored = self.snapshot.get(SYSTEM, FORKED_AT)?;
        Ok(stored.and_then(|bytes| Some(u64::from_le_bytes(*bytes.first_chunk()?))))
    }

    /// Returns the first and the last revision at which `range` may be as it was at `unix_ms`. The first is `None` if
    /// it may precede the history.
    pub fn revisions_at(
        &self,
        unix_ms: u64,
        range: &KeyRange,
    ) -> Result<(Option<Revision>, Revision), StorageError> {
        // Before a fork, clients may have seen states that only the backup has.
        if self.forked_at_ms()?.is_some_and(|forked_at_ms| unix_ms < forked_at_ms) {
            return Ok((None, self.revision()));
        }
        let (steps, mut first, mut last) = (self.clock_steps()?, Revision::MAX, 0);
        for reading in readings(&steps, unix_ms) {
            let (low, high) = self.revisions_of(reading, &steps)?;
            (first, last) = (first.min(low), last.max(high));
        }
        // A write that was too large for the history became its oldest revision without leaving a mark.
        if self.oldest_revision() > 1 && first <= self.oldest_revision() || last == 0 {
            return Ok((None, last));
        }
        let (first, last) = self.narrow(first.max(1), last, range)?;
        Ok((Some(first), last))
    }

    fn revisions_of(
        &self,
        reading: Reading,
        steps: &[ClockStep],
    ) -> Result<(Revision, Revision), StorageError> {
        let (earlier, later) = steps.split_at(reading.era);
        let start = earlier.last().map_or(0, |step| step.revision);
        let end = later.first().map_or(self.revision(), |step| step.revision);
        let end = self.last_revision_by(reading.ms, start, end)?;
        if end > start && self.time_of(end)?.is_some() {
            return Ok((end, end));
        }
        // The marks of an eventually consistent store follow the wall clock, so a step invalidates them.
        let is_eventual = self.replica()?.is_some();
        if !later.is_empty() && is_eventual {
            return Ok((start, end));
        }
        let shift =
            |ms: u64, step: &ClockStep| ms.saturating_add(step.to_ms).saturating_sub(step.from_ms);
        let ahead_ms = self.clock_ahead_ms()?;
        let log_ms = later.iter().fold(reading.ms, shift).saturating_add_signed(ahead_ms);
        let Some(age_ms) = self.clock_ms().checked_sub(log_ms) else { return Ok((end, end)) };
        // The part of the offset that no step explains arose at unknown times.
        let total_drift_ms =
            steps.iter().fold(log_ms, shift).saturating_add_signed(ahead_ms).abs_diff(log_ms);
        let later_terms = self.terms()?.count_since(self.marked_revisions_at(log_ms)?.0);
        let max_drift_ms = (age_ms / MS_PER_DRIFT_MS).max(later_terms * DRIFT_PER_TERM_MS);
        let drift_ms = if is_eventual { 0 } else { total_drift_ms.min(max_drift_ms) };
        let (first, _) = self.marked_revisions_at(log_ms.saturating_sub(drift_ms))?;
        let (_, last) = self.marked_revisions_at(log_ms + drift_ms)?;
        Ok((first.max(start).min(end), last.max(start).min(end)))
    }

    /// Returns the last revision from `first` to `last` that is not known to be later than `unix_ms`.
    fn last_revision_by(
        &self,
        unix_ms: u64,
        first: Revision,
        mut last: Revision,
    ) -> Result<Revision, StorageError> {
        let mut first = first.max(self.metadata.trimmed).min(last);
        while first < last {
            let middle = first + (last - first).div_ceil(2);
            if self.time_of(middle)?.is_some_and(|time_ms| time_ms > unix_ms) {
                last = middle - 1;
            } else {
                first = middle;
            }
        }
        Ok(last)
    }

    /// Returns the recorded time of a revision, if the history has its changes.
    fn time_of(&self, revision: Revision) -> Result<Option<u64>, StorageError> {
        let first = match self.changes(revision, false) {
            Ok(changes) => changes.expecting(1).next().transpose()?,
            Err(HistoryError::Storage(error)) => return Err(error),
            Err(_) => None,
        };
        Ok(first.filter(|it| it.revision == revision).and_then(|it| it.authorship.time_ms))
    }

    /// Moves both bounds inwards past the revisions that did not change `range`.
    fn narrow(
        &self,
        first: Revision,
        last: Revision,
        range: &KeyRange,
    ) -> Result<(Revision, Revision), StorageError> {
        let mut changes = match self.changes(first + 1, false) {
            Ok(changes) => changes,
            Err(HistoryError::Storage(error)) => return Err(error),
            Err(_) => return Ok((first, last)),
        };
        let mut changed: Option<(Revision, Revision)> = None;
        for _ in 0..MAX_SEARCH_STEPS {
            if changes.at().revision > last {
                return Ok(changed.unwrap_or((last, last)));
            }
            if let ChangeStep::Change(change) = changes.next_wanted(|key| range.contains(key))?
                && change.revision <= last
            {
                changed.get_or_insert((change.revision - 1, 0)).1 = change.revision;
            }
        }
        Ok((changed.map_or(first, |(before, _)| before), last))
    }
}
