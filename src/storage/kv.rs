//! The state machine: what a committed log entry does to the store.
//!
//! [`Kv::apply`] takes committed entries in log order and applies them in one copy-on-write commit that holds the
//! data, the revision, the sessions, the membership and the applied log id together, so that a state on disk
//! always says exactly which entries it contains. It is a pure function of the entries: no clock, no
//! chance; the same log gives the same bytes in every tree on every node.
//!
//! Rules:
//! * every command that writes takes one revision, however many keys it touches; a condition that
//!   fails or a delete of nothing takes none;
//! * a command with a request id is applied once (`sessions`);
//! * an entry at or below the applied index is skipped: the log replays after a crash. The commands of one entry of
//!   the log come as entries with one id, all in one commit, so that none of them is ever taken for the others.
//!
//! Nothing here is durable before a checkpoint. That is the log's business: an entry is acknowledged
//! when the log holds it on a quorum, and the log is kept until a checkpoint holds what it did.
//!
//! The past is kept for a while as *undo* entries, one for each key changed (`history`): what a change replaced is
//! moved into the change, so that present values are stored once, and reads of the present find them as if
//! there were no past. `past` reads it, `changes` lists it, `versions` tells it of one key, `retention` says for how
//! long.
//!
//! Transactions of HTTP tell what they read in their outcome (`transact`). Those that may hold others tell the path that they
//! took, and the front end reads the past for its answer (`nested`).
//!
//! `by_change` has the records in the order in which they were made, for a file of etcd.
//!
//! Records that expire are removed by entries of the log (`deadlines`), never by a node's own clock; so are leases, with
//! the keys that hang on them (`leases`).
//!
//! A store may be eventually consistent: then each version has a stamp beside its record (`replica`).
//!
//! Who may do what is a part of the state, too (`access`), and so is what clients of etcd are told of the cluster (`etcd`).
//!
//! What the release before would not understand is only written above its level (`level`).

mod access;
mod ahead;
mod batch;
pub mod by_change;
mod change;
mod changes;
mod deadlines;
mod etcd;
mod history;
pub mod incarnations;
pub mod layout;
mod leases;
mod level;
mod nested;
mod outcome;
mod past;
pub mod replica;
mod retention;
mod sessions;
#[cfg(test)]
mod tests;
mod tombstones;
mod transact;
mod versions;
mod view;

use std::sync::Arc;

use bytes::Bytes;

pub(in crate::storage) use self::ahead::hold_clock;
use self::batch::{Batch, Progress};
use self::change::ChangeBuffer;
pub use self::change::{ChangeId, ChangeKind};
pub use self::changes::{Change, ChangeStep, Changes};
pub(crate) use self::history::is_past;
pub use self::layout::BadBytes;
use self::layout::KvMetadata;
pub use self::past::PastError;
use self::replica::Replica;
use self::retention::Policy;
use self::tombstones::Tombstones;
pub use self::versions::{Version, Versions};
pub use self::view::{KvReader, KvSnapshot, Records};
use super::TreeId;
use super::compact::{CompactProgress, STEP_PAGES};
use super::disk::{Disk, MemDisk};
use super::engine::{Checkpoint, CheckpointDone, Store};
use super::error::StorageError;
use super::store::{StoreOptions, StoreStats};
use super::txn::PREFETCH_KEYS;
use crate::types::{
    Access, Caller, Command, EtcdState, Judged, LogId, NodeId, Operation, Outcome, Retention,
};

/// The file of the store.
pub const FILE: &str = "conure.db";

/// The records, by key.
pub(crate) const KV: TreeId = TreeId::new(0);
/// What the store keeps about itself and has no place in the root.
pub(crate) const SYSTEM: TreeId = TreeId::new(1);
/// What replaced what, by revision. Trees 2 and 3 are those of `sessions`.
pub(crate) const CHANGES: TreeId = TreeId::new(4);
/// Which records and leases expire, by deadline.
pub(crate) const DEADLINES: TreeId = TreeId::new(5);
pub(crate) const LEASES: TreeId = TreeId::new(6);
/// Which keys hang on leases, by lease.
pub(crate) const LEASE_KEYS: TreeId = TreeId::new(7);

/// What people call the trees.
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

/// Whether a tree is one of those that make retried requests apply once.
pub(crate) fn is_of_sessions(tree: TreeId) -> bool {
    tree == sessions::SESSIONS || tree == sessions::AGES
}

/// What people call a tree, if it is one of these.
pub fn tree_name(id: TreeId) -> Option<&'static str> {
    TREE_NAMES.iter().find(|(tree, _)| *tree == id).map(|(_, name)| *name)
}

pub(crate) const MEMBERSHIP: &[u8] = b"membership";

/// A committed entry, as the state machine sees it; of an entry that holds several commands, one of them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub id: LogId,
    pub payload: Payload,
}

