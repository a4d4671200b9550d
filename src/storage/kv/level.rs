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

use super::Kv;
use super::batch::Batch;
use super::layout::KvMetadata;
use super::view::KvSnapshot;
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::storage::migrate::formats::Formats;
use crate::storage::migrate::{FIRST_LEVEL, Rules, encode_level};
use crate::types::{Level, Outcome};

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

    /// Returns the rules under which the next entry applies.
    #[inline]
    pub(super) fn rules(&self) -> &'static Rules {
        Rules::at(self.level())
    }

    pub(super) fn format(&self) -> u32 {
        Formats::at(self.level()).store
    }
}

impl Batch<'_> {
    /// Raises the protocol level to `level`, if it is lower.
    pub(super) fn raise_level(&mut self, level: Level) -> Result<Outcome, StorageError> {
        let had_shares = self.metadata.rules().limits_shares;
        self.metadata.raised = self.metadata.raised.max(encode_level(level));
        if self.metadata.rules().starts_at_revision_1 {
            self.metadata.revision = self.metadata.revision.max(1);
        }
        if self.metadata.rules().limits_shares && !had_shares {
            self.count_owned_leases()?;
        }
        Ok(Outcome::None)
    }
}

impl Kv {
    /// Returns whether the protocol level has risen since the last checkpoint.
    pub fn has_undurable_level(&self) -> bool {
        let durable = self.durable().map_or(FIRST_LEVEL, |state| state.level());
        self.reader().snapshot().level() > durable
    }
}
