//! Cluster discovery and bootstrap: a node without a cluster queries others, and then joins, bootstraps or waits.
//!
//! The node may have one of two lists: `cluster`, the Raft addresses of all nodes; or `seeds`, HTTP addresses. Each round queries
//! all of them concurrently, including every IP address of each seed's name. It also queries the last member of a cluster that has
//! called this node, since a node that has lost its disk need not have that cluster in any list. `decision` judges the results.

mod decision;

use std::net::IpAddr;
use std::time::Duration;

use actix::prelude::*;
use futures_util::future::{join, join_all};
use tokio::time::{Instant, sleep};

use self::decision::{ProbeResult, Step, intent_of, next_step};
use super::Shared;
use super::contact::Contact;
use super::seeds::{SeedState, Seeds};
use crate::actors::raft::members::bootstrap::BootstrapCluster;
use crate::actors::raft::members::not_ready::Cause;
use crate::actors::raft::members::probe::probe;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::ClusterId;

/// The pause between two queries while nodes listen, or another one is about to bootstrap.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The time beyond the listening after which a round stops polling.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The nodes to query while this node belongs to no cluster.
#[derive(Debug, Clone, Default)]
pub struct DiscoveryTargets {
    /// The Raft addresses of all nodes. The first is the bootstrap node.
    pub cluster: Vec<String>,
    /// HTTP addresses, used if `cluster` is empty.
    pub seeds: Vec<String>,
    /// Whether this node may bootstrap a cluster. With a `cluster` list, it must also be the first entry.
    pub founds: bool,
}

impl DiscoveryTargets {
    /// Returns whether there are no nodes to query.
    pub fn is_empty(&self) -> bool {
        self.cluster.is_empty() && self.seeds.is_empty()
    }
}

impl Shared {
    /// Runs one round of discovery. Returns the nodes to which this node should send its join request or new
    /// address.
    ///
    /// The list is empty if the node bootstraps a cluster or must wait. The reason for waiting is reported to clients.
    pub(super) async fn find_cluster(
        &self,
        bootstrap: &Recipient<BootstrapCluster>,
    ) -> Vec<Contact> {
        let context = self.admin.context();
        let first_start = &context.first_start;
        let deadline = Instant::now() + first_start.listen_time + POLL_TIMEOUT;
        loop {
            let has_listened = || first_start.left_to_listen().is_zero();
            let had_listened = has_listened();
            let (results, has_cluster) = (self.probe_all().await, self.admin.has_cluster());
            let intent = intent_of(&self.targets, &results, had_listened && has_listened());
            first_start.intent.lock().clone_from(&intent);
            let step = next_step(&self.targets, self.admin.own_id(), &intent, &results);
            let is_imminent = matches!(step, Step::Listen(_)) && Instant::now() < deadline;
            first_start
                .set_deciding(is_imminent || matches!(step, Step::Join(_) | Step::Bootstrap));
            match step {
                Step::Join(addresses) => {
                    context.not_ready.withdraw(Cause::Discovery);
                    // The node no longer needs the restore that an earlier bootstrap attempted.
                    context.not_ready.withdraw(Cause::Restore);
                    return addresses;
                }
                _ if has_cluster => return Vec::new(),
                Step::Bootstrap => {
                    context.not_ready.withdraw(Cause::Discovery);
                    if let Ok(Err(error)) = bootstrap.send(BootstrapCluster).await {
                        first_start.set_deciding(false);
                        let text = format!("failed to bootstrap a cluster, will retry: {error}");
                        self.seed_log.record("discovery", log::Level::Warn, text);
                    }
                    return Vec::new();
                }
                Step::Listen(reason) | Step::Wait(reason) => {
                    context.reachability.note_refusal(None);
                    context.not_ready.refuse(Cause::Discovery, ClusterId::NONE, reason.clone());
                    self.seed_log.record("discovery", self.level_of_join_failure(), reason);
                }
            }
            // The others wait for this node's intent, so it is not left to the backoff between rounds.
            if !is_imminent && intent.has_listened {
                return Vec::new();
            }
            let left_to_listen = first_start.left_to_listen();
            sleep(if intent.has_listened {
                POLL_INTERVAL
            } else {
                POLL_INTERVAL.min(left_to_listen)
            })
            .await;
        }
    }

