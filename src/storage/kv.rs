//! The replicated state machine, which applies committed log entries to the store.
//!
//! [`Kv::apply`] applies entries in log order in a copy-on-write commit (`commit`). The commit holds the data, the
//! revision, the sessions, the membership and the applied log id together, so a state on disk always records exactly
//! which entries it contains. Applying is deterministic: it uses no local clock and no randomness, and the same log
//! produces the same entries on every node, apart from the compression of values (`values`).
//!
//! Rules:
//! * Every command that writes takes one revision, however many keys it touches. A failed condition or a delete that
//!   matches no key takes none. Overdue keys that a command expires take a revision before it.
//! * A command with a request id is applied at most once (`sessions`).
//! * An entry at or below the applied index is skipped, because the log is replayed after a crash. The commands of one
//!   log entry arrive as entries with the same id and share one commit, so none of them is mistaken for a replay of the
//!   others.
//!
//! State becomes durable only at a checkpoint. Until then the log provides durability: an entry is acknowledged once a
//! quorum has logged it, and the log is kept until a checkpoint contains its effects.
//!
//! History is an undo log with one *change* per modified key (`history`). The replaced record is moved into the change,
//! so current values are stored once and history does not slow down reads of the current state. `historical_read` reads
//! earlier revisions, `changes` lists changes in order, `versions` lists the versions of one key, and `retention`
//! limits how much is kept.
//!
//! The *head* of a record or change is the part of its encoding that precedes the value. It stays in the B-tree leaf
//! even if the value is in overflow pages, so it is cheap to read.
//!
//! The other modules:
//! * `evaluate`, `lookup`: the evaluator of every write of keys, and its reads.
//! * `overdue`: the rule for keys whose TTL has run out.
//! * `model`: the reference model.
//! * `range_delete`, `usage`: deletion and measurement of whole ranges.
//! * `by_change`: records in the order of their last modification, for export as an etcd file.
//! * `deadlines`, `leases`: expiry of records, and of leases with their attached keys. Both expire through log entries,
//!   never by a node's own clock.
//! * `lease_clock`: the clock of leases, which stops during outages.
//! * `replica`: eventually consistent stores, in which each record carries version metadata (a stamp).
//! * `access`, `token_details`: users and permissions. `authorship`: the time and the user of each version.
//! * `quotas`, `member_quotas`, `holdings`: the limits on a prefix, on the store, and on a user's share of a table.
//! * `etcd`: cluster information for clients of etcd's API.
//! * `terms`: the start of each term, by which members compare their histories.
//! * `level`: the protocol level, which gates everything that an older release could not read.

mod access;
mod ancestors;
mod authorship;
mod batch;
pub(crate) mod by_change;
pub(super) mod change;
mod changes;
mod clock_offset;
pub mod clock_steps;
mod commit;
mod deadlines;
mod etcd;
mod evaluate;
mod file_compaction;
mod historical_read;
mod history;
mod holdings;
pub(crate) mod incarnations;
pub mod layout;
mod lease_clock;
mod leases;
mod level;
mod lookup;
mod member_attributes;
mod member_quotas;
// The API check reads the documentation, and the model is not part of the API.
#[cfg(any(test, all(feature = "model", not(doc))))]
pub mod model;
mod outcome;
mod overdue;
mod prefetch;
mod quotas;
mod range_delete;
pub mod replica;
mod retention;
mod revision_times;
mod sessions;
pub mod terms;
#[cfg(test)]
mod tests;
mod time_window;
mod token_details;
mod tombstones;
mod usage;
mod values;
mod versions;
mod view;
mod watch_backlog;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

