//! The types that all layers share: keys, revisions, log ids, commands and their outcomes.
//!
//! A [`Command`] is the payload of the Raft log, which [`crate::storage::kv`] applies. Applying is a pure function of
//! the log: a command contains everything that could differ between nodes, including the leader's clock
//! ([`Command::time_ms`]). Nothing here does I/O.
//!
//! The types that clients also use (keys, records, conditions, transactions) are defined in the crate `conure-types`.

mod access;
mod command_text;
mod compression;
mod etcd;
mod footprint;
mod lease;
mod level;
mod modification;
mod nested;
mod operation;
mod outcome;
pub(crate) mod plan;
mod properties;
mod quota;
mod request_id;
mod retention;
mod share;
pub mod since;
mod txn;

use std::fmt;

use serde::{Deserialize, Serialize};

pub use conure_types::api::cluster::AskedBy;
pub use conure_types::types::*;

pub use self::access::*;
pub use self::compression::Compression;
pub use self::etcd::*;
pub use self::footprint::{KeyUse, Keys};
pub use self::lease::*;
pub use self::level::*;
pub use self::modification::*;
pub use self::nested::*;
pub use self::operation::{Command, EXPIRE_BATCH_KEYS, MAX_TTL_MS, Operation};
pub use self::outcome::Outcome;
pub use self::plan::Plan;
pub use self::quota::*;
pub use self::request_id::{MAX_CLIENT_BYTES, RequestId};
pub use self::retention::{HistoryBounds, Retention};
pub use self::share::is_within_share;
pub use self::txn::*;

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
#[derive(
    Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, derive_more::Display,
)]
#[display("{:032x}", *_0)]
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

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Position in the Raft log: the term of the leader that proposed an entry, and its index
/// (Raft, figure 2). Ordered by term, then index.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Hash,
    Serialize,
    Deserialize,
    derive_more::Display,
)]
#[display("T{term}-{index}")]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

/// The random number that a leader puts into its first entry. A term can be used twice if machines go back in time, but this cannot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeadershipId(pub u64);
