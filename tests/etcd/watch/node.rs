//! Watch guarantees across node failures, connection failures and permission changes.

use std::collections::BTreeSet;

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, POLL_INTERVAL, RELAXED_TIMEOUTS, until};
use conuredb::api::access::Role;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::*;
use crate::etcd::members::start_three_nodes_with;
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::outcomes::leader_first;
use crate::etcd::test_users::Admin;

/// Starts three voters, and returns them with the leader first.
async fn start_three_voters(flags: &[&str]) -> [NodeProcess; 3] {
    let nodes = leader_first(start_three_nodes_with(flags).await).await;
    nodes.try_into().unwrap_or_else(|_| unreachable!("there are three nodes"))
}

/// Puts `key` at any node that responds.
async fn put_anywhere(addresses: &[String], key: &str) -> i64 {
    for address in addresses.iter().cycle() {
        if let Some(mut client) = Client::try_connect(address).await {
            let request = PutRequest { key: key.to_owned().into(), ..put("", "v") };
            if let Ok(Ok(written)) = timeout(DEFAULT_TIMEOUT, client.try_put(request)).await {
                return revision(&written.header);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    unreachable!("there are addresses")
}

/// Watches as etcd clients do: when a stream closes, resumes at the next node after the last delivered revision.
async fn watch_anywhere(
    addresses: &[String],
    mut next: i64,
    last_revision: i64,
) -> Vec<(String, i64)> {
    let mut received = Vec::new();
    for address in addresses.iter().cycle() {
        let Some(mut client) = Client::try_connect(address).await else { continue };
        // With `hasleader`, a node closes the stream if it has no leader.
        client.metadata = vec![("hasleader", "true".to_owned())];
        let request = WatchCreateRequest { start_revision: next, ..prefix_watch("c/") };
        let Ok(mut stream) = try_watch(&mut client, create(request)).await else {
            sleep(POLL_INTERVAL).await;
            continue;
        };
        while let Ok(reply) = stream.try_next().await {
            assert!(!reply.canceled, "{reply:?}");
            received
                .extend(reply.events.iter().map(|event| (summarize(event).1, summarize(event).2)));
            next = received.last().map_or(next, |(_, revision)| revision + 1);
            if next > last_revision {
                return received;
            }
        }
    }
    unreachable!("there are addresses")
}

#[tokio::test]
async fn watch_has_no_gaps_or_duplicates_across_leader_kill() {
    const KEYS: usize = 60;
    let mut nodes = start_three_voters(RELAXED_TIMEOUTS).await;
    let addresses = nodes.each_ref().map(|node| node.etcd_addr().unwrap());
    let first = put_anywhere(&addresses, "c/first").await;
    let writer = async {
        let mut last = first;
        for n in 0..KEYS {
            if n == KEYS / 2 {
                nodes[0].kill().expect("the node is running");
            }
            last = put_anywhere(&addresses, &format!("c/{n:03}")).await;
        }
        last
    };
    // The final revision is known only after all writes, so watch up to a lower bound first and fetch the rest
    // afterwards.
    let watcher = watch_anywhere(&addresses, first, first + KEYS as i64);
    let (last, mut received) = tokio::join!(writer, watcher);
    if let Some((_, revision)) = received.last().filter(|(_, revision)| *revision < last) {
        received.extend(watch_anywhere(&addresses, revision + 1, last).await);
    }
    assert!(received.is_sorted_by_key(|(_, revision)| *revision));
    // A put whose response was lost is retried and may be applied twice, so compare with the stored history instead of
    // the list of puts.
    assert_eq!(received, watch_anywhere(&addresses[1..], first, last).await);
    let keys: BTreeSet<_> = received.iter().map(|(key, _)| key).collect();
    assert_eq!(keys.len(), KEYS + 1);
}

#[tokio::test]
async fn require_leader_watch_can_start_during_failover() {
    let [mut first, _second, third] = start_three_voters(&[]).await;
    let addresses = [third.etcd_addr().unwrap()];
    let mut client = grpc_client(&third).await;
    client.metadata = vec![("hasleader", "true".to_owned())];
    first.kill().expect("the node is running");
    let watcher = async {
        loop {
            drop(watch(&mut client, key_watch("l")).await);
        }
    };
    tokio::select! {
        _ = put_anywhere(&addresses, "by the next leader") => {}
        () = watcher => {}
    }
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn require_leader_stream_closes_without_leader() {
    let [mut first, mut second, third] = start_three_voters(RELAXED_TIMEOUTS).await;
    let mut client = grpc_client(&third).await;
    let mut tolerant_stream = watch(&mut client, key_watch("l")).await;
    client.metadata = vec![("hasleader", "true".to_owned())];
    let open = async || try_watch(&mut client, create(key_watch("l"))).await.ok();
    let mut stream = until("a watch that requires a leader", DEFAULT_TIMEOUT, open).await.unwrap();
    assert!(stream.next().await.created);
    first.kill().and_then(|()| second.kill()).expect("the nodes are running");
    let status = stream.try_next().await.expect_err("the stream fails");
    assert_eq!((status.code(), status.message()), (Code::Unavailable, "etcdserver: no leader"));
    let refused = try_watch(&mut client, create(key_watch("l"))).await.err().unwrap();
    assert_eq!(refused.message(), "etcdserver: no leader");
    tolerant_stream.send(progress_request());
    assert_eq!(
        tolerant_stream.next().await.watch_id,
        NO_ID,
        "a stream that does not require a leader stays open"
    );
}

#[tokio::test]
async fn shutdown_notifies_watchers() {
    let mut node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let mut stream = watch(&mut client, key_watch("e")).await;
    let (exit_status, status) = tokio::join!(node.terminate(), stream.try_next());
    assert!(exit_status.unwrap().success());
    let status = status.expect_err("the stream fails");
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unavailable, "etcdserver: server stopped")
    );
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
#[cfg_attr(not(any(feature = "slow-tests", not(target_os = "linux"))), ignore = "slow")]
async fn ten_thousand_watches_share_a_connection() {
    const STREAMS: usize = 500;
    const WATCHES: usize = 20;
    /// The memory allowed per watch, including its share of the stream, in an unoptimized build.
    const MAX_BYTES_PER_WATCH: u64 = 16 * 1024;
    let node = start_node("node1", &["--set=limits.max_watchers=10000"]).await;
    let client = grpc_client(&node).await;
    let before = node.resident_bytes().expect("the node is running");
    let streams = (0..STREAMS).map(|stream| {
        let mut client = client.clone();
        async move {
            let key = |watch: usize| create(key_watch(&format!("t/{stream}/{watch}")));
            let mut stream = try_watch(&mut client, key(0)).await.unwrap();
            (1..WATCHES).for_each(|watch| stream.send(key(watch)));
            for id in 0..WATCHES {
                let created = stream.next().await;
                assert_eq!((created.watch_id, created.canceled), (id as i64, false));
            }
            stream
        }
    });
    let mut streams = join_all(streams).await;
    let bytes_per_watch =
        (node.resident_bytes().expect("the node is running") - before) / (STREAMS * WATCHES) as u64;
    assert!(bytes_per_watch < MAX_BYTES_PER_WATCH, "{bytes_per_watch} bytes per watch");

    let mut client = client;
    let mut extra_stream = try_watch(&mut client, create(key_watch("t"))).await.unwrap();
    let refused = extra_stream.next().await;
    assert_eq!(
        (refused.canceled, &*refused.cancel_reason),
        (true, "etcdserver: too many requests")
    );
    for (stream, watch_stream) in streams.iter_mut().enumerate() {
        let watch = stream % WATCHES;
        let key = format!("t/{stream}/{watch}");
        client.put(PutRequest { key: key.clone().into(), ..put("", "v") }).await;
        assert_eq!(summarize(&next_events(watch_stream, watch as i64, 1).await[0]).1, key);
    }
    // Closing the streams frees capacity for new watches.
    drop(streams);
    until("capacity for a new watch", DEFAULT_TIMEOUT, async || {
        extra_stream.send(create(key_watch("t")));
        (!extra_stream.next().await.canceled).then_some(())
    })
    .await
    .expect("a new watch is accepted");
}

#[tokio::test]
async fn slow_reader_misses_no_events() {
    const VALUE_BYTES: usize = 100_000;
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let mut slow = watch(&mut client, key_watch("s")).await;
    let mut writer = grpc_client(&node).await;
    let value = vec![b'v'; VALUE_BYTES];
    let mut written = Vec::new();
    until("the slow watcher to overflow its queue", DEFAULT_TIMEOUT, async || {
        for _ in 0..20 {
            let put = PutRequest { value: value.clone().into(), ..put("s", "") };
            written.push(revision(&writer.put(put).await.header));
        }
        let metrics = conure_harness::http().build().ok()?.get(format!("{}/metrics", node.url()));
        let text = metrics.send().await.ok()?.text().await.ok()?;
        let disconnects =
            text.lines().find_map(|line| line.strip_prefix("conuredb_watchers_cut_total "))?;
        (disconnects != "0").then_some(())
    })
    .await
    .unwrap();
    let received = next_events(&mut slow, 0, written.len()).await;
    assert!(received.iter().map(|event| summarize(event).2).eq(written));
}

#[tokio::test]
async fn watch_of_trimmed_revision_reports_compact_revision() {
    let node = start_node("node1", &["--set=storage.history_max_changes=10"]).await;
    let mut client = grpc_client(&node).await;
    let first = revision(&client.put(put("t", "0")).await.header);
    let from_first = || WatchCreateRequest { start_revision: first, ..key_watch("t") };
    let canceled = until("the history to be trimmed", DEFAULT_TIMEOUT, async || {
        for _ in 0..100 {
            client.put(put("t", "1")).await;
        }
        let mut stream = watch(&mut client, from_first()).await;
        let reply = stream.next().await;
        reply.canceled.then_some(reply)
    })
    .await
    .expect("the history is trimmed");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!((&*canceled.cancel_reason, canceled.events.len()), (compacted, 0));
    let start_revision = canceled.compact_revision;
    assert!(start_revision > first);
    let mut stream =
        watch(&mut client, WatchCreateRequest { start_revision, ..from_first() }).await;
    assert_eq!(summarize(&stream.next().await.events[0]).2, start_revision);
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn idle_watch_sends_progress_notifications() {
    let node = start_node("node1", &[]).await;
    let mut client = grpc_client(&node).await;
    let notified = WatchCreateRequest { progress_notify: true, ..key_watch("quiet") };
    let mut stream = watch(&mut client, notified).await;
    let written = revision(&client.put(put("loud", "1")).await.header);
    // After a stall, the first notification may precede the put.
    until("a notification that covers the put", DEFAULT_TIMEOUT, async || {
        let progress = stream.next().await;
        assert_eq!((progress.watch_id, progress.events.len()), (0, 0));
        (revision(&progress.header) >= written).then_some(())
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn progress_waits_for_all_watches_of_stream() {
    const EVENTS: i64 = 2_000;
    let node = start_node("node1", &[]).await;
    let client = grpc_client(&node).await;
    let puts = (0..EVENTS).map(|_| {
        let mut client = client.clone();
        async move { revision(&client.put(put("busy", "v")).await.header) }
    });
    let written = join_all(puts).await;
    let (first, last) = (written.iter().min(), written.iter().max());
    let (first, last) = (*first.unwrap(), *last.unwrap());

    let mut client = client;
    let mut stream = watch(&mut client, key_watch("quiet")).await;
    stream.send(create(WatchCreateRequest { start_revision: first, ..key_watch("busy") }));
    stream.send(progress_request());
    assert!(stream.next().await.created);
    let mut received = 0;
    let progress = loop {
        let reply = stream.next().await;
        if reply.watch_id == NO_ID {
            break reply;
        }
        received += reply.events.len() as i64;
    };
    assert_eq!((received, revision(&progress.header)), (EVENTS, last));

    // Clients resume after the revision of a progress response. If a watch is waiting for a future revision, the
    // response must thus be delayed until the revision just before it.
    let future = last + 3;
    stream.send(create(WatchCreateRequest { start_revision: future, ..key_watch("later") }));
    assert!(stream.next().await.created);
    stream.send(progress_request());
    for _ in last..future {
        client.put(put("loud", "v")).await;
    }
    let progress = stream.next().await;
    assert_eq!(progress.watch_id, NO_ID);
    assert!(revision(&progress.header) >= future - 1);
}

#[tokio::test]
async fn stream_with_revoked_token_creates_no_watch() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    ada.set_role("app", Role { read: vec!["app/".to_owned()], ..Role::default() }).await;
    let mut client = grpc_client(&node).await;
    let token = ada.add_user("bob", &["app"]).await;
    client.metadata = vec![("token", token.clone())];
    let mut stream = watch(&mut client, prefix_watch("app/")).await;
    ada.revoke_token(&token).await;
    assert!(stream.next().await.canceled);
    stream.send(create(prefix_watch("app/")));
    let refused = stream.next().await;
    assert_eq!((refused.watch_id, refused.created, refused.canceled), (NO_ID, true, true));
}

#[tokio::test]
async fn watch_requires_read_permission_throughout() {
    let node = start_node("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Admin::create(&node).await;
    let role =
        |read: &str| Role { read: vec![read.to_owned(), "both/".to_owned()], ..Role::default() };
    ada.set_role("app", role("app/")).await;

    let mut client = grpc_client(&node).await;
    client.metadata = vec![("token", ada.add_user("bob", &["app"]).await)];
    let mut stream = watch(&mut client, prefix_watch("app/")).await;
    stream.send(create(prefix_watch("both/")));
    assert!(!stream.next().await.canceled);
    stream.send(create(prefix_watch("other/")));
    let denied = "etcdserver: permission denied";
    let refused = stream.next().await;
    let reason = format!("rpc error: code = PermissionDenied desc = {denied}");
    assert_eq!((refused.created, refused.canceled, refused.cancel_reason), (true, true, reason));

    ada.set_role("app", role("other/")).await;
    let cancellation = stream.next().await;
    let WatchResponse { watch_id, created, canceled, cancel_reason, .. } = cancellation;
    assert_eq!((watch_id, created, canceled, &*cancel_reason), (0, false, true, denied));
    stream.send(progress_request());
    assert_eq!(stream.next().await.watch_id, NO_ID, "the other watch stays active");
}
