//! Cluster discovery and bootstrap: a node without a cluster queries others, and then joins, bootstraps or waits.
//!
//! The node has one of two lists: `cluster`, the Raft addresses of all nodes, identical on every node; or `seeds`, HTTP
//! addresses. Each round queries all of them concurrently, including every IP address of each seed's name.
//!
//! | Responses | Action |
//! |---|---|
//! | at least one belongs to a cluster | join that cluster |
//! | all respond, none belongs to a cluster | bootstrap if this is the bootstrap node, otherwise wait |
//! | some are unreachable, the rest belong to no cluster | wait |
//!
//! The bootstrap node is the first entry of `cluster`, or a node with `seeds` and the `bootstrap` setting. If it loses
//! its disk, it finds the existing cluster regardless of the start order. It never bootstraps while any other node is
//! unreachable.

use std::net::IpAddr;

use actix::prelude::*;
use futures_util::future::join_all;

use super::Shared;
use super::contact::Contact;
use super::seeds::Seeds;
use crate::actors::raft::members::bootstrap::BootstrapCluster;
use crate::actors::raft::members::not_ready::Cause;
use crate::actors::raft::members::probe::probe;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::ClusterId;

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

/// The result of querying one node.
#[derive(Debug, Clone, PartialEq, Eq)]
enum ProbeResult {
    /// The address is this node's own.
    Own,
    /// The node belongs to a cluster.
    Member(Contact),
    /// The node belongs to no cluster.
    NoCluster,
    Unreachable(String),
}

#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Join through one of these nodes.
    Join(Vec<Contact>),
    Bootstrap,
    Wait(String),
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
        let results = self.probe_all().await;
        let has_cluster = self.admin.has_cluster();
        let step = next_step(&self.targets, &results);
        if !matches!(step, Step::Wait(_)) {
            self.admin.context().not_ready.withdraw(Cause::Discovery);
        }
        match step {
            Step::Join(addresses) => {
                // The node no longer needs the restore that an earlier bootstrap attempted.
                self.admin.context().not_ready.withdraw(Cause::Restore);
                addresses
            }
            Step::Bootstrap if !has_cluster => {
                if let Ok(Err(error)) = bootstrap.send(BootstrapCluster).await {
                    log::warn!("failed to bootstrap a cluster, will retry: {error}");
                }
                Vec::new()
            }
            Step::Wait(reason) if !has_cluster => {
                self.admin.context().reachability.note_refusal(None);
                self.admin.context().not_ready.refuse(
                    Cause::Discovery,
                    ClusterId::NONE,
                    reason.clone(),
                );
                self.seed_log.record("discovery", self.level_of_join_failure(), reason);
                Vec::new()
            }
            Step::Bootstrap | Step::Wait(_) => Vec::new(),
        }
    }

    /// Queries all nodes concurrently and returns the results in list order.
    async fn probe_all(&self) -> Vec<(String, ProbeResult)> {
        let probes = self.configured_contacts().into_iter().map(async |contact| match contact {
            Contact::Peer(address) => vec![(address.clone(), self.probe_peer(address).await)],
            Contact::Http(seed) => probe_seed(&*self.seeds, &seed, self.admin.has_cluster()).await,
        });
        join_all(probes).await.concat()
    }

    async fn probe_peer(&self, address: String) -> ProbeResult {
        let own = (self.info)();
        if address == own.raft_addr {
            return ProbeResult::Own;
        }
        let result = probe(self.admin.context().peers.dialer(), &address, |_| false).await;
        match result.answer().map(|node| &node.info) {
            Ok(info) if info.node_id == own.node_id => ProbeResult::Own,
            Ok(info) if info.cluster_id.is_some() => ProbeResult::Member(Contact::Peer(address)),
            Ok(_) => ProbeResult::NoCluster,
            // A node that is down may belong to a cluster too.
            Err(reason) => ProbeResult::Unreachable(format!(
                "{reason}; check that it is running and that this is its Raft address"
            )),
        }
    }
}

