//! The condition of a node and of its cluster, for the client APIs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};

use super::drain::Drain;
use super::replica::{ReplicaParts, ReplicaReport, Replicas};
use super::{Gateway, RequestError, WriteQueue};
use crate::api::cluster::CompressionStatus;
use crate::api::health::ClusterHealth;
use crate::metrics::{BackupStatus, Limit, Metrics};
use crate::types::{MemberAttributes, NodeId, Revision};

/// The part of the cluster's state that a node may lack until it has caught up with a leader once.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Backlog {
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
#[non_exhaustive]
pub enum Depth {
    /// Members may reuse recent tests of their links and files.
    Periodic,
    Current,
    /// Members also run their key command, and connect with the credentials on their disk.
    Restart,
}

/// The state of a node's storage.
#[derive(Default)]
pub(crate) struct StorageState {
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
pub(crate) trait Diagnostics: Send + Sync {
    fn backlog(&self) -> Backlog;
    fn storage(&self) -> StorageState;
    fn election_timeout(&self) -> Duration;
    fn write_queue(&self) -> Arc<WriteQueue>;
    fn drain(&self) -> Arc<Drain>;
    /// Records the settings whose files have changed since the start, and are not reread.
    fn set_changed_files(&self, settings: &[&'static str]);
    /// Returns this node's Raft address, if the membership has another one.
    fn moved_to(&self) -> Option<String>;
    fn member_attributes(&self) -> Result<BTreeMap<NodeId, MemberAttributes>, RequestError>;
    fn replica_report(
        self: Arc<Self>,
        parts: Arc<ReplicaParts>,
        depth: Depth,
    ) -> BoxFuture<'static, ReplicaReport>;
    fn health(
        self: Arc<Self>,
        replicas: Option<Replicas>,
        depth: Depth,
    ) -> BoxFuture<'static, ClusterHealth>;
}

impl Metrics {
    /// Reports that a limit is reached now, by the runtime's clock.
    pub(crate) fn limit_reached(&self, limit: Limit) {
        self.limit_reached_at(limit, tokio::time::Instant::now().into_std());
    }
}

impl Gateway {
    /// Asks all members for their state, and returns the verdict on the cluster.
    pub async fn health(&self) -> ClusterHealth {
        self.health_at(Depth::Current).await
    }

    pub(crate) async fn health_at(&self, depth: Depth) -> ClusterHealth {
        match self.read.diagnostics.clone() {
            Some(node) => node.health(self.replica.clone(), depth).await,
            None => ClusterHealth::default(),
        }
    }

    /// Returns whether the node's access rules may be applied to clients.
    #[doc(hidden)]
    pub fn has_access_rules(&self) -> bool {
        matches!(self.backlog(), Backlog::Nothing | Backlog::Entries)
    }

    pub(crate) fn backlog(&self) -> Backlog {
        self.read.diagnostics.as_ref().map(|node| node.backlog()).unwrap_or_default()
    }

    pub(crate) fn storage(&self) -> StorageState {
        self.read.diagnostics.as_ref().map(|node| node.storage()).unwrap_or_default()
    }

    /// Returns the attributes of the members, or `None` if the cluster's protocol level has none.
    pub(crate) fn member_attributes(
        &self,
    ) -> Result<Option<BTreeMap<NodeId, MemberAttributes>>, RequestError> {
        self.read.diagnostics.as_ref().map(|node| node.member_attributes()).transpose()
    }

    /// Returns the longest election timeout, unless this is not the gateway of a node.
    pub(crate) fn election_timeout(&self) -> Option<Duration> {
        self.read.diagnostics.as_ref().map(|node| node.election_timeout())
    }

    /// Returns the node's write queue, or a new one if this is not the gateway of a node.
    pub(crate) fn write_queue(&self) -> Arc<WriteQueue> {
        self.read.diagnostics.as_ref().map(|node| node.write_queue()).unwrap_or_default()
    }

    /// Returns the node's drain, or a new one if this is not the gateway of a node.
    pub(crate) fn drain(&self) -> Arc<Drain> {
        self.read.diagnostics.as_ref().map(|node| node.drain()).unwrap_or_default()
    }

    /// Records that a probe has found the node ready, as `/readyz` does.
    #[doc(hidden)]
    pub fn note_readiness_probe(&self) {
        self.drain().note_probe();
    }

    pub(crate) fn diagnostics(&self) -> Option<Arc<dyn Diagnostics>> {
        self.read.diagnostics.clone()
    }

    /// Attaches the node's diagnostics. They travel with the read service, because the gateway's fields are released and
    /// cannot change.
    pub(crate) fn with_diagnostics(mut self, diagnostics: Arc<dyn Diagnostics>) -> Gateway {
        self.read.diagnostics = Some(diagnostics);
        self
    }
}
