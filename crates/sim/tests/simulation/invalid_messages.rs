//! A member survives Raft messages that no correct peer sends, and those that arrive too late.

use std::sync::Arc;
use std::time::Duration;

use conure_node::actors::peer::Spawner;
use conure_node::actors::peer::dial::Dialer;
use conure_node::actors::peer::handshake::{PeerInfo, Purpose};
use conure_node::actors::peer::link::Link;
use conure_node::actors::peer::versions::Versions;
use conure_node::actors::raft::rpc::Response;
use conure_simulation::client::{get, put, status, transfer};
use conure_simulation::environment::{options, raft_addr};
use conure_simulation::world::World;
use conure_storage::codec;
use conuredb::metrics::Metrics;
use conuredb::types::NEWEST_LEVEL;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::{NAMES, start_three_nodes};

const APPEND: u64 = 0;
const VOTE: u64 = 1;
const TRANSFER: u64 = 3;
const SNAPSHOT_END: u64 = 6;
const SENDER: u64 = 77;
const ONE_VOTER: &[u64] = &[1, 1, SENDER, 1, SENDER, 0, 0, 0, 0];

/// Sends a request as its numbers: `rpc/golden.txt` has examples. A flag, a length and the presence of a value are numbers too.
async fn send(world: &World, name: &str, parts: &[&[u64]]) -> Response {
    let target = status(world, name).await.unwrap();
    let info = PeerInfo {
        cluster_id: target.cluster_id,
        node_id: SENDER,
        name: "sender".into(),
        raft_addr: raft_addr("sender"),
        http_addr: String::new(),
    };
    let (_tasks, spawner) = Spawner::new(Handle::current());
    let dialer = Dialer {
        network: world.network.host("sender"),
        spawner,
        secret: options(name, &[]).secret,
        versions: Versions::new(NEWEST_LEVEL, watch::channel(NEWEST_LEVEL).1),
        random: world.random.clone(),
        metrics: Arc::new(Metrics::new("sender")),
        info: Arc::new(move || info.clone()),
    };
    let link = Link::open(dialer, &raft_addr(name), Purpose::Member { expect: target.node_id });
    let bytes = parts.concat().iter().flat_map(|number| codec::encode(number).unwrap()).collect();
    let response = link.call_soon(bytes, None, Instant::now() + Duration::from_secs(1)).await;
    codec::decode(&response.unwrap()).unwrap()
}

fn vote(term: u64, node: u64, is_elected: bool) -> [u64; 4] {
    [term, 1, node, is_elected.into()]
}

#[test]
fn impossible_requests_are_refused_and_change_nothing() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        put(&world, "n1", "k", b"v", None).await.unwrap();
        sleep(Duration::from_secs(2)).await;
        for name in ["n1", "n2"] {
            let before = status(&world, name).await.unwrap();
            let (term, own, last) = (before.term, before.node_id, before.commit_index);
            let leader = vote(term + 1, SENDER, true);
            let requests: [(_, &[&[u64]]); _] = [
                ("not elected", &[&[APPEND], &vote(term + 1, SENDER, false), &[0, 0, 0]]),
                ("from itself", &[&[APPEND], &vote(term + 1, own, true), &[0, 0, 0]]),
                ("second leader", &[&[APPEND], &vote(term, SENDER, true), &[0, 0, 0]]),
                ("gap", &[&[APPEND], &leader, &[1, term, last], &[1, term, last + 2, 0], &[0]]),
                ("truncation", &[&[APPEND], &leader, &[1, term + 1, 3], &[0, 0]]),
                ("older truncation", &[&[APPEND], &leader, &[1, 0, last - 1], &[0, 0]]),
                (
                    "no voters",
                    &[&[APPEND], &leader, &[1, term, last], &[1, term, last + 1, 2, 0, 0], &[0]],
                ),
                (
                    "later snapshot",
                    &[&[SNAPSHOT_END, 1], &leader, &[1, term + 2, last + 9], &[0], ONE_VOTER, &[0]],
                ),
                ("elected candidate", &[&[VOTE], &leader, &[1, term, last, 1]]),
                ("own candidacy", &[&[VOTE], &vote(term + 1, own, false), &[1, term, last, 1]]),
                ("last term", &[&[VOTE], &vote(u64::MAX, SENDER, false), &[1, term, last, 1]]),
                ("own transfer", &[&[TRANSFER], &vote(term, own, true), &[own, 0]]),
            ];
            for (case, parts) in requests {
                let Response::Failed(error) = send(&world, name, parts).await else {
                    panic!("{name} accepted: {case}")
                };
                assert!(error.to_string().contains("invalid Raft data"), "{case}: {error}");
            }
            assert_eq!(status(&world, name).await.unwrap().term, term);
        }
        for name in NAMES {
            assert_eq!(get(&world, name, "k").await.unwrap().unwrap(), "v");
        }
    });
}

#[test]
fn transfer_overrides_only_the_lease_of_the_leader_that_began_it() {
    World::run(1, |world| async move {
        start_three_nodes(&world).await;
        transfer(&world, "n1", "n2").await.unwrap();
        sleep(Duration::from_secs(2)).await;
        let term = status(&world, "n3").await.unwrap().term;
        for (candidate_term, is_granted) in [(term, false), (term + 2, false), (term + 1, true)] {
            let request: &[&[u64]] =
                &[&[VOTE], &vote(candidate_term, SENDER, false), &[1, term, 1_000, 1]];
            let response = send(&world, "n3", request).await;
            assert!(
                matches!(response, Response::Vote(it) if it.vote_granted == is_granted),
                "{candidate_term}"
            );
        }
    });
}
