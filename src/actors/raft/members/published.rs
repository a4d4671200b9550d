//! Publication of this member's etcd client URL and quota to the replicated state, whenever the stored ones differ.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::admin::Admin;
use crate::actors::messages::{Origin, RequestError, Write};
use crate::actors::raft::context::Context;
use crate::actors::raft::write::write;
use crate::types::{MemberAttributes, NodeId, Operation, since};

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
    pub(crate) async fn publish_etcd_url(&self, url: Option<&String>) {
        let (context, node_id) = (self.context(), self.context().own_id());
        let is_published = || context.etcd.borrow().urls.get(&node_id) == url;
        self.publish(is_published, || Operation::EtcdUrl { node_id, url: url.cloned() }).await;
    }

    pub(crate) async fn publish_quota(&self) {
        let (context, node_id) = (self.context(), self.context().own_id());
        let bytes = context.space.quota.setting_bytes();
        let is_published = || {
            let table = context.reader.snapshot().member_quotas();
            table.ok().is_none_or(|it| it.get(&node_id).copied().unwrap_or_default() == bytes)
        };
        if context.level() >= since::QUOTAS {
            self.publish(is_published, || Operation::SetMemberQuota { node_id, bytes }).await;
        }
    }

    async fn publish(
        &self,
        is_published: impl Fn() -> bool,
        operation: impl FnOnce() -> Operation,
    ) {
        if is_published() {
            return;
        }
        let (context, membership) = (self.context(), self.context().members());
        let is_member = membership.members.iter().any(|it| it.node_id == context.own_id());
        if membership.leader.is_none() || !is_member {
            return;
        }
        // An earlier update may be committed but not yet applied here. Without catching up, every tick would repeat it.
        if self.catch_up(Instant::now() + PUBLISH_TIMEOUT).await.is_err() || is_published() {
            return;
        }
        let request = Write::internal(operation(), PUBLISH_TIMEOUT, true);
        if let Err(error) = write(context, Origin::default(), &request).await {
            log::debug!("failed to publish a setting of this node, will retry: {error}");
        }
    }
}
