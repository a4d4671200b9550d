//! The log entries of a membership change.
//!
//! Every change of the voters passes through joint consensus. openraft would change a single voter in one entry, which takes effect
//! before it is committed. The member list could then show a removal or a demotion that the next leader undoes, and that node
//! might have been wiped by then.
//!
//! A removal and a demotion have the same two sets of voters. So that a later leader completes the right one, the joint entry of a
//! demotion clears `wants_vote` of the departing voter. The flag is set for all other voters, and again for the resulting learner.

use std::collections::{BTreeMap, BTreeSet};

use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;

use super::{MemberChange, peer_node};
use crate::actors::messages::RequestError;
use crate::actors::raft::types::{
    Membership, NextMembership, PeerNode, Raft, RaftLogId, TypeConfig,
};
use crate::types::NodeId;

/// Returns the one or two memberships that lead from `current` to the result of `change`. They also complete an interrupted change.
pub(super) fn plan(
    current: &Membership,
    leader: NodeId,
    change: &MemberChange,
) -> Result<Vec<Membership>, RequestError> {
    let (sets, voters) = (current.get_joint_config(), BTreeSet::from_iter(current.voter_ids()));
    let mut nodes = BTreeMap::from_iter(current.nodes().map(|(id, node)| (*id, node.clone())));
    let old = sets.last().cloned().unwrap_or_default();
    let mut new = old.clone();
    let is_demoted =
        |id: &NodeId| !old.contains(id) && nodes.get(id).is_some_and(|node| !node.wants_vote);
    let mut demoted = BTreeSet::from_iter(voters.iter().copied().filter(is_demoted));
    // A voter that was elected during its own demotion keeps its vote, or a learner would lead.
    new.extend(demoted.take(&leader));
    match change {
        MemberChange::AddLearner { member, wants_vote } => {
            // The learner replaces its previous incarnations, also one whose demotion this change completes.
            let is_other =
                |id: &NodeId, node: &PeerNode| node.name != member.name || *id == member.node_id;
            demoted.retain(|id| is_other(id, &nodes[id]));
            nodes.retain(|id, node| is_other(id, node) || voters.contains(id));
            nodes.entry(member.node_id).or_insert_with(|| peer_node(member, *wants_vote));
        }
        MemberChange::Readdress { member, wants_vote } => {
            nodes.insert(member.node_id, peer_node(member, *wants_vote));
        }
        MemberChange::Promote(ids) => new.extend(ids),
        MemberChange::Remove(id) if !voters.contains(id) => nodes.retain(|other, _| other != id),
        MemberChange::Remove(id) => {
            new.remove(id);
            demoted.remove(id);
        }
        MemberChange::Demote(id) => {
            new.remove(id);
            demoted.insert(*id);
        }
    }
    demoted.retain(|id| !new.contains(id));
    let joint = (!sets.contains(&new)).then(|| vec![old, new.clone()]);
    let membership = |sets: Vec<BTreeSet<_>>| {
        let votes = |id: &NodeId| sets.iter().any(|set| set.contains(id));
        nodes.retain(|id, _| !voters.contains(id) || votes(id) || demoted.contains(id));
        for (id, node) in nodes.iter_mut().filter(|(id, _)| voters.contains(id)) {
            node.wants_vote = !(votes(id) && demoted.contains(id));
        }
        Membership::new(sets, nodes.clone())
            .map_err(|error| RequestError::Refused { detail: error.to_string() })
    };
    let phases: Vec<_> =
        joint.into_iter().chain([vec![new]]).map(membership).collect::<Result<_, _>>()?;
    for (before, after) in [current].into_iter().chain(&phases).zip(&phases) {
        let is_shared = |set| before.get_joint_config().contains(set);
        assert!(after.get_joint_config().iter().any(is_shared), "consecutive quorums intersect");
    }
    Ok(phases)
}

