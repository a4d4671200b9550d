//! Outgoing membership RPCs.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::{Admin, peer_node};
use crate::actors::messages::{Join, Member, Members, RequestError, drain};
use crate::actors::peer::dial::DialError;
use crate::actors::peer::handshake::{HandshakeError, PeerInfo, Purpose, Reject};
use crate::actors::peer::link::Link;
use crate::actors::raft::history::PeerName;
use crate::actors::raft::leadership::unless_replaced;
use crate::actors::raft::replication::peers::{Lane, PeerError, ask};
use crate::actors::raft::rpc::{MemberStanding, Request, Response};
use crate::knobs;
use crate::protections::Protections;
use crate::types::{ClusterId, Level, NodeId, since};

/// The timeout for fetching a node's identity, and for a short membership RPC.
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

impl Admin {
    /// Connects to `address` and returns the identity of the node there.
    pub(crate) async fn fetch_peer_info(&self, address: &str) -> Result<PeerInfo, RequestError> {
        Ok(self.fetch_peer(address).await?.0)
    }

    /// Like `fetch_peer_info`, and also returns the protocol version of the connection.
    async fn fetch_peer(&self, address: &str) -> Result<(PeerInfo, Level), RequestError> {
        let dialer = self.context.peers.dialer();
        let unreachable = |reason: String| RequestError::NotReady {
            reason: format!(
                "cannot reach a node at {address}: {reason}; check that it is running and that this is its Raft address"
            ),
        };
        let connecting = async {
            let dialed = dialer.dial(address, Purpose::Introduction).await;
            dialed.map(|dialed| (dialed.info, dialed.version)).map_err(|error| match error {
                DialError::Handshake(
                    HandshakeError::Outgrown { .. }
                    | HandshakeError::TooOld { .. }
                    | HandshakeError::Rejected(Reject::Version { .. }),
                ) => {
                    let reason = format!("the node at {address} cannot join: {error}");
                    log::warn!("{reason}");
                    RequestError::NotReady { reason }
                }
                error => unreachable(error.to_string()),
            })
        };
        dialer.network.resolve(address).await;
        let result = timeout(RPC_TIMEOUT, connecting).await;
        result.unwrap_or_else(|_| Err(unreachable(format!("timed out after {RPC_TIMEOUT:?}"))))
    }

    /// Probes a member's claimed new address and records it if a node of this cluster responds. Used while there is no
    /// leader, since members that have moved may be needed to elect one.
    pub(crate) async fn probe_new_address(&self, address: &str) {
        let own = self.context.identity.borrow().cluster_id;
        if let Ok(info) = self.fetch_peer_info(address).await
            && info.cluster_id == own
            && own.is_some()
        {
            self.context.peers.note_advertised(&info);
        }
    }

    /// Prompts a member to connect to this leader, and returns whether it has. The prompt is a membership query about
    /// this node, which a follower forwards to its leader.
    pub(crate) async fn prompt_to_connect(&self, member: &Member) -> bool {
        let request = Request::Standing { node_id: self.context.own_id() };
        // Only the resulting connection matters, not the response.
        let _ = self.send_to_member(member, &request, RPC_TIMEOUT).await;
        self.context.reachability.is_called_by(member.node_id)
    }

    /// Checks that this node can reach its leader, unless that has already been confirmed.
    pub(crate) async fn check_leader_reachable(&self) {
        let (context, own) = (&self.context, self.context.own_id());
        let leader = context.raft().ok().and_then(|raft| context.leader(&raft));
        let Some((leader, node)) = leader.filter(|(leader, _)| *leader != own) else { return };
        // The first snapshot of a restored cluster predates its leader's address.
        if !context.reachability.is_check_due(leader) || node.raft_addr.is_empty() {
            return;
        }
        let request = Request::Standing { node_id: own };
        let response = context.peers.ask(leader, &node, Lane::Forward, &request, RPC_TIMEOUT);
        let response = response.await;
        let failed_at = Instant::now();
        if response.as_ref().is_err_and(PeerError::surely_unsent) {
            // Blame the leader's address only if its heartbeats continue. Otherwise the leader has failed.
            sleep(2 * context.timing.heartbeat_interval).await;
            if context.freshness.time_since_contact().is_none_or(|it| it >= failed_at.elapsed()) {
                return;
            }
        }
        let failure = match response {
            Err(error) if error.surely_unsent() => Some(format!(
                "this node receives heartbeats from its leader but cannot connect to it: {error}. Set \
                 raft_advertise_addr on {} to an address that the other nodes can reach",
                node.name
            )),
            Err(PeerError::Link(_)) => return, // the leader may just be slow
            _ => None,
        };
        if context.reachability.note_leader(leader, failure) {
            log::warn!("{}", context.reachability.not_ready_reason(leader).unwrap_or_default());
        }
    }

