//! What operators see of nodes that lag, and of clocks that are off.

use std::fs;

use conure_harness::clock;
use reqwest::Method;
use serde_json::json;

use super::nodes::Nodes;
use crate::harness::until;

/// Waits until `conuredb_replica_NAME` of a node is so.
async fn wait_for_metric(
    nodes: &Nodes,
    id: usize,
    name: &str,
    is_it: impl Fn(Option<i64>) -> bool,
) {
    let name = format!("conuredb_replica_{name} ");
    until(&format!("{name}at node {id}"), async || {
        let (status, text) = nodes.ask(id, Method::GET, "/metrics", "").await;
        let value = text.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
        (status.is_success() && is_it(value)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn a_member_that_is_away_lags_and_keeps_deletions_until_it_is_back_or_has_left() {
    const LAG: &str = r#"lag_seconds{peer="node2"}"#;
    let mut nodes = Nodes::started(2);
    nodes.put(2, "old", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    nodes.kill(2);
    // So it has not heard of the other since it started.
    nodes.kill(1);
    nodes.start(1);
    nodes.put(1, "new", &json!(2)).await;
    nodes.ask(1, Method::DELETE, "/kv/old", "").await;
    wait_for_metric(&nodes, 1, "unsent_changes", |count| count == Some(2)).await;
    wait_for_metric(&nodes, 1, "tombstones", |count| count == Some(1)).await;
    wait_for_metric(&nodes, 1, "origins", |count| count == Some(2)).await;
    wait_for_metric(&nodes, 1, LAG, |seconds| seconds >= Some(1)).await;

    nodes.start(2);
    wait_for_metric(&nodes, 1, LAG, |seconds| seconds == Some(0)).await;
    wait_for_metric(&nodes, 1, "unsent_changes", |count| count == Some(0)).await;
    nodes.ask(1, Method::POST, "/members/leave", r#"{"id":"node2"}"#).await;
    wait_for_metric(&nodes, 1, LAG, |seconds| seconds.is_none()).await;
}

/// Needs libfaketime (Debian package faketime).
#[tokio::test]
async fn the_node_whose_clock_is_off_says_so_and_the_others_do_not() {
    const WARNING: &str = "ahead of the members' median";
    let library = clock::library().expect("this test needs libfaketime (Debian package faketime)");
    let mut nodes = Nodes::started(3);
    let file = nodes.home.path().join("clock");
    fs::write(&file, "+3600\n").expect("a file");
    nodes.put(3, "k", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2, 3]).await;
    nodes.kill(3);
    nodes.start_with(3, &clock::environment(&library, &file));
    let is_an_hour = |ms: Option<i64>| ms.is_some_and(|ms| (ms - 3_600_000).abs() < 10_000);
    wait_for_metric(&nodes, 3, "clock_offset_ms", is_an_hour).await;
    until("the warning", async || nodes.log(3).contains(WARNING).then_some(())).await;
    assert!(!nodes.log(1).contains(WARNING) && !nodes.log(2).contains(WARNING));
}

#[tokio::test]
async fn two_nodes_of_one_name_are_told_of_each_other() {
    let mut nodes = Nodes::new(3);
    (1..=3).for_each(|id| nodes.configure(id, 1, "data_dir: own\n"));
    let file = nodes.home.path().join("node3.yaml");
    let text = fs::read_to_string(&file).expect("a file");
    let namesake = text.replace("\"node3\"", "node2").replace("own", "other");
    fs::write(file, namesake).expect("a file");
    (1..=3).for_each(|id| nodes.start(id));
    until("a warning", async || {
        (2..=3).find(|id| nodes.log(*id).contains("another node is called node2 as well"))
    })
    .await;
}

#[tokio::test]
async fn a_node_whose_only_seed_is_itself_waits_for_nobody() {
    let mut nodes = Nodes::new(1);
    nodes.configure(1, 1, "");
    nodes.start(1);
    nodes.wait_for(1, "/health", |health| health["mode"] == "normal").await;
    assert!(!nodes.log(1).contains("none of the seeds has answered"));
}
