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

/// A released version.
pub struct Release {
    /// The environment variable that names its program.
    variable: &'static str,
    level: Level,
    /// The newest version of `conure.db` that it reads.
    store_format: u32,
}

const RELEASE_0_1: Release = Release { variable: "CONURE_DB_0_1", level: 6, store_format: 4 };
pub const RELEASE_0_2: Release = Release { variable: "CONURE_DB_0_2", level: 7, store_format: 5 };
pub const RELEASE_0_3: Release = Release { variable: "CONURE_DB_0_3", level: 8, store_format: 6 };
pub const RELEASE_0_4: Release = Release { variable: "CONURE_DB_0_4", level: 9, store_format: 7 };
pub const RELEASE_0_5: Release = Release { variable: "CONURE_DB_0_5", level: 10, store_format: 8 };
pub const RELEASE_0_6: Release = Release { variable: "CONURE_DB_0_6", level: 11, store_format: 9 };
pub const RELEASE_0_7: Release = Release { variable: "CONURE_DB_0_7", level: 12, store_format: 10 };
pub const RELEASE_0_8: Release = Release { variable: "CONURE_DB_0_8", level: 13, store_format: 11 };

impl Release {
    pub fn program(&self) -> PathBuf {
        let program = std::env::var_os(self.variable).map(PathBuf::from);
        program.and_then(|program| program.canonicalize().ok()).unwrap_or_else(|| {
            panic!("{} does not name a released conure-db; run `.ci/run upgrade`", self.variable)
        })
    }
}

/// Starts three nodes without timeout settings, so that each program runs with its own defaults.
async fn bootstrap_cluster(program: &Path) -> Cluster {
    bootstrap_cluster_with(program, &[]).await
}

