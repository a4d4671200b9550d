//! A member behind a load balancer becomes unready, and serves, before it is removed or stops.

use std::time::Duration;

use rustix::process::Signal;
use tokio::time::sleep;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, until};

/// Probes `node` as a load balancer does, and starts `leave` once it has been noticed. Checks that the node then serves as unready.
async fn assert_drains(node: &Node, reason: &str, leave: impl Future<Output = ()>) {
    let probe = async || {
        sleep(Duration::from_millis(900)).await;
        node.get("/readyz").await
    };
    for _ in 0..3 {
        probe().await.assert_ok();
    }
    let clients = async {
        until("the drain", async || {
            node.get("/readyz").await.text().contains(reason).then_some(())
        })
        .await;
        node.put_with_retries("/kv/late", reason.to_owned()).await;
        let reply = node.get_until(200, "/kv/late").await;
        assert_eq!((&*reply.text(), reply.header("connection")), (reason, "close"));
    };
    tokio::join!(leave, clients);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn leader_drains_before_its_removal() {
    let cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let leader = cluster.leader().await;
    let (leaving, other) = (&cluster.nodes[leader], &cluster.nodes[(leader + 1) % 3]);
    let remove = async {
        other.remove(&format!("node{}", leader + 1)).await.assert_ok();
    };
    assert_drains(leaving, "is being removed", remove).await;
    other.wait_for_voters(2).await;
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn leader_drains_after_sigterm() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let leader = cluster.leader().await;
    let node = &mut cluster.nodes[leader];
    assert_drains(node, "is stopping", async { node.signal(Signal::TERM) }).await;
    assert_eq!(node.wait_for_exit().await.code(), Some(0));
}
