//! Handlers for requested changes: join and leadership transfer.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout, timeout_at};

use super::{CHANGE_TIMEOUT, Shared};
use crate::actors::messages::{
    Join, Member, RequestError, Reservation, Transfer, request_id_for_log,
};
use crate::actors::raft::members::admin::{Admin, MemberChange, Peer};
use crate::actors::raft::rpc::Request;
use crate::types::{AskedBy, NodeId, is_node_name};

/// The timeout for probing a member's old address before concluding that it has moved, in addition to the round trips
/// of two connections with TLS and the handshake, and of one request.
const OLD_ADDRESS_PROBE_TIMEOUT: Duration = Duration::from_secs(1);
const OLD_ADDRESS_PROBE_ROUND_TRIPS: u32 = 9;

impl Shared {
    /// Completes a joint consensus change whose leader failed between the two phases. Until then, every decision needs
    /// a majority of both the old and the new voters. An empty change (a promotion of no nodes) commits the final
    /// configuration.
    pub(super) async fn finish_joint_consensus(&self) {
        if !self.admin.is_joint() {
            return;
        }
        let Ok(_guard) = self.change_lock.try_lock() else { return };
        let deadline = Instant::now() + CHANGE_TIMEOUT;
        match self.admin.change(MemberChange::Promote(BTreeSet::new()), deadline).await {
            Ok(()) => log::info!("completed an interrupted membership change"),
            Err(error) => {
                log::warn!("failed to complete an interrupted membership change: {error}")
            }
        }
    }

