//! The mechanisms of membership changes and leadership transfer. The policy is in [`crate::actors::membership`], which
//! uses none of openraft's types.

mod calls;
mod local;
mod phases;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use openraft::errors::{ChangeMembershipError, ClientWriteError, PreconditionFailed, RaftError};
use tokio::time::{Instant, timeout_at};

use crate::actors::messages::{Member, RequestError};
use crate::actors::raft::context::Context;
use crate::actors::raft::leadership::{step_aside, transfer_leadership};
use crate::actors::raft::read::rounds::confirm;
use crate::actors::raft::read::wait_applied;
use crate::actors::raft::replay::unapplied_members;
use crate::actors::raft::state_machine::{stored_members, stored_membership};
use crate::actors::raft::survey::Survey;
use crate::actors::raft::types::{Membership, PeerNode, members};
use crate::actors::raft::write::inner_timeout;
use crate::types::NodeId;

/// A membership change. Each takes one or two log entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a learner. If `wants_vote` is set, it is promoted once it has caught up. A learner of the same name is
    /// removed in the same entry, so that its role is never forgotten.
    AddLearner { member: Member, wants_vote: bool },
    /// Promotes learners to voters.
    Promote(BTreeSet<NodeId>),
    /// Updates a member's addresses and whether it is eligible for promotion.
    Readdress { member: Member, wants_vote: bool },
    /// Demotes a voter to a learner, which remains eligible for promotion.
    Demote(NodeId),
    /// Removes a voter or learner.
    Remove(NodeId),
}

/// The administrative interface to the running Raft instance, used by the membership actor.
#[derive(Clone)]
pub struct Admin {
    context: Arc<Context>,
}

/// A member, as the leader sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    pub member: Member,
    /// Whether this member is the leader.
    pub leads: bool,
    /// Whether this member is a learner that awaits promotion.
    pub wants_vote: bool,
    /// The number of committed entries that it is missing; `None` before its first response. Uncommitted entries are
    /// still in flight to all members and do not count.
    pub lag: Option<u64>,
    /// Whether it has connected to this node. A member that cannot reach its leader cannot serve clients.
    pub calls: bool,
    /// The time since its last response: `Duration::MAX` if it has never responded to this leader, and zero for the
    /// leader.
    pub silent_for: Duration,
}

pub(crate) fn peer_node(member: &Member, wants_vote: bool) -> PeerNode {
    PeerNode {
        name: member.name.clone(),
        raft_addr: member.raft_addr.clone(),
        http_addr: member.http_addr.clone(),
        wants_vote,
    }
}

/// A voter can be elected between the two phases of its own removal. It may only complete that removal: any other change would
/// remove it with its first entry, and a leader that is no member must not write a second one.
fn may_propose(membership: &Membership, leader: NodeId, change: &MemberChange) -> bool {
    match &membership.get_joint_config()[..] {
        [old, new] if old.contains(&leader) && !new.contains(&leader) => {
            matches!(change, MemberChange::Promote(ids) if ids.is_empty())
        }
        _ => membership.get_node(&leader).is_some(),
    }
}

impl Admin {
    pub fn new(context: Arc<Context>) -> Admin {
        Admin { context }
    }

    pub fn context(&self) -> &Context {
        &self.context
    }

    /// Asks the members whether they can store an entry, until the answers suffice.
    pub async fn survey(&self, suffices: impl Fn(&Survey) -> bool) -> Survey {
        Survey::take(&self.context, suffices).await
    }

    /// Waits until this node has applied everything committed before the call.
    pub async fn catch_up(&self, deadline: Instant) -> Result<(), RequestError> {
        let index = self.context.rounds.next().await?;
        wait_applied(&self.context, index, deadline).await
    }

    /// Returns whether this node believes that it is the leader.
    pub fn leads(&self) -> bool {
        self.leader().is_some_and(|member| member.node_id == self.context.own_id())
    }

    pub fn leader(&self) -> Option<Member> {
        self.context.members().leader
    }

