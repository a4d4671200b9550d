//! The three states that users see, and the commands with which `doctor` says to leave them.

use reqwest::Method;
use serde_json::json;

use super::tools::{shell_at, until_shell_prints};
use crate::harness::kvs::KvsNodes;
use crate::harness::process::until;

/// Waits until `status` shows a state for the node.
async fn wait_for_state(nodes: &KvsNodes, id: usize, state: &str) {
    let line = format!("state          {state}\n");
    until_shell_prints(nodes.work_dir.path(), &nodes.address(id), "status", &line).await;
}

/// Runs the command of a remedy at the node `id`, with `member` for the word `MEMBER`.
async fn follow_remedy(nodes: &KvsNodes, id: usize, verb: &str, member: usize) -> String {
    let dir = nodes.work_dir.path();
    let command = until(&format!("a remedy with {verb}"), async || {
        let report = shell_at(dir, &nodes.address(id), "doctor").await;
        let report = Vec::from_iter(report.split_whitespace()).join(" ");
        let mut commands = report.split('`').filter_map(|it| it.strip_prefix("conuresh --server "));
        commands.find(|it| it.contains(verb)).map(str::to_owned)
    })
    .await;
    let (server, line) = command.split_once(' ').unwrap();
    shell_at(dir, &server.replace("MEMBER", &nodes.address(member)), line).await
}

async fn start_pair() -> KvsNodes {
    let nodes = KvsNodes::start_all(2);
    nodes.put(2, "k", &json!(7)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    nodes
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn removed_node_rejoins_or_stands_alone() {
    let nodes = start_pair().await;
    for verb in ["join", "standalone"] {
        assert_eq!(
            shell_at(nodes.work_dir.path(), &nodes.address(1), "remove node2").await,
            "OK\n"
        );
        wait_for_state(&nodes, 2, "removed").await;
        let verdict = "[not_a_member] node2 was removed";
        until_shell_prints(nodes.work_dir.path(), &nodes.address(2), "doctor", verdict).await;
        assert!(follow_remedy(&nodes, 2, "join", 2).await.contains("cannot add itself"));
        assert_eq!(follow_remedy(&nodes, 2, verb, 1).await, "OK\n");
        wait_for_state(&nodes, 2, "serving").await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn wiped_node_rejoins_or_stands_alone() {
    let mut nodes = start_pair().await;
    for (verb, status) in [("join", 200), ("standalone", 404)] {
        nodes.kill(2);
        nodes.configure(2, 0, &format!("data_dir: {verb}"));
        nodes.start(2);
        wait_for_state(&nodes, 2, "waiting for an operator").await;
        let remedy = format!("run `conuresh join node2 {}`", nodes.address(2));
        until_shell_prints(nodes.work_dir.path(), &nodes.address(1), "doctor", &remedy).await;
        assert!(follow_remedy(&nodes, 2, "join", 2).await.contains("cannot add itself"));
        assert_eq!(follow_remedy(&nodes, 2, verb, 1).await, "OK\n");
        wait_for_state(&nodes, 2, "serving").await;
        assert_eq!(nodes.request(2, Method::GET, "/kv/k", "").await.0, status);
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn node_without_its_seed_stands_alone() {
    // The first is among its own seeds.
    for (id, awaited) in [(1, 2), (2, 1)] {
        let mut nodes = KvsNodes::new(2);
        nodes.configure(id, awaited, "");
        nodes.start(id);
        wait_for_state(&nodes, id, &format!("waiting for {}", nodes.address(awaited))).await;
        assert_eq!(follow_remedy(&nodes, id, "standalone", id).await, "OK\n");
        wait_for_state(&nodes, id, "serving").await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn new_nodes_that_have_met_start_without_their_missing_seed() {
    let mut nodes = KvsNodes::new(3);
    for id in [2, 3] {
        nodes.configure(id, id - 1, "");
        nodes.start(id);
    }
    until_shell_prints(nodes.work_dir.path(), &nodes.address(2), "members", "node3").await;
    wait_for_state(&nodes, 2, &format!("waiting for {}", nodes.address(1))).await;
    assert_eq!(follow_remedy(&nodes, 2, "standalone node2", 2).await, "OK\n");
    for id in [2, 3] {
        wait_for_state(&nodes, id, "serving").await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn undo_does_not_take_the_first_copy_of_a_key_for_its_creation() {
    let mut nodes = KvsNodes::new(2);
    for id in [1, 2] {
        nodes.configure(id, id - 1, "");
    }
    nodes.start(1);
    for color in ["blue", "red"] {
        nodes.put(1, "color", &json!(color)).await;
    }
    nodes.start(2);
    wait_for_state(&nodes, 2, "serving").await;
    let shell = async |id, line| shell_at(nodes.work_dir.path(), &nodes.address(id), line).await;
    for line in ["undo color", "undo color --at=2026-01-01T00:00:00Z"] {
        let output = shell(2, line).await;
        assert!(output.contains("add --yes"), "{output}");
    }
    let output = shell(1, "undo color").await;
    assert!(output.contains("OK color restored") && output.contains("a KVS node"), "{output}");
    assert_eq!(nodes.get(1, "/kv/color").await, "blue");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn node_gives_up_a_lost_member() {
    let mut nodes = KvsNodes::new(2);
    nodes.configure(1, 0, "");
    nodes.start(1);
    for number in 0..8 {
        nodes.put(1, &format!("a/{number}"), &json!("x".repeat(1_000_000))).await;
    }
    nodes.configure(2, 1, "fetch_delay_ms: 60000");
    nodes.start(2);
    wait_for_state(&nodes, 2, "waiting for node1").await;
    let members = shell_at(nodes.work_dir.path(), &nodes.address(2), "members").await;
    assert!(members.contains("serving") && members.contains("waiting for node1"), "{members}");
    nodes.kill(1);
    assert_eq!(follow_remedy(&nodes, 2, "remove", 2).await, "OK\n");
    wait_for_state(&nodes, 2, "serving").await;
}

#[tokio::test]
async fn client_with_other_servers_passes_over_a_read_only_member() {
    let mut nodes = KvsNodes::new(2);
    for (id, settings) in [(1, ""), (2, "read_only: true")] {
        nodes.configure(id, id - 1, settings);
        nodes.start(id);
        wait_for_state(&nodes, id, "serving").await;
    }
    let both = format!("{},{}", nodes.address(2), nodes.address(1));
    assert!(shell_at(nodes.work_dir.path(), &both, "put k 1").await.starts_with("OK"));
    assert_eq!(nodes.request(2, Method::PUT, "/kv/k", "2").await.0, 403);
}

#[tokio::test]
async fn remedy_names_no_wildcard_address() {
    let mut nodes = KvsNodes::new(2);
    nodes.configure(2, 1, "bind_address: 0.0.0.0");
    nodes.start(2);
    let (dir, address) = (nodes.work_dir.path(), nodes.address(2));
    until_shell_prints(dir, &address, "doctor", "ADDRESS_OF_node2").await;
}
