//! The nouns every floor shares: keys, revisions, log ids, commands and their outcomes.
//!
//! A [`Command`] is what the Raft log carries and what [`crate::storage::kv`] applies. Applying is a
//! pure function of the log: a command holds everything that could differ between nodes, the
//! leader's clock included ([`Command::time_ms`]). Nothing here does I/O.
//!
//! What clients know, too, is in their crate: keys, records, conditions, transactions.

mod access;
mod etcd;
mod lease;
mod level;
mod nested;
mod retention;
mod txn;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::eventual::Stamp;
use crate::eventual::step::{Step, Stepped};

pub use conure_client::api::cluster::AskedBy;
pub use conure_client::types::*;

pub use self::access::*;
pub use self::etcd::*;
pub use self::lease::*;
pub use self::level::*;
pub use self::nested::*;
pub use self::retention::Retention;
pub use self::txn::*;

/// Longest name of a node, in bytes: it is repeated in every log line and metric label.
pub const MAX_NODE_NAME_BYTES: usize = 64;

/// Whether a node can have this name: 1 to 64 of `A-Z a-z 0-9 . _ -`.
pub fn is_node_name(name: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    (1..=MAX_NODE_NAME_BYTES).contains(&name.len()) && name.bytes().all(is_plain)
}

/// The file that makes a directory a node's: see [`crate::storage::identity`].
pub const IDENTITY_FILE: &str = "identity";

/// Default cap of a value, in bytes (8 MiB). `limits.max_value_bytes` lowers it.
pub const DEFAULT_MAX_VALUE_BYTES: usize = 8 * 1024 * 1024;

/// Identifies one incarnation of a node for Raft: drawn at random when a data directory is made,
/// never reused. A node that lost its disk comes back under its name with another id.
pub type NodeId = u64;

/// Names a cluster; drawn at random when the cluster is bootstrapped. Zero means "none yet".
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// The id of a node that belongs to no cluster yet.
    pub const NONE: ClusterId = ClusterId(0);

    /// Whether a cluster is named at all.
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

/// Longest client name in an `Idempotency-Key`, in bytes.
pub const MAX_CLIENT_BYTES: usize = 128;

/// Names a request that may be retried: `Idempotency-Key: <client>:<sequence>`.
///
/// A client numbers its writes upward and has one in flight at a time; the store keeps the
/// outcome of the last sequence of each client (Raft dissertation, section 6.3).
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RequestId {
    pub client: String,
    pub sequence: u64,
}

/// A write as the Raft log carries it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The clock of the log as the proposing leader reckons it, about milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// Present when a retry must not apply twice.
    pub request_id: Option<RequestId>,
    pub operation: Operation,
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.operation {
            Operation::Put { key, value, .. } => write!(f, "put {key} ({} bytes)", value.len()),
            Operation::Delete { key, .. } => write!(f, "delete {key}"),
            Operation::Expire => write!(f, "expire"),
            Operation::Retain(retention) => write!(f, "retain {retention:?}"),
            Operation::LeaseGrant { ttl_ms } => write!(f, "grant a lease of {ttl_ms} ms"),
            Operation::LeaseGrantAs { id, ttl_ms } => {
                write!(f, "grant lease {id} of {ttl_ms} ms")
            }
            Operation::LeaseKeepAlive { id } => write!(f, "keep lease {id} alive"),
            Operation::LeaseRevoke { id } => write!(f, "revoke lease {id}"),
            Operation::Raise { level } => write!(f, "raise the protocol level to {level}"),
            Operation::ClockAhead { ms } => write!(f, "note a clock that is {ms} ms ahead"),
            Operation::Replica(step) => write!(f, "a step of {} bytes", step.payload_bytes()),
            Operation::Access(_) => write!(f, "change users or roles"),
            Operation::Judged(judged) => write!(f, "an operation of {}", judged.caller.user),
            Operation::Nested(part) => write!(f, "a transaction of {} bytes", part.payload_bytes()),
            Operation::Compact { revision } => write!(f, "give up the past before {revision}"),
            Operation::EtcdUrl { node_id, url } => {
                let url = url.as_deref().unwrap_or("nowhere");
                write!(f, "note that {node_id:016x} serves etcd's API at {url}")
            }
            Operation::SetAlarm { alarm, is_on: true } => write!(f, "set {alarm:?}"),
            Operation::SetAlarm { alarm, is_on: false } => write!(f, "clear {alarm:?}"),
            Operation::Txn(txn) => {
                write!(f, "a transaction of {} operations", txn.operations().count())
            }
            Operation::DeleteRange { range } => {
                write!(f, "delete {} ..", range.start.escape_ascii())?;
                range.end.iter().try_for_each(|end| write!(f, " {}", end.escape_ascii()))
            }
        }
    }
}

