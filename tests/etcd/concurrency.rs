//! The lock and election services, and their interoperation with clients that build locks and elections from plain
//! keys.

use std::time::Duration;

use conure_harness::{DEFAULT_TIMEOUT, TooSlow, until, with_growing_timeout};
use conuredb::etcd::proto::*;
use conuredb::types::Condition;
use tokio::task::JoinHandle;
use tonic::{Code, Status};

use crate::etcd::client::{BidiStream, Client, code_and_message, delete, get, put, revision};
use crate::etcd::lease::{grant, revoke, try_grant};
use crate::etcd::node::{grpc_client, http_client, start_node};
use crate::etcd::server::Server;

type ObserveStream = BidiStream<LeaderRequest, LeaderResponse>;

async fn try_lock(client: &mut Client, name: &str, lease: i64) -> Result<LockResponse, Status> {
    let request = LockRequest { name: name.to_owned().into(), lease };
    client.unary("/v3lockpb.Lock/Lock", request).await
}

async fn unlock(client: &mut Client, key: &str) -> i64 {
    let request = UnlockRequest { key: key.to_owned().into() };
    let unlocked: Result<UnlockResponse, _> = client.unary("/v3lockpb.Lock/Unlock", request).await;
    revision(&unlocked.unwrap().header)
}

/// Requests a lock in a separate task, and returns once the request is queued.
async fn enqueue(
    client: &Client,
    name: &'static str,
    lease: i64,
) -> JoinHandle<Result<LockResponse, Status>> {
    let mut waiter = client.clone();
    let lock = tokio::spawn(async move { try_lock(&mut waiter, name, lease).await });
    wait_for_key(client, &format!("{name}/{lease:x}"), true).await;
    lock
}

async fn wait_for_key(client: &Client, key: &str, should_exist: bool) {
    let request = RangeRequest { key: key.to_owned().into(), ..RangeRequest::default() };
    let probe = async || {
        let found = client.clone().range(request.clone()).await;
        (found.count == i64::from(should_exist)).then_some(())
    };
    until(key, DEFAULT_TIMEOUT, probe).await.expect("the key is created or deleted");
}

async fn campaign(
    client: &mut Client,
    lease: i64,
    value: &'static str,
) -> Result<CampaignResponse, Status> {
    let request = CampaignRequest { name: "e/president".into(), lease, value: value.into() };
    client.unary("/v3electionpb.Election/Campaign", request).await
}

async fn leader(client: &mut Client, name: &'static str) -> Result<KeyValue, Status> {
    let request = LeaderRequest { name: name.into() };
    let response: LeaderResponse = client.unary("/v3electionpb.Election/Leader", request).await?;
    Ok(response.kv.unwrap())
}

async fn proclaim(
    client: &mut Client,
    leader: Option<LeaderKey>,
    value: &'static str,
) -> Result<ProclaimResponse, Status> {
    let request = ProclaimRequest { leader, value: value.into() };
    client.unary("/v3electionpb.Election/Proclaim", request).await
}

async fn resign(client: &mut Client, leader: Option<LeaderKey>) -> Result<ResignResponse, Status> {
    client.unary("/v3electionpb.Election/Resign", ResignRequest { leader }).await
}

#[tokio::test]
async fn lock_is_granted_in_arrival_order_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let [first, second, third] =
        [grant(&mut client).await, grant(&mut client).await, grant(&mut client).await];
    let held = try_lock(&mut client, "l/a", first).await.unwrap();
    assert_eq!(held.key, format!("l/a/{first:x}"));
    // Locking again with the holder's lease succeeds.
    assert_eq!(
        try_lock(&mut client, "l/a", first).await.expect("the holder can lock again").key,
        held.key
    );
    let second_waiter = enqueue(&client, "l/a", second).await;
    let third_waiter = enqueue(&client, "l/a", third).await;

    let released_at = unlock(&mut client, &format!("l/a/{first:x}")).await;
    let next = second_waiter.await.unwrap().unwrap();
    assert_eq!(next.key, format!("l/a/{second:x}"));
    assert!(revision(&next.header) >= released_at, "the lock was granted before its release");
    // Revoking a lease releases its lock.
    let released_at =
        revision(&revoke(&mut client, second).await.expect("the lease is revoked").header);
    let next = third_waiter.await.unwrap().unwrap();
    assert_eq!(next.key, format!("l/a/{third:x}"));
    assert!(revision(&next.header) >= released_at, "the lock was granted before its release");
    // Unlocking a lock that is not held is not an error.
    unlock(&mut client, &format!("l/a/{first:x}")).await;
}