/// What an [`Entry`] carries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Payload {
    /// Nothing: a new leader's first entry.
    Blank,
    /// A membership change: opaque to the store, which keeps the last one, but for the incarnations that it has.
    Membership {
        entry: Bytes,
        members: Vec<NodeId>,
    },
    Command(Command),
    /// A command of somebody who has signed in, and the epoch of the rules that it was judged by.
    Judged {
        epoch: u64,
        caller: Caller,
        command: Command,
    },
}

impl From<Command> for Payload {
    /// Takes an operation that was judged out of its wrapping.
    fn from(command: Command) -> Payload {
        let Operation::Judged(judged) = command.operation else { return Payload::Command(command) };
        let Judged { epoch, caller, operation } = Arc::unwrap_or_clone(judged);
        Payload::Judged { epoch, caller, command: Command { operation, ..command } }
    }
}

/// What the state machine holds of the Raft log.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AppliedState {
    pub last: Option<LogId>,
    /// The last membership entry: where it stood, and its opaque bytes.
    pub membership: Option<(LogId, Bytes)>,
}

/// The state machine. One writer; readers come from [`Kv::reader`].
pub struct Kv {
    disk: Arc<dyn Disk>,
    options: StoreOptions,
    /// How much of the past is kept, and how much where that was never set.
    policy: Policy,
    unset: Retention,
    store: Store,
    reader: KvReader,
    /// The state of the last finished checkpoint, pinned, and the state of one in flight.
    durable: Option<KvSnapshot>,
    writing: Option<KvSnapshot>,
    tombstones: Tombstones,
    /// What the node knows of others, in an eventually consistent store.
    replica: Option<Replica>,
    access: Arc<Access>,
    etcd: Arc<EtcdState>,
}

impl Kv {
    /// Opens the store of a data directory, or makes an empty one.
    pub fn open(disk: Arc<dyn Disk>, options: StoreOptions) -> Result<Kv, StorageError> {
        super::backup::remove_leftovers(&*disk)?;
        let store = Store::open(&disk, FILE, options.clone())?;
        Kv::of(disk, store, options, false)
    }

    /// An empty store in memory where that of a data directory is damaged, which stays there as it is until
    /// [`Kv::wipe`] begins a new one in its place.
    pub fn stand_in(disk: Arc<dyn Disk>, options: StoreOptions) -> Result<Kv, StorageError> {
        let memory: Arc<dyn Disk> = Arc::new(MemDisk::new());
        let store = Store::open(&memory, FILE, options.clone())?;
        Kv::of(disk, store, options, true)
    }

    fn of(
        disk: Arc<dyn Disk>,
        store: Store,
        options: StoreOptions,
        is_stand_in: bool,
    ) -> Result<Kv, StorageError> {
        let present = KvSnapshot::new(store.snapshot());
        present.check()?;
        let durable = present.applied().map(|_| present);
        let reader = KvReader::new(store.reader(), is_stand_in);
        let unset = Retention::default();
        let policy = Policy::of(&store.snapshot(), unset)?;
        let replica = replica::stored(&store.snapshot())?;
        let access = access::stored(&store.snapshot())?;
        let etcd = etcd::stored(&store.snapshot())?;
        Ok(Kv {
            disk,
            options,
            policy,
            unset,
            store,
            reader,
            durable,
            writing: None,
            tombstones: Tombstones::default(),
            replica,
            access,
            etcd,
        })
    }

    /// Where to read from any thread; follows installs.
    pub fn reader(&self) -> KvReader {
        self.reader.clone()
    }

    /// The state of the last checkpoint, `None` before the first.
    pub fn durable(&self) -> Option<KvSnapshot> {
        self.durable.clone()
    }

    /// Memory for pages; dirty ones should stay well below it.
    pub fn pool_bytes(&self) -> u64 {
        self.options.cache_bytes as u64
    }

    /// Pages in memory that are not on the disk yet.
    pub fn dirty_bytes(&self) -> u64 {
        self.store.dirty_bytes()
    }

    /// Takes a step in giving memory back to the system whose pages nobody reads.
    pub fn give_back_cold(&mut self) {
        self.store.give_back_cold();
    }

    /// Sizes, for metrics.
    pub fn stats(&self) -> StoreStats {
        self.store.stats()
    }

