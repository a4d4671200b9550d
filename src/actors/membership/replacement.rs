//! Recovery from corruption: a corrupt node is replaced by a new incarnation of itself.
//!
//! Corrupt files are not repaired in place, because a single node cannot know the correct bytes. The node requests its
//! replacement, and the leader:
//!
//! 1. checks that the *other* voters form a quorum that can store entries (`quorum`), and otherwise changes nothing;
//! 2. demotes the node, a change that this quorum can commit without it;
//! 3. invites the node, which wipes its disk and becomes a new incarnation;
//! 4. removes the previous incarnation and adds the new one as a learner, which receives a snapshot and is promoted.
//!
//! A node that can operate without the corrupt page keeps running in the meantime. Otherwise it stops participating
//! (`crate::storage::identity::Standing::Damaged`). A node that cannot read its member list contacts its seeds.
//!
//! Nodes are replaced one at a time: a second replacement waits until the first new incarnation has caught up, so that
//! a batch of faulty disks cannot destroy the last intact copy of a page.

use std::time::Duration;

use tokio::time::Instant;

use super::autopilot::MAX_PROMOTION_LAG;
use super::{CHANGE_TIMEOUT, Shared, join_request};
use crate::actors::messages::{Member, RequestError};
use crate::actors::raft::members::admin::{MemberChange, Peer};
use crate::types::NodeId;

/// The initial backoff between replacement requests.
///
/// It doubles, up to `MAX_BACKOFF`, with each new incarnation, because a disk that keeps corrupting data would
/// otherwise be sent the whole store over and over. It also doubles each time this node tries to give up leadership
/// because of corruption, since the next leader may be corrupt too. Refusals double it only a few times, because their
/// cause may disappear at any moment.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_REFUSAL_DOUBLINGS: u32 = 3;
const MAX_BACKOFF: Duration = Duration::from_hours(1);

/// The state of this node's replacement requests.
#[derive(Default)]
pub(super) struct ReplacementRequests {
    last: Option<Instant>,
    /// The number of times that corruption has made this process start a new incarnation or try to transfer leadership.
    attempts: u32,
    /// The number of consecutive refusals.
    refusals: u32,
    /// The members, including this node, at the time of the first request. A new incarnation has lost its member list
    /// and may not be admitted immediately.
    members: Vec<Member>,
    /// This node's role at that time. The leader relies on it if a replacement is interrupted after the data is wiped.
    is_permanent_learner: bool,
}

impl ReplacementRequests {
    /// Requests a replacement if this node's data is corrupt, and keeps retrying until the node is a member again.
    pub(super) async fn run(&mut self, shared: &Shared) {
        let is_corrupt = shared.rules.replace_damaged && shared.admin.context().is_damaged();
        if !is_corrupt && shared.own_member().is_some() {
            self.finish();
            return;
        }
        let Some(members) = self.members_to_contact(shared, is_corrupt) else { return };
        let (own_id, info) = (shared.admin.own_id(), (shared.info)());
        if shared.admin.leads() {
            let deadline = Instant::now() + CHANGE_TIMEOUT;
            let transferred = match shared.refuse_if_indispensable(own_id).await {
                Ok(()) => shared.admin.transfer_to_best_voter(deadline).await,
                Err(error) => Err(error),
            };
            self.attempts += 1;
            if let Err(error) = transferred {
                return log::warn!(
                    "this node's data is corrupt, but it remains the leader: {error}"
                );
            }
        }
        let join = join_request(info, !self.is_permanent_learner, shared.join_initiator());
        let result = shared.admin.ask_to_join(&members, &join).await;
        self.refusals = if result.is_err() { self.refusals + 1 } else { 0 };
        match result {
            Ok(()) => log::info!("replacing this node's corrupt data with a copy from its peers"),
            Err(error) => {
                log::warn!("this node's data is corrupt and cannot be replaced yet: {error}")
            }
        }
    }

