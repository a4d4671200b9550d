//! Requests whose promise a KVS node cannot keep, on each of its ports.

use reqwest::Method;
use serde_json::json;

use crate::harness::kvs::KvsNodes;

/// The numbers under which [`KvsNodes`] reaches the ports of the node.
const HTTP: usize = 2;
const BARE: usize = 3;
const ETCD: usize = 4;

const ETCD_KEY: &str = r#"{"key":"YQ=="}"#;

async fn start_with_all_ports(seeds: usize, config: &str, mode: &str) -> KvsNodes {
    let mut nodes = KvsNodes::new(4);
    nodes.configure(HTTP, seeds, config);
    let ports =
        [("CONURE_BARE_HTTP_ADDR", nodes.address(BARE)), ("CONURE_ETCD_ADDR", nodes.address(ETCD))];
    nodes.start_with(HTTP, &ports);
    nodes.wait_for(HTTP, "/health", |health| health["mode"] == mode).await;
    nodes
}

async fn assert_refused(nodes: &KvsNodes, reason: &str, requests: &[(usize, &str, &str)]) {
    for (port, line, body) in requests {
        let (method, path) = line.split_once(' ').unwrap();
        let (status, response) = nodes.request(*port, method.parse().unwrap(), path, body).await;
        assert!(!status.is_success() && response.contains(reason), "{line}: {status} {response}");
    }
}

const WRITES: &[(usize, &str, &str)] = &[
    (HTTP, "PUT /kv/a", "1"),
    (HTTP, "DELETE /kv?key=a", ""),
    (BARE, "PUT /a", "1"),
    (ETCD, "POST /v3/kv/put", ETCD_KEY),
    (ETCD, "POST /v3/kv/deleterange", ETCD_KEY),
];

#[tokio::test]
async fn syncing_node_reports_no_empty_store() {
    let nodes = start_with_all_ports(1, "", "syncing").await;
    let reads = [
        (HTTP, "GET /kv/a", ""),
        (HTTP, "GET /kv?prefix=", ""),
        (HTTP, "GET /kv?prefix=&count_only&stale", ""),
        (HTTP, "GET /kv?key=a&history", ""),
        (HTTP, "GET /watch?prefix=&initial", ""),
        (HTTP, "GET /backup", ""),
        (HTTP, "GET /backups/keys?revision=1", ""),
        (HTTP, "GET /readyz", ""),
        (BARE, "GET /a", ""),
        (ETCD, "POST /v3/kv/range", ETCD_KEY),
        (ETCD, "POST /v3/maintenance/snapshot", "{}"),
        (ETCD, "GET /readyz", ""),
    ];
    assert_refused(&nodes, "syncing", &[&reads, WRITES].concat()).await;
}

#[tokio::test]
async fn read_only_and_missing_consensus_hold_on_every_port() {
    let nodes = start_with_all_ports(0, "read_only: true", "read-only").await;
    assert_refused(&nodes, "read-only", WRITES).await;
    let unsupported = [
        (HTTP, "GET /kv?key=a&consistency=linearizable", ""),
        (HTTP, "GET /kv?key=a&stale&max_stale=1s", ""),
        (BARE, "POST /2", "http://127.0.0.1:1"),
        (
            ETCD,
            "POST /v3/kv/txn",
            r#"{"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"Yg=="}}]}"#,
        ),
        (ETCD, "POST /v3/lease/grant", r#"{"TTL":9}"#),
        (ETCD, "POST /v3/auth/role/add", r#"{"name":"r"}"#),
    ];
    assert_refused(&nodes, "a KVS node", &unsupported).await;
    let stale = nodes
        .http
        .get(format!("http://{}/kv?prefix=&stale", nodes.address(HTTP)))
        .send()
        .await
        .unwrap();
    assert!(stale.status() == 200 && !stale.headers().contains_key("x-conure-stale-ms"));

    nodes
        .request(
            ETCD,
            Method::POST,
            "/v3/maintenance/alarm",
            r#"{"action":"ACTIVATE","alarm":"NOSPACE"}"#,
        )
        .await;
    assert_eq!(nodes.get(HTTP, "/cluster/health").await["problems"][0]["code"], "alarm");
}

#[tokio::test]
async fn cursor_is_valid_only_on_its_node() {
    let nodes = KvsNodes::start_all(2);
    for key in ["a", "b"] {
        nodes.put(2, key, &json!(1)).await;
    }
    nodes.wait_for(2, "/kv?prefix=", |page| page["items"].is_array()).await;
    let page = nodes.get(2, "/kv?prefix=&limit=1").await;
    let next = format!("/kv?cursor={}", page["next"].as_str().unwrap());
    assert_eq!(nodes.request(2, Method::GET, &next, "").await.0, 200);
    nodes.wait_for(1, &next, |problem| problem["code"] == "bad_parameter").await;
}

#[tokio::test]
async fn empty_nodes_export_nothing_until_they_have_reached_all_seeds() {
    let mut nodes = KvsNodes::new(3);
    nodes.configure(1, 0, "");
    for id in [2, 3] {
        nodes.configure(id, 3, "");
        nodes.start(id);
    }
    nodes.wait_for(2, "/health", |health| health["mode"] == "normal").await;
    assert_refused(&nodes, "a seed", &[(2, "GET /backup", ""), (2, "GET /kv?prefix=", "")]).await;
    assert_eq!(nodes.get(2, "/cluster/health").await["verdict"], "degraded");
    nodes.start(1);
    nodes.wait_for(2, "/kv?prefix=", |page| page["items"] == json!([])).await;
}
