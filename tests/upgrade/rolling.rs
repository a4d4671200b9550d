//! A cluster of the release before becomes one of this, node by node, while clients write.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use conuredb::types::{FIRST_LEVEL, NEWEST_LEVEL};

use crate::cluster::{CALM, Cluster};
use crate::harness::{LOOK_EVERY, Node, until};
use crate::load::Load;

const CLIENTS: usize = 6;

/// Writes between two steps: every client is in the middle of something.
const BETWEEN: usize = 200;

/// The longest election timeout of [`CALM`]: what an election may take more than another.
const ELECTION: Duration = Duration::from_millis(1_600);

/// The program of the release before, if this run has one.
fn before() -> Option<PathBuf> {
    let Some(program) = std::env::var_os("CONURE_DB_BEFORE") else {
        println!(
            "NOT TESTED: the upgrade from the release before. Run it with\n\
             CONURE_DB_BEFORE=$(tests/upgrade/before.sh) cargo test --test upgrade"
        );
        return None;
    };
    let program = PathBuf::from(program);
    assert!(program.is_file(), "CONURE_DB_BEFORE: there is no {}", program.display());
    Some(program)
}

async fn found(program: &Path) -> Cluster {
    let first = Node::start_program(program, "node1", CALM).await;
    let seeds = format!("--seeds={}", first.url());
    let flags = [CALM, &["--bootstrap=false", &seeds]].concat();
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

/// Does something to the cluster under its load; returns the longest time without an acknowledged write until the load goes
/// on again.
async fn longest_pause(load: &Load, change: impl Future<Output = ()>) -> Duration {
    let changed = async {
        change.await;
        load.progress(BETWEEN).await;
    };
    let mut longest = Duration::ZERO;
    let watch = async {
        let (mut seen, mut since) = (load.acknowledged(), Instant::now());
        loop {
            tokio::time::sleep(LOOK_EVERY).await;
            longest = longest.max(since.elapsed());
            if load.acknowledged() != seen {
                (seen, since) = (load.acknowledged(), Instant::now());
            }
        }
    };
    tokio::select! {
        () = changed => {}
        () = watch => unreachable!("it watches for ever"),
    }
    longest
}

async fn replace(node: &mut Node, program: &Path) {
    assert!(node.terminate().await.success());
    node.set_program(program);
    node.restart().await;
    node.wait_until_ready().await;
}

async fn wait_until_all_speak_the_newest(cluster: &Cluster) {
    for node in &cluster.nodes {
        until(&format!("{} to speak what all speak", node.name), async || {
            let status = node.status().await?;
            (status.protocol_level == NEWEST_LEVEL).then_some(())
        })
        .await;
    }
}

#[tokio::test]
async fn a_cluster_that_nobody_wrote_to_comes_to_revision_1_when_its_last_node_is_new() {
    let Some(before) = before() else { return };
    let now = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut cluster = found(&before).await;
    for node in &mut cluster.nodes {
        assert_eq!(node.status().await.expect("a status").revision, 0, "{}", node.name);
        replace(node, now).await;
    }
    wait_until_all_speak_the_newest(&cluster).await;
    for node in &cluster.nodes {
        assert_eq!(node.status().await.expect("a status").revision, 1, "{}", node.name);
    }
    let first = cluster.nodes[0].put("/kv/first", "write").await;
    assert_eq!(first.header("x-conure-revision"), "2");
}

/// A node of the release before would serve everybody.
#[tokio::test]
async fn there_are_no_users_until_the_last_node_is_new() {
    const ADA: &str = r#"{"set_user":{"name":"ada","roles":["admin"],"password":"open sesame"}}"#;
    let Some(before) = before() else { return };
    let now = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut cluster = found(&before).await;
    for number in [0, 1] {
        replace(&mut cluster.nodes[number], now).await;
    }
    let refused = cluster.nodes[0].post("/access", ADA).await;
    assert_ne!(refused.status, 200);
    cluster.nodes[2].get_until(404, "/kv/k").await;
    replace(&mut cluster.nodes[2], now).await;
    wait_until_all_speak_the_newest(&cluster).await;
    cluster.nodes[0].post("/access", ADA).await.is_ok();
    cluster.nodes[2].get_until(401, "/kv/k").await;
}

#[tokio::test]
async fn a_cluster_is_upgraded_node_by_node_and_back_while_one_is_old_without_a_stop() {
    let Some(before) = before() else { return };
    let before = before.as_path();
    let now = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let mut cluster = found(before).await;
    let load = Load::start(&cluster, CLIENTS);
    load.progress(BETWEEN).await;
    let leader = cluster.leader().await;
    let ordinary = longest_pause(&load, async {
        let leader = &mut cluster.nodes[leader];
        leader.kill();
        leader.restart().await;
        leader.wait_until_ready().await;
    })
    .await;

    for (step, (number, program)) in
        [(0, now), (1, now), (1, before), (0, before), (0, now), (1, now), (2, now)]
            .into_iter()
            .enumerate()
    {
        for node in &cluster.nodes {
            // The release before does not tell.
            let level = node.status().await.expect("a status").protocol_level;
            assert!([0, FIRST_LEVEL].contains(&level), "step {step}: {} is at {level}", node.name);
        }
        let pause = longest_pause(&load, replace(&mut cluster.nodes[number], program)).await;
        println!("step {step}: {pause:?} without a write; a killed leader: {ordinary:?}");
        assert!(
            pause <= ordinary + ELECTION,
            "step {step}: {pause:?}, and {ordinary:?} ordinarily"
        );
    }
    wait_until_all_speak_the_newest(&cluster).await;
    load.progress(BETWEEN).await;
    load.stop().await.holds_on(&cluster).await;

    // What is written now the release before refuses, and says why.
    let node = &mut cluster.nodes[2];
    assert!(node.terminate().await.success());
    node.set_program(before);
    node.spawn().expect("it begins");
    assert!(!node.ended().await.success());
    let refused = node.log_lines("conure.db: format version 5, this release reads version 4");
    assert_eq!(refused.len(), 1, "{}", node.last_words());
    // Without them it asks to be let in, and both sides say what is wrong.
    node.wipe();
    node.spawn().expect("it begins");
    let leader = cluster.leader().await;
    until("node3 to hear that it is too old", async || {
        let told =
            |node: &Node| !node.log_lines("speaks protocol version 6, and this cluster").is_empty();
        (told(&cluster.nodes[leader]) && told(&cluster.nodes[2])).then_some(())
    })
    .await;
}