    /// Queries all nodes concurrently and returns the results in list order, and then that of the caller.
    async fn probe_all(&self) -> Vec<(String, ProbeResult)> {
        let probes = self.configured_contacts().into_iter().map(async |contact| match contact {
            Contact::Peer(address) => vec![(address.clone(), self.probe_peer(address).await)],
            Contact::Http(seed) => {
                let probe_peer = async |address| self.probe_peer(address).await;
                probe_seed(&*self.seeds, &seed, self.admin.has_cluster(), probe_peer).await
            }
        });
        let (listed, caller) = join(join_all(probes), self.probe_caller()).await;
        listed.into_iter().flatten().chain(caller).collect()
    }

    async fn probe_peer(&self, address: String) -> ProbeResult {
        let own = (self.info)();
        if address == own.raft_addr {
            return ProbeResult::Own;
        }
        let result = probe(self.admin.context().peers.dialer(), &address, |id| !id.is_some()).await;
        match result.answer().map(|node| (&node.info, node.intent.clone())) {
            Ok((info, _)) if info.node_id == own.node_id => ProbeResult::Own,
            Ok((info, _)) if info.cluster_id.is_some() => {
                ProbeResult::Member(Contact::Peer(address))
            }
            Ok((info, intent)) => ProbeResult::NoCluster(Some(info.node_id).zip(intent)),
            // A node that is down may belong to a cluster too.
            Err(reason) => ProbeResult::Unreachable(format!(
                "{reason}; check that it is running and that this is its Raft address"
            )),
        }
    }

    /// Asks the last member of a cluster that has called this node whether it means this node. Returns `None` if none has
    /// called, or if this node has merely taken over the address of a member with another name.
    async fn probe_caller(&self) -> Option<(String, ProbeResult)> {
        let (context, own) = (self.admin.context(), (self.info)());
        if own.cluster_id.is_some() || planted(PlantedBug::FounderIgnoresCaller) {
            return None;
        }
        let address = context.recovery.foreign_caller.load_full()?.raft_addr.clone();
        let found = probe(context.peers.dialer(), &address, |id| id.is_some()).await;
        if found.answer().is_ok_and(|node| !node.info.cluster_id.is_some()) {
            // It has lost its data too, but another member may still call.
            context.recovery.foreign_caller.store(None);
            context.first_start.listen_again();
            return None;
        }
        let result = match found.answer().map(|node| node.lineage.as_ref()) {
            Ok(Some(lineage)) => {
                lineage.members.iter().find(|it| it.name == own.name)?;
                ProbeResult::Member(Contact::Peer(address.clone()))
            }
            Ok(None) => ProbeResult::SilentCaller("it does not describe its cluster".into()),
            Err(reason) => ProbeResult::SilentCaller(reason.into()),
        };
        Some((address, result))
    }
}

/// Queries every IP address of a seed. A node without a cluster tells its intent only on its Raft address, to `probe_peer`.
async fn probe_seed(
    seeds: &dyn Seeds,
    seed: &str,
    has_cluster: bool,
    probe_peer: impl AsyncFn(String) -> ProbeResult,
) -> Vec<(String, ProbeResult)> {
    let probe = async |target: String| {
        // Members that have all moved need no credentials to find each other.
        if has_cluster && let Some(address) = seeds.moved_to(&target).await {
            return (target, ProbeResult::Member(Contact::Peer(address)));
        }
        let result = match seeds.cluster(&target).await {
            Ok(SeedState::Member(_)) => ProbeResult::Member(Contact::Http(target.clone())),
            Ok(SeedState::NoCluster { raft_addr: Some(address) }) => probe_peer(address).await,
            Ok(SeedState::NoCluster { raft_addr: None }) => ProbeResult::NoCluster(None),
            Err(reason) => ProbeResult::Unreachable(reason),
        };
        (target, result)
    };
    let addresses = seeds.resolve(seed).await;
    if addresses.is_empty() {
        return vec![probe(seed.to_owned()).await];
    }
    let probe_at = async |(ip, target): (IpAddr, String)| (ip.is_ipv6(), probe(target).await);
    let results = join_all(addresses.into_iter().map(probe_at)).await;
    // A name such as `localhost` has both IPv4 and IPv6 addresses, but nodes may listen on only one family. If only
    // one family responds, ignore the other so that it does not block the bootstrap.
    let responded =
        results.iter().filter(|(_, (_, result))| !matches!(result, ProbeResult::Unreachable(_)));
    let families: Vec<bool> = responded.map(|(is_ipv6, _)| *is_ipv6).collect();
    let is_family_relevant = |is_ipv6: bool| families.is_empty() || families.contains(&is_ipv6);
    results
        .into_iter()
        .filter(|(is_ipv6, _)| is_family_relevant(*is_ipv6))
        .map(|(_, result)| result)
        .collect()
}

#[cfg(test)]
mod tests;
