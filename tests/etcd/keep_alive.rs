//! Leases and locks under load and faults: batched keep-alives, leader changes, outages and lagging members.

use std::time::{Duration, Instant};

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conuredb::api::access::Role;
use conuredb::etcd::proto::*;
use conuredb::types::LeaseId;
use futures_util::future::join_all;
use rustix::process::Signal;
use tokio::time::{sleep, timeout};
use tonic::{Code, Status};

use crate::etcd::client::{BidiStream, Client, code_and_message, get, put};
use crate::etcd::lease::{grant, revoke, time_to_live, try_grant};
use crate::etcd::members::start_three_nodes;
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::outcomes::{leader_first, status};
use crate::etcd::test_users::Admin;

type KeepAlives = BidiStream<LeaseKeepAliveRequest, LeaseKeepAliveResponse>;

/// Opens a stream and sends a keep-alive for each id.
async fn keep_alive(client: &mut Client, ids: &[i64]) -> KeepAlives {
    let first = LeaseKeepAliveRequest { id: ids[0] };
    let stream = client.open_stream("/etcdserverpb.Lease/LeaseKeepAlive", first).await;
    let stream: KeepAlives = stream.unwrap();
    ids[1..].iter().for_each(|&id| stream.send(LeaseKeepAliveRequest { id }));
    stream
}

async fn lock(mut client: Client, lease: i64) -> Result<LockResponse, Status> {
    client.unary("/v3lockpb.Lock/Lock", LockRequest { name: "l".into(), lease }).await
}

fn signal(nodes: &[NodeProcess], signal: Signal) {
    nodes.iter().for_each(|node| node.signal(signal).unwrap());
}

#[tokio::test]
async fn keep_alives_on_one_stream_are_batched_and_ordered() {
    const LEASES: i64 = 100;
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let grants = (1..=LEASES).map(async |id| try_grant(&mut client.clone(), id, 600 + id).await);
    assert!(join_all(grants).await.iter().all(Result::is_ok));
    // The IDs are in descending order, repeat, and include some that no lease has.
    let ids: Vec<i64> = (0..10).flat_map(|_| (-1..=LEASES).rev()).collect();
    let before = status(&mut client).await.raft_index;
    let mut stream = keep_alive(&mut client, &ids).await;
    stream.half_close();
    for &id in &ids {
        let response = stream.next().await;
        assert_eq!((response.id, response.ttl), (id, if id > 0 { 600 + id } else { 0 }));
    }
    assert!(stream.next_or_end().await.unwrap().is_none());
    let entries = status(&mut client).await.raft_index - before;
    assert!(entries < ids.len() as u64 / 4, "{entries} log entries for {} requests", ids.len());
}

