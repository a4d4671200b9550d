//! The queries of seeds, and the decision.

use futures_util::future::BoxFuture;

use super::*;
use crate::actors::membership::seeds::Cluster;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::members::first_start::Intent;
use crate::types::{AskedBy, NodeId};

const OWN_ID: NodeId = 5;
const NEW: ProbeResult = ProbeResult::NoCluster(None);

fn decide(targets: &DiscoveryTargets, results: &[(String, ProbeResult)]) -> Step {
    next_step(targets, OWN_ID, &intent_of(targets, results, true), results)
}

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

    fn cluster(&self, target: &str) -> BoxFuture<'static, Result<SeedState, String>> {
        Box::pin(std::future::ready(match target {
            "member" => Ok(SeedState::Member(Cluster::default())),
            "down" => Err("refused".into()),
            _ => Ok(SeedState::NoCluster { raft_addr: Some(target.into()) }),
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
        decide(&bootstrap, &probe_seed(&OneName(nodes), "peers", false, async |_| NEW).await)
    };
    let joins = Step::Join(vec![Contact::Http("member".into())]);
    assert_eq!(step(&[("10.0.0.1", "new"), ("10.0.0.2", "member")]).await, joins);
    std::assert_matches!(step(&[("10.0.0.1", "new"), ("10.0.0.2", "down")]).await, Step::Wait(_));
    assert_eq!(step(&[("127.0.0.1", "new"), ("::1", "down")]).await, Step::Bootstrap);
    std::assert_matches!(step(&[("127.0.0.1", "down"), ("::1", "down")]).await, Step::Wait(_));
}

fn step(targets: &DiscoveryTargets, results: &[ProbeResult]) -> Step {
    let name = |(number, result): (usize, &ProbeResult)| (format!("n{number}"), result.clone());
    decide(targets, &results.iter().enumerate().map(name).collect::<Vec<_>>())
}

fn no_response() -> ProbeResult {
    ProbeResult::Unreachable("refused".into())
}

#[test]
fn first_listed_node_bootstraps_if_no_other_has_a_cluster() {
    use ProbeResult::{Member, Own};
    let list = DiscoveryTargets {
        cluster: ["n0", "n1", "n2"].map(String::from).into(),
        founds: true,
        ..DiscoveryTargets::default()
    };
    assert_eq!(step(&list, &[Own, NEW, NEW]), Step::Bootstrap);
    assert_eq!(step(&list, &[Own]), Step::Bootstrap);
    std::assert_matches!(step(&list, &[Own, NEW, no_response()]), Step::Wait(why) if why.contains("n2"));
    std::assert_matches!(step(&list, &[NEW, Own, NEW]), Step::Wait(why) if why.contains("n0"));
    std::assert_matches!(step(&list, &[no_response(), Own, NEW]), Step::Wait(why) if why.contains("n0"));
    assert!(matches!(step(&list, &[NEW, NEW, NEW]), Step::Wait(_)), "not on the list");
    let joins = Step::Join(vec![Contact::Http("http".into())]);
    assert_eq!(step(&list, &[Own, no_response(), Member(Contact::Http("http".into()))]), joins);

    let only_joins = DiscoveryTargets { founds: false, ..list };
    std::assert_matches!(step(&only_joins, &[Own, NEW, NEW]), Step::Wait(_));
}

#[test]
fn every_combination_of_answers_joins_any_cluster_and_bootstraps_only_without_doubt() {
    use ProbeResult::{Member, Own};
    let all = [Own, NEW, no_response(), Member(Contact::Peer("n".into()))];
    for number in 0..128 {
        let (founds, results) = (number >= 64, [0, 2, 4].map(|at| all[number >> at & 3].clone()));
        let targets = DiscoveryTargets { cluster: vec!["n".into(); 3], seeds: Vec::new(), founds };
        let is_new = results[0] == Own && results.iter().all(|it| all[..2].contains(it));
        let step = step(&targets, &results);
        assert_eq!(step == Step::Bootstrap, founds && is_new, "{results:?}");
        assert_eq!(matches!(step, Step::Join(_)), results.contains(&all[3]), "{results:?}");
    }
}

#[test]
fn bootstrap_node_bootstraps_if_no_seed_has_a_cluster() {
    use ProbeResult::Member;
    let seeds = DiscoveryTargets {
        seeds: vec!["a".into(), "b".into()],
        founds: true,
        ..DiscoveryTargets::default()
    };
    assert_eq!(step(&seeds, &[NEW, NEW]), Step::Bootstrap);
    std::assert_matches!(step(&seeds, &[NEW, no_response()]), Step::Wait(_));
    assert_eq!(
        step(&seeds, &[NEW, Member(Contact::Http("b".into()))]),
        Step::Join(vec![Contact::Http("b".into())])
    );

    let joins = DiscoveryTargets { founds: false, ..seeds };
    let names_remedies = |why: &str| why.contains("--cluster") && why.contains("--bootstrap");
    std::assert_matches!(step(&joins, &[NEW, NEW]), Step::Wait(why) if names_remedies(&why));
}

#[test]
fn node_without_seeds_or_bootstrap_reports_how_to_join() {
    let no_targets = DiscoveryTargets::default();
    std::assert_matches!(step(&no_targets, &[]), Step::Wait(why) if why.contains("conuresh join"));
}

#[test]
fn first_node_of_a_list_considers_the_intent_of_the_others() {
    let list = DiscoveryTargets { cluster: vec!["n".into(); 2], seeds: Vec::new(), founds: true };
    let beside = |node_id, intent| {
        step(&list, &[ProbeResult::Own, ProbeResult::NoCluster(Some((node_id, intent)))])
    };
    let settled = Intent { has_listened: true, ..Intent::default() };
    assert_eq!(beside(1, settled.clone()), Step::Bootstrap);
    std::assert_matches!(beside(1, Intent::default()), Step::Listen(_));
    std::assert_matches!(
        beside(1, Intent { is_expected_elsewhere: true, ..settled.clone() }),
        Step::Wait(_)
    );
    let rival = |known_nodes| Intent { may_bootstrap: true, known_nodes, ..settled };
    assert_eq!(beside(OWN_ID + 1, rival(vec![OWN_ID])), Step::Bootstrap);
    std::assert_matches!(beside(OWN_ID + 1, rival(Vec::new())), Step::Listen(_));
    std::assert_matches!(beside(OWN_ID - 1, rival(vec![OWN_ID])), Step::Listen(_));
}

#[test]
fn node_without_a_list_listens_and_yields_to_a_caller() {
    let alone = DiscoveryTargets { founds: true, ..DiscoveryTargets::default() };
    std::assert_matches!(
        next_step(&alone, OWN_ID, &intent_of(&alone, &[], false), &[]),
        Step::Listen(_)
    );
    assert_eq!(step(&alone, &[]), Step::Bootstrap);
    std::assert_matches!(
        step(&alone, &[ProbeResult::SilentCaller("refused".into())]),
        Step::Wait(_)
    );
}
