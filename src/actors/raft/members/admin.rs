//! Changes of the membership, and of who leads: the mechanisms. What is changed when is decided by
//! [`crate::actors::membership`], which sees none of openraft's types.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use openraft::ChangeMembers;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, RaftError};
use tokio::time::{Instant, timeout, timeout_at};

use crate::actors::messages::{Join, Member, RequestError};
use crate::actors::peer::dial::DialError;
use crate::actors::peer::handshake::{HandshakeError, PeerInfo, Purpose, Reject};
use crate::actors::peer::link::Link;
use crate::actors::raft::context::Context;
use crate::actors::raft::leadership::{hand_over, step_aside};
use crate::actors::raft::read::rounds::confirm;
use crate::actors::raft::read::wait_applied;
use crate::actors::raft::replication::peers::{Lane, PeerError, ask};
use crate::actors::raft::rpc::{MemberStanding, Request, Response};
use crate::actors::raft::state_machine::stored_members;
use crate::actors::raft::types::{PeerNode, Raft, members};
use crate::actors::raft::write::inner_timeout;
use crate::types::{ClusterId, NodeId};

/// How long a node that is asked to introduce itself, or is told something, may take.
const INTRODUCTION_LIMIT: Duration = Duration::from_secs(3);

/// A change of the membership; each is one or two log entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner that shall become a voter when caught up, if `wants_vote`.
    AddLearner { member: Member, wants_vote: bool },
    /// Makes learners voters.
    Promote(BTreeSet<NodeId>),
    /// Corrects a member's addresses.
    Readdress { member: Member, wants_vote: bool },
    /// Makes a voter a learner, which stays a candidate.
    Demote(NodeId),
    /// Takes a member out, voter or not.
    Remove(NodeId),
}

/// The administrative side of a running Raft, shared with the membership actor.
#[derive(Clone)]
pub struct Admin {
    context: Arc<Context>,
}

/// A member, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub member: Member,
    /// Whether it is the leader.
    pub leads: bool,
    /// A learner that shall become a voter.
    pub wants_vote: bool,
    /// Entries it lacks; `None` before its first answer. Counted from the commit index: what is still on
    /// its way to everybody is nobody's lag.
    pub lag: Option<u64>,
    /// Whether it has called this node: a leader that it does not reach is of no use to it.
    pub calls: bool,
    /// Time since it answered last: the longest if it has not answered since this node leads, none for the leader itself.
    pub silent_for: Duration,
}

fn node(member: &Member, wants_vote: bool) -> PeerNode {
    PeerNode {
        name: member.name.clone(),
        raft_addr: member.raft_addr.clone(),
        http_addr: member.http_addr.clone(),
        wants_vote,
    }
}

/// The change in openraft's terms. A removed voter leaves the membership at once, a demoted one stays as a
/// learner; a learner is removed by another name.
fn change_of(raft: &Raft, change: MemberChange) -> ChangeMembers<NodeId, PeerNode> {
    match change {
        MemberChange::AddLearner { member, wants_vote } => {
            ChangeMembers::AddNodes(BTreeMap::from([(member.node_id, node(&member, wants_vote))]))
        }
        MemberChange::Promote(ids) => ChangeMembers::AddVoterIds(ids),
        MemberChange::Readdress { member, wants_vote } => {
            ChangeMembers::SetNodes(BTreeMap::from([(member.node_id, node(&member, wants_vote))]))
        }
        MemberChange::Demote(id) => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
        MemberChange::Remove(id) => match raft.voter_ids().any(|voter| voter == id) {
            true => ChangeMembers::RemoveVoters(BTreeSet::from([id])),
            false => ChangeMembers::RemoveNodes(BTreeSet::from([id])),
        },
    }
}

impl Admin {
    pub fn new(context: Arc<Context>) -> Admin {
        Admin { context }
    }

    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Waits until this node has applied what was committed before.
    pub async fn catch_up(&self, deadline: Instant) -> Result<(), RequestError> {
        let index = self.context.rounds.next().await?;
        wait_applied(&self.context, index, deadline).await
    }