/// Commits one membership after another, unless the membership entry `current` is no longer the last.
pub(super) async fn commit(
    raft: &Raft,
    mut current: Option<RaftLogId>,
    phases: Vec<Membership>,
) -> Result<(), RaftError<TypeConfig, ClientWriteError<TypeConfig>>> {
    for membership in phases {
        let unchanged = [Precondition::LastMembershipLogId { last_membership_log_id: current }];
        current = Some(
            raft.change_membership_if(NextMembership(membership), false, unchanged).await?.log_id,
        );
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::MemberChange::{AddLearner, Demote, Promote, Remove};
    use super::*;
    use crate::actors::messages::Member;

    /// Returns a cluster of the voters 1 and 2, and the learners 3 and 4.
    fn cluster() -> Membership {
        let node =
            |id| PeerNode { name: format!("n{id}"), wants_vote: true, ..PeerNode::default() };
        let nodes = BTreeMap::from_iter((1..=4).map(|id| (id, node(id))));
        Membership::new(vec![[1, 2].into()], nodes).unwrap()
    }

    fn interrupted(change: MemberChange) -> Membership {
        plan(&cluster(), 1, &change).unwrap().remove(0)
    }

    /// Describes the voters and the nodes of each phase.
    fn phases(current: &Membership, change: MemberChange) -> Vec<String> {
        let describe = |phase: &Membership| {
            format!(
                "{:?} of {:?}",
                phase.get_joint_config(),
                Vec::from_iter(phase.nodes().map(|(id, _)| id))
            )
        };
        let phases = plan(current, 1, &change).unwrap();
        assert!(phases.last().unwrap().nodes().all(|(_, node)| node.wants_vote));
        phases.iter().map(describe).collect()
    }

    #[test]
    fn only_a_change_of_the_voters_has_two_phases() {
        let joint = "[{1, 2}, {1}] of [1, 2, 3, 4]";
        assert_eq!(phases(&cluster(), Remove(2)), [joint, "[{1}] of [1, 3, 4]"]);
        assert_eq!(phases(&cluster(), Demote(2)), [joint, "[{1}] of [1, 2, 3, 4]"]);
        assert_eq!(phases(&cluster(), Remove(3)), ["[{1, 2}] of [1, 2, 4]"]);
    }

    #[test]
    fn interrupted_removal_is_completed() {
        let joint = interrupted(Remove(2));
        assert_eq!(phases(&joint, Promote([].into())), ["[{1}] of [1, 3, 4]"]);
        let promotion = ["[{1}, {1, 3}] of [1, 3, 4]", "[{1, 3}] of [1, 3, 4]"];
        assert_eq!(phases(&joint, Promote([3].into())), promotion);
    }

    #[test]
    fn new_incarnation_replaces_a_member_whose_demotion_was_interrupted() {
        let add = |name: &str| {
            let (raft_addr, http_addr) = Default::default();
            let member =
                Member { node_id: 5, name: name.into(), raft_addr, http_addr, voter: false };
            phases(&interrupted(Demote(2)), AddLearner { member, wants_vote: true })
        };
        assert_eq!(add("n2"), ["[{1}] of [1, 3, 4, 5]"]);
        assert_eq!(add("n5"), ["[{1}] of [1, 2, 3, 4, 5]"]);
    }

    #[test]
    fn interrupted_demotion_keeps_the_member_unless_it_is_removed() {
        let joint = interrupted(Demote(2));
        assert_eq!(phases(&joint, Promote([].into())), ["[{1}] of [1, 2, 3, 4]"]);
        assert_eq!(phases(&joint, Promote([2].into())), ["[{1, 2}] of [1, 2, 3, 4]"]);
        assert_eq!(phases(&joint, Remove(4)), ["[{1}] of [1, 2, 3]"]);
        assert_eq!(phases(&joint, Remove(2)), ["[{1}] of [1, 3, 4]"]);
    }
}
