//! The decision whether a node yields to the node at another address, as a pure function.

use crate::actors::raft::members::probe::Probe;

/// A node of another cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Stranger {
    /// Whether its address is in `cluster` or `seeds`.
    pub is_listed: bool,
    pub relation: Relation,
    /// `None` if it did not describe its cluster.
    pub cluster: Option<OtherCluster>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Relation {
    None,
    /// A recovery has decided which of the two clusters serves.
    Recovery,
    /// This cluster was restored from that one, and has accepted writes since.
    Outgrown,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct OtherCluster {
    pub can_serve: bool,
    /// Whether it has a member with the name and address of this node.
    pub claims_this_node: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Rival,
    NoRival,
    /// Any earlier verdict stands.
    Unchanged,
}

/// Judges one address. An answer without a stranger is from a node of this cluster or of none. `was_claimed` is whether this
/// node already yields to a cluster that claims it. That may elect a leader at any moment, so only its member list ends the refusal.
pub(super) fn judge(
    probe: &Probe<Option<Stranger>>,
    holds_data: bool,
    was_claimed: bool,
) -> Verdict {
    let stranger = match probe {
        Probe::Unknown(_) => return Verdict::Unchanged,
        Probe::Nobody if was_claimed => return Verdict::Unchanged,
        Probe::Answered(Some(stranger)) if stranger.relation == Relation::None => stranger,
        Probe::Nobody | Probe::Answered(_) => return Verdict::NoRival,
    };
    let is_rival = match stranger.cluster {
        None if was_claimed || !stranger.is_listed => return Verdict::Unchanged,
        // It is running, and nothing shows that it cannot serve.
        None => true,
        Some(OtherCluster { can_serve, claims_this_node: true }) => {
            can_serve || was_claimed || !holds_data
        }
        Some(OtherCluster { can_serve, .. }) => can_serve && stranger.is_listed,
    };
    if is_rival { Verdict::Rival } else { Verdict::NoRival }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::raft::members::probe::Doubt;

    #[test]
    fn every_combination_of_evidence() {
        for bits in 0..64 {
            let [holds_data, was_claimed, is_listed, is_described, can_serve, claims_this_node] =
                [0, 1, 2, 3, 4, 5].map(|bit| bits >> bit & 1 == 1);
            let judge = |probe| judge(&probe, holds_data, was_claimed);
            for doubt in [Doubt::Silent, Doubt::Rejected] {
                assert_eq!(judge(Probe::Unknown(doubt(String::new()))), Verdict::Unchanged);
            }
            assert_ne!(judge(Probe::Nobody), Verdict::Rival);
            assert_eq!(judge(Probe::Answered(None)), Verdict::NoRival);

            let cluster = is_described.then_some(OtherCluster { can_serve, claims_this_node });
            let of =
                |relation| judge(Probe::Answered(Some(Stranger { is_listed, relation, cluster })));
            assert_eq!([Relation::Recovery, Relation::Outgrown].map(of), [Verdict::NoRival; 2]);
            let verdict = of(Relation::None);
            if !is_described {
                assert_ne!(verdict, Verdict::NoRival, "{bits:b}");
            } else if can_serve {
                assert_eq!(verdict == Verdict::Rival, is_listed || claims_this_node, "{bits:b}");
            } else if holds_data && !was_claimed {
                assert_eq!(verdict, Verdict::NoRival, "the remains of a lost cluster: {bits:b}");
            } else {
                assert_eq!(verdict == Verdict::Rival, claims_this_node, "{bits:b}");
            }
        }
    }
}
