//! The role of a recovered node, as pure functions. docs/design/recovery.md, "Succession", has the reasons.

use crate::actors::raft::members::probe::{Doubt, Probe};
use crate::actors::raft::voters::majority_of;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::ClusterId;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    Undecided,
    /// The old cluster is silent. The node serves, and the first write of a client or a new member makes it the successor.
    Provisional,
    /// Old members that find this node stop.
    Successor,
    /// The node has seen the old cluster with a quorum. Only an operator changes this role.
    Rehearsal,
    /// What may be the old quorum has rejected the node. A later outage of that cluster must not count as its loss.
    Rejected,
    /// The recorded role is missing or cannot be read, and may be that of a rehearsal.
    Unreadable,
}

/// The state of an old cluster, in the order of the evidence that it lives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum OldCluster {
    /// Too many of its voters are known not to run.
    Lost,
    /// It has a quorum if the silent voters run.
    Silent,
    /// It may have a quorum, and a program at a voter's address rejects this node.
    Rejecting,
    HasQuorum,
}

impl OldCluster {
    /// Judges a cluster by the probes of its voters. An answer is whether the node there takes part in that cluster.
    pub(crate) fn of_voters(voters: &[Probe<bool>]) -> OldCluster {
        let running = voters.iter().filter(|it| **it == Probe::Answered(true)).count();
        let unknown = voters.iter().filter(|it| matches!(it, Probe::Unknown(_))).count();
        if running >= majority_of(voters.len()) {
            OldCluster::HasQuorum
        } else if running + unknown < majority_of(voters.len()) {
            OldCluster::Lost
        } else if voters.iter().any(|it| matches!(it, Probe::Unknown(Doubt::Rejected(_)))) {
            OldCluster::Rejecting
        } else {
            OldCluster::Silent
        }
    }
}

impl Role {
    /// Returns the role of a node that is alone, after a search. `has_writes` is whether clients have written to it.
    pub(crate) fn next(self, old: OldCluster, has_writes: bool) -> Role {
        match (self, old) {
            (Role::Successor | Role::Rehearsal | Role::Unreadable, _) => self,
            (Role::Provisional, _) if has_writes => Role::Successor,
            (_, OldCluster::HasQuorum) => Role::Rehearsal,
            (Role::Rejected, _) | (_, OldCluster::Rejecting) => Role::Rejected,
            (_, OldCluster::Silent) => Role::Provisional,
            (_, OldCluster::Lost) => Role::Successor,
        }
    }

    /// Returns the role of a node that has had other members. `is_successor` is the decision of its cluster. Without one, as below
    /// protocol level 13, the node keeps its role. Its own takeover stands, because an operator may have confirmed it.
    pub(crate) fn in_cluster(self, is_successor: Option<bool>) -> Role {
        match (self, is_successor) {
            (Role::Successor, _) | (_, Some(true)) => Role::Successor,
            (_, Some(false)) => Role::Rehearsal,
            (Role::Provisional, None) if !planted(PlantedBug::AdmissionConfirmsNothing) => {
                Role::Successor
            }
            (_, None) => self,
        }
    }

    /// Returns whether the node may serve the clients of the old cluster, and continue its backup.
    pub(crate) fn takes_over(self) -> bool {
        matches!(self, Role::Provisional | Role::Successor)
    }

    /// Returns whether the old cluster may be in service instead.
    pub(crate) fn is_rehearsal(self) -> bool {
        matches!(self, Role::Rehearsal | Role::Rejected | Role::Unreadable)
    }

    /// Returns the text of the marker file. Taking over holds only for one address.
    pub(crate) fn to_marker(self, cluster_id: ClusterId, address: &str) -> String {
        match self {
            Role::Undecided => UNDECIDED.into(),
            Role::Rejected => "rejected".into(),
            Role::Provisional => format!("{cluster_id} {address} provisional"),
            Role::Successor => format!("{cluster_id} {address}"),
            Role::Rehearsal | Role::Unreadable => "rehearsal".into(),
        }
    }