#[tokio::test]
async fn a_keep_alive_stream_survives_the_loss_of_the_leader() {
    let mut nodes = leader_first(start_three_nodes().await).await;
    let mut client = grpc_client(&nodes[1]).await;
    let id = grant(&mut client).await;
    let mut stream = keep_alive(&mut client, &[id]).await;
    assert_eq!(stream.next().await.ttl, 600);
    // The next keep-alive is forwarded to a leader that never responds.
    signal(&nodes[..1], Signal::STOP);
    stream.send(LeaseKeepAliveRequest { id });
    sleep(Duration::from_millis(100)).await;
    nodes[0].kill().unwrap();
    assert_eq!(stream.next().await.ttl, 600);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn an_outage_neither_expires_nor_renews_a_lease() {
    const TTL: Duration = Duration::from_mins(10);
    const OUTAGE: Duration = Duration::from_secs(3);
    // A restart may extend a deadline by half a second (docs/design/time.md, "Log clock"). The rest is margin.
    const MAX_EXTENSION: Duration = Duration::from_millis(1_500);
    let mut node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let id = LeaseId::new(grant(&mut client).await as u64).unwrap();
    let remaining =
        async |node: &NodeProcess| Some(http_client(node).lease(id, None).await.ok()??.lease.left);
    let mut max_read_delay = Duration::from_secs(1);
    loop {
        let has_aged = async || {
            let read_at = Instant::now();
            let left = remaining(&node).await?;
            (left + MAX_EXTENSION + max_read_delay < TTL).then_some((left, read_at))
        };
        let (before, read_at) = until("the lease to age", DEFAULT_TIMEOUT, has_aged).await.unwrap();
        node.kill().unwrap();
        sleep(OUTAGE).await;
        let restarted = Instant::now();
        node.restart().await.unwrap_or_else(|error| panic!("{error}"));
        let after =
            until("the lease", DEFAULT_TIMEOUT, async || remaining(&node).await).await.unwrap();
        let read_delay = restarted.elapsed();
        // The lease ages while the node runs, which on a busy machine can take longer than the outage.
        let uptime = read_at.elapsed() - OUTAGE;
        assert!(
            after > before - OUTAGE.max(uptime),
            "the outage was counted: {before:?}, then {after:?}"
        );
        assert!(
            after < before + MAX_EXTENSION,
            "the lease was renewed: {before:?}, then {after:?}"
        );
        if read_delay <= max_read_delay {
            break;
        }
        // The read came so late that a lease renewed by the restart could have aged enough to pass the assertion.
        // Repeat with an older lease.
        max_read_delay = read_delay + Duration::from_secs(1);
    }
}

#[tokio::test]
async fn lease_use_requires_write_permission_on_its_keys() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let mut client = grpc_client(&node).await;
    let (own, mixed) = (grant(&mut client).await, grant(&mut client).await);
    for (key, lease) in [("app/a", own), ("app/b", mixed), ("other", mixed)] {
        client.put(PutRequest { lease, ..put(key, "v") }).await;
    }
    let ada = Admin::create(&node).await;
    ada.set_role("app", Role { write: vec!["app/".to_owned()], ..Role::default() }).await;
    let token = ada.add_user("bob", &["app"]).await;
    client.metadata = vec![("token", token.clone())];

    let mut stream = keep_alive(&mut client, &[own, own, mixed, own]).await;
    assert_eq!((stream.next().await.ttl, stream.next().await.ttl), (600, 600));
    assert_eq!(code_and_message(stream.try_next().await).0, Code::PermissionDenied);
    let attach = |lease| PutRequest { lease, ..put("app/c", "v") };
    assert_eq!(code_and_message(client.try_put(attach(mixed)).await).0, Code::PermissionDenied);
    assert_eq!(code_and_message(revoke(&mut client, mixed).await).0, Code::PermissionDenied);

    let http = conure_harness::http().build().unwrap();
    for (lease, status) in [(own, 200), (mixed, 403)] {
        let request = http.post(format!("{}/leases/{lease:x}/keepalive", node.url()));
        assert_eq!(request.bearer_auth(&token).send().await.unwrap().status(), status);
    }
    client.put(attach(own)).await;
    revoke(&mut client, own).await.unwrap();
    assert_eq!(time_to_live(&mut client, own).await.ttl, -1);
}

#[tokio::test]
async fn lock_is_not_granted_from_stale_follower_state() {
    let attempt = until(
        "a follower to apply the release",
        DEFAULT_TIMEOUT,
        release_lock_at_isolated_follower,
    );
    attempt.await.unwrap();
}

/// Returns `None` if the follower does not learn of the release. This happens if the leader gives up on the paused
/// follower before it has sent the commit index.
async fn release_lock_at_isolated_follower() -> Option<()> {
    let nodes = leader_first(start_three_nodes().await).await;
    let (mut leader, mut follower) = (grpc_client(&nodes[0]).await, grpc_client(&nodes[2]).await);
    let (first, second) = (grant(&mut leader).await, grant(&mut leader).await);
    lock(leader.clone(), first).await.unwrap();
    let mut waiter = tokio::spawn(lock(follower.clone(), second));
    let mut reader = follower.clone();
    let mut wait_for_queue = async |count, limit| {
        let queue = RangeRequest { range_end: "l0".into(), serializable: true, ..get("l/") };
        let probe = async || (follower.range(queue.clone()).await.count == count).then_some(());
        until("the follower to apply", limit, probe).await
    };
    wait_for_queue(2, DEFAULT_TIMEOUT).await.unwrap();
    // Let the waiter's first read of the queue finish. If it were still in flight, it could validly see the release.
    for _ in 0..3 {
        reader.range(get("l")).await;
    }

    // Pause the follower while the lock is released. When the follower resumes, it applies the release, but the other
    // nodes are paused, so it cannot confirm with a quorum that its state is current.
    signal(&nodes[2..], Signal::STOP);
    revoke(&mut leader, first).await.unwrap();
    leader.put(put("carries the commit index", "")).await;
    signal(&nodes[..2], Signal::STOP);
    signal(&nodes[2..], Signal::CONT);
    wait_for_queue(1, DEFAULT_TIMEOUT / 10).await.ok()?;
    let early = timeout(Duration::from_millis(500), &mut waiter).await;
    assert!(early.is_err(), "granted without a quorum: {early:?}");

    signal(&nodes[..2], Signal::CONT);
    waiter.await.unwrap().expect("the lock, once it is confirmed");
    Some(())
}
