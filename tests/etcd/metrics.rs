//! The metrics that have etcd's names.

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};

use crate::etcd::client::put;
use crate::etcd::members::start_three_nodes;
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::watch::{key_watch, watch};

async fn scrape(node: &NodeProcess) -> String {
    let url = format!("http://{}/metrics", node.etcd_addr().unwrap());
    conure_harness::http().build().unwrap().get(url).send().await.unwrap().text().await.unwrap()
}

/// Returns the sum of the series that begin with `prefix`.
async fn sum(node: &NodeProcess, prefix: &str) -> f64 {
    let text = scrape(node).await;
    let lines = text.lines().filter(|line| line.starts_with(prefix));
    let values = lines.map(|line| line.rsplit(' ').next().unwrap().parse::<f64>().unwrap());
    values.reduce(|a, b| a + b).unwrap_or_else(|| panic!("{prefix} is missing from\n{text}"))
}

async fn wait_until_positive(node: &NodeProcess, prefix: &str) {
    until(prefix, DEFAULT_TIMEOUT, async || (sum(node, prefix).await > 0.0).then_some(()))
        .await
        .unwrap();
}

fn handled(method: &str, code: &str) -> String {
    format!(r#"grpc_server_handled_total{{grpc_code="{code}",grpc_method="{method}""#)
}

#[tokio::test]
async fn calls_are_counted_by_method_and_status() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    client.put(put("a", "1")).await;
    assert_eq!(sum(&node, "etcd_network_client_grpc_received_bytes_total").await, 11.0);
    assert!(sum(&node, "etcd_network_client_grpc_sent_bytes_total").await > 20.0);
    client.try_put(put("", "1")).await.unwrap_err();
    assert_eq!(sum(&node, &handled("Put", "OK")).await, 1.0);
    assert_eq!(sum(&node, &handled("Put", "InvalidArgument")).await, 1.0);
    assert_eq!(sum(&node, "grpc_server_handling_seconds_count").await, 2.0);

    let stream = watch(&mut client, key_watch("a")).await;
    assert_eq!(sum(&node, "grpc_server_started_total").await, 3.0);
    assert_eq!(sum(&node, "grpc_server_handled_total").await, 2.0, "the watch is still open");
    drop(stream);
    wait_until_positive(&node, &handled("Watch", "Canceled")).await;

    assert_eq!(sum(&node, "etcd_server_leader_changes_seen_total").await, 1.0);
    let file_bytes = sum(&node, "etcd_mvcc_db_total_size_in_bytes").await;
    assert!(sum(&node, "etcd_server_quota_backend_bytes").await > file_bytes);
    let documented = include_str!("../../docs/METRICS.md");
    for line in scrape(&node).await.lines().filter_map(|line| line.strip_prefix("# TYPE ")) {
        let name = line.split(' ').next().unwrap();
        assert!(documented.contains(&format!("`{name}")), "docs/METRICS.md lacks {name}");
    }
}

#[tokio::test]
async fn peer_traffic_and_failures_are_labelled_by_member_id() {
    let mut nodes = start_three_nodes().await;
    let id = grpc_client(&nodes[2]).await.put(put("a", "1")).await.header.unwrap().member_id;
    let series = |name, label| format!(r#"etcd_network_peer_{name}{{{label}="{id:x}"}}"#);
    wait_until_positive(&nodes[0], &series("sent_bytes_total", "To")).await;
    wait_until_positive(&nodes[0], &series("received_bytes_total", "From")).await;
    wait_until_positive(&nodes[0], &series("round_trip_time_seconds_count", "To")).await;
    nodes[2].kill().unwrap();
    wait_until_positive(&nodes[0], &series("sent_failures_total", "To")).await;
}

#[tokio::test]
async fn both_ports_serve_the_accepted_format() {
    let node = start_node("node1", &[]).await;
    for url in [node.url(), format!("http://{}", node.etcd_addr().unwrap())] {
        for (accept, is_open) in [("text/plain", false), ("application/openmetrics-text", true)] {
            let request = conure_harness::http().build().unwrap().get(format!("{url}/metrics"));
            let response = request.header("accept", accept).send().await.unwrap();
            assert!(response.headers()["content-type"].to_str().unwrap().starts_with(accept));
            assert_eq!(response.text().await.unwrap().contains(" info\n"), is_open);
        }
    }
}