/// Longest time to live: a hundred years.
pub const MAX_TTL_MS: u64 = 100 * 365 * 24 * 3_600 * 1_000;

/// Records after which one [`Operation::Expire`] removes no more: some milliseconds of work. A lease that is due
/// ends whole, so that its keys may be more.
pub const EXPIRE_BATCH_KEYS: usize = 256;

/// What a [`Command`] does. New variants stand behind the others, and are proposed at the level that brought them.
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
    /// Ends records and leases whose time is up. The leader's own; no client asks for it.
    Expire,
    /// Sets how much of the past is kept, and trims a part of what is beyond it. The leader's own, too.
    Retain(Retention),
    LeaseGrant {
        ttl_ms: u64,
    },
    /// Gives a lease its whole time again.
    LeaseKeepAlive {
        id: LeaseId,
    },
    /// Ends a lease, and deletes its keys.
    LeaseRevoke {
        id: LeaseId,
    },
    /// Raises the cluster's level, all members of which speak it. The leader's own.
    Raise {
        level: Level,
    },
    /// Takes note of by how much the clock of the log is ahead of the wall clocks. The leader's own.
    ClockAhead {
        ms: i64,
    },
    /// A node of an eventually consistent store, which has a log of its own, takes a step with others. The node's own.
    Replica(Arc<Step>),
    /// Changes who may do what.
    Access(Box<AccessChange>),
    /// An operation of somebody who has signed in. Shared, since the front end keeps it to judge it anew.
    Judged(Arc<Judged>),
    /// A transaction that may hold others, or a single part of one.
    Nested(Box<TxnPart>),
    /// Gives up the past before a revision, which can then be read as the oldest.
    Compact {
        revision: Revision,
    },
    /// Grants a lease with an id that the client chose, if no lease has it.
    LeaseGrantAs {
        id: LeaseId,
        ttl_ms: u64,
    },
    /// Takes note of where a member serves etcd's API, if it does. The member's own.
    EtcdUrl {
        node_id: NodeId,
        url: Option<String>,
    },
    /// Sets an alarm of etcd's API, or clears it.
    SetAlarm {
        alarm: Alarm,
        is_on: bool,
    },
}

