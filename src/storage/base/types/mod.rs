//! The types that all layers share: keys, revisions, log ids, commands and their outcomes.
//!
//! A [`Command`] is the payload of the Raft log, which [`crate::storage::kv`] applies. Applying is a pure function of
//! the log: a command contains everything that could differ between nodes, including the leader's clock
//! ([`Command::time_ms`]). Nothing here does I/O.
//!
//! The types that clients also use (keys, records, conditions, transactions) are defined in the crate `conure-types`.

mod access;
mod command_text;
mod etcd;
mod footprint;
mod lease;
mod level;
mod modification;
mod nested;
mod outcome;
pub(crate) mod plan;
mod properties;
mod request_id;
mod retention;
mod txn;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::eventual::step::Step;

pub use conure_types::api::cluster::AskedBy;
pub use conure_types::types::*;

pub use self::access::*;
pub use self::etcd::*;
#[doc(hidden)]
pub use self::footprint::{KeyUse, Keys};
pub use self::lease::*;
pub use self::level::*;
pub use self::modification::*;
pub use self::nested::*;
pub use self::outcome::Outcome;
#[doc(hidden)]
pub use self::plan::Plan;
pub use self::request_id::{MAX_CLIENT_BYTES, RequestId};
#[doc(hidden)]
pub use self::retention::HISTORY_LEVEL;
pub use self::retention::{HistoryBounds, Retention};
pub use self::txn::*;
#[doc(hidden)]
pub use crate::compat::names::types::*;

/// The maximum length of a node name, in bytes. The name is repeated in every log line and metric label.
pub const MAX_NODE_NAME_BYTES: usize = 64;

/// Returns whether `name` is a valid node name: 1 to 64 of `A-Z a-z 0-9 . _ -`.
pub fn is_node_name(name: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=MAX_NODE_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_allowed)
}

/// The file that marks a directory as a node's data directory: see [`crate::storage::identity`].
pub const IDENTITY_FILE: &str = "identity";

/// The default of `limits.max_value_bytes`, the maximum size of a value (8 MiB).
pub const DEFAULT_MAX_VALUE_BYTES: usize = 8 * 1024 * 1024;

/// The Raft id of one incarnation of a node. It is chosen at random when a data directory is created, and never reused.
/// A node that lost its disk rejoins under the same name with a new id.
pub type NodeId = u64;

/// The id of a cluster, chosen at random when the cluster is bootstrapped. Zero means "none yet".
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// The cluster id of a node that has not joined a cluster yet.
    pub const NONE: ClusterId = ClusterId(0);

    /// Returns whether this is the id of a cluster rather than `NONE`.
    #[inline]
    pub fn is_some(&self) -> bool {
        *self != Self::NONE
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Position in the Raft log: the term of the leader that proposed an entry, and its index
/// (Raft, figure 2). Ordered by term, then index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

impl fmt::Display for LogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "T{}-{}", self.term, self.index)
    }
}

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
    /// Advances the lease clock on an idle cluster. Proposed by the leader, from protocol level 8 on.
    Tick,
    /// Renews several leases, each independently of the others. From protocol level 8 on.
    LeaseKeepAliveBatch {
        ids: Vec<LeaseId>,
    },
    /// Sets how far recent history may exceed the soft limits of its retention. Proposed by the leader, from protocol
    /// level 8 on.
    BoundHistory(HistoryBounds),
    /// Like `Expire`, but spares the leases that are overdue by less than `grace_ms`. From protocol level 9 on.
    ExpireWithGrace {
        grace_ms: u64,
    },
    /// Sets the lease clock back to `lease_ms`, its time when the leader lost its quorum. From protocol level 9 on.
    RewindLeaseClock {
        lease_ms: u64,
    },
    /// Records that an operator removes the member of this name. From protocol level 10 on.
    RetireName {
        name: String,
    },
    /// Like `ClockAhead`, and records that the wall clocks were stepped. From protocol level 10 on.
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
    /// Sets or clears an attribute of a member. From protocol level 10 on.
    SetMemberAttribute {
        node_id: NodeId,
        attribute: Box<MemberAttribute>,
    },
    /// Deletes the first `limit` keys of a range. From protocol level 10 on.
    DeleteRangeUpTo {
        range: KeyRange,
        limit: u64,
    },
    /// Derives a write from the current record of a key, if `condition` holds for it. From protocol level 10 on.
    Modify {
        key: Key,
        condition: Condition,
        modification: Box<Modification>,
    },
    /// A transaction whose puts may depend on the records that they replace. From protocol level 10 on.
    ExtendedTxn(ExtendedTxn),
}

/// The protocol level from which a write can keep a key's expiry.
pub const KEEP_EXPIRY_LEVEL: Level = 10;

impl Operation {
    /// Returns the client's operation without the authorization wrapper.
    pub fn without_authorization(self) -> Operation {
        let Operation::Judged(authorized) = self else { return self };
        Arc::unwrap_or_clone(authorized).operation
    }
}
