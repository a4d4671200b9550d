//! The database: commits, and the checkpoints that make them durable.

use std::io;
use std::ops::Deref;
use std::sync::{Arc, RwLock};

use arc_swap::ArcSwap;
use rocksdb::{
    BlockBasedOptions, Cache, DB, DBCompressionType, ErrorKind, Options, WriteBatch, WriteOptions,
};

use super::ROOT;
use super::files::Home;
use super::snapshot::{Committed, Reader, Snapshot, State};
use super::txn::{Draft, WriteTxn};
use crate::storage::compression::DictionaryCache;
use crate::storage::disk::Disk;
use crate::storage::error::{LastCorruption, StorageError};
use crate::storage::migrate::formats::Formats;
use crate::storage::pages::meta::{META_BYTES, Meta, MetaError};
use crate::storage::pages::page::TxnId;
use crate::storage::store::compact::CompactProgress;
use crate::storage::store::root::Root;
use crate::storage::store::{StoreOptions, StoreStats};

/// The number and maximum size of RocksDB's info log files. Each start begins a new one.
const INFO_LOG_FILES: usize = 4;
const MAX_INFO_LOG_BYTES: usize = 1 << 20;

/// Read-locked while a database is being closed. `before_exit` takes the write lock and never releases it.
static CLOSING: RwLock<()> = RwLock::new(());

/// Waits for databases that are being closed, and blocks all later closes. Must be called before the process exits:
/// exiting destroys static objects that RocksDB needs to close a database, while other threads may still be running.
pub fn before_exit() {
    std::mem::forget(CLOSING.write());
}

/// An open RocksDB database, closed on drop.
pub struct Rocks(Option<DB>);

impl Deref for Rocks {
    type Target = DB;

    fn deref(&self) -> &DB {
        self.0.as_ref().expect("the database is taken only on drop")
    }
}

impl Drop for Rocks {
    fn drop(&mut self) {
        let _closing = CLOSING.read();
        self.0 = None;
    }
}

/// An open RocksDB directory.
pub struct Database {
    // Declared before `home`, so that it is closed before its directory can be removed.
    pub rocks: Rocks,
    pub damage: LastCorruption,
    pub dictionaries: DictionaryCache,
    home: Home,
}

impl Database {
    /// Returns the error for an entry that cannot be decoded, and records it.
    pub(crate) fn corruption_error(&self, expected: String, found: String) -> StorageError {
        let error =
            StorageError::Corrupt { file: self.home.location(), offset: 0, expected, found };
        self.damage.note(&error);
        error
    }

    /// Converts a RocksDB error, and records it if it indicates corruption.
    pub fn failed(&self, action: &'static str, error: rocksdb::Error) -> StorageError {
        let error = storage_error(self.home.location(), action, error);
        if error.is_corrupt() {
            self.damage.note(&error);
        }
        error
    }
}

/// Converts a RocksDB error into a corruption error or an I/O error.
pub fn storage_error(file: String, action: &'static str, error: rocksdb::Error) -> StorageError {
    match error.kind() {
        ErrorKind::Corruption => {
            let (expected, found) = ("valid RocksDB data".into(), error.into_string());
            StorageError::Corrupt { file, offset: 0, expected, found }
        }
        _ => StorageError::Io { file, action, offset: 0, source: io::Error::other(error) },
    }
}

/// The RocksDB counterpart of [`crate::storage::store::Store`], with the same methods.
pub struct Store {
    database: Arc<Database>,
    cache: Cache,
    committed: Arc<ArcSwap<State>>,
    pub(super) draft: Draft,
    durable_txn: TxnId,
    /// Bytes committed since the last checkpoint began. `in_flight_bytes` counts the bytes committed before that, until
    /// the checkpoint finishes.
    dirty_bytes: u64,
    in_flight_bytes: u64,
    /// Bytes of RocksDB's files after the last checkpoint.
    file_bytes: u64,
}