async fn bootstrap_cluster_with(program: &Path, flags: &[&str]) -> Cluster {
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
#[ignore = "needs conure-db 0.1.0"]
async fn empty_cluster_reaches_revision_1_after_upgrade() {
    let old_program = RELEASE_0_1.program();
    let new_program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut cluster = bootstrap_cluster(&old_program).await;
    for node in &mut cluster.nodes {
        assert_eq!(node.status().await.unwrap().revision, 0, "{}", node.name);
        replace(node, new_program).await;
    }
    wait_for_newest_protocol_level(&cluster).await;
    for node in &cluster.nodes {
        assert_eq!(node.status().await.unwrap().revision, 1, "{}", node.name);
    }
    let first = cluster.nodes[0].put("/kv/first", "write").await;
    assert_eq!(first.header("x-conure-revision"), "2");
}

/// A node of 0.1.0 does not know about users, and would serve unauthenticated clients.
#[tokio::test]
#[ignore = "needs conure-db 0.1.0"]
async fn users_are_refused_until_all_nodes_are_upgraded() {
    const ADA: &str = r#"{"set_user":{"name":"ada","roles":["admin"],"password":"open sesame"}}"#;
    let old_program = RELEASE_0_1.program();
    let new_program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut cluster = bootstrap_cluster(&old_program).await;
    for number in [0, 1] {
        replace(&mut cluster.nodes[number], new_program).await;
    }
    let refused = cluster.nodes[0].post("/access", ADA).await;
    assert_ne!(refused.status, 200);
    cluster.nodes[2].get_until(404, "/kv/k").await;
    replace(&mut cluster.nodes[2], new_program).await;
    wait_for_newest_protocol_level(&cluster).await;
    cluster.nodes[0].post("/access", ADA).await.assert_ok();
    cluster.nodes[2].get_until(401, "/kv/k").await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.4.0"]
async fn adds_are_refused_until_all_nodes_are_upgraded() {
    const WRITES: [(&str, &str); 4] = [
        ("/kv/n?add=1", ""),
        ("/kv/n?ttl=1h", ""),
        ("/kv/n?copy_to=m", ""),
        ("/txn", r#"{"success":[{"op":"add","key":"n","delta":1}]}"#),
    ];
    let mut cluster = bootstrap_cluster(&RELEASE_0_4.program()).await;
    for number in 0..3 {
        for (target, body) in WRITES {
            let status = cluster.nodes[0].post(target, body).await.status;
            assert!(status == 409 || number == 0 && status >= 400, "{target}: {status}");
        }
        replace(&mut cluster.nodes[number], Path::new(env!("CARGO_BIN_EXE_conure-db"))).await;
    }
    wait_for_newest_protocol_level(&cluster).await;
    for (target, body) in WRITES {
        assert_eq!(cluster.nodes[0].post(target, body).await.status, 200, "{target}");
    }
}

#[tokio::test]
#[ignore = "needs conure-db 0.5.0"]
async fn opaque_idempotency_keys_are_refused_until_all_nodes_are_upgraded() {
    let add = async |node: &Node| {
        let headers = [("idempotency-key", "order-1042")];
        until("a leader", async || {
            let reply = node.request(reqwest::Method::POST, "/kv/n?add=1", &headers, "").await;
            reply.ok().filter(|reply| reply.status < 500)
        })
        .await
    };
    let mut cluster = bootstrap_cluster(&RELEASE_0_5.program()).await;
    for number in 0..3 {
        assert_eq!(add(&cluster.nodes[0]).await.status, if number == 0 { 400 } else { 409 });
        replace(&mut cluster.nodes[number], Path::new(env!("CARGO_BIN_EXE_conure-db"))).await;
    }
    wait_for_newest_protocol_level(&cluster).await;
    for node in &cluster.nodes {
        assert_eq!(add(node).await.text(), "1");
    }
}

#[tokio::test]
#[ignore = "needs conure-db 0.1.0"]
async fn rolling_upgrade_from_0_1() {
    upgrade_under_load(&RELEASE_0_1, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.2.0"]
async fn rolling_upgrade_from_0_2() {
    upgrade_under_load(&RELEASE_0_2, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.3.0"]
async fn rolling_upgrade_from_0_3() {
    upgrade_under_load(&RELEASE_0_3, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.4.0"]
async fn rolling_upgrade_from_0_4() {
    upgrade_under_load(&RELEASE_0_4, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.5.0"]
async fn rolling_upgrade_from_0_5() {
    upgrade_under_load(&RELEASE_0_5, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.6.0"]
async fn rolling_upgrade_from_0_6() {
    upgrade_under_load(&RELEASE_0_6, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.7.0"]
async fn rolling_upgrade_from_0_7() {
    upgrade_under_load(&RELEASE_0_7, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.8.0"]
async fn rolling_upgrade_from_0_8() {
    upgrade_under_load(&RELEASE_0_8, &[]).await;
}

#[tokio::test]
#[ignore = "needs conure-db 0.8.0"]
async fn rolling_upgrade_from_0_8_with_a_secret() {
    upgrade_under_load(&RELEASE_0_8, &["--cluster-secret=the secret of this test"]).await;
}

/// The two releases have different versions of the Raft library.
#[tokio::test]
#[ignore = "needs conure-db 0.6.0"]
async fn mixed_cluster_survives_transfers_and_kills_of_each_leader() {
    let (old, new) = (RELEASE_0_6.program(), PathBuf::from(env!("CARGO_BIN_EXE_conure-db")));
    let mut cluster = bootstrap_cluster(&old).await;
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

async fn make_leader(node: &Node) {
    let transfer = async || (node.transfer(&node.name).await.status == 200).then_some(());
    until(&format!("{} to lead", node.name), transfer).await;
}

/// Upgrades two nodes, rolls them back, and upgrades all three. No step may lose a write or stop the cluster.
async fn upgrade_under_load(release: &Release, flags: &[&str]) {
    let old_program = release.program();
    let old_program = old_program.as_path();
    let new_program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut cluster = bootstrap_cluster_with(old_program, flags).await;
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
            // 0.1.0 does not report its protocol level.
            let level = node.status().await.unwrap().protocol_level;
            assert!(
                [0, release.level].contains(&level),
                "step {step}: {} is at protocol level {level}",
                node.name
            );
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
    let readable_format = release.store_format;
    let refused =
        node.log_lines(&format!("format version 12, this release reads version {readable_format}"));
    assert_eq!(refused.len(), 1, "{}", node.log_tail());
    // With an empty directory, the released program requests to join, and both sides log the version mismatch.
    node.wipe();
    node.spawn().expect("the node should start");
    let leader = cluster.leader().await;
    let leader_text = format!("uses protocol version {}, but this cluster", release.level);
    // Release 0.1 logs the leader's refusal. Later ones log why they refuse the cluster's connections.
    let released_text = match release.level {
        ..=6 => leader_text.clone(),
        7 => format!("it speaks protocol version {NEWEST_LEVEL}, we speak 7"),
        level => format!("the peer uses version {NEWEST_LEVEL} and this node version {level}"),
    };
    until("both nodes to log the version mismatch", async || {
        let has_logged = |node: usize, text: &str| !cluster.nodes[node].log_lines(text).is_empty();
        (has_logged(leader, &leader_text) && has_logged(2, &released_text)).then_some(())
    })
    .await;
}
