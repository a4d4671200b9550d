//! History retention, and compaction that returns unused file space.

use conuredb::types::Condition;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS, client};
use crate::harness::process::{Node, conuresh, run, until};

async fn oldest_revision(node: &Node) -> u64 {
    node.status().await.map_or(0, |status| status.oldest_revision)
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn all_nodes_trim_history_to_the_same_revision() {
    let flags = [RELAXED_TIMEOUTS, &["--set=storage.history_max_changes=10"]].concat();
    let mut cluster = Cluster::start(3, &flags).await;
    let client = cluster.client(0);
    until("the retention limit to take effect", async || {
        client.put(b"k", "v", Condition::None).await.unwrap();
        let revision = cluster.nodes[0].status().await?.revision;
        (revision > 20 && oldest_revision(&cluster.nodes[0]).await + 12 > revision).then_some(())
    })
    .await;
    let last = client.put(b"k", "v", Condition::None).await.unwrap();
    let oldest = last.revision - 10;
    for node in &cluster.nodes {
        until("all nodes to trim their history", async || {
            (oldest_revision(node).await == oldest).then_some(())
        })
        .await;
        let trimmed = node.get_until(410, &format!("/kv/k?revision={}", oldest - 1)).await;
        trimmed.assert_problem(410, "revision_trimmed", "");
        let retained = node.get_until(200, &format!("/kv/k?revision={oldest}")).await;
        assert_eq!(retained.text(), "v");
        let metrics = node.get_until(200, "/metrics").await.text();
        for line in
            [format!("conuredb_oldest_revision {oldest}"), "conuredb_history_changes 10".to_owned()]
        {
            assert!(metrics.lines().any(|actual| actual == line), "{line} is not in\n{metrics}");
        }
    }
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    cluster.wait_until_ready().await;
    for node in &cluster.nodes {
        until("the oldest revision to be restored", async || {
            (oldest_revision(node).await == oldest).then_some(())
        })
        .await;
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn idle_store_trims_history_by_age() {
    let flags = ["--set=storage.history_max_age=2s"];
    let node = Node::start("node1", &flags).await;
    node.wait_until_ready().await;
    let client = client(vec![node.url()]);
    for value in ["one", "two", "three"] {
        client.put(b"k", value, Condition::None).await.unwrap();
    }
    until("the history to be trimmed", async || (oldest_revision(&node).await == 4).then_some(()))
        .await;
    node.get_until(410, "/kv/k?revision=3").await.assert_problem(410, "revision_trimmed", "");
    assert_eq!(node.get_until(200, "/kv/k").await.text(), "three");
}

#[tokio::test]
#[cfg_attr(feature = "rocksdb", ignore = "RocksDB compacts by itself")]
async fn compaction_reclaims_deleted_space() {
    let flags = ["--set=storage.history_max_changes=1"];
    let node = Node::start("node1", &flags).await;
    node.wait_until_ready().await;
    let client = client(vec![node.url()]);
    for n in 0..60 {
        let (key, value) = (format!("large/{n}"), vec![n; 200_000]);
        client.put(key.as_bytes(), value, Condition::None).await.unwrap();
    }
    client.delete_prefix(b"large/").await.unwrap();
    until("the history to be trimmed", async || {
        client.put(b"small", "stays", Condition::None).await.unwrap();
        let status = node.status().await?;
        (status.oldest_revision + 2 > status.revision).then_some(())
    })
    .await;
    let output = run(conuresh(&node, &["--timeout", "60s", "compact"])).await;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{output:?}");
    assert!(stdout.starts_with("OK node1: ") && stdout.contains(" bytes, there were "), "{stdout}");
    let status = node.status().await.unwrap();
    assert!(!status.compacting && status.compactions >= 1, "{status:?}");
    assert!(status.db_bytes < 2_000_000, "{status:?}");
    assert_eq!(node.get_until(200, "/kv/small").await.text(), "stays");
}
