//! Steps: the replication commands that an eventually consistent store logs besides client writes, and their results.
//!
//! A node writes everything that it receives from other nodes to its own log, so a crash loses none of it and the state
//! remains a function of the log. A step is proposed on the basis of an earlier state. It therefore carries its
//! preconditions, and has no effect if they no longer hold when it is applied.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::gc::{GcHorizon, SyncState};
use super::identity::{StoreId, StoreIds};
use super::members::Members;
use super::node_state::NodeState;
use super::stamp::{Dot, HybridTimestamp, Origin, Stamp};
use super::vector::Vector;
use crate::types::{Key, Revision, shared};

/// The maximum number of versions that one step may reissue: the ordinal of a dot has 12 bits.
pub const MAX_REISSUED: usize = 4_096;

/// A replicated record: one version of a key, as sent between nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicatedRecord {
    pub key: Key,
    pub stamp: Stamp,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub end_ms: Option<u64>,
    pub content: Content,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Content {
    Value(#[serde(deserialize_with = "shared::deserialize")] Bytes),
    /// An omitted value: it was not sent, because the requester's version vector covers the version.
    Left,
    /// An expired value: the record has expired on the sender, which no longer has the value.
    Ended,
    Deleted,
}

impl ReplicatedRecord {
    /// Returns the expiry time, if the record has a TTL.
    pub fn end(&self) -> Option<HybridTimestamp> {
        self.end_ms.map(HybridTimestamp::at_ms)
    }

    pub fn is_deleted(&self) -> bool {
        self.content == Content::Deleted
    }

    /// Returns the size of the key and value in bytes.
    pub fn payload_bytes(&self) -> usize {
        let value = if let Content::Value(value) = &self.content { value.len() } else { 0 };
        self.key.as_bytes().len() + value
    }
}

/// The writes that a node is known to have after merging a set of versions. Its version vector advances to cover them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Coverage {
    /// The version vector does not advance, as after an intermediate chunk of a scan.
    Same,
    /// All writes of `origin` in `(after, through]`. The step is rejected unless the node already covers `after`.
    Stream { origin: Origin, after: Revision, through: Revision },
    /// Everything that this vector covers. Used at the completion of an anti-entropy scan (a *walk*).
    Walk(Vector),
}

/// A replication command in a node's log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Step {
    /// Starts a new origin. The first such step marks the store as eventually consistent.
    Begin { origin: Origin },
    /// Merges versions from a member, if its GC horizon equals the local one. `there` is the member's sync state, and
    /// `knows` is the coverage that the merge adds. If the horizons differ, the step may advance the local horizon, or
    /// start a full resync under the new origin `anew`.
    Take { there: SyncState, records: Vec<ReplicatedRecord>, knows: Coverage, anew: Origin },
    /// Advances the GC horizon to include this one. Every member covers it, so its tombstones may be purged.
    Settle(GcHorizon),
    /// Purges the stored versions of these keys if they are within the GC horizon.
    Clear { keys: Vec<Key> },
    /// Applies one chunk of a full resync to the keys in `(after, to]`. `there` is the member's version vector, and
    /// `records` is everything that the member has in that range. In the last chunk, `end` is the sync state that the
    /// node adopts.
    Compare {
        there: Vector,
        after: Option<Key>,
        to: Option<Key>,
        records: Vec<ReplicatedRecord>,
        end: Option<SyncState>,
    },
    /// Abandons a full resync because no member is available. The node continues with its own data.
    GiveUp,
    /// Reissues versions that no other node will deliver.
    TellAnew { versions: Vec<(Key, Dot)> },
    /// Merges a member list from this or another node. A node that has left its store (`is_apart`) ignores it.
    Members(Members),
    /// Detaches the node from the other members, or reattaches it, and replaces its member list.
    SetApart { is_apart: bool, members: Members },
    /// Adds IDs to those of the node's store. It has no effect on a node that has left its store.
    MergeStoreIds(StoreIds),
    /// Leaves the store: detaches the node with this member list, as the only member of the new store `store`.
    Leave { members: Members, store: StoreId },
    /// Records the state of the node.
    SetState(NodeState),
}

impl Step {
    /// Returns whether the step contains values, and so needs disk space.
    pub fn adds(&self) -> bool {
        match self {
            Step::Take { records, .. } | Step::Compare { records, .. } => {
                records.iter().any(|record| matches!(record.content, Content::Value(_)))
            }
            _ => false,
        }
    }

    /// Returns the total size of the step's keys and values in bytes.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Step::Take { records, .. } | Step::Compare { records, .. } => {
                records.iter().map(ReplicatedRecord::payload_bytes).sum()
            }
            Step::Clear { keys } => keys.iter().map(|key| key.as_bytes().len()).sum(),
            Step::TellAnew { versions } => {
                versions.iter().map(|(key, _)| key.as_bytes().len()).sum()
            }
            Step::Begin { .. }
            | Step::Settle(_)
            | Step::GiveUp
            | Step::Members(_)
            | Step::SetApart { .. }
            | Step::MergeStoreIds(_)
            | Step::SetState(_)
            | Step::Leave { .. } => 0,
        }
    }
}

/// The result of applying a step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StepResult {
    /// Whether the step was applied, that is, whether its preconditions held. If not, it wrote no versions.
    pub is_done: bool,
    /// The numbers of received versions that became current (`taken`), were already present (`known`), and lost to a
    /// greater version (`lost`).
    pub taken: u32,
    pub known: u32,
    pub lost: u32,
    /// The number of conflicts between concurrent writes. `examples` holds the first few.
    pub conflicts: u32,
    pub examples: Vec<Conflict>,
}

/// Two concurrent versions of a key: neither writer had seen the other's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    pub key: Key,
    pub won: Dot,
    pub lost: Dot,
}