pub(in crate::storage) use self::access::store_access;
pub(in crate::storage) use self::ancestors::{
    PREDECESSORS, RECOVERY_DECISION, REVISION_CEILING, add_ancestor,
};
pub use self::change::{ChangeId, ChangeKind};
pub use self::changes::{Change, ChangeStep, Changes};
pub(in crate::storage) use self::clock_offset::pause_log_clock;
use self::commit::AccessListener;
pub use self::historical_read::HistoryError;
pub(crate) use self::history::is_history_entry;
pub use self::layout::BadBytes;
pub(in crate::storage) use self::member_quotas::MEMBER_QUOTAS;
use self::quotas::Quotas;
pub(in crate::storage) use self::quotas::store_quota;
use self::replica::Replica;
use self::retention::Policy;
pub(in crate::storage) use self::revision_times::FORKED_AT;
pub use self::tombstones::TombstoneScan;
use self::tombstones::Tombstones;
pub use self::usage::{Measurement, Usage};
pub use self::values::{DataSize, Recompression};
pub(in crate::storage) use self::values::{SavedBytes, ValueEncoder};
pub use self::versions::{Version, Versions};
pub use self::view::{KvReader, KvSnapshot, Records};
use super::TreeId;
use super::disk::{Disk, MemDisk};
use super::engine::{Checkpoint, CheckpointDone, Store};
use super::error::StorageError;
use super::store::{StoreOptions, StoreStats};
use crate::types::{
    Access, AuthorizedOperation, Caller, Command, EtcdState, LeadershipId, LogId, NodeId,
    Operation, Retention, Revision,
};

/// The name of the store's file.
pub const FILE: &str = "conure.db";

/// The records, by key.
pub(crate) const KV: TreeId = super::store::root::RECORDS;
/// Internal state that does not fit into the metadata of the root, such as the membership and the access table.
pub(crate) const SYSTEM: TreeId = TreeId::new(1);
/// The change index, which holds history: each change with the record that it replaced, by revision. Trees 2 and 3
/// belong to `sessions`.
pub(crate) const CHANGES: TreeId = super::store::root::HISTORY;
/// The records and leases that expire, by deadline.
pub(crate) const DEADLINES: TreeId = TreeId::new(5);
pub(crate) const LEASES: TreeId = TreeId::new(6);
/// The keys attached to leases, by lease.
pub(crate) const LEASE_KEYS: TreeId = TreeId::new(7);

/// The display names of the trees.
pub const TREE_NAMES: [(TreeId, &str); 10] = [
    (KV, "records"),
    (SYSTEM, "system"),
    (sessions::SESSIONS, "sessions"),
    (sessions::AGES, "session-ages"),
    (CHANGES, "changes"),
    (DEADLINES, "deadlines"),
    (LEASES, "leases"),
    (LEASE_KEYS, "lease-keys"),
    (replica::STAMPS, "stamps"),
    (replica::REPLICA, "replica"),
];

/// Returns whether `tree` belongs to the session table, which deduplicates retried requests.
pub(crate) fn is_session_tree(tree: TreeId) -> bool {
    tree == sessions::SESSIONS || tree == sessions::AGES
}

/// Returns the display name of a tree, or `None` if the tree is unknown.
pub fn tree_name(id: TreeId) -> Option<&'static str> {
    TREE_NAMES.iter().find(|(tree, _)| *tree == id).map(|(_, name)| *name)
}

pub(crate) const MEMBERSHIP: &[u8] = b"membership";

/// A committed log entry, or one command of a log entry that holds several.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub id: LogId,
    pub payload: Payload,
}

/// The content of an [`Entry`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// The no-op entry that a new leader appends first.
    Blank,
    /// The same entry from [`crate::types::since::LEADERSHIP_IDS`] on.
    Opening(LeadershipId),
    /// A membership change. The store keeps the latest `entry` as opaque bytes, and interprets only the incarnations in
    /// `members`.
    Membership {
        entry: Bytes,
        members: Vec<NodeId>,
    },
    Command(Command),
    /// The command of an authenticated user, with the auth epoch under which it was authorized.
    Judged {
        epoch: u64,
        caller: Caller,
        command: Command,
    },
}

