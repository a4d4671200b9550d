//! Nodes with different limits, as during a rolling increase of a limit.

use crate::harness::cluster::Cluster;
use crate::harness::process::{Node, until};

/// Flags that allow values larger than a log segment of a node with default settings.
const LARGE_VALUE_FLAGS: &[&str] =
    &["--set=limits.max_value_bytes=24MiB", "--set=storage.log_segment_bytes=32MiB"];

const VALUE_BYTES: usize = 20 << 20;

#[tokio::test]
async fn large_value_replicates_to_node_with_lower_limit() {
    let mut cluster = Cluster::start(1, &[]).await;
    let seeds = format!("--seeds={}", cluster.nodes[0].url());
    let large = [LARGE_VALUE_FLAGS, &["--bootstrap=false", &seeds]].concat();
    cluster.nodes.push(Node::start("node2", &large).await);
    let (small, large) = (&cluster.nodes[0], &cluster.nodes[1]);
    large.wait_for_voters(2).await;
    large.wait_until_ready().await;

    large.put("/kv/passed%20on", vec![1; VALUE_BYTES]).await.assert_ok();
    small.transfer("node2").await.assert_ok();
    large.put("/kv/proposed", vec![2; VALUE_BYTES]).await.assert_ok();
    small.put("/kv/refused", vec![3; VALUE_BYTES]).await.assert_problem(
        413,
        "value_too_large",
        "limits.max_value_bytes",
    );

    // After a restart, the node reads these values back from its log.
    cluster.nodes[0].kill();
    cluster.nodes[0].restart().await;
    for (key, byte) in [("passed%20on", 1), ("proposed", 2)] {
        let value = until("the value", async || {
            let reply = cluster.nodes[0].try_get(&format!("/kv/{key}?stale=true")).await.ok()?;
            (reply.status == 200).then_some(reply.body)
        })
        .await;
        assert!(value == vec![byte; VALUE_BYTES], "{key}: {} bytes", value.len());
    }
}
