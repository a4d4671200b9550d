//! Store IDs, addresses and node startup.

use std::fs;

use conure_harness::free_port;
use reqwest::{Method, StatusCode};
use rustix::process::Signal;
use serde_json::{Value, json};

use crate::harness::cluster::Cluster;
use crate::harness::kvs::KvsNodes;
use crate::harness::process::until;

async fn store_id(nodes: &KvsNodes, id: usize) -> Value {
    nodes.get(id, "/status").await["cluster_id"].clone()
}

async fn wait_for_log(nodes: &KvsNodes, id: usize, text: &str) {
    until(text, async || nodes.log(id).contains(text).then_some(())).await;
}

/// Replaces the text `from` by `to` in a node's configuration file.
fn reconfigure(nodes: &KvsNodes, id: usize, from: &str, to: &str) {
    let file = nodes.work_dir.path().join(format!("node{id}.yaml"));
    let text = fs::read_to_string(&file).unwrap();
    assert!(text.contains(from), "{text}");
    fs::write(file, text.replace(from, to)).unwrap();
}

/// Starts two nodes of one store, replaces node `replaced` by an unrelated node called `name` at the same address, and
/// asserts that the two running nodes refuse each other.
async fn assert_stores_do_not_merge(replaced: usize, name: &str) {
    let (mut nodes, member) = (KvsNodes::start_all(2), 3 - replaced);
    nodes.put(member, "ours", &json!(1)).await;
    nodes.wait_for(replaced, "/kv/ours", |value| *value == 1).await;
    nodes.kill(replaced);
    nodes.configure(replaced, 0, "data_dir: unrelated\n");
    reconfigure(&nodes, replaced, &format!("\"node{replaced}\""), name);
    // After the member's call, a node with the listed name takes no writes.
    nodes.signal(member, Signal::STOP);
    nodes.start(replaced);
    nodes.put(replaced, "theirs", &json!(2)).await;
    nodes.signal(member, Signal::CONT);

    wait_for_log(&nodes, member, &format!("is used by node {name} of another store")).await;
    wait_for_log(&nodes, replaced, &format!("refused node node{member}")).await;
    if replaced == 1 {
        wait_for_log(&nodes, member, &format!("at that address is {name}, which is not")).await;
    }
    assert_ne!(store_id(&nodes, 1).await, store_id(&nodes, 2).await);
    assert_eq!(nodes.get(member, "/kv/theirs").await["status"], 404);
    let status = if name == format!("node{replaced}") { 503 } else { 404 };
    nodes.wait_for(replaced, "/kv/ours", |problem| problem["status"] == status).await;
    assert_eq!(nodes.get(replaced, "/health").await["member_count"], 1);
}