impl From<Command> for Payload {
    /// Unwraps an authorized operation into its own payload variant.
    fn from(command: Command) -> Payload {
        let Operation::Judged(authorized) = command.operation else {
            return Payload::Command(command);
        };
        let AuthorizedOperation { epoch, caller, operation } = Arc::unwrap_or_clone(authorized);
        Payload::Judged { epoch, caller, command: Command { operation, ..command } }
    }
}

/// The state machine's position in the Raft log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppliedState {
    pub last: Option<LogId>,
    /// The log id and the opaque bytes of the last membership entry.
    pub membership: Option<(LogId, Bytes)>,
}

/// The state machine. One writer; readers come from [`Kv::reader`].
pub struct Kv {
    disk: Arc<dyn Disk>,
    options: StoreOptions,
    /// The effective retention policy, and the retention that applies if none was ever set.
    policy: Policy,
    default_retention: Retention,
    store: Store,
    reader: KvReader,
    /// The pinned states of the last finished checkpoint and of the checkpoint in progress.
    durable_state: Option<KvSnapshot>,
    in_flight_state: Option<KvSnapshot>,
    tombstones: Tombstones,
    encoder: ValueEncoder,
    /// The number of the only recompression that may commit.
    recompression_number: u64,
    /// The replication state, if the store is eventually consistent.
    replica: Option<Replica>,
    access: Arc<Access>,
    access_listener: AccessListener,
    etcd: Arc<EtcdState>,
    quotas: Quotas,
    /// The revision after which commands are ignored. Only a point-in-time restore lowers it.
    pub(in crate::storage) last_revision: Revision,
}

impl Kv {
    /// Opens the store of a data directory, or creates an empty one.
    pub fn open(disk: Arc<dyn Disk>, options: StoreOptions) -> Result<Kv, StorageError> {
        super::backup::remove_temp_files(&*disk)?;
        let store = Store::open(&disk, FILE, options.clone())?;
        Kv::from_store(disk, store, options, false)
    }

    /// Creates an empty in-memory placeholder for a corrupt store. The corrupt file is left untouched until
    /// [`Kv::wipe`] replaces it.
    pub fn placeholder(disk: Arc<dyn Disk>, options: StoreOptions) -> Result<Kv, StorageError> {
        let memory: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let store = Store::open(&memory, FILE, options.clone())?;
        Kv::from_store(disk, store, options, true)
    }

    pub(in crate::storage) fn from_store(
        disk: Arc<dyn Disk>,
        store: Store,
        options: StoreOptions,
        is_placeholder: bool,
    ) -> Result<Kv, StorageError> {
        let state = KvSnapshot::new(store.snapshot());
        state.check()?;
        let encoder = ValueEncoder::like(&state);
        let durable = state.applied().map(|_| state);
        let reader = KvReader::new(store.reader(), is_placeholder);
        let default_retention = Retention::default();
        let policy = Policy::load(&store.snapshot(), default_retention)?;
        let replica = replica::load(&store.snapshot())?;
        let access = access::load(&store.snapshot())?;
        let etcd = etcd::load(&store.snapshot())?;
        let quotas = Quotas::load(&store.snapshot())?;
        Ok(Kv {
            disk,
            options,
            policy,
            default_retention,
            store,
            reader,
            durable_state: durable,
            in_flight_state: None,
            tombstones: Tombstones::default(),
            encoder,
            recompression_number: 0,
            replica,
            access,
            access_listener: Box::new(|_| {}),
            etcd,
            quotas,
            last_revision: Revision::MAX,
        })
    }

    /// Returns a reader that any thread may use. It stays valid when a Raft snapshot is installed.
    pub fn reader(&self) -> KvReader {
        self.reader.clone()
    }

    /// Returns the state of the last checkpoint, or `None` before the first.
    pub fn durable(&self) -> Option<KvSnapshot> {
        self.durable_state.clone()
    }

    /// Returns the size of the page cache. Dirty pages should stay well below it.
    pub fn pool_bytes(&self) -> u64 {
        self.options.cache_bytes as u64
    }

