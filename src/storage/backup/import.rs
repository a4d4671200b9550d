//! Builds a store from the chunks of a snapshot.
//!
//! Each chunk is one commit to a store under construction ([`StagingStore`]). The result is compact, since keys arrive in
//! order.

use std::sync::Arc;

use bytes::{Buf, Bytes};

use super::resume::Resumption;
use super::revisions::first_revision;
use super::staging::StagingStore;
use super::{ImportError, Record, StreamValidator};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::TreeId;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::{KvMetadata, encode_log_id};
use crate::storage::kv::{self, AppliedState, Kv, KvSnapshot};
use crate::storage::migrate::formats::Formats;
use crate::storage::store::StoreOptions;
use crate::types::{ClusterId, LogId, Revision};

/// A snapshot import in progress. Dropping it aborts the import and removes its file, unless it is resumable.
pub struct Import {
    pub(super) staging: StagingStore,
    pub(super) validator: StreamValidator,
    pub(super) resumption: Option<Resumption>,
    /// Whether to skip the history and import only the current state.
    skips_history: bool,
}

impl Import {
    /// Returns whether the imported state is that of an eventually consistent store.
    pub fn is_eventual(&self) -> Result<bool, StorageError> {
        Ok(KvSnapshot::new(self.staging.store.snapshot()).replica()?.is_some())
    }

    /// Begins an import; `number` is part of the name of its temporary file.
    pub fn begin(kv: &Kv, number: u64) -> Result<Import, StorageError> {
        Import::new(kv.disk(), kv.options().clone(), number)
    }

    /// Begins an import without history, for a restore into a directory in which no [`Kv`] is open. Call
    /// [`Import::start_new_log`] after the last chunk.
    pub(super) fn for_restore(
        disk: &Arc<dyn Disk>,
        options: StoreOptions,
    ) -> Result<Import, StorageError> {
        let mut import = Import::new(disk, options, 0)?;
        import.skips_history = true;
        Ok(import)
    }

    pub(super) fn new(
        disk: &Arc<dyn Disk>,
        options: StoreOptions,
        number: u64,
    ) -> Result<Import, StorageError> {
        StagingStore::begin(disk, options, number).map(Import::of_store)
    }

    pub(super) fn of_store(staging: StagingStore) -> Import {
        Import {
            staging,
            validator: StreamValidator::default(),
            resumption: None,
            skips_history: false,
        }
    }

    /// Applies the next chunk.
    pub fn apply_chunk(&mut self, sequence: u64, chunk: Bytes) -> Result<(), ImportError> {
        if sequence != self.validator.sequence {
            return Err(ImportError::OutOfOrder {
                expected: self.validator.sequence,
                found: sequence,
            });
        }
        let mut txn = self.staging.store.begin();
        // The format decides the layout of the pages, and the metadata that names it comes last.
        txn.set_format(Formats::of_stream(self.validator.version).store);
        let (skips_history, resumption) = (self.skips_history, &mut self.resumption);
        self.validator.accept(&chunk, |record| {
            let Record { tree, key, head, body } = record;
            resumption.iter_mut().for_each(|it| it.note_record(tree, key));
            if is_omitted_by_planted_bug(tree)
                || skips_history && kv::is_history_entry(tree, key, head.chain(body))?
            {
                return Ok(());
            }
            txn.put_parts(tree, key, head, body).map(drop)
        })?;
        if let Some(metadata) = self.validator.metadata {
            KvMetadata::decode(&metadata).put(&mut txn);
        }
        if let Some(resumption) = &mut self.resumption {
            resumption.advance(&mut txn, &self.validator, chunk.len() as u64)?;
        }
        txn.commit()?;
        if !self.is_complete() {
            self.staging.checkpoint_if_needed()?;
        } else if self.resumption.is_some()
            && KvSnapshot::new(self.staging.store.snapshot()).entry_count()
                != self.validator.records
            && !TreeId::all().any(is_omitted_by_planted_bug)
        {
            return Err(ImportError::Damaged { sequence, what: "some records have arrived twice" });
        }
        Ok(())
    }

    /// Makes the imported state the start of a new log. Applied entries keep their effect but lose their log position,
    /// and `membership` is treated as the first entry of the new log. The revision jumps far ahead
    /// (`super::revisions`). Returns the new revision.
    pub(super) fn start_new_log(
        &mut self,
        origin: ClusterId,
        membership: &[u8],
        now_ms: u64,
    ) -> Result<Revision, StorageError> {
        let state = KvSnapshot::new(self.staging.store.snapshot());
        state.check()?;
        let taken_at_ms = state.clock_ms().saturating_sub_signed(state.clock_ahead_ms()?);
        drop(state);
        let mut txn = self.staging.store.begin();
        let mut metadata = KvMetadata::decode(txn.metadata());
        // The index is above all indexes in the state, and the term is below all future terms.
        let id = LogId { term: 0, index: metadata.applied.map_or(0, |last| last.index + 1) };
        metadata.applied = Some(id);
        metadata.revision = first_revision(&mut txn, metadata.revision, taken_at_ms, now_ms)?;
        metadata.trim_to(metadata.revision);
        metadata.change_bytes = 0;
        kv::SavedBytes::clear_history(&mut txn)?;
        txn.put(kv::SYSTEM, kv::MEMBERSHIP, &[&encode_log_id(id)[..], membership].concat())?;
        txn.delete(kv::SYSTEM, kv::incarnations::INCARNATIONS)?;
        txn.delete(kv::SYSTEM, kv::incarnations::RETIRED_NAMES)?;
        txn.delete(kv::SYSTEM, kv::terms::TERMS)?;
        txn.delete(kv::SYSTEM, kv::FORKED_AT)?;
        txn.delete(kv::SYSTEM, kv::MEMBER_QUOTAS)?;
        txn.delete(kv::SYSTEM, kv::PREDECESSORS)?;
        txn.delete(kv::SYSTEM, kv::RECOVERY_DECISION)?;
        kv::add_ancestor(&mut txn, origin)?;
        metadata.put(&mut txn);
        txn.commit()?;
        Ok(metadata.revision)
    }

    /// Records the clusters that the new one replaces. Call it after [`Import::start_new_log`].
    pub(super) fn set_predecessors(&mut self, encoded: &[u8]) -> Result<(), StorageError> {
        let mut txn = self.staging.store.begin();
        txn.put(kv::SYSTEM, kv::PREDECESSORS, encoded)?;
        txn.commit().map(drop)
    }

    /// Makes the imported state durable, and returns its last applied entry and membership.
    pub fn finish(&mut self) -> Result<AppliedState, ImportError> {
        self.staging.file.is_kept = false;
        if !self.is_complete() {
            return Err(ImportError::Unfinished);
        }
        let state = KvSnapshot::new(self.staging.store.snapshot());
        state.check()?;
        self.staging.checkpoint()?;
        Ok(state.applied_state()?)
    }

    /// Renames the imported store into place, in a directory that has no store.
    pub(super) fn move_into_place(self) -> Result<(), StorageError> {
        self.staging.move_into_place()
    }

    /// Replaces the current store with the imported one.
    pub fn install(self, kv: &mut Kv) -> Result<(), StorageError> {
        self.move_into_place()?;
        kv.reopen()
    }
}

/// Returns whether a planted bug omits this tree from the installed snapshot.
fn is_omitted_by_planted_bug(tree: TreeId) -> bool {
    planted(PlantedBug::SnapshotWithoutMembership) && tree == kv::SYSTEM
        || planted(PlantedBug::SessionsNotInSnapshot) && kv::is_session_tree(tree)
}
