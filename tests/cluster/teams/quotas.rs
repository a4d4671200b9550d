//! Quotas by prefix, and the quota of the store.

use serde_json::json;

use super::User;
use crate::cluster::tools::{assert_exit, tool};
use crate::harness::cluster::Cluster;
use crate::harness::process::{Node, until};

#[tokio::test]
async fn every_kind_of_write_is_limited_and_none_that_shrinks() {
    let node = &Node::start("node1", &[]).await;
    node.put("/kv/other", "12345678").await.assert_ok();
    node.put("/quotas?prefix=a/&max_bytes=10", "").await.assert_ok();
    node.put("/quotas?prefix=a/b/&max_keys=1", "").await.assert_ok();
    node.put("/kv/a/b/1", "9").await.assert_ok();
    let inner = node.put("/kv/a/b/", "").await;
    inner.assert_problem(409, "quota_exceeded", r#""a/b/" uses 1 of 1 keys"#);
    node.put("/kv/a/c", "1").await.assert_ok();

    for refusal in [
        node.put("/kv/a/c", "12").await,
        node.put("/kv/a/c?ttl=keep", "12").await,
        node.post("/kv/a/b/1?add=1", "").await,
        node.post("/kv/other?copy_to=a/d", "").await,
        node.post("/kv/a/c?rename_to=a/cc", "").await,
        node.post("/txn", r#"{"success":[{"op":"put","key":"new","value":""},{"op":"put","key":"a/d","value":""}]}"#).await,
    ] {
        let problem = refusal.assert_problem(409, "quota_exceeded", "uses 10 of 10 bytes").json();
        let fields = ["prefix", "used", "limit", "applied", "retryable"].map(|name| &problem[name]);
        assert_eq!(json!(fields), json!(["a/", 10, 10, "no", false]));
    }
    assert_eq!(node.get("/kv/new").await.status, 404);

    node.put("/quotas?prefix=a/&max_bytes=1", "").await.assert_ok();
    node.put("/kv/a/c", "2").await.assert_ok();
    let swap = r#"{"success":[{"op":"put","key":"a/d","value":"1"},{"op":"delete","key":"a/c"}]}"#;
    assert_eq!(node.post("/txn", swap).await.status, 200);
    node.delete("/quotas?prefix=a/").await.assert_ok();
    node.delete("/quotas?prefix=a/").await.assert_problem(404, "not_found", "no quota");
    node.put("/kv/a/c", "free").await.assert_ok();
}

#[tokio::test]
async fn quotas_and_authors_travel_in_a_backup() {
    let (node, directory) = (&Node::start("node1", &[]).await, tempfile::tempdir().unwrap());
    let ada = User::first(node).await;
    let shop = ada.add_team(node, "shop --keys 1").await;
    shop.run_ok(node, "put shop/a 1").await;
    let [file, data] =
        ["file", "data"].map(|name| directory.path().join(name).display().to_string());
    ada.run_ok(node, &format!("backup {file}")).await;
    let restore = ["restore", "--from", &file, "--data-dir", &data, "--node-id", "copy"];
    assert_exit(tool(&restore).await, 0, "restored");
    let copy = &Node::start_at("copy", &[], data.as_ref()).await;
    shop.assert_fails(copy, "put shop/b 1", "uses 1 of 1 keys").await;
    assert_eq!(
        shop.json_lines(copy, "get shop/a").await,
        shop.json_lines(node, "get shop/a").await
    );
}

#[tokio::test]
async fn eventually_consistent_store_refuses_quotas() {
    let node = Node::start("node1", &["--eventual"]).await;
    node.get_until(200, "/eventual/readyz").await;
    let refusal = node.put("/eventual/quotas?prefix=a&max_keys=1", "").await;
    refusal.assert_problem(409, "refused", "no limit could be exact");
}

#[tokio::test]
#[cfg_attr(feature = "rocksdb", ignore = "RocksDB has no quota")]
async fn leader_without_a_quota_uses_that_of_another_member() {
    let leader = Node::start("node1", &[]).await;
    let seeds = format!("--seeds={}", leader.url());
    let follower = Node::start("node2", &["--bootstrap=false", &seeds, "--quota-bytes=1MiB"]).await;
    let cluster = Cluster { nodes: vec![leader, follower] };
    let leader = &cluster.nodes[0];
    leader.wait_for_voters(2).await;
    let limit = async || leader.metric("conuredb_quota_bytes").await;
    until("the quota", async || limit().await.filter(|bytes| *bytes == 1_048_576.0)).await;
    let health = async || leader.get("/cluster/health").await.text();
    until("the problem", async || health().await.contains("quota_mismatch").then_some(())).await;
    leader.put("/kv/large", conure_harness::incompressible(7, 2 << 20)).await.assert_ok();
    until("a refusal", async || (leader.put("/kv/k", "v").await.status == 507).then_some(())).await;
    leader.remove("node2").await.assert_ok();
    until("no quota", async || limit().await.filter(|bytes| *bytes == 0.0)).await;
}
