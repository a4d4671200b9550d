//! The decision of a node without a cluster, as a pure function of what the other nodes have answered.
//!
//! | Responses | Action |
//! |---|---|
//! | a listed node belongs to a cluster, or the caller's cluster lists this node | join that cluster |
//! | a listed node or the caller is unreachable, or a cluster has called a listed node | wait |
//! | this node or a listed one has not listened for callers yet | listen |
//! | none of these | bootstrap if this is the bootstrap node, otherwise wait |
//!
//! The bootstrap node is the first entry of `cluster`, or a node without that list that may found a cluster. There are several if
//! the nodes order their lists differently, or all have `bootstrap`. Of two that know each other, the one with the lower ID
//! bootstraps. A node also yields to one that does not know it.

use super::DiscoveryTargets;
use crate::actors::membership::contact::Contact;
use crate::actors::raft::members::first_start::Intent;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::NodeId;

/// The result of querying one node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ProbeResult {
    /// The address is this node's own.
    Own,
    /// The node belongs to a cluster.
    Member(Contact),
    /// The node belongs to no cluster. Release 0.8 does not say what it intends.
    NoCluster(Option<(NodeId, Intent)>),
    Unreachable(String),
    /// A member of a cluster has called this node, but does not say now whether it has meant this one.
    SilentCaller(String),
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Join through one of these nodes.
    Join(Vec<Contact>),
    Bootstrap,
    /// Ask again soon: nothing is amiss, and a cluster is about to be bootstrapped.
    Listen(String),
    Wait(String),
}

const PREFIX: &str = "this node is not in a cluster yet";

/// Returns what this node tells the others.
pub(super) fn intent_of(
    targets: &DiscoveryTargets,
    results: &[(String, ProbeResult)],
    has_listened: bool,
) -> Intent {
    let is_first = matches!(results.first(), Some((_, ProbeResult::Own)));
    let may_bootstrap = match targets.cluster.is_empty() {
        true => targets.founds,
        false => targets.founds && is_first || planted(PlantedBug::EachNodeFounds),
    };
    let is_expected_elsewhere = results
        .iter()
        .any(|(_, it)| matches!(it, ProbeResult::Member(_) | ProbeResult::SilentCaller(_)));
    let known_nodes = empty_nodes(results).map(|(_, node_id, _)| node_id).collect();
    Intent { has_listened, is_expected_elsewhere, may_bootstrap, known_nodes }
}

pub(super) fn next_step(
    targets: &DiscoveryTargets,
    own_id: NodeId,
    own: &Intent,
    results: &[(String, ProbeResult)],
) -> Step {
    if own.may_bootstrap && planted(PlantedBug::FounderAsksNobody) {
        return Step::Bootstrap;
    }
    let members = Vec::from_iter(results.iter().filter_map(|(_, result)| match result {
        ProbeResult::Member(contact) => Some(contact.clone()),
        _ => None,
    }));
    if !members.is_empty() {
        return Step::Join(members);
    }
    if let Some(reason) = find_obstacle(own, results) {
        return Step::Wait(reason);
    }
    let compares =
        !planted(PlantedBug::FoundersNotCompared) && !planted(PlantedBug::EachNodeFounds);
    let founder = empty_nodes(results).find(|(_, node_id, other)| {
        let has_precedence = *node_id < own_id || !other.known_nodes.contains(&own_id);
        other.may_bootstrap && (!own.may_bootstrap || has_precedence && compares)
    });
    let is_anyone_listening = empty_nodes(results).any(|(.., it)| !it.has_listened);
    match founder {
        Some((address, ..)) => {
            Step::Listen(format!("{PREFIX}: waiting for {address} to bootstrap one"))
        }
        None if is_anyone_listening || own.may_bootstrap && !own.has_listened => {
            Step::Listen(format!("{PREFIX}: listening for the members of an existing one"))
        }
        None if own.may_bootstrap => Step::Bootstrap,
        None => Step::Wait(describe_lack_of_founder(targets, results)),
    }
}

/// Returns the address, the ID and the intent of each node that has told one.
fn empty_nodes(
    results: &[(String, ProbeResult)],
) -> impl Iterator<Item = (&String, NodeId, &Intent)> {
    results.iter().filter_map(|(address, result)| match result {
        ProbeResult::NoCluster(Some((node_id, intent))) => Some((address, *node_id, intent)),
        _ => None,
    })
}

/// Returns why a cluster may exist although no node has shown one.
fn find_obstacle(own: &Intent, results: &[(String, ProbeResult)]) -> Option<String> {
    let mut unreachable = Vec::new();
    for (address, result) in results {
        match result {
            ProbeResult::SilentCaller(reason) => {
                return Some(format!(
                    "{PREFIX}, and bootstraps none: a member of a cluster at {address} has expected a node here, but cannot be \
                     asked now ({reason}). If that cluster is gone, restart this node"
                ));
            }
            ProbeResult::NoCluster(Some((_, intent))) if intent.is_expected_elsewhere => {
                return Some(format!(
                    "{PREFIX}, and bootstraps none: {address} is a member of an existing cluster, and has lost its data; see \
                     `conuresh doctor` there"
                ));
            }
            ProbeResult::Unreachable(reason) if !planted(PlantedBug::SilentTakenForNew) => {
                unreachable.push(format!("{address} ({reason})"));
            }
            _ => {}
        }
    }
    let unreachable = Some(unreachable.join(", ")).filter(|list| !list.is_empty())?;
    Some(if own.may_bootstrap {
        format!(
            "{PREFIX}: it bootstraps one only after all other nodes have responded; waiting for {unreachable}"
        )
    } else {
        format!("{PREFIX}, and neither is any reachable node; waiting for {unreachable}")
    })
}

fn describe_lack_of_founder(
    targets: &DiscoveryTargets,
    results: &[(String, ProbeResult)],
) -> String {
    match targets.cluster.first() {
        Some(_) if matches!(results.first(), Some((_, ProbeResult::Own))) => format!(
            "{PREFIX}, and neither is any other node in `cluster`; it is configured to `join`, so it \
             does not bootstrap one"
        ),
        Some(first) => format!(
            "{PREFIX}: waiting for {first}, the first node in `cluster`, to bootstrap one. It does so only if it is the first in \
             its own list too"
        ),
        None if targets.seeds.is_empty() => format!(
            "{PREFIX}, has no seeds and is not configured to bootstrap; add it from a member with `conuresh \
             join ID RAFT_ADDR`, or start it with --seeds"
        ),
        None => format!(
            "{PREFIX}, and neither is any of its seeds ({}); no node is bootstrapping one. Add --bootstrap \
             to one of them, or replace the seeds on all nodes with the same list of Raft addresses: \
             --cluster HOST:PORT,HOST:PORT,…",
            targets.seeds.join(", ")
        ),
    }
}
