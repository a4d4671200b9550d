//! Compatibility with the original program, the earlier implementation whose flags and HTTP API ConureDB keeps. The
//! tests run the exact command sequences that its users have in their scripts.

use conuredb::client::Members;

use crate::harness::process::{Node, run, until};

/// Returns the names and addresses of the voters listed by `/raft/config`.
fn voters(members: &Members) -> Vec<(&str, &str)> {
    let voters = members.servers.iter().filter(|member| member.suffrage == "voter");
    let mut voters: Vec<_> =
        voters.map(|member| (member.id.as_str(), member.address.as_str())).collect();
    voters.sort_unstable();
    voters
}

/// Runs the checks that conclude every sequence: writes and reads at any node, a stale read at a follower, and a
/// removal.
async fn assert_working_cluster(nodes: &[Node]) {
    let members = nodes[0].wait_for_voters(3).await;
    let addresses: Vec<String> = nodes.iter().map(|node| node.raft_addr()).collect();
    let expected: Vec<_> = nodes
        .iter()
        .zip(&addresses)
        .map(|(node, address)| (node.name.as_str(), address.as_str()))
        .collect();
    assert_eq!(voters(&members), expected);
    assert_eq!(members.leader, addresses[0]);
    for node in nodes {
        node.wait_until_ready().await;
    }

    nodes[0].put("/kv?key=color&value=green", "").await.assert_ok();
    nodes[1].put("/kv?key=shape", "round").await.assert_ok();
    for node in nodes {
        assert_eq!(node.get("/kv?key=color").await.text(), "green");
        assert_eq!(node.get("/kv?key=shape").await.text(), "round");
    }
    let stale = until("a follower to apply the write", async || {
        let reply = nodes[2].get("/kv?key=color&stale=true").await;
        (reply.status == 200).then_some(reply)
    })
    .await;
    assert_eq!(stale.text(), "green");
    assert!(stale.header("x-conure-stale-ms").parse::<u64>().is_ok(), "{stale:?}");
    assert_eq!(stale.header("x-conure-served-by"), "node3");

    nodes[0].remove("node3").await.assert_ok();
    let members = nodes[0].wait_for_voters(2).await;
    assert_eq!(voters(&members), expected[..2]);
    nodes[1].put("/kv?key=color&value=blue", "").await.assert_ok();
    assert_eq!(nodes[0].get("/kv?key=color").await.text(), "blue");
    nodes[0].remove("node3").await.assert_problem(404, "unknown_node", "node1");
}

#[tokio::test]
async fn one_node_puts_gets_and_deletes() {
    let node = Node::start("node1", &["--bootstrap"]).await;
    node.wait_for_voters(1).await;
    node.put("/kv?key=greeting&value=hello%20world", "").await.assert_ok();
    assert_eq!(node.get("/kv?key=greeting").await.text(), "hello world");
    node.put("/kv?key=greeting", "from the body").await.assert_ok();
    assert_eq!(node.get("/kv?key=greeting").await.text(), "from the body");
    assert_eq!(node.get("/kv?key=greeting&stale=true").await.text(), "from the body");
    node.delete("/kv?key=greeting").await.assert_ok();
    node.get("/kv?key=greeting").await.assert_problem(404, "key_not_found", "");
    node.delete("/kv?key=greeting").await.assert_ok();

    let status = node.get("/status").await.json();
    assert_eq!(status["is_leader"], true);
    assert_eq!(status["leader"], node.raft_addr());
    let health = node.get("/health").await.json();
    assert_eq!((&health["status"], &health["member_count"]), (&"ok".into(), &1.into()));
    assert_eq!(health["node_id"], "node1");
    let stats = node.get("/raft/stats").await.json();
    for field in ["state", "term", "last_log_index", "commit_index", "applied_index", "num_peers"] {
        assert!(!stats[field].is_null(), "{field} is missing in {stats}");
    }
}

#[tokio::test]
async fn node_with_only_address_flags_becomes_ready() {
    let node = Node::start("node1", &[]).await;
    node.put("/kv?key=a&value=b", "").await.assert_ok();
}

#[tokio::test]
async fn nodes_without_bootstrap_flag_join_by_post() {
    let mut nodes = vec![Node::start("node1", &["--bootstrap"]).await];
    for name in ["node2", "node3"] {
        nodes.push(Node::start(name, &[]).await);
    }
    nodes[0].wait_for_voters(1).await;
    nodes[0].join(&nodes[1]).await.assert_ok();
    nodes[0].join(&nodes[2]).await.assert_ok();
    // Joining is idempotent.
    nodes[0].join(&nodes[1]).await.assert_ok();
    assert_working_cluster(&nodes).await;
}

#[tokio::test]
async fn nodes_started_with_bootstrap_false_wait_to_be_joined() {
    let mut nodes = vec![Node::start("node1", &["--bootstrap=true"]).await];
    for name in ["node2", "node3"] {
        nodes.push(Node::start(name, &["--bootstrap=false"]).await);
    }
    nodes[0].wait_for_voters(1).await;
    nodes[1].get("/readyz").await.assert_problem(503, "not_ready", "");
    let remedy = &nodes[1].get("/cluster/health").await.json()["problems"][0]["remedy"];
    assert!(
        remedy.to_string().contains("The first start of a cluster needs all its nodes"),
        "{remedy}"
    );
    nodes[0].join(&nodes[1]).await.assert_ok();
    nodes[0].join(&nodes[2]).await.assert_ok();
    assert_working_cluster(&nodes).await;
}

#[tokio::test]
async fn nodes_with_seeds_join_automatically() {
    let mut nodes = vec![Node::start("node1", &[]).await];
    let seeds = format!("--seeds={}", nodes[0].url());
    for name in ["node2", "node3"] {
        nodes.push(Node::start(name, &["--bootstrap=false", &seeds]).await);
    }
    assert_working_cluster(&nodes).await;
}

#[tokio::test]
async fn flags_may_have_one_dash() {
    let node = Node::start("node1", &["-bootstrap", "-barrier-timeout=2s"]).await;
    node.put_with_retries("/kv/k", "v").await;
    let mut shell = std::process::Command::new(env!("CARGO_BIN_EXE_conuresh"));
    shell.args([&format!("-server={}", node.url()), "get", "k"]);
    assert_eq!(run(shell).await.stdout, b"v");
}