    /// Returns the size of the pages that have not been written to disk yet.
    pub fn dirty_bytes(&self) -> u64 {
        self.store.dirty_bytes()
    }

    /// Takes one step in releasing the memory of cold pages to the operating system.
    pub fn give_back_cold(&mut self) {
        self.store.give_back_cold();
    }

    /// Returns the store's sizes, for metrics.
    pub fn stats(&self) -> StoreStats {
        self.store.stats()
    }

    /// Begins a checkpoint of the current state. Returns `None` if that state is already durable or a checkpoint is in
    /// progress.
    ///
    /// The caller runs [`Checkpoint::write`] on any thread and passes the result to [`Kv::finish_checkpoint`].
    pub fn begin_checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError> {
        if self.in_flight_state.is_some() {
            return Ok(None);
        }
        let state = KvSnapshot::new(self.store.snapshot());
        let checkpoint = self.store.begin_checkpoint()?;
        if checkpoint.is_some() {
            self.in_flight_state = Some(state);
        }
        Ok(checkpoint)
    }

    /// Completes a checkpoint. On success, its state becomes the durable state.
    pub fn finish_checkpoint(
        &mut self,
        result: Result<CheckpointDone, StorageError>,
    ) -> Result<(), StorageError> {
        let state = self.in_flight_state.take();
        if result.is_ok() {
            // Unpin the previous durable state first, so that the store counts the pages that only that state used as
            // free.
            self.durable_state = state;
        }
        self.store.finish_checkpoint(result)?;
        Ok(())
    }

    /// Returns whether a checkpoint is in progress.
    pub fn checkpoint_in_flight(&self) -> bool {
        self.in_flight_state.is_some()
    }

    /// Sets whether the disk is so low on space that every free page of the file must be used before it grows.
    pub fn set_space_low(&mut self, is_low: bool) {
        self.store.set_space_low(is_low);
    }

    /// Estimates the time for the reads of a replay from the newest checkpoint, without a warm-up.
    pub fn replay_read_time(&self) -> Duration {
        self.store.replay_read_time()
    }

    /// Discards all data and creates an empty store.
    pub fn wipe(&mut self) -> Result<(), StorageError> {
        let io_error = |action| {
            let file = self.disk.locate(FILE);
            move |source| StorageError::Io { file, action, offset: 0, source }
        };
        // A placeholder may stand in for a missing file.
        if let Err(error) = self.disk.remove(FILE)
            && error.kind() != std::io::ErrorKind::NotFound
        {
            return Err(io_error("remove the file")(error));
        }
        self.disk.sync_dir().map_err(io_error("sync its directory"))?;
        self.reopen_store(true)
    }

    /// Opens the file that now has the store's name. Readers switch to it, and pinned states stay readable.
    pub(crate) fn reopen(&mut self) -> Result<(), StorageError> {
        self.reopen_store(false)
    }

    fn reopen_store(&mut self, is_new_generation: bool) -> Result<(), StorageError> {
        self.store = Store::open(&self.disk, FILE, self.options.clone())?;
        self.policy = Policy::load(&self.store.snapshot(), self.default_retention)?;
        self.replica = replica::load(&self.store.snapshot())?;
        self.access = access::load(&self.store.snapshot())?;
        self.etcd = etcd::load(&self.store.snapshot())?;
        self.quotas = Quotas::load(&self.store.snapshot())?;
        if !is_new_generation {
            (self.access_listener)(&self.access);
        }
        self.reader.replace(self.store.reader(), is_new_generation);
        let state = KvSnapshot::new(self.store.snapshot());
        self.tombstones = Tombstones::default();
        self.set_compression(self.compression());
        self.durable_state = state.applied().map(|_| state);
        self.in_flight_state = None;
        Ok(())
    }

    pub(in crate::storage) fn into_store(self) -> Store {
        self.store
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn options(&self) -> &StoreOptions {
        &self.options
    }
}

fn bad_value(bytes: BadBytes) -> StorageError {
    StorageError::BadValue { what: bytes.0 }
}
