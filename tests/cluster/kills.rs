//! `kill -9` under load: every acknowledged write can be read from every node, and none is applied twice.

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::load::Load;

const CLIENTS: usize = 8;

/// The number of writes between two kills: enough for every client to have a request in flight.
const WRITES_BETWEEN_KILLS: usize = 200;

#[tokio::test]
async fn acknowledged_writes_survive_repeated_kills_of_the_leader() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let load = Load::start(&cluster, CLIENTS);
    for _ in 0..conure_harness::test_size(2, 5) {
        load.wait_for_writes(WRITES_BETWEEN_KILLS).await;
        let leader = cluster.leader().await;
        cluster.nodes[leader].kill();
        // The other two nodes continue without it.
        load.wait_for_writes(WRITES_BETWEEN_KILLS).await;
        cluster.nodes[leader].restart().await;
        cluster.nodes[leader].wait_until_ready().await;
    }
    load.wait_for_writes(WRITES_BETWEEN_KILLS).await;
    load.stop().await.verify(&cluster).await;
}

#[tokio::test]
async fn acknowledged_writes_survive_kill_of_all_nodes_at_once() {
    // Checkpoint often, so that a node recovers from a checkpoint plus the log after it.
    let flags = [RELAXED_TIMEOUTS, &["--set=raft.checkpoint_log_bytes=1MiB"]].concat();
    let mut cluster = Cluster::start(3, &flags).await;
    let load = Load::start(&cluster, CLIENTS);
    for _ in 0..conure_harness::test_size(1, 2) {
        load.wait_for_writes(5 * WRITES_BETWEEN_KILLS).await;
        for node in &mut cluster.nodes {
            node.kill();
        }
        for node in &mut cluster.nodes {
            node.restart().await;
        }
        cluster.wait_until_ready().await;
    }
    load.wait_for_writes(WRITES_BETWEEN_KILLS).await;
    load.stop().await.verify(&cluster).await;
}
