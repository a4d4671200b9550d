//! Detection of an accidental second bootstrap by a node that is still a member of another cluster.
//!
//! A bootstrap node may start with an empty directory because its disk was lost, a volume was not mounted or a path was
//! mistyped. It then creates a second cluster next to the running one. The running cluster's members dial its address,
//! prove the cluster secret and find a different incarnation. That alone is not conclusive, because the address may
//! have been legitimately reassigned to a new cluster. The bootstrap node therefore fetches the caller's member list.
//! If it finds its own name and address on that list, it acts as follows:
//!
//! * If it holds no data beyond the bootstrap entries, it refuses requests and joins the other cluster.
//! * If it holds data, it refuses requests as long as the other cluster has a leader and lists it as a member. Only an
//!   operator can decide which cluster is the right one.
//! * If it holds data and the other cluster has no leader, it keeps serving: the other may be the remains of an
//!   abandoned cluster.
//!
//! A bootstrap node that others have already joined also keeps serving, because they were configured to join it.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Shared;
use super::seeds::{Cluster, ClusterMember, Seeds};
use crate::actors::peer::handshake::PeerInfo;
use crate::types::AskedBy;

/// The interval between polls of the other cluster, which may admit or remove this node at any time.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Cluster {
    /// Returns whether the cluster has a leader other than `lost`. Its members may still report the lost node as their
    /// leader.
    fn has_leader_other_than(&self, lost: &ClusterMember) -> bool {
        self.leader.as_ref().is_some_and(|leader| *leader != lost.raft_addr)
    }
}

impl Shared {
    /// Investigates a connection from another cluster that expects this node to be its member. Applies the rules above
    /// until this node has joined that cluster, the conflict is gone, or the caller is unreachable.
    pub(super) async fn check_foreign_peer(self, caller: PeerInfo, seeds: Arc<dyn Seeds>) {
        while self.is_sole_bootstrap_node() {
            match seeds.cluster(self.seed_address(&caller)).await {
                Ok(other) => {
                    if !self
                        .yield_to_other_cluster(&caller, &other.unwrap_or_default(), &*seeds)
                        .await
                    {
                        break;
                    }
                }
                Err(reason) => {
                    let PeerInfo { name, cluster_id, .. } = &caller;
                    let address = self.seed_address(&caller);
                    let text = format!(
                        "{name} of cluster {cluster_id} treats this node as a member, but cannot be queried \
                         at {address}: {reason}"
                    );
                    self.log_seed_result(address, log::Level::Warn, text);
                    break;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
        // Delay the next investigation, so that callers cannot keep this node busy.
        sleep(POLL_INTERVAL).await;
    }

    /// Returns whether this node must stop serving because of the other cluster. If so, stops serving and, if it is
    /// empty, joins.
    async fn yield_to_other_cluster(
        &self,
        caller: &PeerInfo,
        other: &Cluster,
        seeds: &dyn Seeds,
    ) -> bool {
        let Some(own) = self.own_entry_in(other) else {
            if self.admin.accept_requests() {
                log::info!(
                    "serving requests again: cluster {} no longer lists this node as a member",
                    caller.cluster_id
                );
            }
            return false;
        };
        let holds_data = self.admin.holds_data();
        // Once this node refuses requests, it keeps refusing them even if the other cluster has no leader, because it
        // may elect one at any moment.
        let yields_already = self.admin.refuses_requests((self.info)().cluster_id);
        if holds_data && !yields_already && !other.has_leader_other_than(own) {
            return false;
        }
        self.stop_serving(caller, holds_data);
        if !holds_data {
            self.join_other_cluster(caller, own.voter, seeds).await;
        }
        true
    }

    fn is_sole_bootstrap_node(&self) -> bool {
        self.admin.has_bootstrapped() && self.members().len() <= 1
    }

    /// Returns the other cluster's member with this node's name and address, if any.
    fn own_entry_in<'a>(&self, other: &'a Cluster) -> Option<&'a ClusterMember> {
        let own = (self.info)();
        let is_own =
            |member: &&ClusterMember| member.name == own.name && member.raft_addr == own.raft_addr;
        other.members.iter().find(is_own)
    }

    /// Makes this node refuse all requests, and logs the reason and the remedy.
    fn stop_serving(&self, caller: &PeerInfo, holds_data: bool) {
        let own = (self.info)();
        let PeerInfo { name, cluster_id, .. } = caller;
        let address = self.seed_address(caller);
        let removal = if self.uses_peer_seeds() {
            "etcdctl member remove".to_owned()
        } else {
            format!("conuresh --server {address} remove {}", own.name)
        };
        let remedy = match holds_data {
            false => "its own cluster is empty, so this node is joining the other one. If the other cluster is \
                obsolete, stop its nodes and restart this one"
                .to_owned(),
            true => format!(
                "this node has data of its own, so an operator must choose. To join the other cluster, stop \
                 this node, move its data directory away and restart it. To keep this node's cluster, remove \
                 its entry from the other one: `{removal}`"
            ),
        };
        let reason = format!(
            "this node bootstrapped cluster {}, but {name} at {address} belongs to cluster {cluster_id}, \
             which lists {} at {} as a member: {remedy}",
            own.cluster_id, own.name, own.raft_addr
        );
        if self.admin.refuse_requests(own.cluster_id, reason.clone()) {
            log::error!("refusing all requests: {reason}");
        }
    }

    /// Joins the caller's cluster.
    async fn join_other_cluster(&self, caller: &PeerInfo, voter: bool, seeds: &dyn Seeds) {
        let own = (self.info)();
        match seeds.join(self.seed_address(caller), &own, voter, AskedBy::Node).await {
            Ok(()) => {
                log::info!(
                    "joined cluster {} through {}",
                    caller.cluster_id,
                    self.seed_address(caller)
                )
            }
            Err(reason) => {
                let PeerInfo { cluster_id, .. } = caller;
                let address = self.seed_address(caller);
                let text = format!(
                    "failed to join cluster {cluster_id} through {address}, will retry: {reason}"
                );
                self.log_seed_result(address, log::Level::Warn, text);
            }
        }
    }
}
