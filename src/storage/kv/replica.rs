//! The state machine of an eventually consistent store: stamped versions and replication state.
//!
//! Records, history and expiry times are stored as in any other store, so reads, watches and backups are unaware of
//! replication. The head of each record holds the *stamp* of its version, which [`crate::eventual`] uses for
//! last-writer-wins. A deleted or expired version has no record. Its stamp is kept as a tombstone in the `STAMPS` tree
//! until it is purged. These tombstones are distinct from those that history keeps in the `KV` tree, which have no
//! stamp. A key never has both a stamped record and an entry in `STAMPS`.
//!
//! ```text
//! replica        replication state, dispatch of steps
//! version_meta   storage of stamps and tombstones
//! write          client writes and reissued versions
//! merge          last-writer-wins merge
//! resync         full resync
//! read           scans for anti-entropy and GC
//! checksums      range checksums and digests
//! local_writes   local writes to stream to members
//! ```
//!
//! A deleted or expired version is *within the GC horizon* once the horizon ([`crate::eventual::GcHorizon`]) allows it
//! to be purged. It is then treated as absent at once. Later log entries remove it physically, a few keys at a time, so
//! that no request waits for a million tombstones to be purged.

mod checksums;
mod local_writes;
mod merge;
mod read;
mod resync;
mod version_meta;
mod write;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::checksums::KEYS_PER_CHECKSUM;
pub use self::checksums::{Digest, RangeChecksum};
pub use self::read::{Limits, ScanChunk};
pub use self::version_meta::VersionMeta;
#[cfg(test)]
pub(super) use self::version_meta::{decode_tombstone, encode_tombstone};
use super::batch::Batch;
use super::layout::BadBytes;
use super::view::KvSnapshot;
use super::{SYSTEM, bad_value};
use crate::codec;
use crate::eventual::members::Members;
use crate::eventual::step::{Step, StepResult};
use crate::eventual::{NodeState, Origin, OriginHistory, StoreIds, SyncState, Vector};
use crate::storage::TreeId;
use crate::storage::engine::{Snapshot, WriteTxn};
use crate::storage::error::StorageError;
use crate::types::{Outcome, Revision};

/// The tombstone tree: the stamps of deleted and expired versions, by key.
pub(crate) const STAMPS: TreeId = TreeId::new(8);
/// Two indexes: the keys written under the current origin, by revision, and the deleted or expiring versions, by expiry
/// time.
pub(crate) const REPLICA: TreeId = TreeId::new(9);

/// The keys of the replication state and of the origin history in the system tree.
const REPLICA_STATE_KEY: &[u8] = b"replica";
const ORIGINS_KEY: &[u8] = b"lives";

/// The key of the store's IDs in the system tree.
const STORE_IDS_KEY: &[u8] = b"store-ids";

/// The key of the node's state in the system tree.
const NODE_STATE_KEY: &[u8] = b"node-state";

/// The key prefixes of the two indexes in the `REPLICA` tree.
const LOCAL_WRITES_PREFIX: u8 = 0;
const EXPIRY_PREFIX: u8 = 1;

/// The number of revisions that the index of local writes retains. A member that is missing an older write fetches it
/// by anti-entropy.
pub(super) const LOCAL_WRITES_RETAINED: Revision = 65_536;

/// The persistent replication state of a node of an eventually consistent store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// The node's current origin.
    pub origin: Origin,
    /// The index of local writes is complete after this revision.
    pub since: Revision,
    /// The last revision before the current origin started.
    pub began: Revision,
    /// The sync state: the version vector and the GC horizon.
    pub standing: SyncState,
    /// The version vector from before the full resync that is in progress. `None` if there is no full resync.
    pub before: Option<Vector>,
    pub members: Members,
    /// Whether the node has left its store, and so contacts no other node.
    pub is_apart: bool,
}