    /// Acquires the lock that serializes membership changes.
    pub(super) async fn begin_change(
        &self,
        deadline: Instant,
    ) -> Result<MutexGuard<'_, ()>, RequestError> {
        timeout_at(deadline, self.change_lock.lock()).await.map_err(|_| RequestError::TimedOut {
            waiting_for: "another membership change to finish".into(),
        })
    }

    /// Handles `POST /join`.
    pub(super) async fn join(self, mut join: Join) -> Result<(), RequestError> {
        check_address(&join.raft_addr)?;
        let deadline = Instant::now() + join.timeout;
        if join.name.is_empty() {
            join.name = self.name_for_address(&join.raft_addr).await?;
        }
        check_name(&join.name)?;
        if !self.admin.leads() {
            if self.admin.leader().is_none() {
                self.admin.probe_new_address(&join.raft_addr).await;
            }
            let timeout = Admin::inner_timeout(join.timeout);
            return self
                .admin
                .forward_to_leader(Request::Join(Join { timeout, ..join.clone() }), join.timeout)
                .await;
        }
        log::info!(
            "join requested for {} at {} request_id={}",
            join.name,
            join.raft_addr,
            request_id_for_log(&join.trace)
        );
        let guard = self.begin_change(deadline).await?;
        self.admin.confirm_leadership().await?;
        if let Some(Reservation { node_id, .. }) = Reservation::from_name(&join.name) {
            return self.reserve(node_id, &join, deadline).await;
        }
        let added = self.add(&join, deadline).await?;
        drop(guard);
        if join.voter && self.awaits_promotion(added.node_id) {
            self.wait_for_promotion(&added, deadline).await;
        }
        Ok(())
    }

    /// Adds the node as a learner, or updates or replaces it if it is already a member.
    async fn add(&self, join: &Join, deadline: Instant) -> Result<Member, RequestError> {
        let own = (self.info)();
        let info = match join.name == own.name {
            true if join.raft_addr != own.raft_addr => {
                return Err(RequestError::NodeConflict {
                    detail: format!(
                        "the name {} belongs to this cluster's leader at {}; give the node at {} a unique name",
                        own.name, own.raft_addr, join.raft_addr
                    ),
                });
            }
            true => own.clone(),
            false => self.admin.fetch_peer_info(&join.raft_addr).await?,
        };
        if info.name != join.name {
            return Err(RequestError::NodeConflict {
                detail: format!(
                    "the node at {} is named {}, not {}; join it under its own name, or, if {} is a different \
                     node, set its raft_advertise_addr to an address that the other nodes can reach",
                    join.raft_addr, info.name, join.name, join.name
                ),
            });
        }
        // A node that requests its own join sends its true HTTP address. If the node that we dialed reports another
        // one, the Raft address in the request leads from here to a different node, as a loopback address would.
        let http_addr_matches = join.http_addr.is_empty() || join.http_addr == info.http_addr;
        if join.asked_by != AskedBy::Operator && !http_addr_matches {
            return Err(RequestError::NodeConflict {
                detail: format!(
                    "node {} at Raft address {} has the HTTP address {}, not {}; on the joining node, set \
                     node_id to a unique name and raft_advertise_addr to an address that the other nodes can \
                     reach",
                    info.name, join.raft_addr, info.http_addr, join.http_addr
                ),
            });
        }
        let is_for_it = |it: &Member| it.raft_addr == join.raft_addr || it.node_id == info.node_id;
        if let Some(reserved) = self.reservations().find(is_for_it) {
            return self.admit_reserved(reserved, info, deadline).await;
        }
        let http_addr = match join.http_addr.is_empty() {
            true => info.http_addr.clone(),
            false => join.http_addr.clone(),
        };
        let member = Member {
            node_id: info.node_id,
            name: join.name.clone(),
            raft_addr: join.raft_addr.clone(),
            http_addr,
            voter: false,
        };
        let members = self.members();
        let existing = members.iter().find(|current| current.node_id == info.node_id);
        if let Some(existing) = existing
            && info.cluster_id == own.cluster_id
        {
            if join.asked_by == AskedBy::Damaged {
                // Use the role recorded here: the node may have lost its own record along with its data.
                let wants_vote = existing.voter || self.awaits_promotion(existing.node_id);
                return self.replace(existing, member, wants_vote, deadline).await;
            }
            // The joining node has just responded to a probe at this address, so another member's record of the same
            // address is stale. The leader is not probed, so if it is the joining node, check for an address conflict.
            if join.name == own.name {
                refuse_if_address_is_in_use(&members, &member)?;
            }
            // A node's own request may be older than the operator's choice to add it as a learner.
            let wants_vote = join.voter && join.asked_by == AskedBy::Operator;
            return self.update_member(existing, member, wants_vote, deadline).await;
        }
        self.match_renamed_members(&member, deadline).await?;
        let members = self.members();
        refuse_if_address_is_in_use(&members, &member)?;
        if self.admin.was_removed(member.node_id, deadline).await? {
            // The node may not know of its removal, and would then refuse to discard its data when invited.
            self.admin.notify_removed(&member).await;
            if join.asked_by != AskedBy::Operator {
                return Err(removed_node_error(&member.name));
            }
        }
        self.refuse_if_name_is_in_use(&members, &member).await?;
        // A node that was found corrupt before it became a member has no vote, so it can safely be wiped.
        let replaces = (join.asked_by == AskedBy::Damaged).then_some(member.node_id);
        // A node that has lost its disk does not know its role, and only an operator changes that.
        let previous =
            members.iter().find(|it| it.name == member.name && join.asked_by != AskedBy::Operator);
        let wants_vote =
            previous.map_or(join.voter, |it| it.voter || self.awaits_promotion(it.node_id));
        self.admit(member, replaces, wants_vote, deadline).await
    }

    /// Invites a node, removes previous incarnations with its name, and adds it as a learner. `replaces` is the corrupt
    /// incarnation whose data the node may discard, if any.
    pub(super) async fn admit(
        &self,
        mut member: Member,
        replaces: Option<NodeId>,
        wants_vote: bool,
        deadline: Instant,
    ) -> Result<Member, RequestError> {
        let cluster_id = (self.info)().cluster_id;
        member.node_id = self.admin.invite(&member.raft_addr, cluster_id, replaces).await?;
        if self.members().iter().any(|previous| previous.name == member.name && previous.voter) {
            self.remove_previous_incarnations(&member, deadline).await?;
        }
        let change = MemberChange::AddLearner { member: member.clone(), wants_vote };
        self.admin.change(change, deadline).await?;
        log::info!("{} joined as a learner", member.name);
        let own = (self.info)().raft_addr;
        if is_loopback(&own) && !is_loopback(&member.raft_addr) {
            log::warn!(
                "{} is on another machine and cannot reach this node at the loopback address {own}; set \
                 raft_advertise_addr on this node to an address that the other nodes can reach",
                member.name
            );
        }
        Ok(member)
    }

    /// Removes the other members that have the name of `member`.
    pub(super) async fn remove_previous_incarnations(
        &self,
        member: &Member,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        for previous in self.members().iter().filter(|current| current.name == member.name) {
            if previous.node_id == member.node_id {
                continue;
            }
            log::info!(
                "removing the previous incarnation of {}, which has rejoined as a new one",
                member.name
            );
            self.admin.change(MemberChange::Remove(previous.node_id), deadline).await?;
        }
        Ok(())
    }

    /// Refuses the join if a member with the same name is still running. The two would evict each other indefinitely.
    pub(super) async fn refuse_if_name_is_in_use(
        &self,
        members: &[Member],
        requested: &Member,
    ) -> Result<(), RequestError> {
        for previous in members.iter().filter(|current| current.name == requested.name) {
            let probe = self.admin.fetch_peer_info(&previous.raft_addr).await;
            if probe.is_ok_and(|info| info.node_id == previous.node_id) {
                return Err(RequestError::NodeConflict {
                    detail: format!(
                        "a member named {} is already running at {}; give the node at {} a unique name, or \
                         remove the existing member first",
                        previous.name, previous.raft_addr, requested.raft_addr
                    ),
                });
            }
        }
        Ok(())
    }

    /// Updates an existing member's addresses and its eligibility for promotion, if either has changed.
    async fn update_member(
        &self,
        existing: &Member,
        requested: Member,
        wants_vote: bool,
        deadline: Instant,
    ) -> Result<Member, RequestError> {
        let promotion_pending = self.awaits_promotion(existing.node_id);
        let is_unchanged =
            existing.raft_addr == requested.raft_addr && existing.http_addr == requested.http_addr;
        if existing.raft_addr != requested.raft_addr {
            self.refuse_if_cloned(existing, &requested).await?;
        }
        if !is_unchanged || (wants_vote && !existing.voter && !promotion_pending) {
            let wants_vote = wants_vote || existing.voter || promotion_pending;
            let change = MemberChange::Readdress { member: requested.clone(), wants_vote };
            self.admin.change(change, deadline).await?;
        }
        Ok(Member { voter: existing.voter, ..requested })
    }

    /// Refuses an address change that comes from a copy of a running member. Two nodes with one identity would
    /// overwrite each other's address indefinitely.
    ///
    /// A single node that is reachable at both addresses is not refused, because it advertises its new address even
    /// when it is probed at the old one.
    async fn refuse_if_cloned(
        &self,
        existing: &Member,
        requested: &Member,
    ) -> Result<(), RequestError> {
        let round_trip =
            self.admin.context().peers.round_trip(existing.node_id, &self.admin.context().timing);
        let limit = OLD_ADDRESS_PROBE_TIMEOUT + round_trip * OLD_ADDRESS_PROBE_ROUND_TRIPS;
        self.admin.context().peers.dialer().network.resolve(&existing.raft_addr).await;
        let probe = self.admin.context().is_running_at(existing.node_id, &existing.raft_addr);
        if timeout(limit, probe).await != Ok(true) {
            return Ok(());
        }
        Err(RequestError::NodeConflict {
            detail: format!(
                "{} is running at {}, and the node at {} uses a copy of its data directory; stop one \
                 of them, and give it an empty data directory and a unique node_id",
                existing.name, existing.raft_addr, requested.raft_addr
            ),
        })
    }

    /// Returns whether a member is a learner that awaits promotion.
    pub(super) fn awaits_promotion(&self, node_id: NodeId) -> bool {
        let is_target = |peer: &Peer| peer.member.node_id == node_id;
        self.admin.peers().iter().any(|peer| is_target(peer) && peer.wants_vote)
    }

    /// Waits for [`Shared::run_autopilot`] to promote the learner. At the deadline it returns, and the promotion
    /// happens later. Returns immediately if learners are promoted in pairs and this one has no partner yet
    /// ([`Shared::awaits_second_learner`]).
    async fn wait_for_promotion(&self, added: &Member, deadline: Instant) {
        loop {
            let is_voter =
                self.members().iter().any(|member| member.node_id == added.node_id && member.voter);
            if is_voter || !self.admin.leads() || self.awaits_second_learner(added.node_id) {
                return;
            }
            self.run_autopilot().await;
            if !self.admin.context().pause(deadline).await {
                return;
            }
        }
    }

    /// Handles `POST /transfer`.
    pub(super) async fn transfer(self, transfer: Transfer) -> Result<(), RequestError> {
        let deadline = Instant::now() + transfer.timeout;
        let member = find_member(&self.members(), &transfer.name)?;
        if !member.voter {
            return Err(RequestError::Refused {
                detail: format!("cannot transfer leadership to {}: it is a learner", member.name),
            });
        }
        match self.admin.leads() {
            true if member.node_id == self.admin.own_id() => Ok(()),
            true => {
                log::info!(
                    "transferring leadership to {} request_id={}",
                    member.name,
                    request_id_for_log(&transfer.trace)
                );
                self.admin.transfer_leadership_to(&member, deadline).await
            }
            false => {
                let timeout = Admin::inner_timeout(transfer.timeout);
                let request = Request::Transfer(Transfer { timeout, ..transfer.clone() });
                self.admin.forward_to_leader(request, transfer.timeout).await
            }
        }
    }
}

