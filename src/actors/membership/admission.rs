//! The admission of a node's own request over the peer port. The leader then treats it like any other join.
//!
//! * A node with a member's identity may always announce its address. Raft's messages need no more than that either.
//! * A `cluster` list describes the initial cluster, so it does not bring back a member that was removed since.
//! * Any other node needs what `POST /join` would demand: the cluster secret, or nothing if authentication is off.
//! * Without an HTTP API, as in etcd mode, a node cannot add itself. It must be on the `cluster` list or be a member
//!   already: one that was added before it started, or has lost its disk.

use std::sync::Arc;

use actix::prelude::*;
use tokio::sync::watch;
use tokio::time::Instant;

use super::changes::removed_node_error;
use super::{CHANGE_TIMEOUT, MembershipActor, Shared, join_request};
use crate::actors::messages::{Member, RequestError};
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::serve::SelfJoin;
use crate::types::{Access, AskedBy};

pub(super) type AccessRules = watch::Receiver<Arc<Access>>;

impl Handler<SelfJoin> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, request: SelfJoin, _: &mut Self::Context) -> Self::Result {
        let (shared, access) = (self.shared.clone(), self.access.clone());
        Box::pin(async move {
            shared.check_admission(&request, access).await?;
            let SelfJoin { caller, voter, asked_by, .. } = request;
            // `membership.rejoin` readmits an empty node, but does not choose its role.
            let is_empty = asked_by == AskedBy::Operator && !caller.cluster_id.is_some();
            let asked_by = if is_empty { AskedBy::Node } else { asked_by };
            shared.join(join_request(caller, voter, asked_by)).await
        })
    }
}

impl Shared {
    async fn check_admission(
        &self,
        request: &SelfJoin,
        access: Option<AccessRules>,
    ) -> Result<(), RequestError> {
        let PeerInfo { name, raft_addr, node_id, cluster_id, .. } = &request.caller;
        let (own, context) = ((self.info)(), self.admin.context());
        let has_member = |matches: &dyn Fn(&Member) -> bool| self.members().iter().any(matches);
        let was_invited = *cluster_id == own.cluster_id;
        if was_invited && has_member(&|it| it.node_id == *node_id && it.name == *name) {
            return Ok(());
        }
        // The first user, or the removal, may be a moment old.
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        self.admin.catch_up(deadline).await?;
        let is_known =
            was_invited || has_member(&|it| it.name == *name || it.raft_addr == *raft_addr);
        if !is_known && request.is_initial && request.asked_by != AskedBy::Operator {
            let is_retired = context.reader.snapshot().is_name_retired(name);
            if is_retired.map_err(|error| RequestError::Storage { detail: error.to_string() })? {
                return Err(removed_node_error(name));
            }
        }
        let detail = if own.http_addr.is_empty() {
            if is_known || request.is_initial && self.targets.cluster.contains(raft_addr) {
                return Ok(());
            }
            format!(
                "{name} at {raft_addr} is not a member of this cluster; add it with `etcdctl member add`"
            )
        } else {
            let is_open = access.is_some_and(|access| access.borrow().is_open());
            if is_open || context.peers.dialer().secret.is_required() {
                return Ok(());
            }
            // Such a node asks in order to learn whether it was removed (`removal_check.rs`), and `join` would have told it.
            if was_invited && self.admin.was_removed(*node_id, deadline).await? {
                let PeerInfo { name, raft_addr, http_addr, node_id, .. } = request.caller.clone();
                let member = Member { node_id, name, raft_addr, http_addr, voter: false };
                self.admin.notify_removed(&member).await;
            }
            format!(
                "the cluster requires authentication; set a cluster secret on all nodes, or add {name} with `conuresh join`"
            )
        };
        Err(RequestError::Forbidden { detail })
    }
}
