//! Where this member serves etcd's API: it tells the cluster, when what that has of it is something else.
//!
//! The cluster's level says when: before, there are members that would not understand the entry.

use std::time::Duration;

use tokio::time::Instant;

use super::admin::Admin;
use crate::actors::messages::Write;
use crate::actors::raft::write::write;
use crate::types::{ETCD_LEVEL, Operation};

/// Time to catch up with the others, and again to be heard. What fails is tried again at the next look.
const PATIENCE: Duration = Duration::from_secs(2);

impl Admin {
    /// Looks at what the cluster has, which is in memory, and corrects it.
    pub async fn tell_etcd_url(&self, url: Option<&String>) {
        let (context, node_id) = (self.context(), self.context().own_id());
        let is_told = || context.etcd.borrow().urls.get(&node_id) == url;
        if is_told() || context.level() < ETCD_LEVEL {
            return;
        }
        let known = context.members();
        let is_member = known.members.iter().any(|member| member.node_id == node_id);
        if known.leader.is_none() || !is_member {
            return;
        }
        // What it told before may be applied everywhere but here. Without this it would be told at every look.
        if self.catch_up(Instant::now() + PATIENCE).await.is_err() || is_told() {
            return;
        }
        let operation = Operation::EtcdUrl { node_id, url: url.cloned() };
        let telling =
            Write { operation, request_id: None, timeout: PATIENCE, forward: true, trace: None };
        if let Err(error) = write(context, &telling).await {
            log::debug!("the cluster was not told yet where this node serves etcd's API: {error}");
        }
    }
}