/// A checkpoint that is waiting to be written.
pub struct Checkpoint {
    database: Arc<Database>,
    txn: TxnId,
}

/// A written checkpoint, which must still be reported to the store.
pub struct CheckpointDone {
    txn: TxnId,
}

impl Checkpoint {
    /// Makes the state durable, along with any later commits. Blocks until the disk has finished.
    ///
    /// Every error is permanent, because RocksDB then rejects writes until it is reopened.
    pub fn write(self) -> Result<CheckpointDone, StorageError> {
        let Checkpoint { database, txn } = self;
        match database.rocks.flush() {
            Ok(()) => Ok(CheckpointDone { txn }),
            Err(error) => Err(StorageError::DurabilityUnknown {
                file: database.home.location(),
                action: "make a checkpoint durable",
                source: io::Error::other(error),
            }),
        }
    }
}

impl Store {
    /// Opens the store that the file `name` points to, or creates an empty one.
    pub fn open(
        disk: &Arc<dyn Disk>,
        name: &str,
        options: StoreOptions,
    ) -> Result<Store, StorageError> {
        let failed = |error| storage_error(disk.locate(name), "create its cache", error);
        let cache = Cache::new_lru_cache(options.cache_bytes).map_err(failed)?;
        let (home, rocks) = Home::open(disk, name, rocks_options(&cache))?;
        let rocks = Rocks(Some(rocks));
        let (damage, dictionaries) = Default::default();
        let database = Arc::new(Database { rocks, damage, dictionaries, home });
        let root = read_root(&database)?;
        let floors = std::array::from_fn(|tree| vec![tree as u8]);
        let state = Committed { database: Arc::clone(&database), root, floors };
        let committed = Arc::new(ArcSwap::from_pointee(State::pin(state)));
        let draft = Draft::new(Reader { committed: Arc::clone(&committed) }.snapshot());
        let mut store = Store {
            database,
            cache,
            committed,
            draft,
            durable_txn: root.txn,
            dirty_bytes: 0,
            in_flight_bytes: 0,
            file_bytes: 0,
        };
        store.update_file_bytes();
        Ok(store)
    }

    pub fn reader(&self) -> Reader {
        Reader { committed: Arc::clone(&self.committed) }
    }

    pub fn snapshot(&self) -> Snapshot {
        self.reader().snapshot()
    }

