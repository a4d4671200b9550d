//! Catch-up under load: a node joins while clients write more entries than the log normally retains. It must need only
//! one snapshot, followed by the log entries after that snapshot.

use conure_harness::incompressible;
use conuredb::types::Condition;
use futures_util::future::join_all;

use crate::harness::cluster::Cluster;
use crate::harness::process::{Node, until};

/// Flags that purge the log early and make a snapshot transfer take seconds.
const FLAGS: &[&str] = &[
    "--set=raft.checkpoint_log_bytes=1MiB",
    "--set=raft.keep_log_entries=0",
    "--set=raft.snapshot_bytes_per_second=512KiB",
    "--set=storage.log_segment_bytes=2MiB",
    "--set=limits.max_value_bytes=64KiB",
    "--set=limits.max_txn_bytes=64KiB",
];

const VALUE_BYTES: usize = 16 * 1024;

/// The number of values written before the node joins. They add up to 4 MiB, so the snapshot transfer takes eight
/// seconds at the rate that `FLAGS` sets.
const INITIAL_VALUES: usize = 256;

/// The number of writes that start once the snapshot transfer has begun. They add up to 20 MiB of log, several times
/// the size of the data. That exceeds the 16 MiB that the leader retains for a catching-up follower regardless of the
/// size of the state, so the test depends on the higher limit that is proportional to that size.
const CONCURRENT_WRITES: usize = 1_280;

/// The number of keys that those writes overwrite, which is also their concurrency.
const CONCURRENT_KEYS: usize = 64;

#[tokio::test]
#[cfg_attr(
    feature = "rocksdb",
    ignore = "the limit on the retained log depends on the size of the state, which RocksDB compresses"
)]
#[cfg_attr(not(any(feature = "slow-tests", feature = "rocksdb")), ignore = "slow")]
async fn node_joining_under_load_needs_one_snapshot() {
    let mut cluster = Cluster::start(1, FLAGS).await;
    let client = cluster.client(0);
    let put = async |prefix: &str, number: usize| {
        let (key, value) =
            (format!("{prefix}/{number}"), incompressible(number as u64, VALUE_BYTES));
        client.put(key.as_bytes(), value, Condition::None).await.unwrap();
    };
    for number in 0..INITIAL_VALUES {
        put("before", number).await;
    }
    let leader = &cluster.nodes[0];
    until("the log to be purged", async || {
        (leader.first_log_index().await > Some(8)).then_some(())
    })
    .await;
    let seeds = format!("--seeds={}", leader.url());
    let flags = [FLAGS, &["--bootstrap=false", &seeds]].concat();
    let new_node = Node::start("node2", &flags).await;
    until("a snapshot transfer to start", async || {
        (leader.metric("conuredb_snapshot_sent_bytes_total").await? > 0.0).then_some(())
    })
    .await;
    for _ in 0..CONCURRENT_WRITES / CONCURRENT_KEYS {
        join_all((0..CONCURRENT_KEYS).map(|number| put("meanwhile", number))).await;
    }
    new_node.wait_for_voters(2).await;
    new_node.wait_until_ready().await;

    let snapshots_sent = leader.metric("conuredb_snapshot_send_duration_seconds_count").await;
    assert_eq!(snapshots_sent, Some(1.0), "a join must need exactly one snapshot");
    assert_eq!(new_node.records("before%2F").await.len(), INITIAL_VALUES);
    assert_eq!(new_node.records("meanwhile%2F").await.len(), CONCURRENT_KEYS);

    // The log retained for the new node is purged once it has caught up.
    until("the log to be purged again", async || {
        (leader.metric("conuredb_log_bytes").await? < 5.0 * 1024.0 * 1024.0).then_some(())
    })
    .await;
    cluster.nodes.push(new_node);
}

#[tokio::test]
async fn joining_node_and_the_health_report_show_the_progress_of_its_snapshot() {
    // The transfer would take four minutes.
    let others = FLAGS.iter().copied().filter(|flag| !flag.contains("snapshot_bytes"));
    let flags = Vec::from_iter(others.chain(["--set=raft.snapshot_bytes_per_second=32KiB"]));
    let cluster = Cluster::start(1, &flags).await;
    let (leader, client) = (&cluster.nodes[0], cluster.client(0));
    for number in 0..2 * INITIAL_VALUES {
        client
            .put(number.to_string().as_bytes(), incompressible(7, VALUE_BYTES), Condition::None)
            .await
            .unwrap();
    }
    until("the log to be purged", async || {
        (leader.first_log_index().await > Some(400)).then_some(())
    })
    .await;
    let seeds = format!("--seeds={}", leader.url());
    let new_node =
        Node::start("node2", &[&flags[..], &["--bootstrap=false", &seeds]].concat()).await;
    let http = conure_harness::http().build().unwrap();
    until("the progress", async || {
        let health = http
            .get(format!("{}/cluster/health", leader.url()))
            .send()
            .await
            .ok()?
            .text()
            .await
            .ok()?;
        (health.contains("node2 is receiving a snapshot: ")
            && new_node.log().contains(" MiB after "))
        .then_some(())
    })
    .await;
    assert!(!new_node.log().contains("caught up"));
}
