//! TTL expiry in real processes: a key expires at the same revision on every node, even across leader changes.

use std::time::{Duration, Instant};

use conuredb::client::ReadOptions;
use conuredb::types::Condition;
use futures_util::future::join_all;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, conuresh, run, until};

/// The TTL of the keys that expire. It is normally long enough for them to outlive their first leader, but no assertion
/// depends on that.
const TTL: Duration = Duration::from_secs(3);

/// Waits until the node's local state shows that `key` has expired, and returns the revision of the expiry.
async fn wait_for_expiry(node: &Node, key: &str) -> u64 {
    until(&format!("{key} to expire on {}", node.name), async || {
        let target = format!("/kv?key={key}&history=true&limit=1&stale=true");
        let history = node.try_get(&target).await.ok().filter(|reply| reply.status == 200)?;
        let last = &history.json()["items"][0];
        (last["kind"] == "expire").then(|| last["revision"].as_u64().unwrap())
    })
    .await
}

#[tokio::test]
async fn key_expires_at_same_revision_across_leader_change() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let client = cluster.client(follower);
    client.put_with_ttl(b"kept", "v", TTL, Condition::None).await.unwrap();
    client.put(b"kept", "for good", Condition::None).await.unwrap();
    let (long_ttl, start) = (TTL * 5_000, Instant::now());
    client.put_with_ttl(b"long", "v", long_ttl, Condition::None).await.unwrap();
    let read = client.get(b"long", ReadOptions::default()).await.unwrap();
    let ttl = read.expect("the key exists").ttl.expect("the key has a TTL");
    assert!(
        ttl <= long_ttl && start.elapsed() + ttl >= long_ttl - Duration::from_millis(1),
        "{ttl:?}"
    );
    let start = Instant::now();
    client.put_with_ttl(b"short", "v", TTL, Condition::None).await.unwrap();

    // The deadlines are in the replicated state, so the next leader knows them.
    cluster.nodes[leader].kill();
    let others: Vec<usize> = (0..3).filter(|&node| node != leader).collect();
    let revision = wait_for_expiry(&cluster.nodes[others[0]], "short").await;
    assert!(start.elapsed() >= TTL, "the key expired early");
    cluster.nodes[leader].restart().await;
    cluster.wait_until_ready().await;
    for node in &cluster.nodes {
        assert_eq!(wait_for_expiry(node, "short").await, revision, "{}", node.name);
        node.get("/kv/short").await.assert_problem(404, "key_not_found", "");
        let before = node.get(&format!("/kv/short?revision={}", revision - 1)).await;
        assert_eq!(before.text(), "v");
        assert_eq!(node.get("/kv/kept").await.text(), "for good");
        assert_eq!(node.get("/kv/kept").await.header("x-conure-ttl"), "");
        assert!(node.get("/kv/long").await.header("x-conure-ttl").ends_with("ms"));
    }
    let ttl = run(conuresh(&cluster.nodes[follower], &["ttl", "long"])).await;
    assert!(String::from_utf8_lossy(&ttl.stdout).contains('h'), "{ttl:?}");
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn keys_expire_after_restart_of_single_node() {
    let mut cluster = Cluster::start(1, &[]).await;
    let node = &mut cluster.nodes[0];
    let put = run(conuresh(node, &["put", "a", "v", "--ttl", "3s"])).await;
    assert!(put.status.success(), "{put:?}");
    let keys = (0..600).map(|n| format!("/kv/many/{n}?ttl=3s")).collect::<Vec<_>>();
    for batch in keys.chunks(50) {
        for reply in join_all(batch.iter().map(|target| node.put(target, "v"))).await {
            reply.assert_ok();
        }
    }
    node.kill();
    node.restart().await;
    wait_for_expiry(node, "a").await;
    until("all keys to expire", async || {
        let page = node.get("/kv?prefix=&count_only=true").await.json();
        (page["count"] == 0).then_some(())
    })
    .await;
    let metrics = node.get("/metrics").await.text();
    assert!(metrics.contains("conuredb_expired_keys_total"), "{metrics}");
}
