//! openraft's type configuration, and conversions between its types and ours.

use std::convert::Infallible;

use openraft::errors::MembershipError;
use openraft::impls::leader_id_std;
use openraft::membership::RaftMembershipEdit;
use openraft_rt::deterministic_rng::DeterministicRng;
use serde::{Deserialize, Serialize};

use super::voters::Voters;
use crate::actors::messages::Member;
pub use crate::actors::messages::entry::EncodedBatch;
use crate::types::{LogId, NodeId, Operation, Outcome};

/// A node's record in the replicated membership.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerNode {
    pub name: String,
    pub raft_addr: String,
    pub http_addr: String,
    /// Whether a learner should be promoted to voter once it has caught up. For voters, see `members::admin::phases`.
    pub wants_vote: bool,
}

/// The encoding overhead of a command beyond its keys and values: ids, timestamps, lengths and a condition.
pub const ENVELOPE_BYTES: usize = 96;

/// The outcomes of an entry's commands, in order.
#[derive(Debug, Serialize, Deserialize)]
pub struct Outcomes(pub Vec<Outcome>);

/// The membership of the next entry, exactly as `members::admin` has planned it.
#[derive(Debug, Clone, derive_more::Display)]
pub struct NextMembership(pub(super) Membership);

impl RaftMembershipEdit<Membership> for NextMembership {
    type Error = Infallible;

    fn apply(
        self,
        _: &Membership,
        _: bool,
    ) -> Result<Membership, MembershipError<NodeId, Infallible>> {
        Ok(self.0)
    }
}

openraft::declare_raft_types!(
    /// Entries are encoded batches and responses are their outcomes. Leader ids are standard Raft (one leader per
    /// term), so a log id is a term and an index. The code that starts a node seeds the runtime's random numbers.
    pub TypeConfig:
        D = EncodedBatch,
        R = Outcomes,
        NodeId = u64,
        Node = PeerNode,
        MembershipEdit = NextMembership,
        Term = u64,
        LeaderId = leader_id_std::LeaderId<u64, u64>,
        AsyncRuntime = DeterministicRng<openraft::TokioRuntime>,
);

pub type Raft = openraft::Raft<TypeConfig, super::state_machine::StateMachine>;
pub type Entry = openraft::alias::EntryOf<TypeConfig>;
pub type RaftLogId = openraft::alias::LogIdOf<TypeConfig>;
pub type Vote = openraft::alias::VoteOf<TypeConfig>;
pub type Membership = openraft::Membership<NodeId, PeerNode>;
pub type StoredMembership = openraft::alias::StoredMembershipOf<TypeConfig>;
pub type SnapshotMeta = openraft::alias::SnapshotMetaOf<TypeConfig>;
pub type Metrics = openraft::RaftMetrics<TypeConfig>;

/// Converts openraft's log id to ours.
pub fn log_id(id: &RaftLogId) -> LogId {
    LogId { term: *id.leader_id, index: id.index }
}

/// Converts our log id to openraft's.
pub(crate) fn raft_log_id(id: LogId) -> RaftLogId {
    RaftLogId { leader_id: id.term.into(), index: id.index }
}

/// Converts a membership record to the `Member` used outside this module.
pub fn member(node_id: NodeId, node: &PeerNode, voter: bool) -> Member {
    Member {
        node_id,
        name: node.name.clone(),
        raft_addr: node.raft_addr.clone(),
        http_addr: node.http_addr.clone(),
        voter,
    }
}

/// Returns all members, sorted by name.
///
/// During joint consensus, a node is reported as a voter only if it is in both sets. Otherwise a cluster growing from
/// two voters to three would appear to tolerate the loss of any node while both old voters are still required.
pub fn members(membership: &StoredMembership) -> Vec<Member> {
    let sets = membership.get_joint_config();
    let is_voter = |id: &NodeId| sets.iter().all(|set| set.contains(id));
    let mut members: Vec<Member> =
        membership.nodes().map(|(id, node)| member(*id, node, is_voter(id))).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    members
}

/// Returns whether there is exactly one voter. Every write calls this, so it avoids `voter_ids`, which allocates a set.
pub(crate) fn has_one_voter(membership: &StoredMembership) -> bool {
    matches!(membership.get_joint_config().as_slice(), [voters] if voters.len() == 1)
}

/// Returns whether the voters other than `excluded` form a quorum.
pub(crate) fn has_quorum_without(members: &[Member], excluded: NodeId) -> bool {
    Voters::among(members).has_quorum(|id| id != excluded)
}

/// Returns whether an entry only advances the lease clock. Entries that are longer than one tick are not decoded.
pub(super) fn is_tick(entry: &Entry) -> bool {
    let openraft::EntryPayload::Normal(batch) = &entry.payload else { return false };
    batch.len_bytes() <= ENVELOPE_BYTES
        && batch.leadership().is_none()
        && batch.open().is_ok_and(|all| all.iter().all(|it| it.operation == Operation::Tick))
}

/// Returns the approximate encoded size of `entries`.
pub fn expected_bytes<'a>(entries: impl IntoIterator<Item = &'a Entry>) -> usize {
    let len_bytes = |entry: &Entry| match &entry.payload {
        openraft::EntryPayload::Normal(batch) => batch.len_bytes(),
        _ => 0,
    };
    entries.into_iter().map(|entry| len_bytes(entry) + ENVELOPE_BYTES).sum()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    #[test]
    fn joint_consensus_voter_must_be_in_both_sets() {
        let voters = |sets: Vec<BTreeSet<NodeId>>| -> Vec<bool> {
            let node = |id: NodeId| PeerNode { name: format!("node{id}"), ..PeerNode::default() };
            let nodes: BTreeMap<NodeId, PeerNode> = (1..=3).map(|id| (id, node(id))).collect();
            let membership = openraft::Membership::new(sets, nodes).unwrap();
            let members = members(&StoredMembership::new(None, membership));
            members.iter().map(|member| member.voter).collect()
        };
        let (two, three) = (BTreeSet::from([1, 2]), BTreeSet::from([1, 2, 3]));
        assert_eq!(voters(vec![three.clone()]), [true, true, true]);
        assert_eq!(voters(vec![two.clone(), three.clone()]), [true, true, false]);
        assert_eq!(voters(vec![three, two]), [true, true, false]);
    }
}
