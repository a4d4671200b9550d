//! The messages between actors, which are also the HTTP layer's only interface to them.
//!
//! A message is a request, and its `#[rtype]` is the response. Client requests go through a [`Gateway`], a bundle of
//! recipients that hides which actor handles them. Every request carries its own `timeout`, and the actor responds
//! within it. The error of a write that timed out reports whether the write was definitely not applied
//! ([`RequestError::applied`]).

pub mod archive;
mod backup;
pub mod diagnostics;
pub mod drain;
pub mod entry;
pub mod internal;
pub mod relay;
pub mod replica;
mod reservation;
mod security;
mod service;
pub(crate) mod snapshot;
mod state;
mod view;
mod watch;
mod write_phases;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use serde::{Deserialize, Serialize};
use tokio::sync::watch::Receiver;
use tokio::time::Instant;

pub use self::backup::Backups;
pub use self::backup::{Backup, Chunks, EtcdFile, TakeBackup, TakeEtcdFile};
pub use self::reservation::Reservation;
pub use self::security::Security;
pub use self::service::Service;
pub use self::state::NodeState;
pub use self::view::{
    ChangeId, ChangeKind, History, KeyValue, LeaseKeys, Leases, NotKept, Scan, Version, View,
};
pub use self::view::{
    LengthScan, Measurement, Usage, unless_cancelled, without_blocking, without_large_values,
};
pub use self::watch::{Batch, Change, Event, Feed, Watch, WatchStream, Watching};
pub use self::write_phases::WritePhases;
pub use super::admission::WriteQueue;
pub use super::admission::{
    Capacity, ClientId, ConnectionId, Destination, NoPermit, Origin, Shares, Ticket, Transit,
};
pub use crate::api::problem::Applied;
use crate::memory::MemoryPlan;
use crate::types::{
    AskedBy, ClusterId, EtcdState, Level, NodeId, Operation, Outcome, RequestId, Revision,
};

/// The entry point for client requests. Cheap to clone and usable from any thread.
#[derive(Clone)]
pub struct Gateway {
    pub write: Service<Write>,
    pub read: Service<Read>,
    pub status: Recipient<GetStatus>,
    pub members: Recipient<GetMembers>,
    pub join: Recipient<Join>,
    pub remove: Recipient<Remove>,
    pub transfer: Recipient<Transfer>,
    pub watch: Recipient<Watch>,
    pub backup: Recipient<TakeBackup>,
    pub etcd_file: Recipient<TakeEtcdFile>,
    pub compact: Recipient<Compact>,
    /// Set only in an eventually consistent store.
    pub replica: Option<replica::Replicas>,
    /// Cluster information for clients of etcd's API.
    pub etcd: Receiver<Arc<EtcdState>>,
    pub security: Security,
    /// Returns the node's current state.
    pub state: Arc<dyn Fn() -> NodeState + Send + Sync>,
    pub diagnostics: Arc<dyn diagnostics::Diagnostics>,
    /// The way to the other members, for requests about one of them.
    pub relay: relay::Relay,
    pub backups: Backups,
    /// The queue in which the writes of all clients wait for their turn.
    pub write_queue: Arc<WriteQueue>,
    pub drain: Arc<drain::Drain>,
    /// The budgets of the node's process, which its servers share.
    pub memory: MemoryPlan,
    /// The longest election timeout.
    pub election_timeout: Duration,
}

