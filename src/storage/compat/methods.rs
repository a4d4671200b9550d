//! Former names of released methods. Clippy reports a call from inside the workspace.
#![cfg_attr(clippy, deprecated = "call the method to which this one forwards")]

use std::io;
use std::io::{Read, Seek};
use std::sync::Arc;

use bytes::Bytes;

use crate::eventual::members::Members;
use crate::eventual::stamp::{Dot, HybridTimestamp, Stamp};
use crate::eventual::{GcHorizon, OriginHistory, Vector};
use crate::storage::Metadata;
use crate::storage::backup::file::{Backup, BackupError, BackupHeader, BackupReader};
use crate::storage::backup::{Export, Import, ImportError};
use crate::storage::bolt::read::{BoltError, BoltFile};
use crate::storage::disk::{Disk, MemDisk};
use crate::storage::error::StorageError;
use crate::storage::identity::Identity;
use crate::storage::kv::replica::{Limits, RangeChecksum, Replica, ScanChunk, VersionMeta};
use crate::storage::kv::{ChangeId, HistoryError, Kv, KvReader, KvSnapshot, Versions};
use crate::storage::log::{Log, LogError, LogState, LogWriter};
use crate::storage::reserve::Reserve;
use crate::storage::store::StoreOptions;
use crate::storage::store::compact::CompactionTrigger;
use crate::storage::store::root::Root;
use crate::storage::store::snapshot::Snapshot;
use crate::storage::store::txn::WriteTxn;
use crate::types::{Access, Key, LogId, Operation, Revision, RolePermissions, Token};

#[doc(hidden)]
impl Export {
    pub fn next_piece(&mut self) -> Result<Option<Vec<u8>>, StorageError> {
        self.next_chunk()
    }
}

#[doc(hidden)]
impl Backup {
    pub fn about(&self) -> &BackupHeader {
        self.header()
    }
}

#[doc(hidden)]
impl<R: Read> BackupReader<R> {
    pub fn about(&self) -> &BackupHeader {
        self.header()
    }

    pub fn each_piece(
        &mut self,
        on_chunk: impl FnMut(u64, Bytes) -> Result<(), ImportError>,
    ) -> Result<(), BackupError> {
        self.for_each_chunk(on_chunk)
    }
}

#[doc(hidden)]
impl Import {
    pub fn has_just_taken(&self, sequence: u64) -> bool {
        self.is_last_accepted(sequence)
    }

    pub fn take_piece(&mut self, sequence: u64, chunk: Bytes) -> Result<(), ImportError> {
        self.apply_chunk(sequence, chunk)
    }
}

#[doc(hidden)]
impl Members {
    pub fn write_in(&mut self, name: &str, address: &str, joined_ms: u64) -> bool {
        self.upsert(name, address, joined_ms)
    }

    pub fn place(&mut self, name: &str, replacement: impl FnOnce(&str) -> Option<String>) {
        self.replace_address(name, replacement)
    }

    pub fn strike_off(&mut self, name: &str) -> bool {
        self.mark_removed(name)
    }
}

#[doc(hidden)]
impl Stamp {
    pub fn over(previous: Option<&Stamp>, clock: HybridTimestamp, dot: Dot) -> Stamp {
        Stamp::for_write(previous, clock, dot)
    }

    pub fn tell_anew(&self, dot: Dot) -> Stamp {
        self.reissue(dot)
    }
}

#[doc(hidden)]
impl Token {
    pub fn counts_at(&self, now_ms: u64) -> bool {
        self.is_valid_at(now_ms)
    }
}

#[doc(hidden)]
impl Access {
    pub fn rights_of(&self, user: &str) -> Option<RolePermissions<'_>> {
        self.permissions_of(user)
    }
}

#[doc(hidden)]
impl Operation {
    pub fn is_of_clients(&self) -> bool {
        self.is_client_operation()
    }

    pub fn unjudged(self) -> Operation {
        self.without_authorization()
    }
}

#[doc(hidden)]
impl<F: Read + Seek> BoltFile<F> {
    pub fn check_sum(&mut self) -> Result<bool, BoltError> {
        self.verify_checksum()
    }
}

#[doc(hidden)]
impl MemDisk {
    pub fn outlive(&self) -> MemDisk {
        self.restart_process()
    }
}

#[doc(hidden)]
impl Identity {
    pub fn of_bytes(bytes: &[u8]) -> Option<Identity> {
        Self::from_bytes(bytes)
    }
}

#[doc(hidden)]
impl Kv {
    pub fn stand_in(disk: Arc<dyn Disk>, options: StoreOptions) -> Result<Kv, StorageError> {
        Self::placeholder(disk, options)
    }
}

