//! The log entries of a membership change.
//!
//! Every change of the voters passes through joint consensus. openraft would change a single voter in one entry, which takes effect
//! before it is committed. The member list could then show a removal or a demotion that the next leader undoes, and that node
//! might have been wiped by then.

use std::collections::{BTreeMap, BTreeSet};

use openraft::errors::{ClientWriteError, RaftError};
use openraft::raft::Precondition;

use super::{MemberChange, peer_node};
use crate::actors::messages::RequestError;
use crate::actors::raft::types::{Membership, NextMembership, Raft, RaftLogId, TypeConfig};

/// Returns the one or two memberships that lead from `current` to the result of `change`. They also complete an interrupted change.
pub(super) fn plan(
    current: &Membership,
    change: &MemberChange,
) -> Result<Vec<Membership>, RequestError> {
    let (sets, voters) = (current.get_joint_config(), BTreeSet::from_iter(current.voter_ids()));
    let mut nodes = BTreeMap::from_iter(current.nodes().map(|(id, node)| (*id, node.clone())));
    let old = sets.last().cloned().unwrap_or_default();
    let mut new = old.clone();
    match change {
        MemberChange::AddLearner { member, wants_vote } => {
            nodes.retain(|id, node| {
                node.name != member.name || voters.contains(id) || *id == member.node_id
            });
            nodes.entry(member.node_id).or_insert_with(|| peer_node(member, *wants_vote));
        }
        MemberChange::Readdress { member, wants_vote } => {
            nodes.insert(member.node_id, peer_node(member, *wants_vote));
        }
        MemberChange::Promote(ids) => new.extend(ids),
        MemberChange::Remove(id) if !voters.contains(id) => nodes.retain(|other, _| other != id),
        MemberChange::Remove(id) | MemberChange::Demote(id) => new.retain(|other| other != id),
    }
    let joint = (!sets.contains(&new)).then(|| vec![old, new.clone()]);
    let membership = |sets: Vec<BTreeSet<_>>| {
        if !matches!(change, MemberChange::Demote(_)) {
            nodes.retain(|id, _| !voters.contains(id) || sets.iter().any(|set| set.contains(id)));
        }
        Membership::new(sets, nodes.clone())
            .map_err(|error| RequestError::Refused { detail: error.to_string() })
    };
    joint.into_iter().chain([vec![new]]).map(membership).collect()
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
    use super::*;

    /// Describes the voters and the nodes of each phase, in a cluster of the nodes 1 to 4.
    fn phases(sets: &[&[u64]], change: MemberChange) -> Vec<String> {
        let sets = sets.iter().map(|set| set.iter().copied().collect()).collect();
        let describe = |phase: &Membership| {
            format!(
                "{:?} of {:?}",
                phase.get_joint_config(),
                Vec::from_iter(phase.nodes().map(|(id, _)| id))
            )
        };
        plan(&Membership::new_with_defaults(sets, 1..=4), &change)
            .unwrap()
            .iter()
            .map(describe)
            .collect()
    }

    #[test]
    fn only_a_change_of_the_voters_has_two_phases() {
        let (two, joint): (&[&[u64]], _) = (&[&[1, 2]], "[{1, 2}, {1}] of [1, 2, 3, 4]");
        assert_eq!(phases(two, MemberChange::Remove(2)), [joint, "[{1}] of [1, 3, 4]"]);
        assert_eq!(phases(two, MemberChange::Demote(2)), [joint, "[{1}] of [1, 2, 3, 4]"]);
        assert_eq!(phases(two, MemberChange::Remove(3)), ["[{1, 2}] of [1, 2, 4]"]);
    }

    #[test]
    fn interrupted_change_is_completed() {
        let joint: &[&[u64]] = &[&[1, 2], &[1]];
        assert_eq!(phases(joint, MemberChange::Promote([].into())), ["[{1}] of [1, 3, 4]"]);
        let promotion = ["[{1}, {1, 3}] of [1, 3, 4]", "[{1, 3}] of [1, 3, 4]"];
        assert_eq!(phases(joint, MemberChange::Promote([3].into())), promotion);
    }
}