/// Returns the error for a removed node that requests to join without an operator. That node may not know that it was
/// ever added and removed.
pub(super) fn removed_node_error(name: &str) -> RequestError {
    RequestError::Refused {
        detail: format!(
            "{name} was removed from this cluster and cannot rejoin automatically; add it again with `conuresh join`, \
             POST /join or `etcdctl member add`"
        ),
    }
}

pub(super) fn find_member(members: &[Member], name: &str) -> Result<Member, RequestError> {
    members.iter().find(|member| member.name == name).cloned().ok_or_else(|| {
        let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
        RequestError::UnknownNode { name: name.into(), members: names.join(", ") }
    })
}

/// Returns whether `address` is a loopback address.
fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn check_name(name: &str) -> Result<(), RequestError> {
    match is_node_name(name) {
        true => Ok(()),
        false => Err(RequestError::Refused {
            detail: format!(
                "invalid node name {name:?}: use 1 to 64 letters, digits, dots, dashes and underscores"
            ),
        }),
    }
}

fn check_address(address: &str) -> Result<(), RequestError> {
    let port = address.rsplit_once(':').filter(|(host, _)| !host.is_empty());
    match port.and_then(|(_, port)| port.parse::<u16>().ok()) {
        Some(port) if port > 0 && address.len() <= 255 => Ok(()),
        _ => Err(RequestError::Refused {
            detail: format!(
                "invalid address {address:?}: expected host:port, such as 10.0.0.2:7001"
            ),
        }),
    }
}

pub(super) fn refuse_if_address_is_in_use(
    members: &[Member],
    requested: &Member,
) -> Result<(), RequestError> {
    match members
        .iter()
        .find(|member| member.raft_addr == requested.raft_addr && member.name != requested.name)
    {
        None => Ok(()),
        Some(holder) => Err(RequestError::NodeConflict {
            detail: format!(
                "address {} already belongs to member {}; remove that member first",
                requested.raft_addr, holder.name
            ),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::is_loopback;

    #[test]
    fn loopback_addresses_are_recognized() {
        for local in ["127.0.0.1:7001", "127.1.2.3:7001", "[::1]:7001", "localhost:7001"] {
            assert!(is_loopback(local), "{local}");
        }
        for other in ["10.0.0.1:7001", "[fd00::1]:7001", "node1:7001", "localhost.example:7001"] {
            assert!(!is_loopback(other), "{other}");
        }
    }
}