    pub(crate) fn from_marker(text: &str, cluster_id: ClusterId, address: &str) -> Role {
        let own_id = cluster_id.to_string();
        match text.split_whitespace().collect::<Vec<_>>()[..] {
            [UNDECIDED] => Role::Undecided,
            ["rejected"] => Role::Rejected,
            ["rehearsal"] => Role::Rehearsal,
            [id, at] if id == own_id && [address, NEXT_ADDRESS].contains(&at) => Role::Successor,
            [id, at, "provisional"] if id == own_id && at == address => Role::Provisional,
            // The node has moved, or has joined another cluster.
            [id, _] | [id, _, "provisional"] if id.len() == own_id.len() => Role::Undecided,
            _ => Role::Unreadable,
        }
    }
}

pub(super) const UNDECIDED: &str = "undecided";

/// In an operator's confirmation, the stand-in for the address of the next start.
pub(super) const NEXT_ADDRESS: &str = "*";

#[cfg(test)]
mod tests {
    use super::OldCluster::{HasQuorum, Lost, Rejecting, Silent};
    use super::Role::{Provisional, Rehearsal, Rejected, Successor, Undecided, Unreadable};
    use super::*;

    #[test]
    fn cluster_is_lost_or_alive_only_if_that_holds_whatever_the_unknown_voters_do() {
        let results = [
            Probe::Answered(true),
            Probe::Answered(false),
            Probe::Nobody,
            Probe::Unknown(Doubt::Silent(String::new())),
            Probe::Unknown(Doubt::Rejected(String::new())),
        ];
        for count in 1..=5 {
            for number in 0..5_usize.pow(count) {
                let digits = Vec::from_iter((0..count).map(|at| number / 5_usize.pow(at) % 5));
                let is_majority = |of: &[usize]| {
                    2 * digits.iter().filter(|it| of.contains(it)).count() > digits.len()
                };
                let old = OldCluster::of_voters(&Vec::from_iter(
                    digits.iter().map(|it| results[*it].clone()),
                ));
                assert_eq!(old == HasQuorum, is_majority(&[0]), "{digits:?}");
                assert_eq!(old == Lost, !is_majority(&[0, 3, 4]), "{digits:?}");
                assert!(old != Silent || !digits.contains(&4), "{digits:?}");
            }
        }
    }

    #[test]
    fn only_a_lost_cluster_or_a_served_write_makes_a_successor() {
        for old in [Lost, Silent, Rejecting, HasQuorum] {
            for (role, has_writes) in [(Undecided, false), (Undecided, true), (Provisional, false)]
            {
                let next = role.next(old, has_writes);
                assert_eq!(next == Successor, old == Lost);
                assert_eq!(next == Provisional, old == Silent);
                assert_eq!(next == Rehearsal, old == HasQuorum);
                std::assert_matches!(Rejected.next(old, has_writes), Rejected | Rehearsal);
                for decided in [Successor, Rehearsal, Unreadable] {
                    assert_eq!(decided.next(old, has_writes), decided);
                }
            }
            assert_eq!(Provisional.next(old, true), Successor);
        }
    }

    #[test]
    fn cluster_decides_for_its_members_unless_an_operator_confirms_one() {
        for role in [Undecided, Provisional, Rehearsal, Rejected, Unreadable] {
            assert_eq!([true, false].map(|it| role.in_cluster(Some(it))), [Successor, Rehearsal]);
            assert_eq!(role.in_cluster(None), if role == Provisional { Successor } else { role });
        }
        assert_eq!(Successor.in_cluster(Some(false)), Successor);
    }

    #[test]
    fn takeover_does_not_outlast_a_move() {
        let id = ClusterId(7);
        for role in [Undecided, Provisional, Successor, Rehearsal, Rejected] {
            let text = role.to_marker(id, "a:1");
            assert_eq!(Role::from_marker(&text, id, "a:1"), role);
            assert_eq!(
                Role::from_marker(&text, id, "b:1"),
                if role.takes_over() { Undecided } else { role }
            );
        }
        for text in ["", "rehea", "other words"] {
            assert_eq!(Role::from_marker(text, id, "a:1"), Unreadable);
        }
    }
}