    /// Begins the next transaction; there is one at a time.
    pub fn begin(&mut self) -> WriteTxn<'_> {
        WriteTxn::new(self)
    }

    /// Commits `batch`, with the draft's root.
    pub(super) fn publish(&mut self, mut batch: WriteBatch) -> Result<TxnId, StorageError> {
        let root = self.draft.root;
        let meta = Meta { root, ..Meta::empty(0) };
        batch.put(ROOT, &meta.encode()[..META_BYTES]);
        let bytes = batch.size_in_bytes() as u64;
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let result = self.database.rocks.write_opt(batch, &options);
        result.map_err(|error| self.database.failed("commit", error))?;
        self.dirty_bytes += bytes;
        let floors = self.draft.floors.get_mut().clone();
        let state = Committed { database: Arc::clone(&self.database), root, floors };
        self.committed.store(Arc::new(State::pin(state)));
        self.draft.base = self.snapshot();
        Ok(root.txn)
    }

    pub fn stats(&self) -> StoreStats {
        let dirty_bytes = self.dirty_bytes();
        StoreStats {
            txn: self.draft.base.txn(),
            durable_txn: self.durable_txn,
            file_bytes: self.file_bytes + dirty_bytes,
            live_bytes: self.file_bytes + dirty_bytes,
            held_bytes: 0,
            free_bytes: 0,
            growth_bytes: dirty_bytes,
            dirty_bytes,
            cached_bytes: self.cache.get_usage() as u64 + dirty_bytes,
            pinned_roots: 0,
            oldest_pinned_txn: None,
        }
    }

    /// Returns an upper bound on the size of the next checkpoint; RocksDB may have flushed part of it already.
    pub fn dirty_bytes(&self) -> u64 {
        self.dirty_bytes + self.in_flight_bytes
    }

    /// Begins a checkpoint, or returns `None` if the current state is already durable. Its result must be passed to
    /// [`Store::finish_checkpoint`] before another one begins.
    pub fn begin_checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError> {
        let txn = self.draft.base.txn();
        if txn == self.durable_txn {
            return Ok(None);
        }
        self.in_flight_bytes += std::mem::take(&mut self.dirty_bytes);
        Ok(Some(Checkpoint { database: Arc::clone(&self.database), txn }))
    }

    pub fn finish_checkpoint(
        &mut self,
        result: Result<CheckpointDone, StorageError>,
    ) -> Result<TxnId, StorageError> {
        let CheckpointDone { txn } = result?;
        self.durable_txn = txn;
        self.in_flight_bytes = 0;
        self.update_file_bytes();
        Ok(txn)
    }

    fn update_file_bytes(&mut self) {
        let bytes = self.database.rocks.property_int_value("rocksdb.total-sst-files-size");
        self.file_bytes = bytes.ok().flatten().unwrap_or(self.file_bytes);
    }

    pub fn wants_compaction(&self) -> bool {
        false
    }

    pub(crate) fn needs_repair(&self) -> bool {
        false
    }

    /// Returns 0. Only the quota needs the size of a tree, and this engine has no quota.
    pub(crate) fn tree_bytes(&self, _: crate::storage::TreeId) -> u64 {
        0
    }

    pub fn can_compact(&self) -> bool {
        false
    }

    pub(crate) fn set_space_low(&mut self, _: bool) {}

    pub(crate) fn has_much_cached_history(&self) -> bool {
        false
    }

    /// Returns zero, because this engine does not read ahead.
    pub(crate) fn uncached_bytes(&self) -> u64 {
        0
    }

    pub(crate) fn slow_misses(&self) -> u64 {
        0
    }

    pub(crate) fn can_compaction_wait(&self) -> bool {
        true
    }

    pub(crate) fn compaction_step_pages(&self) -> u32 {
        0
    }

    /// Returns zero, because the reads of RocksDB are not known here.
    pub(crate) fn replay_read_time(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    pub fn confine_compaction(&mut self, _: bool) {}

    /// Does nothing: RocksDB keeps its cache.
    pub fn give_back_cold(&mut self) {}

    /// Does nothing: RocksDB has no totals.
    pub(crate) fn add_totals(&mut self, _: usize) -> Result<bool, StorageError> {
        Ok(false)
    }

    pub(crate) fn restart_compaction(&mut self) {}

    pub fn compact_step(&mut self, _: u32) -> Result<CompactProgress, StorageError> {
        Ok(CompactProgress::Done)
    }
}

fn rocks_options(cache: &Cache) -> Options {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(10.0, false);
    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    options.set_compression_type(DBCompressionType::Zstd);
    options.set_keep_log_file_num(INFO_LOG_FILES);
    options.set_max_log_file_size(MAX_INFO_LOG_BYTES);
    options
}

/// Reads the root of the last persisted batch.
fn read_root(database: &Database) -> Result<Root, StorageError> {
    let found =
        database.rocks.get(ROOT).map_err(|error| database.failed("read the root", error))?;
    let Some(bytes) = found else { return Ok(Root::EMPTY) };
    let file = database.home.location();
    match bytes.len() {
        META_BYTES => Meta::decode(&bytes),
        len => Err(MetaError::Damaged { found: format!("{len} bytes") }),
    }
    .map(|meta| meta.root)
    .map_err(|error| match error {
        MetaError::OtherVersion { found } => {
            StorageError::OtherVersion { file, found, supported: Formats::NEWEST.store }
        }
        error => {
            let (expected, found) = ("a root".into(), error.to_string());
            StorageError::Corrupt { file, offset: 0, expected, found }
        }
    })
}