    /// Invites the node at `address` into this cluster, optionally replacing a corrupt incarnation. Returns the
    /// incarnation with which it joins.
    pub(crate) async fn invite(
        &self,
        address: &str,
        cluster_id: ClusterId,
        replaces: Option<NodeId>,
    ) -> Result<NodeId, RequestError> {
        self.check_protections(address).await?;
        match self.send_as_non_member(address, &Request::Invite { cluster_id, replaces }).await? {
            Response::Invited { node_id } => Ok(node_id),
            _ => Err(RequestError::Refused { detail: PeerError::Mismatch.to_string() }),
        }
    }

    /// Refuses a node that would hold the data with fewer protections than this one. Until the first write, it also refuses one that has more, because
    /// the setting may have been forgotten on the founder. Release 0.8 cannot be asked.
    async fn check_protections(&self, address: &str) -> Result<(), RequestError> {
        let own = &self.context.protections;
        let is_new_store = self.context.reader.snapshot().revision() <= 1;
        if own.shared().next().is_none() && !is_new_store {
            return Ok(());
        }
        let (info, version) = self.fetch_peer(address).await?;
        if version < since::PROTECTIONS {
            return Ok(());
        }
        let refused = |detail| RequestError::Refused { detail };
        let Response::Protections(document) =
            self.send_as_non_member(address, &Request::Protections).await?
        else {
            return Err(refused(PeerError::Mismatch.to_string()));
        };
        let theirs: Protections =
            serde_json::from_str(&document).map_err(|error| refused(error.to_string()))?;
        let has_users =
            self.context.reader.snapshot().access().is_ok_and(|access| !access.is_open());
        if is_new_store {
            let own_name = self.context.identity.borrow().name.clone();
            theirs.check_new_member(&own_name, own, has_users).map_err(refused)?;
        }
        own.check_new_member(&info.name, &theirs, has_users).map_err(refused)
    }

    /// Tells the invited node at `address` to exchange its incarnation `claimant` for `node_id`.
    pub(crate) async fn assign_id(
        &self,
        address: &str,
        claimant: NodeId,
        node_id: NodeId,
    ) -> Result<(), RequestError> {
        self.send_as_non_member(address, &Request::AssignId { claimant, node_id }).await.map(drop)
    }

    /// Sends a request on an introduction connection, whose ends need not share a cluster.
    pub(crate) async fn send_as_non_member(
        &self,
        address: &str,
        request: &Request,
    ) -> Result<Response, RequestError> {
        let link = Link::open(self.context.peers.dialer().clone(), address, Purpose::Introduction);
        // Allow extra time: a new incarnation has to wipe its files.
        ask(&link, request, RPC_TIMEOUT * 3).await.map_err(|error| match error {
            PeerError::Failed(error) => error,
            error => RequestError::NotReady { reason: error.to_string() },
        })
    }