/// The reason why a client request failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum RequestError {
    /// No leader is known, or it cannot be reached; nothing was applied.
    #[error("no leader is known: {reason}")]
    NoLeader { reason: String },
    /// This node cannot serve requests (starting, removed or closing); nothing was applied.
    #[error("{reason}")]
    NotReady { reason: String },
    /// Another node is the leader, and the request disabled forwarding; nothing was applied.
    #[error("this node is not the leader; the leader is {leader_name} at {leader_http}")]
    NotLeader { leader_name: String, leader_raft: String, leader_http: String },
    /// The timeout elapsed before the request had an effect; nothing was applied.
    #[error("timed out waiting for {waiting_for}")]
    TimedOut { waiting_for: String },
    /// The write was proposed, and its outcome is unknown: it may be applied now, later or never.
    #[error("outcome unknown (the request may still take effect): {reason}")]
    OutcomeUnknown { reason: String },
    /// This node cannot guarantee the staleness bound that a stale read requested.
    #[error(
        "this node's data may be up to {age_ms} ms old, which exceeds the requested limit of {max_ms} ms"
    )]
    TooStale { age_ms: u64, max_ms: u64 },
    /// The disk is full, or the store has reached its quota; reads and deletes continue.
    #[error("{detail}")]
    StorageFull { detail: String },
    /// The id or address belongs to another node, or the node already has data of its own.
    #[error("{detail}")]
    NodeConflict { detail: String },
    /// The cluster has no member of this name.
    #[error("member {name} not found; the members are {members}")]
    UnknownNode { name: String, members: String },
    /// The request is invalid for any caller, such as a malformed name or the removal of the last voter.
    #[error("{detail}")]
    Refused { detail: String },
    /// History is retained only from `oldest` on; the current revision is `revision`.
    #[error(
        "the requested revision is no longer in the history: the oldest retained revision is {oldest}, and the \
        current revision is {revision}"
    )]
    RevisionTrimmed { oldest: Revision, revision: Revision },
    /// The watcher's queue overflowed.
    #[error("the watcher is too slow: its event queue overflowed")]
    SlowWatcher,
    /// A read of the local state failed, as on a corrupt page. `detail` names the file and offset.
    #[error("{detail}")]
    Storage { detail: String },
    /// The caller lacks a permission; nothing was applied.
    #[error("{detail}")]
    Forbidden { detail: String },
}

impl RequestError {
    /// Returns the error for a request whose actor has stopped.
    pub fn closing() -> RequestError {
        RequestError::NotReady { reason: "this node is shutting down".into() }
    }

    /// Returns whether the failed request may have been applied.
    pub fn applied(&self) -> Applied {
        match self {
            RequestError::OutcomeUnknown { .. } => Applied::Unknown,
            _ => Applied::No,
        }
    }
}

/// The id of the originating client request, for the logs of every node involved. It is unrelated to `RequestId`, which
/// deduplicates writes.
pub type Trace = Option<Arc<str>>;

/// Returns the request id as it appears in log lines: `none` if there is no id.
pub(crate) fn request_id_for_log(trace: &Trace) -> &str {
    trace.as_deref().unwrap_or("none")
}

/// A client write. The leader timestamps and proposes it.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Outcome, RequestError>")]
pub struct Write {
    pub operation: Operation,
    /// The deduplication id. Each (client, sequence) is applied once, and a retry gets the first outcome.
    pub request_id: Option<RequestId>,
    /// The time allowed until the response, including forwarding.
    pub timeout: Duration,
    /// Whether a non-leader forwards the write. Otherwise it returns [`RequestError::NotLeader`].
    pub forward: bool,
    pub trace: Trace,
}

impl Write {
    /// Returns a write of the node itself, which has no request id and is not traced.
    pub fn internal(operation: Operation, timeout: Duration, forward: bool) -> Write {
        Write { operation, request_id: None, timeout, forward, trace: None }
    }
}

/// The consistency level of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Consistency {
    /// Sees every write acknowledged before the read began (a read index, Raft dissertation 6.4).
    Linearizable,
    /// Linearizable as of `arrived`, the time at which the request reached this node. The read may share any read index
    /// round that began after that time.
    AsOf { arrived: Instant },
    /// Served without a quorum round if this node is the leader and its read lease is valid by its own clock
    /// (`raft::read`). Otherwise the same as [`Consistency::Linearizable`].
    Lease,
    /// Served from this node's own state. If `max_stale` is set, that state must be known to have been up to date at
    /// most that long ago. Recent contact with the leader is not enough (`raft::freshness`).
    Stale { max_stale: Option<Duration> },
}

/// Requests a pinned view of the store to read from.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<ReadView, RequestError>")]
pub struct Read {
    pub consistency: Consistency,
    pub timeout: Duration,
    /// Whether a non-leader requests a read index from the leader; compare [`Write::forward`].
    pub forward: bool,
}

