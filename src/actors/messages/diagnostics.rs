//! The condition of a node and of its cluster, for the client APIs.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::replica::{LocalReplica, ReplicaReport, Replicas};
use super::{Gateway, RequestError};
use crate::api::cluster::CompressionStatus;
use crate::api::health::ClusterHealth;
use crate::metrics::BackupStatus;
use crate::storage::kv::terms::Terms;
use crate::types::{MemberAttributes, NodeId, QuotaUse, Revision, TokenDetails, TokenHash};

/// The part of the cluster's state that a node may lack until it has caught up with a leader once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Backlog {
    #[default]
    Nothing,
    /// Entries that it may have applied before it restarted. None of them changes the access rules.
    Entries,
    /// Such entries, including a change of the access rules; or, at any time, a change that waits for the node's disk.
    AccessChange,
    /// The node is joining or its data is corrupt, so it does not know whether the cluster has access rules.
    Everything,
    /// The cluster has users, and the node no longer takes part in it, so it can learn of no revocation.
    Endless,
}

/// How much a health check may cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Depth {
    /// Members may reuse recent tests of their links and files.
    Periodic,
    Current,
    /// Members also run their key command, and connect with the credentials on their disk.
    Restart,
}

/// The state of a node's storage.
#[derive(Default)]
pub struct StorageState {
    /// 0 without a quota.
    pub quota_bytes: u64,
    pub is_over_quota: bool,
    pub is_full: bool,
    /// The oldest revision that can be read.
    pub oldest_revision: Revision,
    /// The ids and names of the other members whose disk is full.
    pub full_peers: BTreeMap<NodeId, String>,
    pub backup: Option<BackupStatus>,
    /// The id of the encryption key.
    pub key_id: Option<String>,
    pub compression: Option<CompressionStatus>,
}

/// Queries that bypass the actors' mailboxes, so that a stuck actor cannot block them.
pub trait Diagnostics: Send + Sync {
    fn backlog(&self) -> Backlog;
    fn storage(&self) -> StorageState;
    /// Fails if this node has another history than its cluster.
    fn check_not_diverged(&self) -> Result<(), RequestError>;
    /// Returns the terms of the newest state, and its revision.
    fn terms(&self) -> Result<(Arc<Terms>, Revision), RequestError>;
    /// Records the settings whose files have changed since the start, and are not reread.
    fn set_changed_files(&self, settings: &[&'static str]);
    /// Returns this node's Raft address, if the membership has another one.
    fn moved_to(&self) -> Option<String>;
    fn member_attributes(&self) -> Result<BTreeMap<NodeId, MemberAttributes>, RequestError>;
    /// Returns the quotas by prefix with their use of a moment ago. After a start, some may be missing for a few seconds.
    fn prefix_quotas(&self) -> Arc<Vec<QuotaUse>>;
    fn token_details(&self) -> Result<BTreeMap<TokenHash, TokenDetails>, RequestError>;
    fn replica_report(
        self: Arc<Self>,
        local: Arc<LocalReplica>,
        depth: Depth,
    ) -> BoxFuture<'static, ReplicaReport>;
    fn health(
        self: Arc<Self>,
        replicas: Option<Replicas>,
        depth: Depth,
    ) -> BoxFuture<'static, ClusterHealth>;
}

impl Gateway {
    /// Asks all members for their state, and returns the verdict on the cluster.
    pub async fn health(&self) -> ClusterHealth {
        self.health_at(Depth::Current).await
    }

    pub async fn health_at(&self, depth: Depth) -> ClusterHealth {
        self.diagnostics.clone().health(self.replica.clone(), depth).await
    }

    /// Returns whether the node's access rules may be applied to clients.
    pub fn has_access_rules(&self) -> bool {
        matches!(self.diagnostics.backlog(), Backlog::Nothing | Backlog::Entries)
    }
}