/// Locks with plain keys, as Go's `concurrency` package and therefore `etcdctl lock` do.
#[tokio::test]
async fn key_based_locks_share_the_queue_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let (other_lease, own_lease) = (grant(&mut client).await, grant(&mut client).await);
    let key = || format!("l/b/{other_lease:x}");
    client.put(PutRequest { key: key().into(), lease: other_lease, ..put("", "") }).await;
    let waiter = enqueue(&client, "l/b", own_lease).await;
    let deletion = client.delete(DeleteRangeRequest { key: key().into(), ..delete("") }).await;
    let held = waiter.await.unwrap().unwrap();
    assert!(
        revision(&held.header) >= revision(&deletion.header),
        "the lock was granted before its release"
    );
    let found = client.range(RangeRequest { key: held.key, ..RangeRequest::default() }).await;
    assert_eq!((found.kvs[0].lease, found.kvs[0].value.len()), (own_lease, 0));
}

#[tokio::test]
async fn canceled_waiter_leaves_queue_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let [first, second, third] =
        [grant(&mut client).await, grant(&mut client).await, grant(&mut client).await];
    try_lock(&mut client, "l/c", first).await.unwrap();
    let canceled_waiter = enqueue(&client, "l/c", second).await;
    let remaining_waiter = enqueue(&client, "l/c", third).await;
    canceled_waiter.abort();
    wait_for_key(&client, &format!("l/c/{second:x}"), false).await;
    unlock(&mut client, &format!("l/c/{first:x}")).await;
    remaining_waiter.await.unwrap().unwrap();
}

#[tokio::test]
async fn lock_without_lease_gets_one_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let held = try_lock(&mut client, "l/d", 0).await.unwrap();
    let found =
        client.range(RangeRequest { key: held.key.clone(), ..RangeRequest::default() }).await;
    let lease = found.kvs[0].lease;
    assert!(lease != 0 && held.key == format!("l/d/{lease:x}"), "{found:?}");
    let (_, reason) = code_and_message(try_lock(&mut client, "l/e", 0x1234).await);
    assert_eq!(reason, "etcdserver: requested lease not found");
}

#[tokio::test]
async fn campaign_proclaim_and_resign_behave_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let no_leader = (Code::Unknown, "election: no leader".to_owned());
    assert_eq!(code_and_message(leader(&mut client, "e/president").await), no_leader);
    let request = LeaderRequest { name: "e/president".into() };
    let path = "/v3electionpb.Election/Observe";
    // A server may send nothing, not even headers, until there is a leader.
    let mut observer = client.clone();
    let observations = tokio::spawn(async move { observer.open_stream(path, request).await });

    let (first, second) = (grant(&mut client).await, grant(&mut client).await);
    let campaign_response = campaign(&mut client, first, "one").await.unwrap();
    let leader_key = campaign_response.leader.unwrap();
    let found = leader(&mut client, "e/president").await.unwrap();
    assert_eq!((&found.key, &found.value[..], found.lease), (&leader_key.key, &b"one"[..], first));
    let expected = LeaderKey {
        name: "e/president".into(),
        key: format!("e/president/{first:x}").into(),
        rev: found.create_revision,
        lease: first,
    };
    assert_eq!(leader_key, expected);
    let mut observations: ObserveStream = observations.await.unwrap().unwrap();
    assert_eq!(observations.next().await.kv, Some(found));

    let mut rival = client.clone();
    let waiter = tokio::spawn(async move { campaign(&mut rival, second, "two").await });
    wait_for_key(&client, &format!("e/president/{second:x}"), true).await;
    proclaim(&mut client, Some(leader_key.clone()), "still one").await.unwrap();
    assert_eq!(observations.next().await.kv.unwrap().value, "still one");
    // A leader that campaigns again stays the leader, with the new value.
    let again = campaign(&mut client, first, "one again").await.unwrap();
    assert_eq!(again.leader, Some(leader_key.clone()));
    assert_eq!(observations.next().await.kv.unwrap().value, "one again");

    let released_at =
        revision(&resign(&mut client, Some(leader_key.clone())).await.unwrap().header);
    let next = waiter.await.unwrap().unwrap().leader.unwrap();
    assert!(next.lease == second && next.rev < released_at, "{next:?}");
    let observed = observations.next().await.kv.unwrap();
    assert_eq!((observed.key, &observed.value[..]), (next.key, &b"two"[..]));

    let not_leader = (Code::Unknown, "election: not leader".to_owned());
    assert_eq!(
        code_and_message(proclaim(&mut client, Some(leader_key.clone()), "not any more").await),
        not_leader
    );
    resign(&mut client, Some(leader_key)).await.expect("resigning twice is not an error");
    assert_eq!(leader(&mut client, "e/president").await.unwrap().value, "two");
    let too_large = vec![0; (8 << 20) + 1];
    let request = CampaignRequest { name: "e/large".into(), lease: first, value: too_large.into() };
    let refused = client.unary::<_, CampaignResponse>("/v3electionpb.Election/Campaign", request);
    assert!(refused.await.is_err());
    let no_key = (Code::Unknown, r#""leader" field must be provided"#.to_owned());
    assert_eq!(code_and_message(proclaim(&mut client, None, "whose").await), no_key);
    assert_eq!(code_and_message(resign(&mut client, None).await), no_key);
}

