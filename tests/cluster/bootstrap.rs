//! Cluster bootstrap, and restarts after the loss of a disk.

use futures_util::future::{join, join_all};

use crate::harness::cluster::RELAXED_TIMEOUTS;
use crate::harness::process::{Node, until};

/// The number of clients that write during bootstrap.
const EARLY_CLIENTS: usize = 6;

async fn wait_for_three_voters(node: &Node) {
    until("three voters", async || {
        let config = node.get("/raft/config").await.text();
        (config.matches(r#""voter""#).count() == 3).then_some(())
    })
    .await;
}

#[tokio::test]
async fn bootstrapped_cluster_survives_loss_of_first_disk() {
    let mut nodes = Vec::new();
    for name in ["node1", "node2", "node3"] {
        nodes.push(Node::start(name, &[RELAXED_TIMEOUTS, &["--bootstrap=false"]].concat()).await);
    }
    let list: Vec<String> = nodes.iter().map(|node| node.raft_addr()).collect();
    let list = format!("--cluster={}", list.join(","));
    // The member list needs the ports, which are known only after the first start. Restart the nodes with it.
    for node in nodes.iter_mut().rev() {
        node.kill();
        node.set_flags(&[RELAXED_TIMEOUTS, &[list.as_str()]].concat());
        node.restart().await;
    }
    for node in &nodes {
        node.wait_until_ready().await;
    }
    wait_for_three_voters(&nodes[0]).await;
    nodes[1].put_with_retries("/kv/key", "kept").await;

    nodes[0].kill();
    nodes[0].wipe();
    nodes[0].restart().await;
    nodes[0].wait_until_ready().await;
    assert_eq!(nodes[0].get("/kv/key").await.text(), "kept");
    wait_for_three_voters(&nodes[0]).await;
}

/// Starts the nodes while clients are already trying to write. Returns the revisions at which the keys were created.
async fn write_during_startup(nodes: &mut [Node]) -> Vec<u64> {
    let endpoints: Vec<_> = nodes.iter().map(|node| (node.http.clone(), node.url())).collect();
    let write = async |client: usize| {
        let (http, url) = &endpoints[client % endpoints.len()];
        until("an early write", async || {
            let put = http.put(format!("{url}/kv/{client}")).body("early").send().await.ok()?;
            put.status().is_success().then_some(())
        })
        .await
    };
    let writers = join_all((0..EARLY_CLIENTS).map(write));
    join(writers, join_all(nodes.iter_mut().map(Node::restart))).await;
    let items = nodes[0].get("/kv?prefix=").await.json()["items"].take();
    let items = items.as_array().unwrap().iter();
    let mut created: Vec<u64> =
        items.map(|item| item["create_revision"].as_u64().unwrap()).collect();
    created.sort();
    created
}

#[tokio::test]
async fn first_write_during_bootstrap_has_revision_2() {
    for count in [1, 3] {
        let mut nodes = Vec::new();
        for number in 0..count {
            let name = format!("node{number}");
            nodes.push(
                Node::start(&name, &[RELAXED_TIMEOUTS, &["--bootstrap=false"]].concat()).await,
            );
        }
        let list: Vec<String> = nodes.iter().map(|node| node.raft_addr()).collect();
        let list = format!("--cluster={}", list.join(","));
        let bootstrap_flags = if count == 1 { &[][..] } else { &[list.as_str()][..] };
        for node in &mut nodes {
            node.kill();
            node.wipe();
            node.set_flags(&[RELAXED_TIMEOUTS, bootstrap_flags].concat());
        }
        let created = write_during_startup(&mut nodes).await;
        assert_eq!((created.len(), created[0]), (EARLY_CLIENTS, 2), "{count} nodes: {created:?}");
    }
}