/// Queries every IP address of a seed.
async fn probe_seed(
    seeds: &dyn Seeds,
    seed: &str,
    has_cluster: bool,
) -> Vec<(String, ProbeResult)> {
    let probe = async |target: String| {
        // Members that have all moved need no credentials to find each other.
        if has_cluster && let Some(address) = seeds.moved_to(&target).await {
            return (target, ProbeResult::Member(Contact::Peer(address)));
        }
        let result = match seeds.cluster(&target).await {
            Ok(Some(_)) => ProbeResult::Member(Contact::Http(target.clone())),
            Ok(None) => ProbeResult::NoCluster,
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

fn next_step(targets: &DiscoveryTargets, results: &[(String, ProbeResult)]) -> Step {
    let may_bootstrap = match targets.cluster.is_empty() {
        true => targets.founds,
        false => {
            let is_first = matches!(results.first(), Some((_, ProbeResult::Own)));
            targets.founds && is_first || planted(PlantedBug::EachNodeFounds)
        }
    };
    if may_bootstrap && planted(PlantedBug::FounderAsksNobody) {
        return Step::Bootstrap;
    }
    let members = results.iter().filter_map(|(_, result)| match result {
        ProbeResult::Member(contact) => Some(contact.clone()),
        _ => None,
    });
    let members: Vec<Contact> = members.collect();
    if !members.is_empty() {
        return Step::Join(members);
    }
    let unreachable_nodes = results.iter().filter_map(|(address, result)| match result {
        ProbeResult::Unreachable(_) if planted(PlantedBug::SilentTakenForNew) => None,
        ProbeResult::Unreachable(reason) => Some(format!("{address} ({reason})")),
        _ => None,
    });
    let unreachable_nodes = unreachable_nodes.collect::<Vec<_>>().join(", ");
    if may_bootstrap && unreachable_nodes.is_empty() {
        return Step::Bootstrap;
    }
    let prefix = "this node is not in a cluster yet";
    Step::Wait(match (unreachable_nodes.is_empty(), targets.cluster.first()) {
        (false, _) if may_bootstrap => {
            format!(
                "{prefix}: it bootstraps one only after all other nodes have responded; waiting for {unreachable_nodes}"
            )
        }
        (false, _) => {
            format!("{prefix}, and neither is any reachable node; waiting for {unreachable_nodes}")
        }
        (true, Some(_)) if matches!(results.first(), Some((_, ProbeResult::Own))) => {
            format!(
                "{prefix}, and neither is any other node in `cluster`; it is configured to `join`, so it \
                 does not bootstrap one"
            )
        }
        (true, Some(first)) => {
            format!("{prefix}: waiting for {first}, the first node in `cluster`, to bootstrap one")
        }
        (true, None) if targets.seeds.is_empty() => format!(
            "{prefix}, has no seeds and is not configured to bootstrap; add it from a member with `conuresh \
             join ID RAFT_ADDR`, or start it with --seeds"
        ),
        (true, None) => format!(
            "{prefix}, and neither is any of its seeds ({}); no node is bootstrapping one. Add --bootstrap \
             to one of them, or replace the seeds on all nodes with the same list of Raft addresses: \
             --cluster HOST:PORT,HOST:PORT,…",
            targets.seeds.join(", ")
        ),
    })
}

#[cfg(test)]
mod tests {
    use futures_util::future::BoxFuture;

    use super::*;
    use crate::actors::membership::seeds::Cluster;
    use crate::actors::peer::handshake::PeerInfo;
    use crate::types::AskedBy;

    /// One name with several IP addresses. Each address's target string determines how the node there responds.
    struct OneName(&'static [(&'static str, &'static str)]);

    impl Seeds for OneName {
        fn join(
            &self,
            _: &str,
            _: &PeerInfo,
            _: bool,
            _: AskedBy,
        ) -> BoxFuture<'static, Result<(), String>> {
            Box::pin(async { Ok(()) })
        }

        fn cluster(&self, target: &str) -> BoxFuture<'static, Result<Option<Cluster>, String>> {
            Box::pin(std::future::ready(match target {
                "member" => Ok(Some(Cluster::default())),
                "down" => Err("refused".into()),
                _ => Ok(None),
            }))
        }

        fn resolve(&self, _: &str) -> BoxFuture<'static, Vec<(IpAddr, String)>> {
            let all = self.0.iter().map(|(ip, target)| (ip.parse().unwrap(), target.to_string()));
            Box::pin(std::future::ready(all.collect()))
        }
    }

    #[tokio::test]
    async fn every_address_of_a_seed_is_probed() {
        let bootstrap = DiscoveryTargets {
            seeds: vec!["peers".into()],
            founds: true,
            ..DiscoveryTargets::default()
        };
        let step = async |nodes: &'static [(&'static str, &'static str)]| {
            next_step(&bootstrap, &probe_seed(&OneName(nodes), "peers", false).await)
        };
        let joins = Step::Join(vec![Contact::Http("member".into())]);
        assert_eq!(step(&[("10.0.0.1", "new"), ("10.0.0.2", "member")]).await, joins);
        std::assert_matches!(
            step(&[("10.0.0.1", "new"), ("10.0.0.2", "down")]).await,
            Step::Wait(_)
        );
        assert_eq!(step(&[("127.0.0.1", "new"), ("::1", "down")]).await, Step::Bootstrap);
        std::assert_matches!(step(&[("127.0.0.1", "down"), ("::1", "down")]).await, Step::Wait(_));
    }

    fn step(targets: &DiscoveryTargets, results: &[ProbeResult]) -> Step {
        let name = |(number, result): (usize, &ProbeResult)| (format!("n{number}"), result.clone());
        next_step(targets, &results.iter().enumerate().map(name).collect::<Vec<_>>())
    }

    fn no_response() -> ProbeResult {
        ProbeResult::Unreachable("refused".into())
    }

    #[test]
    fn first_listed_node_bootstraps_if_no_other_has_a_cluster() {
        use ProbeResult::{Member, NoCluster, Own};
        let list = DiscoveryTargets {
            cluster: ["n0", "n1", "n2"].map(String::from).into(),
            founds: true,
            ..DiscoveryTargets::default()
        };
        assert_eq!(step(&list, &[Own, NoCluster, NoCluster]), Step::Bootstrap);
        assert_eq!(step(&list, &[Own]), Step::Bootstrap);
        std::assert_matches!(step(&list, &[Own, NoCluster, no_response()]), Step::Wait(why) if why.contains("n2"));
        std::assert_matches!(step(&list, &[NoCluster, Own, NoCluster]), Step::Wait(why) if why.contains("n0"));
        std::assert_matches!(step(&list, &[no_response(), Own, NoCluster]), Step::Wait(why) if why.contains("n0"));
        assert!(
            matches!(step(&list, &[NoCluster, NoCluster, NoCluster]), Step::Wait(_)),
            "not on the list"
        );
        let joins = Step::Join(vec![Contact::Http("http".into())]);
        assert_eq!(step(&list, &[Own, no_response(), Member(Contact::Http("http".into()))]), joins);

        let only_joins = DiscoveryTargets { founds: false, ..list };
        std::assert_matches!(step(&only_joins, &[Own, NoCluster, NoCluster]), Step::Wait(_));
    }

    #[test]
    fn every_combination_of_answers_joins_any_cluster_and_bootstraps_only_without_doubt() {
        use ProbeResult::{Member, NoCluster, Own};
        let all = [Own, NoCluster, no_response(), Member(Contact::Peer("n".into()))];
        for number in 0..128 {
            let (founds, results) =
                (number >= 64, [0, 2, 4].map(|at| all[number >> at & 3].clone()));
            let targets =
                DiscoveryTargets { cluster: vec!["n".into(); 3], seeds: Vec::new(), founds };
            let is_new = results[0] == Own && results.iter().all(|it| all[..2].contains(it));
            let step = step(&targets, &results);
            assert_eq!(step == Step::Bootstrap, founds && is_new, "{results:?}");
            assert_eq!(matches!(step, Step::Join(_)), results.contains(&all[3]), "{results:?}");
        }
    }

    #[test]
    fn bootstrap_node_bootstraps_if_no_seed_has_a_cluster() {
        use ProbeResult::{Member, NoCluster};
        let seeds = DiscoveryTargets {
            seeds: vec!["a".into(), "b".into()],
            founds: true,
            ..DiscoveryTargets::default()
        };
        assert_eq!(step(&seeds, &[NoCluster, NoCluster]), Step::Bootstrap);
        std::assert_matches!(step(&seeds, &[NoCluster, no_response()]), Step::Wait(_));
        assert_eq!(
            step(&seeds, &[NoCluster, Member(Contact::Http("b".into()))]),
            Step::Join(vec![Contact::Http("b".into())])
        );

        let joins = DiscoveryTargets { founds: false, ..seeds };
        let names_remedies = |why: &str| why.contains("--cluster") && why.contains("--bootstrap");
        std::assert_matches!(step(&joins, &[NoCluster, NoCluster]), Step::Wait(why) if names_remedies(&why));
    }

    #[test]
    fn node_without_seeds_or_bootstrap_reports_how_to_join() {
        let no_targets = DiscoveryTargets::default();
        std::assert_matches!(step(&no_targets, &[]), Step::Wait(why) if why.contains("conuresh join"));
    }
}