#[tokio::test]
async fn unrelated_node_with_member_name_and_address_is_refused() {
    assert_stores_do_not_merge(2, "node2").await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn unrelated_node_at_seed_address_is_refused() {
    assert_stores_do_not_merge(1, "test1").await;
}

#[tokio::test]
async fn only_a_join_with_the_right_id_merges_stores() {
    let mut nodes = KvsNodes::new(2);
    for id in 1..=2 {
        nodes.configure(id, 0, "");
        nodes.start(id);
        nodes.put(id, &format!("of/{id}"), &json!(id)).await;
    }
    let oldest_store_id = store_id(&nodes, 1).await;
    let member = |id: &str| json!({"id": id, "address": nodes.address(1)});
    let post =
        async |path, body: Value| nodes.request(2, Method::POST, path, &body.to_string()).await;

    let (status, problem) = post("/members/join", member("node9")).await;
    assert!(status == StatusCode::CONFLICT && problem.contains("is node1, not node9"), "{problem}");
    assert_eq!(post("/members/gossip", json!([member("node1")])).await.0, StatusCode::OK);
    for id in 1..=2 {
        assert_eq!(nodes.get(id, "/health").await["member_count"], 1);
    }

    assert_eq!(post("/members/join", member("node1")).await.0, StatusCode::OK);
    nodes.wait_for(1, "/kv/of/2", |value| *value == 2).await;
    for id in 1..=2 {
        assert_eq!(store_id(&nodes, id).await, oldest_store_id);
    }
}

#[tokio::test]
async fn advertised_address_is_listed() {
    let mut nodes = KvsNodes::new(2);
    (1..=2).for_each(|id| nodes.configure(id, id - 1, ""));
    let advertised = nodes.address(2).replace("127.0.0.1", "localhost");
    nodes.start(1);
    nodes.start_with(2, &[("CONURE_HTTP_ADVERTISE_ADDR", format!("http://{advertised}"))]);
    nodes.wait_for(1, "/members/", |members| members[1]["id"] == "node2").await;
    assert_eq!(nodes.get(1, "/members/").await[1]["address"], advertised);
}

#[tokio::test]
async fn single_node_accepts_first_request_and_reports_no_raft_address() {
    let nodes = KvsNodes::start_all(1);
    // Poll without a delay, so that the request is waiting when the node begins to serve.
    let first = async {
        loop {
            let (status, body) = nodes.request(1, Method::PUT, "/kv/k", "1").await;
            if status != StatusCode::BAD_GATEWAY {
                break (status, body);
            }
        }
    };
    let (status, body) =
        tokio::time::timeout(crate::harness::process::DEFAULT_TIMEOUT, first).await.unwrap();
    assert_eq!(status, StatusCode::OK, "{body}");
    assert_eq!(nodes.get(1, "/status").await["leader"], "");
}

#[tokio::test]
async fn changed_host_name_does_not_hide_the_data() {
    // Without `node_id`, a node is named after its host. Starting as "node1" and then removing that setting thus
    // simulates a change of the host name.
    let mut nodes = KvsNodes::start_all(1);
    nodes.put(1, "k", &json!(1)).await;
    nodes.kill(1);
    reconfigure(&nodes, 1, "node_id: \"node1\"", "");
    nodes.start(1);
    nodes.wait_for(1, "/health", |health| health["mode"] == "normal").await;
    assert_eq!(nodes.get(1, "/kv/k").await, 1);
    assert_eq!(nodes.get(1, "/health").await["node_id"], "node1");
}

#[tokio::test]
async fn node_without_an_id_does_not_take_over_a_running_node() {
    let mut nodes = KvsNodes::new(2);
    (1..=2).for_each(|id| nodes.configure(id, 0, ""));
    reconfigure(&nodes, 2, "node_id: \"node2\"", "");
    for id in 1..=2 {
        nodes.start(id);
        nodes.put(id, "k", &json!(id)).await;
    }
    assert!(nodes.log(2).contains("holds the data of node1"), "{}", nodes.log(2));
}

#[tokio::test]
#[ignore = "long: starts a node with --eventual five times"]
async fn eventual_store_readmits_wiped_member_and_refuses_other_cluster() {
    let mut cluster = Cluster::start(3, &["--eventual"]).await;
    cluster.nodes[0].put("/eventual/kv?key=k", "v").await.assert_ok();
    cluster.nodes[2].get_until(200, "/eventual/kv/k").await;
    cluster.nodes[2].kill();
    cluster.nodes[2].wipe();
    cluster.nodes[2].restart().await;
    cluster.nodes[2].get_until(200, "/eventual/kv/k").await;

    // Restart the third node as a cluster of its own, with the same name and HTTP address.
    let (ours, unrelated) = cluster.nodes.split_at_mut(2);
    let unrelated = &mut unrelated[0];
    unrelated.kill();
    unrelated.wipe();
    let raft_port = free_port().unwrap();
    unrelated.set_flags(&["--eventual", &format!("--raft-advertise-addr=127.0.0.1:{raft_port}")]);
    unrelated.restart().await;
    until("a refusal", async || ours[0].log_lines("node3 of another store").pop()).await;
    until("a refusal", async || unrelated.log_lines("refused node node1").pop()).await;
    assert_eq!(unrelated.get("/eventual/health").await.json()["member_count"], 1);
    unrelated.get_until(404, "/eventual/kv/k").await;
}