    /// Confirms this node's leadership with a quorum.
    pub(crate) async fn confirm_leadership(&self) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        confirm(&raft, self.context.timing.election_timeout_max).await.map(|_| ())
    }

    /// Proposes a change and waits until it is committed. If another change is in progress, waits for that first.
    pub async fn change(
        &self,
        change: MemberChange,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        if matches!(change, MemberChange::AddLearner { .. }) {
            let timeout = deadline.saturating_duration_since(Instant::now());
            Box::pin(self.context.decide_recovery_for_admission(timeout)).await?;
        }
        loop {
            let raft = self.context.raft()?;
            let membership = raft.metrics().borrow_watched().membership_config.clone();
            if !may_propose(membership.membership(), self.context.own_id(), &change) {
                let reason = "the leader is leaving the cluster, and an election follows".into();
                return Err(RequestError::NoLeader { reason });
            }
            let checked = *membership.log_id();
            let phases = phases::plan(membership.membership(), self.context.own_id(), &change)?;
            // Use a separate task: a change of voters has two phases, and the second must be proposed even if the
            // caller has stopped waiting.
            let proposing =
                tokio::spawn(async move { phases::commit(&raft, checked, phases).await });
            let proposed = timeout_at(deadline, proposing).await;
            let proposed = proposed.map(|joined| {
                joined.unwrap_or(Err(RaftError::Fatal(openraft::errors::Fatal::Stopped)))
            });
            let reason = match proposed {
                Ok(Ok(())) => return Ok(()),
                // The first of the two phases may have been committed.
                Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                    return Err(RequestError::OutcomeUnknown {
                        reason: "the leader changed".into(),
                    });
                }
                Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(
                    error @ (ChangeMembershipError::InProgress(_)
                    | ChangeMembershipError::UncommittedLeaderLog(_)),
                )))) => error.to_string(),
                // The second phase has a precondition of its own, with another log id.
                Ok(Err(RaftError::APIError(ClientWriteError::PreconditionFailed(
                    error @ PreconditionFailed::LastMembershipLogIdMismatch { expected, .. },
                )))) if expected == checked => error.to_string(),
                Ok(Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error)))) => {
                    return Err(RequestError::Refused { detail: error.to_string() });
                }
                Ok(Err(error)) => {
                    return Err(RequestError::OutcomeUnknown { reason: error.to_string() });
                }
                Err(_) => {
                    let reason =
                        "timed out waiting for a quorum to acknowledge the membership change"
                            .into();
                    return Err(RequestError::OutcomeUnknown { reason });
                }
            };
            if !self.context.pause(deadline).await {
                let waiting_for = format!("an earlier log entry to commit: {reason}");
                return Err(RequestError::TimedOut { waiting_for });
            }
        }
    }

    /// Returns whether the membership is in joint consensus.
    pub fn is_joint(&self) -> bool {
        self.context.raft.load_full().is_some_and(|raft| {
            let metrics = raft.metrics();
            metrics.borrow_watched().membership_config.get_joint_config().len() > 1
        })
    }

    /// Returns all members with their progress if this node is the leader, and an empty list otherwise.
    pub fn peers(&self) -> Vec<Peer> {
        let Some(raft) = self.context.raft.load_full() else { return Vec::new() };
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let (Some(replication), Some(heartbeats)) = (&metrics.replication, &metrics.heartbeat)
        else {
            return Vec::new();
        };
        let committed = metrics.local_committed.map_or(0, |id| id.index);
        let peer = |member: Member| {
            let id = member.node_id;
            let node = metrics.membership_config.get_node(&id);
            let since_response =
                heartbeats.get(&id).and_then(|at| at.as_ref()).map(|at| at.elapsed());
            let leads = id == metrics.id;
            // A voter keeps its role while its demotion has cleared the flag (`phases`).
            let wants_vote = node.is_some_and(|node| node.wants_vote)
                || metrics.membership_config.voter_ids().any(|voter| voter == id);
            Peer {
                leads,
                wants_vote: !member.voter && wants_vote,
                lag: replication
                    .get(&id)
                    .and_then(|matched| matched.as_ref())
                    .map(|matched| committed.saturating_sub(matched.index)),
                calls: leads || self.context.reachability.is_called_by(id),
                silent_for: match leads {
                    true => Duration::ZERO,
                    false => since_response.unwrap_or(Duration::MAX),
                },
                member,
            }
        };
        members(&metrics.membership_config).into_iter().map(peer).collect()
    }

    /// Returns how recently a member must have responded to count as responsive.
    pub(crate) fn response_timeout(&self) -> Duration {
        self.context.timing.election_timeout_max * 2
    }

    /// Returns the members from Raft if it is running, and from the store otherwise.
    pub(crate) fn known_members(&self) -> Vec<Member> {
        match self.context.raft.load().is_some() {
            true => self.context.members().members,
            false => self.applied_members(),
        }
    }

    /// Returns the members that a corrupt node asks for its replacement, or none if it has to use its seeds. Without Raft, this
    /// reads the log, because the store may predate the current members.
    pub(crate) fn replacement_contacts(&self) -> Vec<Member> {
        let known = self.known_members();
        if self.context.raft.load().is_some() {
            return known;
        }
        let (state, log) = (self.context.reader.snapshot(), self.context.log.load_full());
        log.and_then(|log| unapplied_members(&state, &log)).unwrap_or(known)
    }

    /// Returns the members in the store. Unlike Raft, it knows them from the first moment of a start.
    pub(crate) fn applied_members(&self) -> Vec<Member> {
        stored_members(&self.context.reader.snapshot()).unwrap_or_default()
    }

    /// Returns whether this node was added as a learner that is not to be promoted. It reads the same record as
    /// [`Admin::known_members`], in which a voter may appear as a learner: before its promotion, or during its replacement.
    pub(crate) fn is_permanent_learner(&self) -> bool {
        let membership = match self.context.raft.load_full() {
            Some(raft) => raft.metrics().borrow_watched().membership_config.as_ref().clone(),
            None => {
                let stored = self.context.reader.snapshot().membership().unwrap_or_default();
                stored_membership(stored).unwrap_or_default()
            }
        };
        let own = self.context.own_id();
        let is_voter = membership.voter_ids().any(|voter| voter == own);
        !is_voter && membership.get_node(&own).is_some_and(|node| !node.wants_vote)
    }

    /// Returns whether the incarnation `node_id` is a removed member. First waits until the latest membership entry is
    /// applied.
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
        let is_removed = self.context.reader.snapshot().was_removed(node_id);
        is_removed.map_err(|error| RequestError::Storage { detail: error.to_string() })
    }

    /// Returns whether this node participates in Raft and its applied state lists it as a current or removed member.
    pub(crate) fn was_member(&self) -> bool {
        if !self.context.takes_part() {
            return false;
        }
        let (state, own) = (self.context.reader.snapshot(), self.context.own_id());
        stored_members(&state).unwrap_or_default().iter().any(|member| member.node_id == own)
            || state.was_removed(own).unwrap_or(false)
    }

    /// Transfers leadership to `to`.
    pub(crate) async fn transfer_leadership_to(
        &self,
        to: &Member,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        if self
            .context
            .stuck_members(&self.context.raft()?.metrics().borrow_watched())
            .contains(&to.node_id)
        {
            let detail = format!(
                "{} is not storing the leader's entries, so leadership was not transferred; see `conuresh doctor`",
                to.name
            );
            return Err(RequestError::Refused { detail });
        }
        if !self.context.is_full() && self.context.full_members().contains(&to.node_id) {
            let name = &to.name;
            let detail = format!(
                "the disk of {name} is full, so leadership was not transferred; free space on {name}, or \
                 choose another node"
            );
            return Err(RequestError::Refused { detail });
        }
        if self.stopping_members().await.contains(&to.node_id) {
            let detail = format!(
                "{} is stopping, so leadership was not transferred; choose another node",
                to.name
            );
            return Err(RequestError::Refused { detail });
        }
        transfer_leadership(&self.context, &raft, to, deadline).await
    }

    /// Asks the members that respond whether they are about to exit.
    async fn stopping_members(&self) -> Vec<NodeId> {
        let limit = self.context.timing.transfer_target_timeout();
        let responsive = self.peers().into_iter().filter(|peer| peer.silent_for <= limit);
        let mut ids = Vec::from_iter(responsive.map(|peer| peer.member.node_id));
        let survey = self.survey(|survey| ids.iter().all(|id| survey.answers.contains_key(id)));
        let Ok(survey) = tokio::time::timeout(limit, survey).await else { return Vec::new() };
        ids.retain(|id| survey.is_stopping(*id));
        ids
    }

    /// Transfers leadership to the most up-to-date other voter, if this node is the leader.
    pub(crate) async fn transfer_to_best_voter(
        &self,
        deadline: Instant,
    ) -> Result<(), RequestError> {
        let raft = self.context.raft()?;
        step_aside(&self.context, &raft, &self.stopping_members().await, deadline).await;
        match self.leads() {
            true => Err(RequestError::NotReady {
                reason: "no other voter could take over leadership".into(),
            }),
            false => Ok(()),
        }
    }

    /// Returns the timeout for a forwarded request: a fraction of `timeout`, which leaves time for the response to
    /// arrive.
    pub fn inner_timeout(timeout: Duration) -> Duration {
        inner_timeout(timeout)
    }
}
