//! Messages to the replica actor of an eventually consistent store: queries about the node and its peers, and
//! membership changes.

mod local;
pub mod service;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use self::local::{JoinFailure, LocalReplica, ObservedReplicas, UsersFileStatus, Wait};
use super::RequestError;
use super::diagnostics::Depth;
use crate::api::health::{HealthProblem, RunningTask};
pub use crate::eventual::NodeState;
pub use crate::eventual::{Dot, Origin, OriginHistory, Stamp, StoreId};
use crate::protections::Protections;
use crate::types::{ClusterId, Key};

/// The entry points for requests to the replica actor.
#[derive(Clone)]
pub struct Replicas {
    pub exchange: Recipient<Exchange>,
    pub members: Recipient<GetReplicas>,
    pub leave: Recipient<Leave>,
    pub digest: Recipient<GetDigest>,
    pub wait: Recipient<AwaitVersion>,
    /// Returns this node's origin history.
    pub lives: Recipient<GetLives>,
    pub store_id: Recipient<GetStoreId>,
    pub join: Recipient<JoinReplica>,
    pub follow: Recipient<FollowCluster>,
    pub force_leave: Recipient<ForceLeave>,
    pub remove_former_member: Recipient<RemoveFormerMember>,
    pub standalone: Recipient<DeclareStandalone>,
    pub survey: Recipient<SurveyReplicas>,
    pub local: Arc<LocalReplica>,
}

/// A member's judgement of itself. It travels as JSON, so that a later release can add fields.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ReplicaReport {
    pub release: String,
    pub users_digest: Option<String>,
    pub problems: Vec<HealthProblem>,
    /// The lag of the other members behind this one.
    pub lag_seconds: BTreeMap<String, u64>,
    pub is_in_service: bool,
    pub is_corrupt: bool,
    pub is_leaving: bool,
    /// Whether it has yet to catch up with its store for the first time.
    pub may_lack_keys: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tasks: Vec<RunningTask>,
    /// See [`MemberHealth`](crate::api::health::MemberHealth).
    pub state: Option<String>,
    pub waiting_for: Vec<String>,
}

/// Requests the reports of the other members, by name.
#[derive(Message)]
#[rtype(result = "BTreeMap<String, SurveyedReplica>")]
pub struct SurveyReplicas(pub Depth);

pub struct SurveyedReplica {
    pub address: String,
    /// The error is the reason why the member did not respond.
    pub report: Result<ReplicaReport, String>,
    /// Whether a node with the member's name has responded, but does not belong to the store.
    pub is_unlinked: bool,
}

/// An encoded request from another node.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Bytes, RequestError>")]
pub struct Exchange {
    /// The encoded request.
    pub question: Bytes,
    /// The sender's address.
    pub from: Option<IpAddr>,
    /// The sender's protections, if it has named them.
    pub protections: Option<Protections>,
}

/// Requests the list of members, including this node.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Vec<ReplicaMember>")]
pub struct GetReplicas;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMember {
    pub name: String,
    pub address: String,
    /// Milliseconds since the Unix epoch.
    pub last_seen_ms: u64,
    /// The creation time of the member's data directory, in milliseconds since the Unix epoch.
    pub joined_ms: u64,
    /// Whether the member has been unreachable long enough to be omitted from listings. Tombstone garbage collection
    /// still waits for it.
    pub is_missing: bool,
}

/// Adds the node at `address` as a member, together with the members that it knows, but only if it is named `name`.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct JoinReplica {
    pub name: String,
    pub address: String,
    /// Whether the node may belong to another store, which is then merged with this one.
    pub merges_stores: bool,
}

/// Adds the other members of a Raft cluster to an eventually consistent store that runs alongside it
/// (`eventual: true`). A node that belongs to another Raft cluster is not added.
#[derive(Debug, Clone, Message)]
#[rtype(result = "()")]
pub struct FollowCluster {
    pub cluster: ClusterId,
    /// The name and the address of each member.
    pub members: Vec<(String, String)>,
}

/// Requests the ID of the store. A new node has none while it waits for its seeds.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Option<StoreId>")]
pub struct GetStoreId;

/// Removes the named node from the store, or this node if `name` is `None`. Fails unless another member has its
/// writes.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct Leave {
    pub name: Option<String>,
}

/// Like [`Leave`], even if writes exist only on that node.
#[derive(Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct ForceLeave(pub Leave);

/// Like [`Leave`] for a node that an operator has removed from the Raft cluster. It also succeeds if that node is dead.
#[derive(Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct RemoveFormerMember(pub String);

/// Declares a node without other members a store of its own.
#[derive(Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct DeclareStandalone;

/// Requests a digest with which the data of two nodes can be compared.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<DataDigest, RequestError>")]
pub struct GetDigest;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DataDigest {
    pub keys: u64,
    pub digest: String,
    /// The node's version vector.
    pub vector: String,
}

/// Requests the origins that this node has run under, with their revisions. Waits until the current origin has started.
#[derive(Debug, Clone, Copy, Message)]
#[rtype(result = "Result<OriginHistory, RequestError>")]
pub struct GetLives;

/// Waits until this node has the given version of a key, or a later one.
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct AwaitVersion {
    pub key: Key,
    pub version: Dot,
    pub timeout: Duration,
}