/// The response to [`Read`]: a pinned, immutable state.
#[derive(Clone)]
pub struct ReadView {
    pub view: Arc<dyn View>,
    /// The generation of the store: the number of times that it was wiped since this node started. Revisions of
    /// different generations are unrelated.
    pub life: u64,
    /// For stale reads, an upper bound on the age of the state, if one is known.
    pub stale_for: Option<Duration>,
    /// The current time on the same clock as the deadlines in `view`, for computing remaining TTLs.
    pub now_ms: u64,
}

/// The Raft role of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Leader,
    Follower,
    Candidate,
    Learner,
}

impl Role {
    /// Returns the name that clients see.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// Requests this node's view of itself and its cluster. Served immediately from memory.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Status")]
pub struct GetStatus;

/// The response to [`GetStatus`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// This node's name, as configured.
    pub node_name: String,
    /// The Raft address that it advertises.
    pub raft_addr: String,
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    pub role: Role,
    pub term: u64,
    /// The leader as far as this node knows.
    pub leader: Option<Member>,
    pub commit_index: u64,
    pub applied_index: u64,
    pub last_log_index: u64,
    pub last_log_term: u64,
    pub snapshot_index: u64,
    pub snapshot_term: u64,
    /// The index of the first entry in the log, or of the next one if the log is empty. A follower that needs an older
    /// entry gets a snapshot.
    pub first_log_index: u64,
    pub revision: Revision,
    /// The time since the last message from a leader or, on the leader, the last acknowledgement by a quorum.
    pub last_contact: Option<Duration>,
    /// On the leader, the replication progress of each other member, by name.
    pub peers: BTreeMap<String, PeerProgress>,
    pub member_count: usize,
    /// The reasons why `/readyz` would fail; empty when ready.
    pub not_ready: Vec<String>,
    pub db_file_bytes: u64,
    pub db_live_bytes: u64,
    pub log_bytes: u64,
    /// Whether the store's file is being compacted, and the number of compactions finished since the node started.
    pub compacting: bool,
    pub compactions: u64,
    /// The oldest revision that can be read.
    pub oldest_revision: Revision,
    /// The cluster's protocol level.
    pub level: Level,
}

/// The extent to which a member's log is known to match the leader's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerProgress {
    pub match_index: u64,
    /// The number of entries that the member is missing.
    pub lag: u64,
}

/// A cluster member, as recorded in the replicated membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node_id: NodeId,
    pub name: String,
    /// `host:port` for peers; resolved again for every connection.
    pub raft_addr: String,
    /// `http://host:port` for clients; empty when unknown.
    pub http_addr: String,
    pub voter: bool,
}

/// Requests the membership known to this node.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Members")]
pub struct GetMembers;

/// The response to [`GetMembers`], sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members {
    pub leader: Option<Member>,
    pub members: Vec<Member>,
}

/// Adds a node as a learner and, once it has caught up, promotes it to voter. Idempotent.
///
/// The response is sent when the node has the requested role or the timeout elapses. A promotion that takes longer
/// continues in the background.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<(), RequestError>")]
pub struct Join {
    /// If empty, the name is fetched from the joining node before the request goes to the leader. If no node responds,
    /// an id is reserved for the one that starts at `raft_addr` later.
    pub name: String,
    pub raft_addr: String,
    /// If empty, the address is fetched from the joining node.
    pub http_addr: String,
    pub voter: bool,
    /// The initiator of the request.
    pub asked_by: AskedBy,
    pub timeout: Duration,
    pub trace: Trace,
}

/// Removes a member from the cluster. A leader that removes itself transfers leadership first.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<(), RequestError>")]
pub struct Remove {
    pub name: String,
    pub timeout: Duration,
    pub trace: Trace,
}

/// Starts compacting the file of this node's store, unless that is in progress. The response does not wait for
/// completion.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Compacting, RequestError>")]
pub struct Compact {
    pub trace: Trace,
}

/// The response to [`Compact`], with the file's sizes at the time of the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Compacting {
    /// Whether this request started the compaction. Otherwise one was already in progress.
    pub begun: bool,
    pub file_bytes: u64,
    pub live_bytes: u64,
    pub free_bytes: u64,
}

/// Transfers leadership to a voter.
#[derive(Debug, Clone, Message, Serialize, Deserialize)]
#[rtype(result = "Result<(), RequestError>")]
pub struct Transfer {
    pub name: String,
    pub timeout: Duration,
    pub trace: Trace,
}
