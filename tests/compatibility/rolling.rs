//! A cluster of a released version is upgraded node by node while clients write.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use conuredb::types::{Level, NEWEST_LEVEL};

use crate::harness::cluster::Cluster;
use crate::harness::load::Load;
use crate::harness::process::{Node, POLL_INTERVAL, until};

const CLIENTS: usize = 6;

/// The number of writes between two steps: enough for every client to have a request in flight.
const WRITES_PER_STEP: usize = 200;

/// The longest default election timeout of any release. It bounds how much longer one election may take than another.
const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// The protocol level of release 0.8.
const PREVIOUS_LEVEL: Level = 13;

/// Returns the program of release 0.8.
pub fn previous_release() -> PathBuf {
    let program = std::env::var_os("CONURE_DB_0_8").map(PathBuf::from);
    let program = program.and_then(|program| program.canonicalize().ok());
    program.expect("CONURE_DB_0_8 should name that release's conure-db; run `.ci/run upgrade`")
}

/// Starts three nodes without timeout settings, so that each program runs with its own defaults.
async fn bootstrap_cluster(program: &Path, flags: &[&str]) -> Cluster {
    let first = Node::start_program(program, "node1", flags).await;
    let seeds = format!("--seeds={}", first.url());
    let flags = [flags, &["--bootstrap=false", &seeds]].concat();
    let mut nodes = vec![first];
    for name in ["node2", "node3"] {
        nodes.push(Node::start_program(program, name, &flags).await);
    }
    let cluster = Cluster { nodes };
    for node in &cluster.nodes {
        node.wait_for_voters(3).await;
        node.wait_until_ready().await;
    }
    cluster
}

/// Runs `change` while `load` is writing, and waits for `WRITES_PER_STEP` further writes. Returns the longest gap
/// between two acknowledged writes in that time.
async fn longest_pause(load: &Load, change: impl Future<Output = ()>) -> Duration {
    let changed = async {
        change.await;
        load.wait_for_writes(WRITES_PER_STEP).await;
    };
    let mut longest = Duration::ZERO;
    let monitor = async {
        let (mut acknowledged, mut since) = (load.acknowledged(), Instant::now());
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            longest = longest.max(since.elapsed());
            if load.acknowledged() != acknowledged {
                (acknowledged, since) = (load.acknowledged(), Instant::now());
            }
        }
    };
    tokio::select! {
        () = changed => {}
        () = monitor => unreachable!("the monitor never completes"),
    }
    longest
}

async fn replace(node: &mut Node, program: &Path) {
    assert!(node.terminate().await.success());
    node.set_program(program);
    node.restart().await;
    node.wait_until_ready().await;
}

async fn wait_for_newest_protocol_level(cluster: &Cluster) {
    for node in &cluster.nodes {
        until(&format!("{} to reach the newest protocol level", node.name), async || {
            let status = node.status().await?;
            (status.protocol_level == NEWEST_LEVEL).then_some(())
        })
        .await;
    }
}

