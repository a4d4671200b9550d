//! [`Operation`]: every kind of write, as it is logged and sent between nodes.
//!
//! `properties.rs` has the name and the protocol level of each, and `plan.rs` its guards and steps. `storage::kv` applies it.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    AccessChange, Alarm, AuthorizedOperation, Condition, ExtendedTxn, HistoryBounds, Key, KeyRange,
    LeaseId, Level, Lifetime, MemberAttribute, Modification, NodeId, QuotaLimits, RequestId,
    Retention, Revision, TokenHash, Txn, TxnPart, shared,
};
use crate::eventual::step::Step;

/// A write in the Raft log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The time of the command by the log clock: the replicated time that the proposing leader advances. It
    /// approximates milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Present when a retry must not apply twice.
    pub request_id: Option<RequestId>,
    pub operation: Operation,
}

/// The maximum TTL: a hundred years.
pub const MAX_TTL_MS: u64 = 100 * 365 * 24 * 3_600 * 1_000;

/// The number of records after which one [`Operation::Expire`] stops, which is a few milliseconds of work. A lease
/// always expires with all its keys, which may exceed this number.
pub const EXPIRE_BATCH_KEYS: usize = 256;

/// The action of a [`Command`]. New variants must be appended, and may be proposed only once the cluster has the
/// protocol level that introduced them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation {
    Put {
        key: Key,
        #[serde(deserialize_with = "shared::deserialize")]
        value: Bytes,
        condition: Condition,
        lifetime: Lifetime,
    },
    Delete {
        key: Key,
        condition: Condition,
    },
    DeleteRange {
        range: KeyRange,
    },
    Txn(Txn),
    /// Deletes expired records and leases. Proposed only by the leader, never by a client.
    Expire,
    /// Sets the history retention, and trims a bounded number of the changes that exceed it. Proposed by the leader.
    Retain(Retention),
    LeaseGrant {
        ttl_ms: u64,
    },
    /// Renews a lease to its full TTL.
    LeaseKeepAlive {
        id: LeaseId,
    },
    /// Revokes a lease and deletes its keys.
    LeaseRevoke {
        id: LeaseId,
    },
    /// Raises the cluster's protocol level to one that all members support. Proposed by the leader.
    Raise {
        level: Level,
    },
    /// Sets the clock offset: how far the log clock is ahead of the wall clocks. Proposed by the leader.
    ClockAhead {
        ms: i64,
    },
    /// A replication step of an eventually consistent store (KVS), such as merging versions from a peer. The node
    /// proposes it to its own log.
    Replica(Arc<Step>),
    /// Changes users, roles or tokens.
    Access(Box<AccessChange>),
    /// An authorized operation: that of an authenticated user, with the auth epoch under which it was authorized. It is
    /// in an `Arc` because the API layer keeps it in case it has to be authorized again.
    Judged(Arc<AuthorizedOperation>),
    /// A transaction that may contain nested ones, or a single operation of such a transaction.
    Nested(Box<TxnPart>),
    /// Compacts the history before a revision, which becomes the oldest readable one.
    Compact {
        revision: Revision,
    },
    /// Grants a lease with a client-chosen id, unless the id is in use.
    LeaseGrantAs {
        id: LeaseId,
        ttl_ms: u64,
    },
    /// Records the URL at which a member serves the etcd API, if any. Proposed by that member.
    EtcdUrl {
        node_id: NodeId,
        url: Option<String>,
    },
    /// Sets or clears an alarm of the etcd API.
    SetAlarm {
        alarm: Alarm,
        is_on: bool,
    },
    /// Advances the lease clock on an idle cluster. Proposed by the leader.
    Tick,
    /// Renews several leases, each independently of the others.
    LeaseKeepAliveBatch {
        ids: Vec<LeaseId>,
    },
    /// Sets how far recent history may exceed the soft limits of its retention. Proposed by the leader.
    BoundHistory(HistoryBounds),
    /// Like `Expire`, but spares the leases that are overdue by less than `grace_ms`.
    ExpireWithGrace {
        grace_ms: u64,
    },
    /// Sets the lease clock back to `lease_ms`, its time when the leader lost its quorum.
    RewindLeaseClock {
        lease_ms: u64,
    },
    /// Records that an operator removes the member of this name.
    RetireName {
        name: String,
    },
    /// Like `ClockAhead`, and records that the wall clocks were stepped.
    ClockStep {
        ahead_ms: i64,
        step_ms: i64,
        /// False if the step was found after an outage, whose length is unknown.
        is_measured: bool,
    },
    /// Like `Put`, but the key keeps its expiry time or lease. A new key never expires.
    PutKeepingExpiry {
        key: Key,
        #[serde(deserialize_with = "shared::deserialize")]
        value: Bytes,
        condition: Condition,
    },
    /// Like `Txn`, but the puts at these indexes of [`Txn::operations`] keep the expiry time or lease of their keys.
    /// It is only read from logs; nodes propose `ExtendedTxn`.
    TxnKeepingExpiry {
        txn: Txn,
        puts: BTreeSet<usize>,
    },
    /// Sets or clears an attribute of a member.
    SetMemberAttribute {
        node_id: NodeId,
        attribute: Box<MemberAttribute>,
    },
    /// Deletes the first `limit` keys of a range.
    DeleteRangeUpTo {
        range: KeyRange,
        limit: u64,
    },
    /// Derives a write from the current record of a key, if `condition` holds for it.
    Modify {
        key: Key,
        condition: Condition,
        modification: Box<Modification>,
    },
    /// A transaction whose puts may depend on the records that they replace.
    ExtendedTxn(ExtendedTxn),
    /// Records the least that the offset of the log clock may be while the wall clocks disagree. `None` clears it.
    ClockBound {
        ahead_ms: Option<i64>,
    },
    /// Records whether this recovered cluster replaces its predecessors, or is a rehearsal. A successor stays one.
    DecideRecovery {
        is_successor: bool,
    },
    /// Records that the backup has later writes than this store had at a wall-clock time, so the store has gone back before then.
    RecordFork {
        unix_ms: u64,
    },
    /// Sets the quota of a prefix, or removes it.
    SetQuota {
        prefix: Bytes,
        limits: Option<QuotaLimits>,
    },
    /// Records the limit that a member's settings put on the size of the store; 0 is none. Proposed by that member.
    SetMemberQuota {
        node_id: NodeId,
        bytes: u64,
    },
    /// Records that these stored tokens have just been used. Proposed by the node at which they were.
    RecordTokenUse {
        hashes: Vec<TokenHash>,
    },
}

impl Operation {
    /// Returns the client's operation without the authorization wrapper.
    pub fn without_authorization(self) -> Operation {
        let Operation::Judged(authorized) = self else { return self };
        Arc::unwrap_or_clone(authorized).operation
    }
}
