//! The state of the log, apart from its entries.

use bytes::Bytes;

use super::record::Record;
use crate::types::LogId;

/// The bounds of the log, and the vote.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LogState {
    /// The last entry that was purged.
    pub purged: Option<LogId>,
    /// The last entry, or `purged` when there is none after it.
    pub last: Option<LogId>,
    /// The vote as it was last saved.
    pub vote: Option<Bytes>,
}

impl LogState {
    /// Returns the index of the next entry, or `None` if any index is allowed because the log is empty and was never
    /// purged.
    pub fn next_index(&self) -> Option<u64> {
        self.last.map(|last| last.index + 1)
    }

    /// Returns the last purged entry if it is later than the store's `applied` entry, which means that the entries in
    /// between are lost. The log is purged only up to a checkpoint, so either the store fell back to an older root (its
    /// newest meta page was corrupt), or the store or the log was replaced.
    pub fn gap_after(&self, applied: Option<LogId>) -> Option<LogId> {
        self.purged.filter(|purged| applied.is_none_or(|applied| applied.index < purged.index))
    }

    /// Applies `record`, which must be valid in the current state.
    pub(super) fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry(id) => self.last = Some(*id),
            Record::Vote(vote) => self.vote = Some(vote.clone()),
            Record::Truncate(last) => self.last = Some(*last),
            Record::Clear => self.last = None,
            Record::Purge(upto) => {
                self.purged = Some(*upto);
                if self.last.is_none_or(|last| last.index < upto.index) {
                    self.last = Some(*upto);
                }
            }
            Record::Mark => {}
        }
    }
}
