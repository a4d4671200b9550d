//! The cluster's protocol level, as part of the replicated state.
//!
//! A log entry raises the level ([`crate::types::Operation::Raise`]), and nothing lowers it. The format versions of the
//! store's file, of snapshots and of backups rise with it. An older release thus rejects data that it would misread,
//! and can still read everything that was written at a level it supports. The store's format version rises in the
//! commit that raises the level, so the two agree in every checkpoint. Until the next checkpoint, only the log records
//! the new level.
//!
//! Raising the level also moves a store that was never written to from revision 0 to revision 1, without adding a
//! record. A new cluster sets its level in its first log entries (`actors::raft::members::bootstrap`), so its first
//! write has revision 2.

use super::batch::Batch;
use super::layout::KvMetadata;
use super::view::KvSnapshot;
use crate::storage::engine::WriteTxn;
use crate::storage::store::root::FIRST_FORMAT;
use crate::types::{FIRST_LEVEL, Level, Outcome, since};

impl KvSnapshot {
    /// Returns the cluster's protocol level.
    #[inline]
    pub fn level(&self) -> Level {
        self.metadata.level()
    }
}

impl KvMetadata {
    /// Writes the metadata to the root, with the format version of its protocol level.
    pub(in crate::storage) fn put(&self, txn: &mut WriteTxn<'_>) {
        txn.set_metadata(self.encode());
        txn.set_format(self.format());
    }

    pub(super) fn format(&self) -> u32 {
        FIRST_FORMAT + u32::from(self.raised)
    }
}

impl Batch<'_> {
    /// Raises the protocol level to `level`, if it is lower.
    pub(super) fn raise_level(&mut self, level: Level) -> Outcome {
        self.metadata.raised = self.metadata.raised.max(level.saturating_sub(FIRST_LEVEL));
        if self.metadata.level() >= since::STARTS_AT_REVISION_1 {
            self.metadata.revision = self.metadata.revision.max(1);
        }
        Outcome::None
    }
}