impl Replica {
    /// Asserts that the version vector covers that of the earlier state `before`. Only a full resync empties it, and that
    /// begins a new origin.
    pub fn assert_follows(&self, before: &Replica) {
        if self.origin == before.origin {
            assert!(
                self.standing.vector.covers_all(&before.standing.vector),
                "the version vector has decreased"
            );
        }
    }

    /// Returns whether the index of local writes has every write of the current origin after revision `after`.
    pub fn has_local_writes_after(&self, after: Revision) -> bool {
        after >= self.since || self.since == self.began
    }
}

pub(super) fn decode(bytes: &Bytes) -> Result<Replica, StorageError> {
    codec::decode(bytes).map_err(|_| bad_value(BadBytes("the replication state cannot be decoded")))
}

fn decode_origins(bytes: &[u8]) -> Result<OriginHistory, StorageError> {
    codec::decode(bytes).map_err(|_| bad_value(BadBytes("the origin history cannot be decoded")))
}

fn decode_store_ids(bytes: &[u8]) -> Result<StoreIds, StorageError> {
    codec::decode(bytes).map_err(|_| bad_value(BadBytes("the store IDs cannot be decoded")))
}

/// Reads the replication state from a snapshot. Returns `None` if the store is not eventually consistent.
pub(super) fn load(state: &Snapshot) -> Result<Option<Replica>, StorageError> {
    state.get(SYSTEM, REPLICA_STATE_KEY)?.map(|bytes| decode(&bytes)).transpose()
}

pub(super) fn store(txn: &mut WriteTxn<'_>, replica: &Replica) -> Result<(), StorageError> {
    let encoded = codec::encode(replica)
        .map_err(|_| bad_value(BadBytes("the replication state cannot be encoded")))?;
    txn.put(SYSTEM, REPLICA_STATE_KEY, &encoded)?;
    Ok(())
}

impl KvSnapshot {
    /// Returns the replication state, or `None` if the store is not eventually consistent.
    pub fn replica(&self) -> Result<Option<Replica>, StorageError> {
        load(&self.snapshot)
    }

    /// Returns the number of tombstones: deleted or expired versions that are not yet removed.
    pub fn tombstone_stamp_count(&self) -> u64 {
        self.snapshot.len(STAMPS)
    }

    /// Returns the IDs of an eventually consistent store. If it has none, see `migrate::derive_store_ids`.
    pub fn store_ids(&self) -> Result<Option<StoreIds>, StorageError> {
        self.snapshot.get(SYSTEM, STORE_IDS_KEY)?.map(|bytes| decode_store_ids(&bytes)).transpose()
    }

    /// Returns the stored state of this node of an eventually consistent store.
    pub fn node_state(&self) -> Result<Option<NodeState>, StorageError> {
        let stored = self.snapshot.get(SYSTEM, NODE_STATE_KEY)?.map(|bytes| codec::decode(&bytes));
        stored.transpose().map_err(|_| bad_value(BadBytes("the node's state cannot be decoded")))
    }

    /// Returns the origin history of this node of an eventually consistent store.
    pub fn origin_history(&self) -> Result<Option<OriginHistory>, StorageError> {
        self.snapshot.get(SYSTEM, ORIGINS_KEY)?.map(|bytes| decode_origins(&bytes)).transpose()
    }
}