#[doc(hidden)]
impl ChangeId {
    pub fn behind(revision: Revision) -> ChangeId {
        Self::after_revision(revision)
    }
}

#[doc(hidden)]
impl KvSnapshot {
    pub fn check_past(&self, change: ChangeId) -> Result<(), HistoryError> {
        self.check_history(change)
    }

    pub fn stamps_alone(&self) -> u64 {
        self.tombstone_stamp_count()
    }

    pub fn lives(&self) -> Result<Option<OriginHistory>, StorageError> {
        self.origin_history()
    }

    pub fn sums(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        max_count: usize,
    ) -> Result<Vec<RangeChecksum>, StorageError> {
        self.range_checksums(replica, after, max_count)
    }

    pub fn sum(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        to: &Option<Key>,
    ) -> Result<u128, StorageError> {
        self.range_checksum(replica, after, to)
    }

    pub fn held(&self, replica: &Replica, key: &Key) -> Result<Option<VersionMeta>, StorageError> {
        self.version_meta(replica, key)
    }

    pub fn beyond(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.uncovered_versions(replica, after, covered, limits)
    }

    pub fn heads_beyond(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.uncovered_versions_without_values(replica, after, covered, limits)
    }

    pub fn everything(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.all_versions(replica, after, covered, limits)
    }

    pub fn everything_between(
        &self,
        replica: &Replica,
        (after, to): (&Option<Key>, &Option<Key>),
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.all_versions_between(replica, (after, to), covered, limits)
    }

    pub fn forgotten(
        &self,
        horizon: &GcHorizon,
        max_count: usize,
    ) -> Result<Vec<Key>, StorageError> {
        self.purgeable_keys(horizon, max_count)
    }

    pub fn keeps_too_much(&self, now_ms: u64) -> Result<bool, StorageError> {
        self.needs_trimming(now_ms)
    }

    pub fn in_passing(&self) -> KvSnapshot {
        self.uncached()
    }

    /// Counts the records as release 0.1 did, tombstones included. `Kv::keys` counts only live keys.
    pub fn keys(&self) -> u64 {
        self.records_and_tombstones()
    }
}

#[doc(hidden)]
impl Replica {
    pub fn lists_from(&self, after: Revision) -> bool {
        self.has_local_writes_after(after)
    }
}

#[doc(hidden)]
impl VersionMeta {
    pub fn is_forgotten(&self, horizon: &GcHorizon) -> bool {
        self.is_purged(horizon)
    }
}

#[doc(hidden)]
impl Versions {
    pub fn is_cut(&self) -> bool {
        self.is_truncated()
    }
}

#[doc(hidden)]
impl KvReader {
    pub fn is_stand_in(&self) -> bool {
        self.is_placeholder()
    }

    pub fn snapshot_in_life(&self) -> (u64, KvSnapshot) {
        self.snapshot_with_generation()
    }
}

#[doc(hidden)]
impl Log {
    pub fn lags(&self) -> bool {
        self.is_backlogged()
    }

    pub fn damage(&self) -> Option<String> {
        self.last_corruption()
    }
}

#[doc(hidden)]
impl LogState {
    pub fn gap_behind(&self, applied: Option<LogId>) -> Option<LogId> {
        self.gap_after(applied)
    }
}

#[doc(hidden)]
impl LogWriter {
    pub fn work_ahead(&mut self) -> Result<(), LogError> {
        self.prepare_spare()
    }

    pub fn give_back_spares(&mut self) -> Result<(), LogError> {
        self.release_spares()
    }
}

#[doc(hidden)]
impl Reserve {
    pub fn give_back(&mut self) -> io::Result<bool> {
        self.release()
    }
}

#[doc(hidden)]
#[cfg(feature = "rocksdb")]
impl crate::storage::engine::Snapshot {
    pub fn in_passing(&self) -> Self {
        self.uncached()
    }
}

#[doc(hidden)]
impl CompactionTrigger {
    pub fn note_commit(&mut self, before: &Root) {
        self.record_commit(before)
    }

    pub fn note_checkpoint(&mut self, written_pages: u64, freed_pages: u64, free_pages: u64) {
        self.record_checkpoint(written_pages, freed_pages, free_pages)
    }
}

#[doc(hidden)]
impl Snapshot {
    pub fn in_passing(&self) -> Snapshot {
        self.uncached()
    }

    pub fn facts(&self) -> &Metadata {
        self.metadata()
    }
}

#[doc(hidden)]
impl<'a> WriteTxn<'a> {
    pub fn facts(&self) -> &Metadata {
        self.metadata()
    }

    pub fn set_facts(&mut self, metadata: Metadata) {
        self.set_metadata(metadata);
    }
}
