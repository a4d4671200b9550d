//! Discovery and joins over the peer port, for nodes that advertise no HTTP address, as in etcd mode.
//!
//! As in etcd, such a node cannot simply ask to join. It must be on the `cluster` list with which the cluster was formed,
//! or be a member already: one that was added before it started, has moved, or has lost its disk.

use actix::prelude::*;
use futures_util::future::BoxFuture;

use super::seeds::{Cluster, ClusterMember, Seeds};
use super::{CHANGE_TIMEOUT, MembershipActor, Shared};
use crate::actors::messages::{Join, Member, RequestError};
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::replication::peers::PeerError;
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::serve::SelfJoin;
use crate::types::AskedBy;

/// The implementation of [`Seeds`] whose addresses are Raft addresses.
pub(super) struct PeerSeeds {
    pub admin: Admin,
    /// Whether this node has a `cluster` list.
    pub is_initial: bool,
}

impl Seeds for PeerSeeds {
    fn join(
        &self,
        seed: &str,
        _: &PeerInfo,
        voter: bool,
        asked_by: AskedBy,
    ) -> BoxFuture<'static, Result<(), String>> {
        let (admin, seed) = (self.admin.clone(), seed.to_owned());
        let request = Request::SelfJoin { voter, asked_by, is_initial: self.is_initial };
        Box::pin(async move {
            admin.send_as_non_member(&seed, &request).await.map(drop).map_err(|it| it.to_string())
        })
    }

    fn cluster(&self, address: &str) -> BoxFuture<'static, Result<Option<Cluster>, String>> {
        let (admin, address) = (self.admin.clone(), address.to_owned());
        Box::pin(async move {
            let response = admin.send_as_non_member(&address, &Request::Members).await;
            let Response::Members(members) = response.map_err(|it| it.to_string())? else {
                return Err(PeerError::Mismatch.to_string());
            };
            let convert =
                |Member { name, raft_addr, voter, .. }| ClusterMember { name, raft_addr, voter };
            Ok(members.map(|it| Cluster {
                leader: it.leader.map(|leader| leader.raft_addr),
                members: it.members.into_iter().map(convert).collect(),
            }))
        })
    }
}

impl Shared {
    pub(super) fn uses_peer_seeds(&self) -> bool {
        (self.info)().http_addr.is_empty()
    }

    /// Returns the one of another node's addresses that this node's [`Seeds`] take.
    pub(super) fn seed_address<'a>(&self, node: &'a PeerInfo) -> &'a String {
        if self.uses_peer_seeds() { &node.raft_addr } else { &node.http_addr }
    }
}

impl Handler<SelfJoin> for MembershipActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, request: SelfJoin, _: &mut Self::Context) -> Self::Result {
        let SelfJoin { caller, voter, asked_by, is_initial } = request;
        let PeerInfo { name, raft_addr, http_addr, .. } = caller;
        let shared = self.shared.clone();
        let is_expected = is_initial && self.options.others.cluster.contains(&raft_addr)
            || asked_by != AskedBy::Node
            || shared.members().iter().any(|it| it.name == name || it.raft_addr == raft_addr);
        Box::pin(async move {
            if !is_expected || !shared.uses_peer_seeds() {
                let detail = format!(
                    "{name} at {raft_addr} is not a member of this cluster; add it with `etcdctl member add`"
                );
                return Err(RequestError::Refused { detail });
            }
            let (timeout, trace) = (CHANGE_TIMEOUT, None);
            shared.join(Join { name, raft_addr, http_addr, voter, asked_by, timeout, trace }).await
        })
    }
}
