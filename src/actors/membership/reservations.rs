//! Members that are added before their node starts, as in etcd's procedure.
//!
//! A *reservation* is a learner with a random id, an address and a placeholder name. It has no vote, so it never affects
//! the quorum. The leader probes the address, and hands the id to the node that it finds there:
//!
//! 1. Invite the node. It now has this cluster, an empty log and some incarnation of its own.
//! 2. Commit that incarnation as the *claimant*, in the placeholder name.
//! 3. Tell the claimant to take the reserved id.
//! 4. Commit the node's real name.
//!
//! Raft is safe only if an id never belongs to two disks. Step 2 ensures that across leader changes and delayed messages,
//! and any leader can resume after any step. If the claimant loses its disk before step 4, it may have used the id, so the
//! next node at the address joins under a new one.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{Instant, timeout};

use super::changes::refuse_if_address_is_in_use;
use super::{CHANGE_TIMEOUT, Shared};
use crate::actors::messages::{Join, Member, RequestError, Reservation};
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::admin::MemberChange;
use crate::types::NodeId;

const MAX_RESERVATIONS: usize = 16;

/// The time within which a node must respond to be added directly. kubeadm gives the whole call two seconds.
const PROBE_TIMEOUT: Duration = Duration::from_millis(750);

impl Shared {
    /// Returns the name of the node at `address`, or that of a new reservation if none responds.
    pub(super) async fn name_for_address(&self, address: &str) -> Result<String, RequestError> {
        let (context, probe) = (self.admin.context(), self.admin.fetch_peer_info(address));
        Ok(match timeout(PROBE_TIMEOUT, probe).await {
            Ok(Ok(info)) => info.name,
            _ => Reservation { node_id: context.random.next_u64(), claimant: None }.name(),
        })
    }

    /// Adds a reservation. The caller holds the change lock.
    pub(super) async fn reserve(
        &self,
        node_id: NodeId,
        join: &Join,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let (name, raft_addr) = (join.name.clone(), join.raft_addr.clone());
        let member = Member { node_id, name, raft_addr, http_addr: String::new(), voter: false };
        let members = self.members();
        refuse_if_address_is_in_use(&members, &member)?;
        let detail = if self.reservations().count() >= MAX_RESERVATIONS {
            format!("{MAX_RESERVATIONS} members have not started yet; start or remove one first")
        } else if members.iter().any(|member| member.node_id == node_id)
            || self.admin.was_removed(node_id, deadline).await?
        {
            format!(
                "{} is a placeholder, not the name of a node; start the node first",
                member.name
            )
        } else {
            let change = MemberChange::AddLearner { member, wants_vote: join.voter };
            self.admin.change(change, deadline).await?;
            log::info!("reserved member id {node_id:016x} for a node at {}", join.raft_addr);
            return Ok(());
        };
        Err(RequestError::Refused { detail })
    }

    /// Returns the members that have not started.
    pub(super) fn reservations(&self) -> impl Iterator<Item = Member> + use<> {
        self.members().into_iter().filter(|member| member.reservation().is_some())
    }

    /// Probes the address of every reservation, and admits the nodes that have started.
    pub(super) async fn probe_reservations(self) {
        let probe = async |reserved: Member| {
            let result = async {
                // The first probe holds no lock, because an unreachable machine takes seconds.
                self.admin.fetch_peer_info(&reserved.raft_addr).await?;
                let deadline = Instant::now() + CHANGE_TIMEOUT;
                let _guard = self.begin_change(deadline).await?;
                self.admin.confirm_leadership().await?;
                if !self.members().contains(&reserved) {
                    return Ok(());
                }
                let info = self.admin.fetch_peer_info(&reserved.raft_addr).await?;
                self.admit_reserved(reserved.clone(), info, deadline).await.map(drop)
            };
            if let Err(error) = result.await {
                let text =
                    format!("waiting for member {:016x} to start: {error}", reserved.node_id);
                self.seed_log.record(&reserved.raft_addr, log::Level::Info, text);
            }
        };
        join_all(self.reservations().map(probe)).await;
    }

    /// Turns a reservation into the member `info`. The caller holds the change lock.
    pub(super) async fn admit_reserved(
        &self,
        mut reserved: Member,
        info: PeerInfo,
        deadline: Instant,
    ) -> Result<Member, RequestError> {
        let (own, node_id) = ((self.info)(), reserved.node_id);
        let wants_vote = self.awaits_promotion(node_id);
        let member = Member { name: info.name, http_addr: info.http_addr, ..reserved.clone() };
        let mut others = self.members();
        others.retain(|other| other.node_id != node_id);
        if member.name == own.name || others.iter().any(|other| other.node_id == info.node_id) {
            let Member { name, raft_addr, .. } = member;
            let detail =
                format!("the node at {raft_addr} is named {name}, which is a member already");
            return Err(RequestError::NodeConflict { detail });
        }
        self.match_renamed_members(&member, deadline).await?;
        self.refuse_if_name_is_in_use(&others, &member).await?;
        if info.node_id != node_id {
            let claimant = self.admin.invite(&member.raft_addr, own.cluster_id, None).await?;
            self.require_unchanged(&reserved)?;
            if reserved.reservation().and_then(|it| it.claimant).is_some_and(|it| it != claimant) {
                self.admin.change(MemberChange::Remove(node_id), deadline).await?;
                return self.admit(member, None, wants_vote, deadline).await;
            }
            // A claim that is already in the log is proposed again, since it may not be committed.
            reserved.name = Reservation { node_id, claimant: Some(claimant) }.name();
            let claim = MemberChange::Readdress { member: reserved.clone(), wants_vote };
            self.admin.change(claim, deadline).await?;
            self.admin.assign_id(&member.raft_addr, claimant, node_id).await?;
        }
        self.remove_previous_incarnations(&member, deadline).await?;
        self.require_unchanged(&reserved)?;
        self.admin
            .change(MemberChange::Readdress { member: member.clone(), wants_vote }, deadline)
            .await?;
        log::info!("{} started and joined as a learner with the id {node_id:016x}", member.name);
        Ok(member)
    }

    /// Fails if another leader has changed a reservation while this node waited for a response.
    fn require_unchanged(&self, reserved: &Member) -> Result<(), RequestError> {
        if self.members().contains(reserved) {
            return Ok(());
        }
        Err(RequestError::NotReady { reason: "the membership has changed".into() })
    }
}
