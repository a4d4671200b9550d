//! Leadership transfer, a hung leader, lease reads, and a node that is partitioned from its leader.

use std::path::Path;

use rustix::process::Signal;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::load::Load;
use crate::harness::process::{Node, until};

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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn partitioned_follower_times_out_requests_and_recovers() {
    let request_timeouts = ["--set=timeouts.write=1s", "--barrier-timeout=1s"];
    let cluster = Cluster::start(3, &[RELAXED_TIMEOUTS, &request_timeouts].concat()).await;
    let isolated = &cluster.nodes[cluster.follower().await];
    let others = || cluster.nodes.iter().filter(|node| node.name != isolated.name);
    isolated.put_with_retries("/kv/k", "before").await;
    assert_eq!(isolated.get_until(200, "/kv/k").await.text(), "before");

    others().for_each(|node| node.signal(Signal::STOP));
    until("the isolated node to become unready", async || {
        (isolated.get("/readyz").await.status == 503).then_some(())
    })
    .await;
    isolated.get("/readyz").await.assert_problem(503, "not_ready", "");
    assert_eq!(isolated.get("/livez").await.status, 200);

    let write = isolated.put("/kv/k", "cut off").await;
    assert!(matches!(write.status, 503 | 504), "{}", write.text());
    let refused = write.json()["applied"] == "no";
    let read = isolated.get("/kv/k").await;
    assert!(matches!(read.status, 503 | 504), "{}", read.text());

    // Stale reads continue and report their staleness.
    let stale = isolated.get("/kv/k?stale=true").await;
    assert_eq!(stale.text(), "before");
    let age = stale.header("x-conure-stale-ms").parse::<u64>().unwrap();
    assert!(age > 0, "{stale:?}");
    isolated.get("/kv/k?stale=true&max_stale=1ms").await.assert_problem(503, "too_stale", "");

    others().for_each(|node| node.signal(Signal::CONT));
    cluster.wait_until_ready().await;
    let current_value = isolated.get_until(200, "/kv/k").await.text();
    assert!(
        current_value == "before" || (!refused && current_value == "cut off"),
        "{current_value}, refused: {refused}"
    );
    for node in &cluster.nodes {
        node.put_with_retries("/kv/k", node.name.clone()).await;
        assert_eq!(isolated.get_until(200, "/kv/k").await.text(), node.name);
    }
}

#[tokio::test]
async fn frozen_leader_is_replaced_and_rejoins() {
    let cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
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

/// Starts three voters with the default timeouts.
async fn start_with_default_timeouts(flags: &[&str]) -> Cluster {
    let program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut nodes = vec![Node::start_program(program, "node1", flags).await];
    let seeds = format!("--seeds={}", nodes[0].url());
    for name in ["node2", "node3"] {
        let flags = [flags, &["--bootstrap=false", &seeds]].concat();
        nodes.push(Node::start_program(program, name, &flags).await);
    }
    for node in &nodes {
        node.wait_for_voters(3).await;
    }
    Cluster { nodes }
}

/// Suspends the leader until another node has accepted a write of `value`. Returns the old leader.
async fn write_while_leader_hangs<'a>(cluster: &'a Cluster, value: &'static str) -> &'a Node {
    cluster.wait_until_ready().await;
    let leader = cluster.leader().await;
    cluster.nodes[leader].signal(Signal::STOP);
    cluster.nodes[(leader + 1) % 3].put_with_retries("/kv/k", value).await;
    cluster.nodes[leader].signal(Signal::CONT);
    &cluster.nodes[leader]
}

#[tokio::test]
async fn hung_leader_is_replaced_by_a_takeover_with_the_default_settings() {
    let cluster = start_with_default_timeouts(&[]).await;
    // If the machine stalls too, a normal election comes first.
    until("a takeover", async || {
        write_while_leader_hangs(&cluster, "v").await;
        let has_logged = |text| cluster.nodes.iter().any(|node| node.log().contains(text));
        (has_logged("has failed: it hangs") && has_logged("replace the failed leader"))
            .then_some(())
    })
    .await;
}

#[tokio::test]
async fn lease_read_takes_no_round_and_is_not_stale_after_a_failover() {
    const ROUNDS: &str = "conuredb_raft_read_index_duration_seconds_count";
    let cluster = start_with_default_timeouts(&["--set=raft.lease_clock_drift=50ms"]).await;
    cluster.nodes[0].put_with_retries("/kv/k", "old").await;
    until("a read without a confirmation round", async || {
        let leader = &cluster.nodes[cluster.leader().await];
        let rounds = leader.metric(ROUNDS).await.expect("the metric exists");
        let read = leader.get("/kv/k?consistency=lease").await;
        (read.text() == "old" && leader.metric(ROUNDS).await == Some(rounds)).then_some(())
    })
    .await;
    let old_leader = write_while_leader_hangs(&cluster, "new").await;
    assert_eq!(old_leader.get_until(200, "/kv/k?consistency=lease").await.text(), "new");
}