    /// Applies `entries`, which stand in the order of the log and end with all of an entry, in one commit and returns an
    /// outcome for each. On an error nothing of it is applied.
    pub fn apply(&mut self, entries: Vec<Entry>) -> Result<Vec<Outcome>, StorageError> {
        let txn = self.store.begin();
        let metadata = KvMetadata::decode(txn.metadata());
        let (command, change) = (Progress::default(), ChangeBuffer::new());
        let tombstones = self.tombstones.grown;
        let (replica, is_replica_changed) = (self.replica.clone(), false);
        let policy = self.policy;
        let (access, caller) = (self.access.clone(), None);
        let etcd = self.etcd.clone();
        let mut batch = Batch {
            txn,
            metadata,
            policy,
            tombstones,
            command,
            change,
            replica,
            is_replica_changed,
            access,
            caller,
            etcd,
        };
        let before = batch.metadata.applied;
        let mut outcomes = Vec::with_capacity(entries.len());
        for window in entries.chunks(PREFETCH_KEYS) {
            // Applying waits for memory more than for anything else, and a batch knows its keys.
            batch.prefetch(window)?;
            for entry in window {
                if before.is_some_and(|last| entry.id.index <= last.index) {
                    outcomes.push(Outcome::None);
                    continue;
                }
                batch.metadata.applied = Some(entry.id);
                outcomes.push(batch.apply_entry(entry)?);
            }
        }
        let Batch {
            mut txn,
            metadata,
            policy,
            tombstones,
            replica,
            is_replica_changed,
            access,
            etcd,
            ..
        } = batch;
        metadata.put(&mut txn);
        if let Some(replica) = replica.as_ref().filter(|_| is_replica_changed) {
            replica::store(&mut txn, replica)?;
        }
        txn.commit()?;
        self.policy = policy;
        self.tombstones.grown = tombstones;
        self.replica = replica;
        self.access = access;
        self.etcd = etcd;
        Ok(outcomes)
    }

    /// Begins to make the present state durable; `None` when it already is, or when a checkpoint is
    /// in flight. The caller runs [`Checkpoint::write`] wherever it likes and brings the result to
    /// [`Kv::finish_checkpoint`].
    pub fn begin_checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError> {
        if self.writing.is_some() {
            return Ok(None);
        }
        let present = KvSnapshot::new(self.store.snapshot());
        let checkpoint = self.store.begin_checkpoint()?;
        if checkpoint.is_some() {
            self.writing = Some(present);
        }
        Ok(checkpoint)
    }

    /// Takes the result of a checkpoint: on success its state is the durable one.
    pub fn finish_checkpoint(
        &mut self,
        written: Result<CheckpointDone, StorageError>,
    ) -> Result<(), StorageError> {
        let state = self.writing.take();
        if written.is_ok() {
            // First, so that the store counts as free what only the state before held.
            self.durable = state;
        }
        self.store.finish_checkpoint(written)?;
        Ok(())
    }

    /// Whether a checkpoint was begun and is not finished.
    pub fn checkpoint_in_flight(&self) -> bool {
        self.writing.is_some()
    }

    /// Whether a compaction is worth beginning; it is left to [`Kv::compact_step`].
    pub fn wants_compaction(&self) -> bool {
        self.store.wants_compaction()
    }

    /// Whether a compaction could make the file shorter, worth it or not.
    pub fn can_compact(&self) -> bool {
        self.store.can_compact()
    }

    /// Compactions lengthen the file for a while, unless they are told that there is no room for that.
    pub fn confine_compaction(&mut self, is_confined: bool) {
        self.store.confine_compaction(is_confined);
    }

    /// A step of a compaction beside everything else, see [`super::compact`]: no reader and no outcome
    /// can tell. Checkpoints that it needs are begun as ever.
    pub fn compact_step(&mut self) -> Result<CompactProgress, StorageError> {
        self.store.compact_step(STEP_PAGES)
    }

    /// Throws everything away and begins an empty store.
    pub fn wipe(&mut self) -> Result<(), StorageError> {
        let io = |action| {
            let file = self.disk.locate(FILE);
            move |source| StorageError::Io { file, action, offset: 0, source }
        };
        self.disk.remove(FILE).map_err(io("remove the file"))?;
        self.disk.sync_dir().map_err(io("sync its directory"))?;
        self.open_anew(true)
    }

    /// Opens what now has the name of the store; readers move over, old snapshots stay readable.
    pub(crate) fn reopen(&mut self) -> Result<(), StorageError> {
        self.open_anew(false)
    }

    fn open_anew(&mut self, is_new_life: bool) -> Result<(), StorageError> {
        self.store = Store::open(&self.disk, FILE, self.options.clone())?;
        self.policy = Policy::of(&self.store.snapshot(), self.unset)?;
        self.replica = replica::stored(&self.store.snapshot())?;
        self.access = access::stored(&self.store.snapshot())?;
        self.etcd = etcd::stored(&self.store.snapshot())?;
        self.reader.replace(self.store.reader(), is_new_life);
        let present = KvSnapshot::new(self.store.snapshot());
        self.tombstones = Tombstones::default();
        self.durable = present.applied().map(|_| present);
        self.writing = None;
        Ok(())
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub(crate) fn options(&self) -> &StoreOptions {
        &self.options
    }
}

fn bad(bytes: BadBytes) -> StorageError {
    StorageError::BadValue { what: bytes.0 }
}
