//! Monitoring of replication lag and clock skew.

use std::fs;

use conure_harness::clock;
use reqwest::Method;
use serde_json::json;

use crate::harness::kvs::KvsNodes;
use crate::harness::process::until;

/// Waits until the node's metric `conuredb_replica_NAME` satisfies `predicate`.
async fn wait_for_metric(
    nodes: &KvsNodes,
    id: usize,
    name: &str,
    predicate: impl Fn(Option<i64>) -> bool,
) {
    let name = format!("conuredb_replica_{name} ");
    until(&format!("{name}at node {id}"), async || {
        let (status, text) = nodes.request(id, Method::GET, "/metrics", "").await;
        let value = text.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok());
        (status.is_success() && predicate(value)).then_some(())
    })
    .await;
}

#[tokio::test]
async fn offline_member_lags_and_blocks_tombstone_purge() {
    const LAG: &str = r#"lag_seconds{peer="node2"}"#;
    let mut nodes = KvsNodes::start_all(2);
    nodes.put(2, "old", &json!(1)).await;
    nodes.wait_until_equal(&[1, 2]).await;
    nodes.kill(2);
    // Restart node 1, so that it has had no contact with node 2 since it started.
    nodes.kill(1);
    nodes.start(1);
    nodes.put(1, "new", &json!(2)).await;
    nodes.request(1, Method::DELETE, "/kv/old", "").await;
    wait_for_metric(&nodes, 1, "unsent_changes", |count| count == Some(2)).await;
    wait_for_metric(&nodes, 1, "tombstones", |count| count == Some(1)).await;
    wait_for_metric(&nodes, 1, "origins", |count| count == Some(2)).await;
    wait_for_metric(&nodes, 1, LAG, |seconds| seconds >= Some(1)).await;

    let health = nodes.get(1, "/cluster/health").await;
    assert_eq!(health["members"][1]["reachable"], false, "{health}");
    assert_ne!(health["verdict"], "healthy");
    const TOP: &str = "/cluster/top?duration=100ms";
    assert_eq!(nodes.get(1, TOP).await["missing"][0]["id"], "node2");

    nodes.start(2);
    nodes.wait_for(1, TOP, |top| top["missing"] == json!([])).await;
    wait_for_metric(&nodes, 1, LAG, |seconds| seconds == Some(0)).await;
    wait_for_metric(&nodes, 1, "unsent_changes", |count| count == Some(0)).await;
    nodes.wait_for(1, "/cluster/health", |health| health["verdict"] == "healthy").await;
    nodes.request(1, Method::POST, "/members/leave", r#"{"id":"node2"}"#).await;
    wait_for_metric(&nodes, 1, LAG, |seconds| seconds.is_none()).await;
}

#[tokio::test]
#[ignore = "needs faketime"]
async fn only_node_with_skewed_clock_warns() {
    const WARNING: &str = "ahead of the members' median";
    let library =
        clock::find_libfaketime().expect("this test needs libfaketime (Debian package faketime)");
    let mut nodes = KvsNodes::start_all(3);
    let file = nodes.work_dir.path().join("clock");
    fs::write(&file, "+3600\n").unwrap();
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
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn duplicate_node_name_is_logged() {
    let mut nodes = KvsNodes::new(3);
    (1..=3).for_each(|id| nodes.configure(id, 1, "data_dir: own\n"));
    let file = nodes.work_dir.path().join("node3.yaml");
    let text = fs::read_to_string(&file).unwrap();
    let duplicate_config = text.replace("\"node3\"", "node2").replace("own", "other");
    fs::write(file, duplicate_config).unwrap();
    (1..=3).for_each(|id| nodes.start(id));
    until("a warning", async || {
        (2..=3).find(|id| nodes.log(*id).contains("is named node2 as well"))
    })
    .await;
}

#[tokio::test]
async fn node_seeded_only_with_itself_starts_immediately() {
    let mut nodes = KvsNodes::new(1);
    nodes.configure(1, 1, "");
    nodes.start(1);
    nodes.wait_for(1, "/health", |health| health["mode"] == "normal").await;
    assert!(!nodes.log(1).contains("no seed responded"));
}