    /// Whether this node leads, as far as it knows.
    pub fn leads(&self) -> bool {
        self.leader().is_some_and(|member| member.node_id == self.context.own_id())
    }

    pub fn leader(&self) -> Option<Member> {
        self.context.members().leader
    }

    /// Has a quorum confirm that this node leads.
    pub async fn confirm_leadership(&self) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        confirm(&raft, self.context.timing.election_timeout_max).await.map(|_| ())
    }

    /// Proposes a change and waits until it is committed. A change that is under way is waited for.
    pub async fn change(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        loop {
            let raft = self.context.raft()?;
            // A task of its own: a change of voters has two steps, and the second has to be proposed
            // also when nobody waits for it any more.
            let proposed = change_of(&raft, change.clone());
            let stays = matches!(change, MemberChange::Demote(_));
            let proposing =
                tokio::spawn(async move { raft.change_membership(proposed, stays).await });
            let proposed = timeout_at(deadline, proposing).await;
            let proposed = proposed.map(|ended| {
                ended.unwrap_or(Err(RaftError::Fatal(openraft::errors::Fatal::Stopped)))
            });
            let reason = match proposed {
                Ok(Ok(_)) => return Ok(()),
                // The first of two steps may be committed.
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                    return Err(RequestError::OutcomeUnknown { reason: "leadership moved".into() });
                }
                Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    error @ (ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_)),
                )))) => error.to_string(),
                Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                    return Err(RequestError::Refused { detail: error.to_string() });
                }
                Ok(Err(error)) => {
                    return Err(RequestError::OutcomeUnknown { reason: error.to_string() });
                }
                Err(_) => {
                    let reason = "no quorum acknowledged the change of membership in time".into();
                    return Err(RequestError::OutcomeUnknown { reason });
                }
            };
            if !self.context.pause(deadline).await {
                return Err(RequestError::TimedOut { waiting_for: reason });
            }
        }
    }

    /// Whether the membership is between two sets of voters (joint consensus).
    pub fn is_joint(&self) -> bool {
        self.context.raft.load_full().is_some_and(|raft| {
            let metrics = raft.metrics();
            metrics.borrow_watched().membership_config.get_joint_config().len() > 1
        })
    }

    /// All members as this node sees them if it leads; else none.
    pub fn peers(&self) -> Vec<Peer> {
        let Some(raft) = self.context.raft.load_full() else { return Vec::new() };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let (Some(replication), Some(heard)) = (&metrics.replication, &metrics.heartbeat) else {
            return Vec::new();
        };
        let committed = metrics.local_committed.map_or(0, |id| id.index);
        let peer = |member: Member| {
            let id = member.node_id;
            let node = metrics.membership_config.get_node(&id);
            let answered = heard.get(&id).and_then(|at| at.as_ref()).map(|at| at.elapsed());
            let leads = id == metrics.id;
            Peer {
                leads,
                wants_vote: !member.voter && node.is_some_and(|node| node.wants_vote),
                lag: replication
                    .get(&id)
                    .and_then(|matched| matched.as_ref())
                    .map(|matched| committed.saturating_sub(matched.index)),
                calls: leads || self.context.reach.is_called_by(id),
                silent_for: match leads {
                    true => Duration::ZERO,
                    false => answered.unwrap_or(Duration::MAX),
                },
                member,
            }
        };
        members(&metrics.membership_config).into_iter().map(peer).collect()
    }

    /// The silence up to which a member counts as answering.
    pub fn answers_within(&self) -> Duration {
        self.context.timing.election_timeout_max * 2
    }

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
        let (peers, node) = (&self.context.peers, node(member, false));
        let asked = peers.ask(member.node_id, &node, Lane::Forward, &request, INTRODUCTION_LIMIT);
        let _ = asked.await; // that it called is what counts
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
        match self.context.peers.ask(leader, &node, Lane::Forward, &request, timeout).await {
            Ok(Response::Done) => Ok(()),
            Ok(_) => Err(RequestError::OutcomeUnknown { reason: PeerError::Mismatch.to_string() }),
            Err(PeerError::Failed(error)) => Err(error),
            Err(error) if error.surely_unsent() => {
                Err(RequestError::NoLeader { reason: error.to_string() })
            }
            Err(error) => Err(RequestError::OutcomeUnknown { reason: error.to_string() }),
        }
    }

    /// The members as this node knows them, also while it takes no part.
    pub fn known_members(&self) -> Vec<Member> {
        match self.context.raft.load().is_some() {
            true => self.context.members().members,
            false => stored_members(&self.context.reader.snapshot()).unwrap_or_default(),
        }
    }

    /// Has the others carry out a join: the first that does not refuse it.
    pub async fn ask_to_join(&self, members: &[Member], join: &Join) -> Result<(), RequestError> {
        let (own, timeout) = (self.context.own_id(), Admin::inner_timeout(join.timeout));
        let request = Request::Join(Join { timeout, ..join.clone() });
        let mut refusal = RequestError::NoLeader { reason: "there is no other member".into() };
        for member in members.iter().filter(|member| member.node_id != own) {
            let (peers, node) = (&self.context.peers, node(member, false));
            match peers.ask(member.node_id, &node, Lane::Forward, &request, join.timeout).await {
                Ok(Response::Done) => return Ok(()),
                Err(PeerError::Failed(error)) => refusal = error,
                Ok(_) => {}
                Err(error) => refusal = RequestError::NotReady { reason: error.to_string() },
            }
        }
        Err(refusal)
    }

    /// Whether this incarnation was a member and is none any more, as the log up to the membership that this node has
    /// says.
    pub async fn was_removed(
        &self,
        node_id: NodeId,
        deadline: Instant,
    ) -> Result<bool, RequestError> {
        let metrics = self.context.raft()?.metrics();
        let changed = metrics.borrow_watched().membership_config.log_id().map(|id| id.index);
        if let Some(index) = changed {
            wait_applied(&self.context, index, deadline).await?;
        }
        let known = self.context.reader.snapshot().was_removed(node_id);
        known.map_err(|error| RequestError::Storage { detail: error.to_string() })
    }

    /// Whether this node takes part, and what it has applied knows it as a member, present or former.
    pub fn was_member(&self) -> bool {
        if !self.context.takes_part() {
            return false;
        }
        let (state, own) = (self.context.reader.snapshot(), self.context.own_id());
        stored_members(&state).unwrap_or_default().iter().any(|member| member.node_id == own)
            || state.was_removed(own).unwrap_or(false)
    }

    /// Tells a node that it was removed. It may be down; then it finds out by asking.
    pub async fn tell_removed(&self, member: &Member) {
        let request = Request::Removed { node_id: member.node_id };
        let peers = &self.context.peers;
        let told = peers
            .ask(member.node_id, &node(member, false), Lane::Forward, &request, INTRODUCTION_LIMIT)
            .await;
        if let Err(error) = told {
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
            let asked = self
                .context
                .peers
                .ask(
                    member.node_id,
                    &node(&member, false),
                    Lane::Forward,
                    &request,
                    INTRODUCTION_LIMIT,
                )
                .await;
            match asked {
                Ok(Response::Standing(MemberStanding::Unknown)) | Err(_) => {}
                Ok(Response::Standing(standing)) => return standing,
                Ok(_) => {}
            }
        }
        MemberStanding::Unknown
    }

    /// Moves leadership to `to`.
    pub async fn hand_over(&self, to: &Member, deadline: Instant) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        hand_over(&self.context, &raft, to, deadline).await
    }

    /// Gives leadership to the most up-to-date other voter, if this node leads.
    pub async fn step_aside(&self, deadline: Instant) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        step_aside(&self.context, &raft, deadline).await;
        match self.leads() {
            true => Err(RequestError::NotReady { reason: "no other voter could take over".into() }),
            false => Ok(()),
        }
    }

    /// What a node gives the next one of its time.
    pub fn inner_timeout(timeout: Duration) -> Duration {
        inner_timeout(timeout)
    }
}