    /// Forwards a request to the leader.
    pub(crate) async fn forward_to_leader(
        &self,
        request: Request,
        timeout: Duration,
    ) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        let Some((leader, node)) = self.context.leader(&raft) else {
            let reason = "an election is in progress, or no quorum is reachable".into();
            return Err(RequestError::NoLeader { reason });
        };
        let response = self.context.peers.ask(leader, &node, Lane::Forward, &request, timeout);
        match unless_replaced(&self.context, &raft, leader, false, response).await {
            Ok(Response::Done) => Ok(()),
            Ok(_) => Err(RequestError::OutcomeUnknown { reason: PeerError::Mismatch.to_string() }),
            Err(PeerError::Failed(error)) => Err(error),
            Err(error) if error.surely_unsent() => {
                Err(RequestError::NoLeader { reason: error.to_string() })
            }
            Err(error) => Err(RequestError::OutcomeUnknown { reason: error.to_string() }),
        }
    }

    /// Sends a join request to each of the other members in turn until one succeeds.
    pub(crate) async fn ask_to_join(
        &self,
        members: &[Member],
        join: &Join,
    ) -> Result<(), RequestError> {
        let (own, timeout) = (self.context.own_id(), Admin::inner_timeout(join.timeout));
        let request = Request::Join(Join { timeout, ..join.clone() });
        let mut refusal = RequestError::NoLeader { reason: "there is no other member".into() };
        for member in members.iter().filter(|member| member.node_id != own) {
            match self.send_to_member(member, &request, join.timeout).await {
                Ok(Response::Done) => return Ok(()),
                Err(PeerError::Failed(error)) => refusal = error,
                Ok(_) => {}
                Err(error) => refusal = RequestError::NotReady { reason: error.to_string() },
            }
        }
        Err(refusal)
    }

    /// Has a member drain, and waits for the end of that. Returns whether that took any time. A member that is silent
    /// cannot serve clients either, but a new leader must first give it time to respond.
    pub async fn drain(&self, member: &Member, deadline: Instant) -> bool {
        let time_to_respond = || {
            let peer = self.peers().into_iter().find(|it| it.member.node_id == member.node_id)?;
            let silent_for = peer.silent_for.min(self.context.led_for());
            let left = self.response_timeout().checked_sub(silent_for)?;
            Some(left.min(deadline.checked_duration_since(Instant::now())?))
        };
        let mut has_waited = false;
        while let Some(timeout) = time_to_respond()
            && let Ok(Response::Drain { is_complete: false }) =
                self.send_to_member(member, &Request::Drain, timeout).await
        {
            knobs::probe("member_drained");
            sleep(drain::POLL_INTERVAL).await;
            has_waited = true;
        }
        has_waited
    }

    /// Notifies a node of its removal. If it is down, it finds out later through `query_own_membership`.
    pub(crate) async fn notify_removed(&self, member: &Member) {
        let request = Request::Removed { node_id: member.node_id };
        if let Err(error) = self.send_to_member(member, &request, RPC_TIMEOUT).await {
            log::info!("failed to notify {} of its removal: {error}", member.name);
        }
    }

    /// Queries the other members, which forward to the leader, for whether this node is still a member. Returns
    /// `NotMember` only on the authority of a confirmed leader.
    pub(crate) async fn query_own_membership(&self) -> MemberStanding {
        let own = self.context.own_id();
        for member in self.known_members() {
            if member.node_id == own {
                continue;
            }
            let request = Request::Standing { node_id: own };
            match self.send_to_member(&member, &request, RPC_TIMEOUT).await {
                Ok(Response::Standing(MemberStanding::Unknown)) | Err(_) => {}
                Ok(Response::Standing(status)) => return status,
                Ok(_) => {}
            }
        }
        MemberStanding::Unknown
    }

    /// Like [`Admin::query_own_membership`], but asks one node, at the address that it advertises.
    pub(crate) async fn ask_standing_at(&self, node: &PeerName) -> MemberStanding {
        let purpose = Purpose::Member { expect: node.node_id };
        let link = Link::open(self.context.peers.dialer().clone(), &node.address, purpose);
        let request = Request::Standing { node_id: self.context.own_id() };
        match ask(&link, &request, RPC_TIMEOUT).await {
            Ok(Response::Standing(status)) => status,
            _ => MemberStanding::Unknown,
        }
    }

    /// Returns this node's entry in the member list of a peer that follows a leader.
    pub(crate) async fn own_entry_at_peers(&self) -> Option<Member> {
        let own = self.context.own_id();
        for member in self.members().iter().filter(|it| it.node_id != own) {
            if let Ok(Response::Members(Some(Members { leader: Some(_), members }))) =
                self.send_to_member(member, &Request::Members, RPC_TIMEOUT).await
            {
                return members.into_iter().find(|it| it.node_id == own);
            }
        }
        None
    }

    async fn send_to_member(
        &self,
        member: &Member,
        request: &Request,
        limit: Duration,
    ) -> Result<Response, PeerError> {
        let node = peer_node(member, false);
        self.context.peers.ask(member.node_id, &node, Lane::Forward, request, limit).await
    }
}
