//! What a node asks or tells other nodes about the membership.

use std::time::Duration;

use tokio::time::timeout;

use super::{Admin, node};
use crate::actors::messages::{Join, Member, RequestError};
use crate::actors::peer::dial::DialError;
use crate::actors::peer::handshake::{HandshakeError, PeerInfo, Purpose, Reject};
use crate::actors::peer::link::Link;
use crate::actors::raft::leadership::unless_replaced;
use crate::actors::raft::replication::peers::{Lane, PeerError, ask};
use crate::actors::raft::rpc::{MemberStanding, Request, Response};
use crate::types::{ClusterId, NodeId};

/// How long a node that is asked to introduce itself, or is told something, may take.
const INTRODUCTION_LIMIT: Duration = Duration::from_secs(3);

impl Admin {
    /// Asks whoever answers at `address` who it is.
    pub async fn introduce(&self, address: &str) -> Result<PeerInfo, RequestError> {
        let dialer = self.context.peers.dialer();
        let unreachable = |reason: String| RequestError::NotReady {
            reason: format!(
                "no node can be reached at {address}: {reason}; is one running there, and is that its Raft address?"
            ),
        };
        let meeting = async {
            let dialed = dialer.dial(address, Purpose::Introduction).await;
            dialed.map(|dialed| dialed.info).map_err(|error| match error {
                DialError::Handshake(
                    HandshakeError::Outgrown { .. }
                    | HandshakeError::Rejected(Reject::Version { .. }),
                ) => {
                    let reason = format!("the node at {address} cannot be a member: {error}");
                    log::warn!("{reason}");
                    RequestError::NotReady { reason }
                }
                error => unreachable(error.to_string()),
            })
        };
        let met = timeout(INTRODUCTION_LIMIT, meeting).await;
        met.unwrap_or_else(|_| Err(unreachable(format!("no answer within {INTRODUCTION_LIMIT:?}"))))
    }

    /// Takes note of who is at an address where a member says that it is now. For a time without a leader, which those that
    /// moved may be needed to elect.
    pub async fn look_for_member(&self, address: &str) {
        let own = self.context.identity.borrow().cluster_id;
        if let Ok(info) = self.introduce(address).await
            && info.cluster_id == own
            && own.is_some()
        {
            self.context.peers.meet(&info);
        }
    }

    /// Has a member call this node, which leads: asked about its leader, it asks the leader.
    pub async fn have_call(&self, member: &Member) -> bool {
        let request = Request::Standing { node_id: self.context.own_id() };
        // That it calls is what counts.
        let _ = self.ask_member(member, &request, INTRODUCTION_LIMIT).await;
        self.context.reach.is_called_by(member.node_id)
    }

    /// Calls the leader that this node hears, until it has reached it once.
    pub async fn call_leader(&self) {
        let (context, own) = (&self.context, self.context.own_id());
        let leader = context.raft().ok().and_then(|raft| context.leader(&raft));
        let Some((leader, node)) = leader.filter(|(leader, _)| *leader != own) else { return };
        if !context.reach.is_to_call(leader) {
            return;
        }
        let request = Request::Standing { node_id: own };
        let asked = context.peers.ask(leader, &node, Lane::Forward, &request, INTRODUCTION_LIMIT);
        let failure = match asked.await {
            Err(error) if error.surely_unsent() => Some(format!(
                "this node hears its leader and does not reach it: {error}. Set raft_advertise_addr on {} to an address at \
                 which the others reach it",
                node.name
            )),
            Err(PeerError::Link(_)) => return, // it may be slow
            _ => None,
        };
        if context.reach.note_leader(leader, failure) {
            log::warn!("{}", context.reach.lacks(leader).unwrap_or_default());
        }
    }

    /// Invites the node at `address` into this cluster, maybe in place of a damaged incarnation; answers with its
    /// incarnation here.
    pub async fn invite(
        &self,
        address: &str,
        cluster_id: ClusterId,
        replaces: Option<NodeId>,
    ) -> Result<NodeId, RequestError> {
        let link = Link::open(self.context.peers.dialer().clone(), address, Purpose::Introduction);
        // A new life means wiping files: give it longer than a word.
        let limit = INTRODUCTION_LIMIT * 3;
        match ask(&link, &Request::Invite { cluster_id, replaces }, limit).await {
            Ok(Response::Invited { node_id }) => Ok(node_id),
            Ok(_) => Err(RequestError::Refused { detail: PeerError::Mismatch.to_string() }),
            Err(PeerError::Failed(error)) => Err(error),
            Err(error) => Err(RequestError::NotReady { reason: error.to_string() }),
        }
    }

    /// Passes a request on to the leader.
    pub async fn pass_on(&self, request: Request, timeout: Duration) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        let Some((leader, node)) = self.context.leader(&raft) else {
            let reason = "an election is under way, or no quorum is reachable".into();
            return Err(RequestError::NoLeader { reason });
        };
        let asking = self.context.peers.ask(leader, &node, Lane::Forward, &request, timeout);
        match unless_replaced(&self.context, &raft, leader, false, asking).await {
            Ok(Response::Done) => Ok(()),
            Ok(_) => Err(RequestError::OutcomeUnknown { reason: PeerError::Mismatch.to_string() }),
            Err(PeerError::Failed(error)) => Err(error),
            Err(error) if error.surely_unsent() => {
                Err(RequestError::NoLeader { reason: error.to_string() })
            }
            Err(error) => Err(RequestError::OutcomeUnknown { reason: error.to_string() }),
        }
    }

    /// Has the others carry out a join: the first that does not refuse it.
    pub async fn ask_to_join(&self, members: &[Member], join: &Join) -> Result<(), RequestError> {
        let (own, timeout) = (self.context.own_id(), Admin::inner_timeout(join.timeout));
        let request = Request::Join(Join { timeout, ..join.clone() });
        let mut refusal = RequestError::NoLeader { reason: "there is no other member".into() };
        for member in members.iter().filter(|member| member.node_id != own) {
            match self.ask_member(member, &request, join.timeout).await {
                Ok(Response::Done) => return Ok(()),
                Err(PeerError::Failed(error)) => refusal = error,
                Ok(_) => {}
                Err(error) => refusal = RequestError::NotReady { reason: error.to_string() },
            }
        }
        Err(refusal)
    }

    /// Tells a node that it was removed. It may be down; then it finds out by asking.
    pub async fn tell_removed(&self, member: &Member) {
        let request = Request::Removed { node_id: member.node_id };
        if let Err(error) = self.ask_member(member, &request, INTRODUCTION_LIMIT).await {
            log::info!("{} was removed and could not be told: {error}", member.name);
        }
    }

    /// Asks all other members whether this node is still one; they ask the leader. `NotMember` only when a
    /// confirmed leader says so.
    pub async fn ask_standing(&self) -> MemberStanding {
        let own = self.context.own_id();
        for member in self.known_members() {
            if member.node_id == own {
                continue;
            }
            let request = Request::Standing { node_id: own };
            match self.ask_member(&member, &request, INTRODUCTION_LIMIT).await {
                Ok(Response::Standing(MemberStanding::Unknown)) | Err(_) => {}
                Ok(Response::Standing(standing)) => return standing,
                Ok(_) => {}
            }
        }
        MemberStanding::Unknown
    }

    async fn ask_member(
        &self,
        member: &Member,
        request: &Request,
        limit: Duration,
    ) -> Result<Response, PeerError> {
        let node = node(member, false);
        self.context.peers.ask(member.node_id, &node, Lane::Forward, request, limit).await
    }
}
