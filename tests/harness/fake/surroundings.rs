//! The fake node's diagnostics, which report nothing, and its way to the other members.

use std::collections::BTreeMap;
use std::sync::Arc;

use conure_node::actors::messages::diagnostics::{Backlog, Depth, Diagnostics, StorageState};
use conure_node::actors::messages::relay::{Relay, RelayError, RelayRequest};
use conure_node::actors::messages::replica::{LocalReplica, ReplicaReport, Replicas};
use conure_node::actors::messages::{RequestError, Service};
use conure_storage::storage::kv::terms::Terms;
use conuredb::api::health::ClusterHealth;
use conuredb::types::{MemberAttributes, NodeId, QuotaUse, Revision, TokenDetails, TokenHash};
use futures_util::future::BoxFuture;

pub struct NoDiagnostics;

impl Diagnostics for NoDiagnostics {
    fn prefix_quotas(&self) -> Arc<Vec<QuotaUse>> {
        Arc::default()
    }

    fn token_details(&self) -> Result<BTreeMap<TokenHash, TokenDetails>, RequestError> {
        Ok(BTreeMap::new())
    }

    fn backlog(&self) -> Backlog {
        Backlog::Nothing
    }

    fn storage(&self) -> StorageState {
        StorageState::default()
    }

    fn check_not_diverged(&self) -> Result<(), RequestError> {
        Ok(())
    }

    fn terms(&self) -> Result<(Arc<Terms>, Revision), RequestError> {
        Ok(Default::default())
    }

    fn set_changed_files(&self, _: &[&'static str]) {}

    fn moved_to(&self) -> Option<String> {
        None
    }

    fn member_attributes(&self) -> Result<BTreeMap<NodeId, MemberAttributes>, RequestError> {
        Ok(BTreeMap::new())
    }

    fn replica_report(
        self: Arc<Self>,
        _: Arc<LocalReplica>,
        _: Depth,
    ) -> BoxFuture<'static, ReplicaReport> {
        Box::pin(async { ReplicaReport::default() })
    }

    fn health(self: Arc<Self>, _: Option<Replicas>, _: Depth) -> BoxFuture<'static, ClusterHealth> {
        Box::pin(async { ClusterHealth::default() })
    }
}

/// Returns a relay on which `node2` echoes the request, and a member named after an error code causes that error.
pub fn relay() -> Relay {
    let outgoing = Service::new(|RelayRequest { node, request, .. }| {
        let reason = "a reason".to_owned();
        let result = match node.as_str() {
            "node2" => Ok(format!("{request:?}")),
            "node_unreachable" => Err(RelayError::Unreachable { reason, was_sent: true }),
            "not_ready" => Err(RequestError::NotReady { reason }.into()),
            _ => Err(RequestError::UnknownNode { name: node, members: reason }.into()),
        };
        Box::pin(async { Ok(result) })
    });
    Relay::new(outgoing, Default::default())
}