#[tokio::test]
#[ignore = "needs conure-db 0.8.0"]
async fn rolling_upgrade_from_0_8() {
    upgrade_under_load(&[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.8.0"]
async fn rolling_upgrade_from_0_8_with_a_secret() {
    upgrade_under_load(&["--cluster-secret=the secret of this test"]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.8.0"]
async fn mixed_cluster_survives_transfers_and_kills_of_each_leader() {
    let (old, new) = (previous_release(), PathBuf::from(env!("CARGO_BIN_EXE_conure-db")));
    let mut cluster = bootstrap_cluster(&old, &[]).await;
    let load = Load::start(&cluster, CLIENTS);
    for (number, program) in [(0, &new), (1, &new), (0, &old), (1, &old)] {
        replace(&mut cluster.nodes[number], program).await;
        // This order has a transfer from each node to each other.
        for successor in [0, 1, 2, 0, 2, 1, 0] {
            make_leader(&cluster.nodes[successor]).await;
            load.wait_for_writes(WRITES_PER_STEP).await;
        }
        for node in &mut cluster.nodes {
            make_leader(node).await;
            let pause = longest_pause(&load, async { node.kill() }).await;
            println!("writes paused for {pause:?} after the kill of {}", node.name);
            node.restart().await;
            node.wait_until_ready().await;
        }
    }
    load.stop().await.verify(&cluster).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.8.0"]
async fn quotas_and_times_begin_with_the_last_upgraded_member() {
    let mut cluster = bootstrap_cluster(&previous_release(), &[]).await;
    let (new, quota) = (Path::new(env!("CARGO_BIN_EXE_conure-db")), "/quotas?prefix=k&max_keys=2");
    replace(&mut cluster.nodes[1], new).await;
    cluster.nodes[1].put_with_retries("/kv/k1", "old").await;
    cluster.nodes[1].put(quota, "").await.assert_problem(409, "refused", "finish the upgrade");
    for number in [2, 0] {
        replace(&mut cluster.nodes[number], new).await;
    }
    wait_for_newest_protocol_level(&cluster).await;
    let node = &cluster.nodes[1];
    until("the quota", async || (node.put(quota, "").await.status == 200).then_some(())).await;
    node.put_with_retries("/kv/k2", "new").await;
    node.put("/kv/k3", "").await.assert_problem(409, "quota_exceeded", "2 of 2 keys");
    let items = &node.get_until(200, "/kv?prefix=k").await.json()["items"];
    assert!(items[0]["time_ms"].is_null() && items[1]["time_ms"].is_u64(), "{items}");
}

async fn make_leader(node: &Node) {
    let transfer = async || (node.transfer(&node.name).await.status == 200).then_some(());
    until(&format!("{} to lead", node.name), transfer).await;
}

/// Upgrades two nodes, rolls them back, and upgrades all three. No step may lose a write or stop the cluster.
async fn upgrade_under_load(flags: &[&str]) {
    let old_program = previous_release();
    let old_program = old_program.as_path();
    let new_program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut cluster = bootstrap_cluster(old_program, flags).await;
    let load = Load::start(&cluster, CLIENTS);
    load.wait_for_writes(WRITES_PER_STEP).await;
    let leader = cluster.leader().await;
    let failover_pause = longest_pause(&load, async {
        let leader = &mut cluster.nodes[leader];
        leader.kill();
        leader.restart().await;
        leader.wait_until_ready().await;
    })
    .await;

    for (step, (number, program)) in [
        (0, new_program),
        (1, new_program),
        (1, old_program),
        (0, old_program),
        (0, new_program),
        (1, new_program),
        (2, new_program),
    ]
    .into_iter()
    .enumerate()
    {
        for node in &cluster.nodes {
            let level = node.status().await.unwrap().protocol_level;
            assert_eq!(level, PREVIOUS_LEVEL, "step {step}: {}", node.name);
        }
        let pause = longest_pause(&load, replace(&mut cluster.nodes[number], program)).await;
        println!(
            "step {step}: writes paused for {pause:?}; after a leader kill: {failover_pause:?}"
        );
        assert!(
            pause <= failover_pause + MAX_ELECTION_TIMEOUT,
            "step {step}: writes paused for {pause:?}, but only {failover_pause:?} after a leader kill"
        );
    }
    wait_for_newest_protocol_level(&cluster).await;
    load.wait_for_writes(WRITES_PER_STEP).await;
    load.stop().await.verify(&cluster).await;

    // The released program refuses the upgraded files, and names the reason.
    let node = &mut cluster.nodes[2];
    assert!(node.terminate().await.success());
    node.set_program(old_program);
    node.spawn().expect("the node should start");
    assert!(!node.wait_for_exit().await.success());
    let refused = node.log_lines("format version 12, this release reads version 11");
    assert_eq!(refused.len(), 1, "{}", node.log_tail());
    // With an empty directory, the released program requests to join, and both sides log the version mismatch.
    node.wipe();
    node.spawn().expect("the node should start");
    let leader = cluster.leader().await;
    let leader_text = format!("uses protocol version {PREVIOUS_LEVEL}, but this cluster");
    let released_text =
        format!("the peer uses version {NEWEST_LEVEL} and this node version {PREVIOUS_LEVEL}");
    until("both nodes to log the version mismatch", async || {
        let has_logged = |node: usize, text: &str| !cluster.nodes[node].log_lines(text).is_empty();
        (has_logged(leader, &leader_text) && has_logged(2, &released_text)).then_some(())
    })
    .await;
}
