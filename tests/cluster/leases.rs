//! Leases in real processes: they survive leader changes and restarts, and expire at the same revision on every node.

use std::time::{Duration, Instant};

use conuredb::types::{Condition, Key, LeaseId, Lifetime, Txn, TxnOp};

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS};
use crate::harness::process::{Node, conuresh, run, until};

/// Longer than any of these tests takes.
const LONG_TTL: Duration = Duration::from_hours(1);

/// The TTL of a lease that expires. It is normally long enough for the lease to outlive its first leader, but no
/// assertion depends on that.
const SHORT_TTL: Duration = Duration::from_secs(3);

/// Waits until the node's local history shows that `key` was removed, and returns the event's kind and revision.
async fn wait_for_removal(node: &Node, key: &str) -> (String, u64) {
    until(&format!("{key} to be removed on {}", node.name), async || {
        let target = format!("/kv?key={key}&history=true&limit=1&stale=true");
        let history = node.try_get(&target).await.ok().filter(|reply| reply.status == 200)?;
        let last = &history.json()["items"][0];
        let kind = last["kind"].as_str().filter(|kind| *kind != "put")?.to_owned();
        Some((kind, last["revision"].as_u64().unwrap()))
    })
    .await
}

#[tokio::test]
async fn lease_survives_failover_and_restart_until_revoked() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let client = cluster.client(follower);
    let lease = client.lease_grant(LONG_TTL).await.unwrap();
    for key in ["a", "b"] {
        client.put_with_lease(key.as_bytes(), "v", lease, Condition::None).await.unwrap();
    }
    cluster.nodes[leader].kill();
    client.lease_keep_alive(lease).await.expect("the new leader has the lease");
    cluster.nodes[leader].restart().await;
    for node in &mut cluster.nodes {
        node.kill();
    }
    for node in &mut cluster.nodes {
        node.restart().await;
    }
    cluster.wait_until_ready().await;
    let lease_info = client.lease(lease, None).await.unwrap().expect("the lease exists");
    assert_eq!((lease_info.lease.keys, lease_info.lease.ttl), (2, LONG_TTL));
    for node in &cluster.nodes {
        assert_eq!(node.get("/kv/a").await.header("x-conure-lease"), lease.to_string());
        until("the lease to be counted", async || {
            (node.metric("conuredb_leases").await? == 1.0).then_some(())
        })
        .await;
    }
    let revoked = client.lease_revoke(lease).await.expect("the lease exists");
    assert_eq!(revoked.deleted, 2);
    for node in &cluster.nodes {
        for key in ["a", "b"] {
            assert_eq!(wait_for_removal(node, key).await, ("delete".to_owned(), revoked.revision));
        }
        let target = format!("/leases/{lease}/keepalive");
        node.post(&target, "").await.assert_problem(404, "lease_not_found", "");
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn expired_lease_removes_all_keys_at_one_revision() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let client = cluster.client(follower);
    client.put(b"leased/kept", "v", Condition::None).await.unwrap();
    // After a stall, the lease may expire before its keys are attached.
    let start = until("a lease with keys", async || {
        let start = Instant::now();
        let lease = client.lease_grant(SHORT_TTL).await.unwrap();
        let put = |n| TxnOp::Put {
            key: Key::new(format!("leased/{n}")).unwrap(),
            value: "v".into(),
            lifetime: Lifetime::Lease(lease),
        };
        let txn = Txn::new(vec![], (0..10).map(put).collect(), vec![]).unwrap();
        client.txn(&txn).await.ok().map(|_| start)
    })
    .await;
    // The deadline is in the replicated state, so the next leader knows it.
    cluster.nodes[leader].kill();
    let others: Vec<usize> = (0..3).filter(|&node| node != leader).collect();
    let (kind, revision) = wait_for_removal(&cluster.nodes[others[0]], "leased/0").await;
    assert!(start.elapsed() >= SHORT_TTL, "the lease expired early");
    assert_eq!(kind, "expire");
    cluster.nodes[leader].restart().await;
    cluster.wait_until_ready().await;
    for node in &cluster.nodes {
        for n in 0..10 {
            let removal = wait_for_removal(node, &format!("leased/{n}")).await;
            assert_eq!(removal, ("expire".to_owned(), revision), "{n} on {}", node.name);
        }
        assert_eq!(node.get("/kv/leased/kept").await.text(), "v");
        assert_eq!(node.get("/leases").await.json()["items"].as_array().map(Vec::len), Some(0));
    }
}

#[tokio::test]
async fn shell_grants_shows_and_revokes_leases() {
    let cluster = Cluster::start(1, &[]).await;
    let node = &cluster.nodes[0];
    let shell = async |arguments: &[&str]| {
        let output = run(conuresh(node, arguments)).await;
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        (stdout, stderr, output.status.code())
    };
    let (granted, stderr, code) = shell(&["lease", "grant", "1h"]).await;
    assert_eq!(code, Some(0), "{stderr}");
    let id = granted.trim_end();
    assert!(id.parse::<LeaseId>().is_ok(), "{granted:?}");
    assert_eq!(shell(&["put", "a b", "v", "--lease", id]).await.2, Some(0));
    assert_eq!(shell(&["lease", "keepalive", id]).await.0, "OK\n");
    let (listing, ..) = shell(&["lease", "list"]).await;
    assert!(listing.starts_with(&format!("{id}\tttl 1h\tleft ")), "{listing}");
    let (details, ..) = shell(&["lease", "show", id]).await;
    assert!(details.contains("keys 1\n") && details.ends_with("\na b\n"), "{details}");
    assert_eq!(shell(&["ttl", "a b"]).await.0, format!("it ends with lease {id}\n"));
    assert_eq!(shell(&["lease", "revoke", id]).await.0, "OK deleted 1\n");
    for arguments in
        [&["lease", "show", id][..], &["lease", "revoke", id], &["put", "a", "v", "--lease", id]]
    {
        let (_, stderr, code) = shell(arguments).await;
        assert_eq!(code, Some(4), "{arguments:?}: {stderr}");
        assert!(stderr.contains("lease"), "{arguments:?}: {stderr}");
    }
    assert_eq!(shell(&["get", "a b"]).await.2, Some(4));
}
