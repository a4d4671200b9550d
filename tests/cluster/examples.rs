//! Runs the examples of the client against a real node, and the example that embeds a node.

use crate::harness::cluster::Cluster;

#[path = "../../examples/embed.rs"]
#[allow(dead_code, reason = "`main` is only used when the example runs standalone")]
mod embed;
#[path = "../../crates/client/examples/lock.rs"]
#[allow(dead_code, reason = "`main` is only used when the example runs standalone")]
mod lock;
#[path = "../../crates/client/examples/put_get.rs"]
#[allow(dead_code, reason = "`main` is only used when the example runs standalone")]
mod put_get;
#[path = "../../crates/client/examples/txn.rs"]
#[allow(dead_code, reason = "`main` is only used when the example runs standalone")]
mod txn;
#[path = "../../crates/client/examples/watch.rs"]
#[allow(dead_code, reason = "`main` is only used when the example runs standalone")]
mod watch;

#[tokio::test]
async fn examples_run_and_clean_up() {
    let cluster = Cluster::start(1, &[]).await;
    let client = cluster.client(0);
    put_get::run(&client).await.unwrap();
    watch::run(&client).await.unwrap();
    txn::run(&client).await.unwrap();
    lock::run(&client).await.unwrap();
    let remaining = cluster.nodes[0].get("/kv?prefix=&count_only=true").await.json();
    assert_eq!(remaining["count"], 0);
    assert_eq!(cluster.nodes[0].get("/leases").await.json()["items"].as_array().unwrap().len(), 0);
}

#[test]
fn embedded_node_reads_its_own_write() {
    let directory = tempfile::tempdir().unwrap();
    let value = actix::System::new().block_on(embed::run(directory.path())).unwrap();
    assert_eq!(value, "hello");
}
