//! The quorum rule: a majority of the voters or, during joint consensus, a majority of the old voters and a majority of the new voters.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::types::StoredMembership;
use crate::actors::messages::Member;
use crate::types::NodeId;

/// Returns the size of a majority of `count` nodes.
pub(crate) fn majority_of(count: usize) -> usize {
    count / 2 + 1
}

/// The sets of voters, of each of which a quorum needs a majority.
#[derive(Clone)]
pub struct Voters<'a>(Cow<'a, [BTreeSet<NodeId>]>);

impl<'a> Voters<'a> {
    pub fn new(sets: impl Into<Cow<'a, [BTreeSet<NodeId>]>>) -> Voters<'a> {
        Voters(sets.into())
    }

    pub(super) fn of(membership: &'a StoredMembership) -> Voters<'a> {
        Voters::new(membership.get_joint_config())
    }

    /// Returns the voters of a member list. It cannot show joint consensus, so the result may then be too optimistic.
    pub fn among(members: &[Member]) -> Voters<'static> {
        Voters::new(vec![members.iter().filter(|it| it.voter).map(|it| it.node_id).collect()])
    }

    /// Returns whether the voters for which `counts` holds form a quorum.
    pub(crate) fn has_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        let has_majority = |set: &BTreeSet<NodeId>| {
            set.iter().filter(|id| counts(**id)).count() >= majority_of(set.len())
        };
        !self.0.is_empty() && self.0.iter().all(has_majority)
    }

    pub fn contains(&self, id: NodeId) -> bool {
        self.0.iter().any(|set| set.contains(&id))
    }

    pub fn sets(&self) -> &[BTreeSet<NodeId>] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_has_a_majority_of_each_set() {
        type Ids = &'static [NodeId];
        let cases: [(&[Ids], Ids, bool); 8] = [
            (&[], &[1], false),
            (&[&[1]], &[1], true),
            (&[&[1, 2]], &[1, 3], false),
            (&[&[1, 2, 3]], &[1, 3], true),
            (&[&[1], &[1, 2]], &[1], false),
            (&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2], false),
            (&[&[1, 2, 3], &[1, 2, 3, 4]], &[1, 2, 4], true),
            (&[&[1, 2, 3], &[1, 2, 3, 4, 5]], &[1, 4, 5], false),
        ];
        for (sets, running, expected) in cases {
            let voters =
                Voters::new(Vec::from_iter(sets.iter().map(|set| set.iter().copied().collect())));
            assert_eq!(
                voters.has_quorum(|id| running.contains(&id)),
                expected,
                "{running:?} of {sets:?}"
            );
        }
    }
}
