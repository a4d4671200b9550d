//! Publication of this member's etcd client URL to the replicated state, whenever the stored one differs.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::admin::Admin;
use crate::actors::messages::{Origin, RequestError, Write};
use crate::actors::raft::context::Context;
use crate::actors::raft::write::write;
use crate::types::{MemberAttributes, NodeId, Operation};

/// The timeout for catching up, and again for the write. A failure is retried at the next tick.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(2);

impl Context {
    pub fn member_attributes(&self) -> Result<BTreeMap<NodeId, MemberAttributes>, RequestError> {
        self.reader
            .snapshot()
            .member_attributes()
            .map_err(|error| RequestError::Storage { detail: error.to_string() })
    }
}

impl Admin {
    /// Publishes `url` if it differs from the replicated value. The comparison reads only memory.
    pub(crate) async fn publish_etcd_url(&self, url: Option<&String>) {
        let (context, node_id) = (self.context(), self.context().own_id());
        let is_published = || context.etcd.borrow().urls.get(&node_id) == url;
        if is_published() {
            return;
        }
        let membership = context.members();
        let is_member = membership.members.iter().any(|member| member.node_id == node_id);
        if membership.leader.is_none() || !is_member {
            return;
        }
        // An earlier update may be committed but not yet applied here. Without catching up, every tick would repeat it.
        if self.catch_up(Instant::now() + PUBLISH_TIMEOUT).await.is_err() || is_published() {
            return;
        }
        let operation = Operation::EtcdUrl { node_id, url: url.cloned() };
        let request = Write::internal(operation, PUBLISH_TIMEOUT, true);
        if let Err(error) = write(context, Origin::default(), &request).await {
            log::debug!("failed to publish this node's etcd client URL, will retry: {error}");
        }
    }
}
