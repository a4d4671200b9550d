//! Data corruption: the peers replace the corrupt node while clients continue.

use std::fs;
use std::os::unix::fs::FileExt;

use conure_harness::incompressible;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::load::Load;
use crate::harness::process::{Node, conure_db, run, until};

/// A marker that occurs only in the value to corrupt.
const MARKER: &[u8] = b"this is where the disk forgets";

/// Corrupts every occurrence of the marker in the store file, and returns the number of occurrences.
fn corrupt_marker(node: &Node, store: &str) -> usize {
    let path = node.data_dir().join(store);
    let (bytes, file) = (fs::read(&path).unwrap(), fs::File::options().write(true).open(&path));
    let matches = bytes.windows(MARKER.len()).enumerate().filter(|(_, window)| *window == MARKER);
    let file = file.unwrap();
    matches.map(|(offset, _)| file.write_all_at(b"THAT", offset as u64).unwrap()).count()
}

/// Returns whether `conure-db check` finds the data directory of a stopped node intact.
async fn is_intact(node: &Node) -> bool {
    let mut check = conure_db();
    check.args(["check", "--data-dir"]).arg(node.data_dir());
    let output = run(check).await;
    match output.status.code() {
        Some(0) => true,
        Some(1) => false,
        _ => panic!("{output:?}"),
    }
}

fn identity(node: &Node) -> Vec<u8> {
    fs::read(node.data_dir().join("identity")).unwrap()
}

#[tokio::test]
#[cfg_attr(
    feature = "rocksdb",
    ignore = "RocksDB compresses the marker that this test searches for"
)]
async fn corrupt_node_is_replaced_by_peers_under_load() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let value = [MARKER, &incompressible(7, 100_000)].concat();
    cluster.nodes[0].put_with_retries("/kv/marked", value.clone()).await;
    let load = Load::start(&cluster, 4);
    load.wait_for_writes(200).await;
    // Corrupt the bootstrap node, which has no seed nodes configured. It may be the leader or a follower by now.
    let node = &mut cluster.nodes[0];
    node.terminate().await;
    assert!(
        corrupt_marker(node, "conure.db") > 0,
        "the shutdown checkpoint must contain the marker"
    );
    assert!(!is_intact(node).await);
    let old_identity = identity(node);
    node.restart().await;
    until("the corrupt node to start a new incarnation", async || {
        (identity(node) != old_identity).then_some(())
    })
    .await;
    node.wait_for_voters(3).await;
    node.wait_until_ready().await;
    assert!(node.get_until(200, "/kv/marked").await.body == value, "the value changed");
    until("the corruption metric to be cleared", async || {
        (node.metric("conuredb_scrub_damaged").await? == 0.0).then_some(())
    })
    .await;
    load.wait_for_writes(200).await;
    load.stop().await.verify(&cluster).await;
    let node = &mut cluster.nodes[0];
    node.terminate().await;
    assert!(is_intact(node).await);
}

#[tokio::test]
#[cfg_attr(
    feature = "rocksdb",
    ignore = "RocksDB compresses the marker that this test searches for"
)]
async fn scrub_covers_the_eventual_store() {
    let mut node = Node::start("node1", &["--eventual"]).await;
    let value = [MARKER, &incompressible(7, 100_000)].concat();
    until("a write", async || {
        (node.put("/eventual/kv/cold", value.clone()).await.status < 300).then_some(())
    })
    .await;
    assert!(node.terminate().await.success());
    assert!(corrupt_marker(&node, "eventual/conure.db") > 0);
    node.restart().await;
    until("the scrub to find the corrupt value", async || {
        node.get("/eventual/metrics")
            .await
            .text()
            .contains("\nconuredb_scrub_damaged 1")
            .then_some(())
    })
    .await;
    let health = node.get("/cluster/health").await.text();
    assert!(health.contains("The eventual store on node1 has corrupt data"), "{health}");
}