    /// Returns the members to contact, if a request is due.
    fn members_to_contact(&mut self, shared: &Shared, is_corrupt: bool) -> Option<Vec<Member>> {
        if is_corrupt && self.members.is_empty() {
            self.members = shared.admin.replacement_contacts();
            self.is_permanent_learner = shared.admin.is_permanent_learner();
        }
        let is_due = self.last.is_none_or(|last| last.elapsed() >= self.backoff());
        if self.members.is_empty() || !is_due {
            return None;
        }
        self.last = Some(Instant::now());
        Some(self.members.clone())
    }

    /// Records that the node is an intact member again.
    fn finish(&mut self) {
        self.attempts += u32::from(!self.members.is_empty());
        self.members.clear();
    }

    fn backoff(&self) -> Duration {
        let doublings = self.attempts.min(16) + self.refusals.min(MAX_REFUSAL_DOUBLINGS);
        INITIAL_BACKOFF.saturating_mul(1 << doublings).min(MAX_BACKOFF)
    }
}

impl Shared {
    /// Replaces a corrupt member with a new incarnation. Runs on the leader.
    pub(super) async fn replace(
        &self,
        corrupt: &Member,
        successor: Member,
        wants_vote: bool,
        deadline: Instant,
    ) -> Result<Member, RequestError> {
        // During joint consensus, neither set of voters can commit on its own.
        if self.admin.context().is_damaged() || self.admin.is_joint() {
            return Err(not_replaceable_error());
        }
        self.refuse_if_indispensable(corrupt.node_id).await?;
        log::warn!("replacing member {} because its data is corrupt", corrupt.name);
        if corrupt.voter {
            self.admin.change(MemberChange::Demote(corrupt.node_id), deadline).await?;
        }
        self.admit(successor, Some(corrupt.node_id), wants_vote, deadline).await
    }

    /// Refuses the replacement if the cluster cannot do without the member now.
    async fn refuse_if_indispensable(&self, corrupt: NodeId) -> Result<(), RequestError> {
        if is_other_joining(
            &self.monitor.peers(&self.admin),
            corrupt,
            self.admin.response_timeout(),
        ) {
            return Err(not_replaceable_error());
        }
        let checked =
            self.check_quorum(&MemberChange::Demote(corrupt), Some(corrupt), Instant::now()).await;
        checked.map_err(|_| not_replaceable_error())
    }
}

fn not_replaceable_error() -> RequestError {
    RequestError::NotReady {
        reason: "a corrupt member can be replaced only when the leader is intact, a quorum of the other voters is \
            reachable and has caught up, and no other member is joining"
            .into(),
    }
}

fn is_other_joining(peers: &[Peer], corrupt: NodeId, response_timeout: Duration) -> bool {
    let is_other = |peer: &&Peer| peer.member.node_id != corrupt;
    // An unresponsive learner is not receiving data and a caught-up one has all of it, so neither blocks a replacement.
    let is_joining = |peer: &Peer| {
        let is_lagging = peer.lag.is_none_or(|lag| lag > MAX_PROMOTION_LAG);
        !peer.member.voter && peer.wants_vote && is_lagging && peer.silent_for <= response_timeout
    };
    peers.iter().filter(is_other).any(is_joining)
}

#[cfg(test)]
mod tests {
    use super::super::autopilot::tests::{RESPONSE_TIMEOUT, peers};
    use super::*;

    /// Returns whether the second member of `cluster` can be replaced.
    fn is_replaceable(cluster: &str) -> bool {
        !is_other_joining(&peers(cluster), 1, RESPONSE_TIMEOUT)
    }

    #[test]
    fn members_are_replaced_one_at_a_time() {
        assert!(!is_replaceable("Lvvn"));
        assert!(is_replaceable("Lvvr"), "the learner has caught up and waits for a second one");
        assert!(is_replaceable("Lvvx"), "the learner is dead");
    }
}
