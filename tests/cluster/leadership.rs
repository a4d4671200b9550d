//! Leadership transfer, and a node that is partitioned from its leader.

use std::time::{Duration, Instant};

use rustix::process::Signal;

use crate::cluster::Cluster;
use crate::harness::until;
use crate::load::Load;

/// The node's own timeouts for a write (5 s) and a linearizable read (3 s), plus a margin for a busy machine.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);

#[tokio::test]
async fn transfer_under_load_loses_and_duplicates_no_write() {
    let cluster = Cluster::start(3, &[]).await;
    let load = Load::start(&cluster, 8);
    for round in 0..6 {
        load.wait_for_writes(100).await;
        let leader = cluster.leader().await;
        let next = (leader + 1) % 3;
        // Any node accepts the request: the leader, the transfer target or the third node.
        let receiver = &cluster.nodes[(leader + round) % 3];
        receiver.transfer(&cluster.nodes[next].name).await.assert_ok();
        until("the target to become leader", async || {
            cluster.nodes[next].status().await?.is_leader.then_some(())
        })
        .await;
    }
    load.wait_for_writes(100).await;
    load.stop().await.verify(&cluster).await;
    cluster.nodes[0].transfer("node9").await.assert_problem(404, "unknown_node", "node9");
}

#[tokio::test]
async fn partitioned_follower_fails_requests_promptly_and_recovers() {
    let cluster = Cluster::start(3, &[]).await;
    let isolated = &cluster.nodes[cluster.follower().await];
    let others = || cluster.nodes.iter().filter(|node| node.name != isolated.name);
    isolated.put("/kv/k", "before").await.assert_ok();
    assert_eq!(isolated.get("/kv/k").await.text(), "before");

    others().for_each(|node| node.signal(Signal::STOP));
    until("the isolated node to become unready", async || {
        (isolated.get("/readyz").await.status == 503).then_some(())
    })
    .await;
    isolated.get("/readyz").await.assert_problem(503, "not_ready", "");
    assert_eq!(isolated.get("/livez").await.status, 200);

    let start = Instant::now();
    let write = isolated.put("/kv/k", "cut off").await;
    assert!(matches!(write.status, 503 | 504), "{}", write.text());
    assert!(start.elapsed() < RESPONSE_TIMEOUT, "a write took {:?}", start.elapsed());
    let refused = write.json()["applied"] == "no";
    let start = Instant::now();
    let read = isolated.get("/kv/k").await;
    assert!(matches!(read.status, 503 | 504), "{}", read.text());
    assert!(start.elapsed() < RESPONSE_TIMEOUT, "a read took {:?}", start.elapsed());

    // Stale reads continue and report their staleness.
    let stale = isolated.get("/kv/k?stale=true").await;
    assert_eq!(stale.text(), "before");
    let age = stale.header("x-conure-stale-ms").parse::<u64>().unwrap();
    assert!(age > 0, "{stale:?}");
    isolated.get("/kv/k?stale=true&max_stale=1ms").await.assert_problem(503, "too_stale", "");

    others().for_each(|node| node.signal(Signal::CONT));
    cluster.wait_until_ready().await;
    let current_value = isolated.get("/kv/k").await.text();
    assert!(
        current_value == "before" || (!refused && current_value == "cut off"),
        "{current_value}, refused: {refused}"
    );
    for node in &cluster.nodes {
        node.put("/kv/k", node.name.clone()).await.assert_ok();
        assert_eq!(isolated.get("/kv/k").await.text(), node.name);
    }
}

#[tokio::test]
async fn frozen_leader_is_replaced_and_rejoins() {
    let cluster = Cluster::start(3, &[]).await;
    let load = Load::start(&cluster, 8);
    load.wait_for_writes(100).await;
    let frozen = cluster.leader().await;
    cluster.nodes[frozen].signal(Signal::STOP);
    let other_nodes = || cluster.nodes.iter().enumerate().filter(|(number, _)| *number != frozen);
    until("another leader", async || {
        for (_, node) in other_nodes() {
            if node.status().await.is_some_and(|status| status.is_leader) {
                return Some(());
            }
        }
        None
    })
    .await;
    load.wait_for_writes(100).await;
    cluster.nodes[frozen].signal(Signal::CONT);
    cluster.wait_until_ready().await;
    load.wait_for_writes(100).await;
    load.stop().await.verify(&cluster).await;
}