/// An observer sees every leader, whereas etcd skips leaders that led only briefly.
#[tokio::test]
async fn an_observer_misses_no_leader() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let request = LeaderRequest { name: "e".into() };
    let path = "/v3electionpb.Election/Observe";
    let mut observations: ObserveStream = client.open_stream(path, request).await.unwrap();
    let candidates = ["e/a", "e/b", "e/c", "e/d"];
    for key in candidates {
        client.put(put(key, key)).await;
    }
    for key in &candidates[..3] {
        client.delete(delete(key)).await;
    }
    for key in candidates {
        assert_eq!(observations.next().await.kv.unwrap().key, key);
    }
}

/// A waiter whose lease is revoked gets an error, as in etcd 3.5. etcd 3.4 reports the lock as acquired instead.
#[tokio::test]
async fn lock_wait_fails_on_lease_revocation_and_shutdown() {
    let mut node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let [first, second, third] =
        [grant(&mut client).await, grant(&mut client).await, grant(&mut client).await];
    try_lock(&mut client, "l", first).await.unwrap();
    let expiring_waiter = enqueue(&client, "l", second).await;
    let remaining_waiter = enqueue(&client, "l", third).await;
    revoke(&mut client, second).await.expect("the lease is revoked");
    let expired = (Code::Unknown, "mutex: session is expired".to_owned());
    assert_eq!(code_and_message(expiring_waiter.await.unwrap()), expired);

    node.terminate().await.unwrap();
    // `Unavailable` makes clients fail over to another server.
    assert_eq!(code_and_message(remaining_waiter.await.unwrap()).0, Code::Unavailable);
}

/// Returns the response, or [`TooSlow`] if the request has timed out. Any other error fails the test.
fn in_time<T>(result: Result<T, Status>) -> Result<T, TooSlow> {
    match result {
        Err(status) if matches!(status.code(), Code::Unavailable | Code::DeadlineExceeded) => {
            Err(TooSlow("a write"))
        }
        result => Ok(result.unwrap()),
    }
}

/// The request timeout does not apply to the time spent waiting for another client to release the lock.
#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn lock_wait_outlasts_request_timeout() {
    with_growing_timeout(Duration::from_secs(1), async |timeout| {
        let flags = ["request", "write"].map(|name| format!("--set=timeouts.{name}={timeout:?}"));
        let node = start_node("node1", &[&flags[0], &flags[1]]).await;
        let mut client = grpc_client(&node).await;
        // This lease expires by itself, later than the request timeout.
        let short_lease = in_time(try_grant(&mut client, 0, 3 * timeout.as_secs() as i64).await)?;
        let own_lease = in_time(try_grant(&mut client, 0, 600).await)?;
        in_time(try_lock(&mut client, "l", short_lease).await)?;
        in_time(try_lock(&mut client, "l", own_lease).await)?;
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn both_apis_share_locks() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let held = http_client(&node).lock(b"deploy", Duration::from_mins(10)).await.unwrap();
    let lease = grant(&mut client).await;
    let waiter = enqueue(&client, "lock/deploy", lease).await;
    let before = revision(&client.put(put("before", "")).await.header);
    held.release().await.expect("the lock is released");
    let held = waiter.await.unwrap().unwrap();
    assert!(revision(&held.header) > before, "the lock was granted before its release");

    let http = http_client(&node);
    let waiter = tokio::spawn(async move {
        let _held = http.lock(b"deploy", Duration::from_mins(10)).await.unwrap();
        http.put(b"after", "", Condition::None).await.unwrap().revision as i64
    });
    let both = RangeRequest { range_end: "lock/deploy0".into(), ..get("lock/deploy/") };
    let probe = async || (client.clone().range(both.clone()).await.count == 2).then_some(());
    until("both clients to be queued", DEFAULT_TIMEOUT, probe).await.unwrap();
    let released_at = unlock(&mut client, &format!("lock/deploy/{lease:x}")).await;
    assert!(waiter.await.unwrap() > released_at, "the lock was granted before its release");
}
