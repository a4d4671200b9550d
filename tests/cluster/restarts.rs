//! A cluster with users keeps its authentication across crashes, and needs no secret to move.

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, until};

async fn cluster_with_a_user(flags: &[&str]) -> Cluster {
    let cluster = Cluster::start(2, &[RELAXED_TIMEOUTS, flags].concat()).await;
    // A checkpoint follows the join. The user must come after it, so that only the log has it.
    let stats = async || cluster.nodes[0].get("/raft/stats").await.json();
    let joined_at = stats().await["last_log_index"].as_u64();
    until("the checkpoint of the join", async || {
        (stats().await["last_snapshot_index"].as_u64() >= joined_at).then_some(())
    })
    .await;
    let user = r#"{"set_user":{"name":"ada","password":"open sesame","roles":["admin"]}}"#;
    until("the first user", async || {
        (cluster.nodes[0].post("/access", user).await.status == 401).then_some(())
    })
    .await;
    cluster.nodes[1].get_until(401, "/status").await;
    cluster
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn no_route_is_open_after_a_crash_that_loses_the_commit_index() {
    let mut cluster = cluster_with_a_user(&["--eventual", "--barrier-timeout=500ms"]).await;
    cluster.nodes.iter_mut().for_each(Node::kill);
    let node = &mut cluster.nodes[0];
    std::fs::write(node.data_dir().join("commit"), "").unwrap();
    node.restart().await;
    for target in
        ["/kv/a?stale=true", "/backup?stale=true", "/eventual/kv/a", "/access", "/metrics"]
    {
        node.get(target).await.assert_problem(503, "not_ready", "a change of the access rules");
    }
    cluster.nodes[1].restart().await;
    cluster.nodes[0].get_until(401, "/kv/a?stale=true").await;
}

#[tokio::test]
async fn members_find_each_other_at_new_addresses_but_admit_no_stranger() {
    let mut cluster = cluster_with_a_user(&[]).await;
    for (flag, address) in
        [("seeds", (|it| it.url()) as fn(&Node) -> String), ("cluster", |it| it.raft_addr())]
    {
        for node in &mut cluster.nodes {
            node.kill();
            node.choose_new_ports().unwrap();
        }
        let list =
            format!("--{flag}={}", Vec::from_iter(cluster.nodes.iter().map(address)).join(","));
        for node in &mut cluster.nodes {
            node.set_flags(&[RELAXED_TIMEOUTS, &[&list]].concat());
        }
        let first = &mut cluster.nodes[0];
        first.restart().await;
        until("the new address in the readiness probe", async || {
            let reply = first.get("/readyz").await;
            (reply.status == 503 && reply.json()["moved_to"] == first.raft_addr()).then_some(())
        })
        .await;
        cluster.nodes[1].restart().await;
        cluster.wait_until_ready().await;
    }
    let stranger =
        Node::start("node3", &[&format!("--cluster={}", cluster.nodes[0].raft_addr())]).await;
    until("the refusal", async || {
        stranger.log().contains("the cluster requires authentication").then_some(())
    })
    .await;
}
