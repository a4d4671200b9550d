//! The control of file compaction ([`crate::storage::store::compact`]), which affects neither readers nor outcomes.

use super::Kv;
use crate::storage::error::StorageError;
use crate::storage::store::compact::CompactProgress;

impl Kv {
    /// Returns whether a file compaction is worthwhile. [`Kv::compact_step`] performs it.
    pub fn wants_compaction(&self) -> bool {
        self.store.wants_compaction()
    }

    /// Returns whether the data has not shrunk, so that further writes may use the free pages again.
    pub fn can_compaction_wait(&self) -> bool {
        self.store.can_compaction_wait()
    }

    /// Returns whether the file is known to have a branch with a single child, which a file compaction repairs.
    pub fn needs_repair(&self) -> bool {
        self.store.needs_repair()
    }

    /// Returns whether a file compaction could shrink the file at all.
    pub fn can_compact(&self) -> bool {
        self.store.can_compact()
    }

    /// Sets whether compaction must avoid growing the file temporarily, for lack of disk space.
    pub fn confine_compaction(&mut self, is_confined: bool) {
        self.store.confine_compaction(is_confined);
    }

    /// Runs one step of a compaction. The caller begins the checkpoints that it needs with [`Kv::begin_checkpoint`], as usual.
    pub fn compact_step(&mut self) -> Result<CompactProgress, StorageError> {
        self.store.compact_step(self.store.compaction_step_pages())
    }

    /// Makes the next step begin a new compaction, which first waits until everything committed so far is durable.
    pub fn restart_compaction(&mut self) {
        self.store.restart_compaction();
    }
}