impl Batch<'_> {
    /// Applies a replication step. In a store that is not eventually consistent, only `Step::Begin` has an effect.
    pub(super) fn step(&mut self, step: &Step) -> Result<Outcome, StorageError> {
        let done = StepResult { is_done: true, ..StepResult::default() };
        let result = match (step, self.replica.is_some()) {
            (Step::Begin { origin }, _) => {
                self.begin_origin(*origin)?;
                done
            }
            (_, false) => StepResult::default(),
            (Step::Take { there: remote, records, knows: coverage, anew: new_origin }, true) => {
                self.merge_records(remote, records, coverage, *new_origin)?
            }
            (Step::Settle(horizon), true) => {
                StepResult { is_done: self.advance_gc_horizon(horizon), ..done }
            }
            (Step::Clear { keys }, true) => {
                self.purge(keys)?;
                done
            }
            (Step::Compare { there: remote, after, to, records, end }, true) => {
                let is_done =
                    self.apply_resync_chunk(remote, (after, to), records, end.as_ref())?;
                StepResult { is_done, ..done }
            }
            (Step::GiveUp, true) => StepResult { is_done: self.abandon_resync(), ..done },
            (Step::TellAnew { versions }, true) => {
                StepResult { is_done: self.reissue_versions(versions)?, ..done }
            }
            (Step::Members(members), true) => {
                let replica = self.replica_mut();
                StepResult { is_done: !replica.is_apart && replica.members.merge(members), ..done }
            }
            (Step::SetApart { is_apart, members }, true) => {
                let replica = self.replica_mut();
                (replica.members, replica.is_apart) = (members.clone(), *is_apart);
                done
            }
            (Step::MergeStoreIds(_), true)
                if self.replica.as_ref().is_some_and(|replica| replica.is_apart) =>
            {
                StepResult::default()
            }
            (Step::MergeStoreIds(ids), true) => {
                let stored = self.txn.get(SYSTEM, STORE_IDS_KEY)?;
                let stored = stored.map(|bytes| decode_store_ids(&bytes)).transpose()?;
                self.put_store_ids(&stored.unwrap_or_default().union(ids))?;
                done
            }
            (Step::Leave { members, store }, true) => {
                let replica = self.replica_mut();
                (replica.members, replica.is_apart) = (members.clone(), true);
                self.put_store_ids(&StoreIds::from(*store))?;
                done
            }
            (Step::SetState(state), true) => {
                let encoded = codec::encode(state)
                    .map_err(|_| bad_value(BadBytes("the node's state cannot be encoded")))?;
                self.txn.put(SYSTEM, NODE_STATE_KEY, &encoded)?;
                done
            }
        };
        Ok(Outcome::Stepped(result))
    }

    fn put_store_ids(&mut self, ids: &StoreIds) -> Result<(), StorageError> {
        let encoded = codec::encode(ids)
            .map_err(|_| bad_value(BadBytes("the store IDs cannot be encoded")))?;
        self.txn.put(SYSTEM, STORE_IDS_KEY, &encoded).map(drop)
    }

    /// Returns the replication state for modification, and marks it as changed.
    ///
    /// # Panics
    /// Panics if the store is not eventually consistent.
    fn replica_mut(&mut self) -> &mut Replica {
        self.is_replica_changed = true;
        self.replica.as_mut().expect("only called in an eventually consistent store")
    }

    /// Starts a new origin and clears the index of local writes. Other nodes fetch earlier writes by anti-entropy.
    fn begin_origin(&mut self, origin: Origin) -> Result<(), StorageError> {
        self.txn.delete_below(REPLICA, &[EXPIRY_PREFIX])?;
        let since = self.metadata.revision;
        self.record_origin(origin, since)?;
        let replica = self.replica.get_or_insert_with(|| Replica {
            origin,
            since,
            began: since,
            standing: SyncState::default(),
            before: None,
            members: Members::default(),
            is_apart: false,
        });
        (replica.origin, replica.since, replica.began) = (origin, since, since);
        self.is_replica_changed = true;
        Ok(())
    }

    fn record_origin(&mut self, origin: Origin, since: Revision) -> Result<(), StorageError> {
        let stored =
            self.txn.get(SYSTEM, ORIGINS_KEY)?.map(|bytes| decode_origins(&bytes)).transpose()?;
        let previous = self.replica.as_ref().map(|replica| OriginHistory::first(replica.origin));
        let origins = match stored.or(previous) {
            Some(mut origins) => {
                origins.begin(origin, since);
                origins
            }
            None => OriginHistory::first(origin),
        };
        let encoded = codec::encode(&origins)
            .map_err(|_| bad_value(BadBytes("the origin history cannot be encoded")))?;
        self.txn.put(SYSTEM, ORIGINS_KEY, &encoded)?;
        Ok(())
    }
}
