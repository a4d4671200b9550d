//! A recovered node's query of the old members.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::role::OldCluster;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::members::lineage::{Lineage, Predecessor};
use crate::actors::raft::members::probe::{Doubt, FoundNode, Probe, probe};

pub(super) struct Search {
    own: PeerInfo,
    predecessors: Vec<Predecessor>,
    /// The `cluster` setting, which has the old members if they have moved.
    listed: Vec<String>,
    /// The addresses of the other members of this cluster.
    peers: Vec<String>,
    probes: BTreeMap<String, Probe>,
}

impl Search {
    /// `caller` is the address of a node of another cluster that has dialed this one. It may have joined after the copy was made.
    pub(crate) async fn run(
        admin: &Admin,
        predecessors: Vec<Predecessor>,
        listed: Vec<String>,
        caller: Option<String>,
    ) -> Search {
        let dialer = admin.context().peers.dialer();
        let (own, mut members) = ((dialer.info)(), admin.applied_members());
        members.retain(|it| it.node_id != own.node_id && it.reservation().is_none());
        let peers = Vec::from_iter(members.into_iter().map(|it| it.raft_addr));
        let recorded = predecessors.iter().flat_map(|it| &it.addresses);
        let addresses = BTreeSet::from_iter(recorded.chain(&listed).chain(&caller).cloned());
        let results =
            join_all(addresses.iter().map(|it| probe(dialer, it, |id| id.is_some()))).await;
        Search {
            own,
            predecessors,
            listed,
            peers,
            probes: addresses.into_iter().zip(results).collect(),
        }
    }

    /// Returns the state of the predecessor that is most likely to live.
    pub(crate) fn old_cluster(&self) -> OldCluster {
        self.predecessors.iter().map(|it| self.state_of(it)).max().unwrap_or(OldCluster::Lost)
    }

    /// Returns whether an old cluster expects a member where this node is. A node may be unable to dial itself, so its
    /// advertised address counts unless the probe shows that it leads elsewhere.
    pub(crate) fn is_in_place_of_member(&self) -> bool {
        let is_own = |address: &String| match self.probes.get(address) {
            Some(Probe::Answered(node)) => node.info.node_id == self.own.node_id,
            Some(Probe::Nobody) => false,
            Some(Probe::Unknown(_)) | None => *address == self.own.raft_addr,
        };
        self.predecessors.iter().any(|predecessor| {
            let mut current = self.lineages_of(predecessor).flat_map(|it| &it.members).peekable();
            match current.peek() {
                Some(_) => current.any(|member| is_own(&member.raft_addr)),
                None => predecessor.addresses.iter().any(is_own),
            }
        })
    }

    /// Returns the names and addresses of the old members that run.
    pub(crate) fn running(&self) -> Vec<String> {
        let nodes = self.predecessors.iter().flat_map(|it| self.members_of(it));
        nodes.map(|node| format!("{} at {}", node.info.name, node.address)).collect()
    }

    /// Returns the addresses that reject this node, with the reasons.
    pub(crate) fn rejections(&self) -> Vec<String> {
        let rejections = self.probes.iter().filter_map(|(address, probe)| match probe {
            Probe::Unknown(Doubt::Rejected(reason)) => Some(format!("{address}: {reason}")),
            _ => None,
        });
        rejections.collect()
    }

    /// Judges a cluster by the voters that its running members name, or else by the addresses that this node has.
    fn state_of(&self, predecessor: &Predecessor) -> OldCluster {
        let at = |address: &String| match self.probes.get(address) {
            Some(Probe::Unknown(_)) if self.peers.contains(address) => Probe::Answered(false),
            Some(probe) => probe.map(|node| takes_part_in(node, predecessor)),
            None => Probe::Unknown(Doubt::Silent("it was not asked".into())),
        };
        let reported = self.lineages_of(predecessor).map(|lineage| {
            let runs = |id| self.members_of(predecessor).any(|node| node.info.node_id == id);
            let voters = lineage.members.iter().filter(|member| member.voter).map(|voter| {
                if runs(voter.node_id) {
                    Probe::Answered(true)
                } else {
                    at(&voter.raft_addr).map(|_| false)
                }
            });
            if lineage.has_leader {
                OldCluster::HasQuorum
            } else {
                OldCluster::of_voters(&Vec::from_iter(voters))
            }
        });
        reported.max().unwrap_or_else(|| {
            let judge = |addresses: &[String]| {
                let voters = addresses.iter().filter(|it| !predecessor.learners.contains(it));
                OldCluster::of_voters(&Vec::from_iter(voters.map(at)))
            };
            judge(&predecessor.addresses).max(judge(&self.listed))
        })
    }

    fn members_of(&self, predecessor: &Predecessor) -> impl Iterator<Item = &FoundNode> {
        let nodes = self.probes.values().filter_map(|probe| Some(&**probe.answer().ok()?));
        nodes.filter(|node| takes_part_in(node, predecessor))
    }

    fn lineages_of(&self, predecessor: &Predecessor) -> impl Iterator<Item = &Lineage> {
        self.members_of(predecessor).filter_map(|node| node.lineage.as_ref())
    }
}

fn takes_part_in(node: &FoundNode, predecessor: &Predecessor) -> bool {
    node.info.cluster_id == predecessor.cluster_id
        && node.lineage.as_ref().is_none_or(|it| !it.members.is_empty())
}