impl Operation {
    /// Whether a client asks for it. All others are the business of nodes.
    pub fn is_of_clients(&self) -> bool {
        match self {
            Operation::Put { .. }
            | Operation::Delete { .. }
            | Operation::DeleteRange { .. }
            | Operation::Txn(_)
            | Operation::LeaseGrant { .. }
            | Operation::LeaseGrantAs { .. }
            | Operation::LeaseKeepAlive { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::Access(_)
            | Operation::Judged(_)
            | Operation::Nested(_)
            | Operation::Compact { .. }
            | Operation::SetAlarm { .. } => true,
            Operation::Expire
            | Operation::Retain(_)
            | Operation::Raise { .. }
            | Operation::ClockAhead { .. }
            | Operation::Replica(_)
            | Operation::EtcdUrl { .. } => false,
        }
    }

    /// The operation as its client asked for it.
    pub fn unjudged(self) -> Operation {
        match self {
            Operation::Judged(judged) => Arc::unwrap_or_clone(judged).operation,
            operation => operation,
        }
    }

    /// The level that brought it, of what clients ask for by itself: members below do not know it.
    pub fn level(&self) -> Level {
        match self {
            Operation::Nested(_)
            | Operation::Access(_)
            | Operation::Compact { .. }
            | Operation::LeaseGrantAs { .. }
            | Operation::SetAlarm { .. } => ETCD_LEVEL,
            Operation::Judged(judged) => judged.operation.level(),
            _ => FIRST_LEVEL,
        }
    }

    /// Bytes of the client's keys and values in it.
    pub fn payload_bytes(&self) -> usize {
        match self {
            Operation::Put { key, value, .. } => key.as_bytes().len() + value.len(),
            Operation::Delete { key, .. } => key.as_bytes().len(),
            Operation::DeleteRange { range } => range.payload_bytes(),
            Operation::Txn(txn) => txn.payload_bytes(),
            Operation::Expire
            | Operation::Retain(_)
            | Operation::LeaseGrant { .. }
            | Operation::LeaseGrantAs { .. }
            | Operation::LeaseKeepAlive { .. }
            | Operation::LeaseRevoke { .. }
            | Operation::Raise { .. }
            | Operation::ClockAhead { .. }
            | Operation::Access(_)
            | Operation::Compact { .. }
            | Operation::EtcdUrl { .. }
            | Operation::SetAlarm { .. } => 0,
            Operation::Replica(step) => step.payload_bytes(),
            Operation::Judged(judged) => judged.operation.payload_bytes(),
            Operation::Nested(part) => part.payload_bytes(),
        }
    }
}

/// What a [`Command`] did; the same on every node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The value is stored.
    Put { revision: Revision, create_revision: Revision, version: u64 },
    /// So many keys are gone. `revision` is that of the delete, or the store's present one when
    /// nothing was there to delete (a delete of nothing makes no revision).
    Deleted { count: u64, revision: Revision },
    /// Nothing was written: the condition did not hold. `current` is the key's `mod_revision`.
    ConditionFailed { current: Option<Revision>, revision: Revision },
    /// Nothing was written: the client's `sequence` is below one that was applied already, whose
    /// outcome is no longer kept.
    Superseded { last_sequence: u64 },
    /// The transaction was carried out, one branch of it or the other. `revision` is that of its writes, or the
    /// store's present one when there were none.
    Txn { succeeded: bool, revision: Revision, results: Vec<TxnResult> },
    /// Entries that carry no command (a new leader's blank entry, a membership change).
    None,
    /// So many records and leases came to their end, and the keys of the leases with them.
    Expired { keys: u64, leases: u64, revision: Revision },
    /// The lease is granted, or has its whole time again.
    Lease(Lease),
    /// Nothing was written: there is no such lease, or no more.
    NoLease(LeaseId),
    /// Nothing was written, since a bound would have been exceeded.
    LeaseLimit(LeaseLimit),
    /// Nothing was written: another write was applied under the client's sequence.
    KeyReused,
    /// What came of a write in an eventually consistent store, and what its version is stamped with.
    Stamped { stamp: Stamp, outcome: Box<Outcome> },
    /// What came of a step with others.
    Stepped(Stepped),
    /// Nothing was written: rights have changed since the write was judged.
    Outdated,
    /// Nothing was written: the lease is somebody else's.
    NotOwner(NotOwner),
    /// Nothing was changed of who may do what.
    AccessRefused(AccessRefusal),
    /// A transaction that may hold others was carried out.
    Nested(TxnPath),
    /// Nothing was written: a part of such a transaction cannot be done.
    PartRefused(PartRefusal),
    /// The past before a revision is given up; the store is at this one.
    Compacted { revision: Revision },
    /// Nothing was given up: the past does not reach back before that revision.
    AlreadyCompacted,
    /// Nothing was given up: the store has not come to that revision.
    RevisionToCome,
}

impl Outcome {
    /// What came of a write, as every store tells it.
    pub fn unstamped(self) -> Outcome {
        match self {
            Outcome::Stamped { outcome, .. } => *outcome,
            outcome => outcome,
        }
    }
}
