//! What clients count on beyond single watches: that one goes on through whatever happens to nodes, to connections and to what a
//! client may read.

use std::collections::BTreeSet;

use conure_harness::{LOOK_EVERY, NodeProcess, PATIENCE, until};
use conuredb::api::access::Role;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::*;
use crate::node::{client_of, started};
use crate::people::Ada;

/// Three voters, the first of which leads, as it has founded the cluster.
async fn three() -> [NodeProcess; 3] {
    let first = started("node1", &[]).await;
    let seeds = format!("--seeds={}", first.url());
    let flags = ["--bootstrap=false", &seeds];
    let (second, third) = tokio::join!(started("node2", &flags), started("node3", &flags));
    let mut client = client_of(&first).await;
    until("three voters", PATIENCE, async || {
        let members: Result<MemberListResponse, _> =
            client.ask("/etcdserverpb.Cluster/MemberList", MemberListRequest::default()).await;
        let members = members.ok()?.members;
        let status = client.ask("/etcdserverpb.Maintenance/Status", StatusRequest {}).await;
        let status: StatusResponse = status.ok()?;
        let leads = status.header?.member_id == status.leader;
        (leads && members.len() == 3 && members.iter().all(|it| !it.is_learner)).then_some(())
    })
    .await
    .expect("a cluster");
    [first, second, third]
}

/// Puts the key at any of the nodes that answer.
async fn put_anywhere(addresses: &[String], key: &str) -> i64 {
    for address in addresses.iter().cycle() {
        if let Some(mut client) = Client::try_connect(address).await {
            let request = PutRequest { key: key.to_owned().into(), ..put("", "v") };
            if let Ok(Ok(written)) = timeout(PATIENCE, client.try_put(request)).await {
                return revision(&written.header);
            }
        }
        sleep(LOOK_EVERY).await;
    }
    unreachable!("there are addresses")
}

/// Watches as clients of etcd do: when a stream ends, the next node is asked from behind what was told.
async fn watch_anywhere(addresses: &[String], mut next: i64, until: i64) -> Vec<(String, i64)> {
    let mut told = Vec::new();
    for address in addresses.iter().cycle() {
        let Some(mut client) = Client::try_connect(address).await else { continue };
        client.metadata = vec![("hasleader", "true".to_owned())];
        let request = WatchCreateRequest { start_revision: next, ..of_prefix("c/") };
        let Ok(mut watching) = try_watch(&mut client, create(request)).await else {
            sleep(LOOK_EVERY).await;
            continue;
        };
        while let Ok(reply) = watching.try_next().await {
            assert!(!reply.canceled, "{reply:?}");
            told.extend(reply.events.iter().map(|event| (shown(event).1, shown(event).2)));
            next = told.last().map_or(next, |(_, revision)| revision + 1);
            if next > until {
                return told;
            }
        }
    }
    unreachable!("there are addresses")
}

#[tokio::test]
async fn a_watch_misses_nothing_and_has_nothing_twice_when_the_leader_is_killed() {
    const KEYS: usize = 60;
    let mut nodes = three().await;
    let addresses = nodes.each_ref().map(|node| node.etcd_addr().expect("it serves etcd's API"));
    let first = put_anywhere(&addresses, "c/first").await;
    let writing = async {
        let mut last = first;
        for n in 0..KEYS {
            if n == KEYS / 2 {
                nodes[0].kill().expect("it runs");
            }
            last = put_anywhere(&addresses, &format!("c/{n:03}")).await;
        }
        last
    };
    // How far it has to come is known when all is written: until then it watches what there is for ever.
    let watching = watch_anywhere(&addresses, first, first + KEYS as i64);
    let (last, mut told) = tokio::join!(writing, watching);
    if let Some((_, revision)) = told.last().filter(|(_, revision)| *revision < last) {
        told.extend(watch_anywhere(&addresses, revision + 1, last).await);
    }
    assert!(told.is_sorted_by_key(|(_, revision)| *revision));
    // A put whose answer was lost is made again, so the past decides what there was to tell.
    assert_eq!(told, watch_anywhere(&addresses[1..], first, last).await);
    let keys: BTreeSet<_> = told.iter().map(|(key, _)| key).collect();
    assert_eq!(keys.len(), KEYS + 1);
}

#[tokio::test]
async fn a_watch_that_wants_a_leader_may_begin_while_one_replaces_another() {
    let [mut first, _second, third] = three().await;
    let addresses = [third.etcd_addr().expect("it serves etcd's API")];
    let mut client = client_of(&third).await;
    client.metadata = vec![("hasleader", "true".to_owned())];
    first.kill().expect("it runs");
    let watching = async {
        loop {
            drop(watch(&mut client, of_key("l")).await);
        }
    };
    tokio::select! {
        _ = put_anywhere(&addresses, "by the next leader") => {}
        () = watching => {}
    }
}

#[tokio::test]
async fn a_stream_that_wants_a_leader_ends_without_one() {
    let [mut first, mut second, third] = three().await;
    let mut client = client_of(&third).await;
    let mut patient = watch(&mut client, of_key("l")).await;
    client.metadata = vec![("hasleader", "true".to_owned())];
    let mut watching = watch(&mut client, of_key("l")).await;
    first.kill().and_then(|()| second.kill()).expect("they run");
    let why = watching.try_next().await.expect_err("an end");
    assert_eq!((why.code(), why.message()), (Code::Unavailable, "etcdserver: no leader"));
    let refused = try_watch(&mut client, create(of_key("l"))).await.err().expect("a refusal");
    assert_eq!(refused.message(), "etcdserver: no leader");
    patient.ask(ask_progress());
    assert_eq!(patient.next().await.watch_id, NO_ID, "it goes on");
}

#[tokio::test]
async fn a_node_that_ends_tells_those_who_watch() {
    let mut node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
    let mut watching = watch(&mut client, of_key("e")).await;
    let (ended, why) = tokio::join!(node.terminate(), watching.try_next());
    assert!(ended.expect("an end").success());
    let why = why.expect_err("an end");
    assert_eq!((why.code(), why.message()), (Code::Unavailable, "etcdserver: server stopped"));
}

#[tokio::test]
async fn ten_thousand_watches_share_a_connection() {
    const STREAMS: usize = 500;
    const WATCHES: usize = 20;
    /// With their parts of the streams, in a program that is not optimised.
    const MOST_BYTES_EACH: u64 = 16 * 1024;
    let node = started("node1", &["--set=limits.max_watchers=10000"]).await;
    let client = client_of(&node).await;
    let before = node.resident_bytes().expect("it runs");
    let streams = (0..STREAMS).map(|stream| {
        let mut client = client.clone();
        async move {
            let key = |watch: usize| create(of_key(&format!("t/{stream}/{watch}")));
            let mut watching = try_watch(&mut client, key(0)).await.expect("a stream");
            (1..WATCHES).for_each(|watch| watching.ask(key(watch)));
            for id in 0..WATCHES {
                let created = watching.next().await;
                assert_eq!((created.watch_id, created.canceled), (id as i64, false));
            }
            watching
        }
    });
    let mut streams = join_all(streams).await;
    let each = (node.resident_bytes().expect("it runs") - before) / (STREAMS * WATCHES) as u64;
    assert!(each < MOST_BYTES_EACH, "{each} bytes each");

    let mut client = client;
    let mut one_more = try_watch(&mut client, create(of_key("t"))).await.expect("a stream");
    let refused = one_more.next().await;
    assert_eq!(
        (refused.canceled, &*refused.cancel_reason),
        (true, "etcdserver: too many requests")
    );
    for (stream, watching) in streams.iter_mut().enumerate() {
        let watch = stream % WATCHES;
        let key = format!("t/{stream}/{watch}");
        client.put(PutRequest { key: key.clone().into(), ..put("", "v") }).await;
        assert_eq!(shown(&events(watching, watch as i64, 1).await[0]).1, key);
    }
    // Those that leave make room.
    drop(streams);
    until("room", PATIENCE, async || {
        one_more.ask(create(of_key("t")));
        (!one_more.next().await.canceled).then_some(())
    })
    .await
    .expect("room");
}

#[tokio::test]
async fn a_client_that_reads_nothing_for_long_misses_nothing() {
    const VALUE_BYTES: usize = 100_000;
    let node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
    let mut slow = watch(&mut client, of_key("s")).await;
    let mut writer = client_of(&node).await;
    let value = vec![b'v'; VALUE_BYTES];
    let mut written = Vec::new();
    until("the feed to be cut", PATIENCE, async || {
        for _ in 0..20 {
            let put = PutRequest { value: value.clone().into(), ..put("s", "") };
            written.push(revision(&writer.put(put).await.header));
        }
        let metrics = conure_harness::http().build().ok()?.get(format!("{}/metrics", node.url()));
        let text = metrics.send().await.ok()?.text().await.ok()?;
        let cut =
            text.lines().find_map(|line| line.strip_prefix("conuredb_watchers_cut_total "))?;
        (cut != "0").then_some(())
    })
    .await
    .expect("it is");
    let told = events(&mut slow, 0, written.len()).await;
    assert!(told.iter().map(|event| shown(event).2).eq(written));
}

#[tokio::test]
async fn a_watch_from_what_is_no_longer_kept_says_where_one_can_begin() {
    let node = started("node1", &["--set=storage.history_max_changes=10"]).await;
    let mut client = client_of(&node).await;
    let first = revision(&client.put(put("t", "0")).await.header);
    let past = || WatchCreateRequest { start_revision: first, ..of_key("t") };
    let canceled = until("the past to go", PATIENCE, async || {
        for _ in 0..100 {
            client.put(put("t", "1")).await;
        }
        let mut watching = watch(&mut client, past()).await;
        let reply = watching.next().await;
        reply.canceled.then_some(reply)
    })
    .await
    .expect("a past that is not kept");
    let compacted = "etcdserver: mvcc: required revision has been compacted";
    assert_eq!((&*canceled.cancel_reason, canceled.events.len()), (compacted, 0));
    let start_revision = canceled.compact_revision;
    assert!(start_revision > first);
    let mut watching = watch(&mut client, WatchCreateRequest { start_revision, ..past() }).await;
    assert_eq!(shown(&watching.next().await.events[0]).2, start_revision);
}

#[tokio::test]
async fn a_silent_watch_says_how_far_it_has_come_if_it_is_to() {
    let node = started("node1", &[]).await;
    let mut client = client_of(&node).await;
    let notified = WatchCreateRequest { progress_notify: true, ..of_key("quiet") };
    let mut watching = watch(&mut client, notified).await;
    let written = revision(&client.put(put("loud", "1")).await.header);
    let progress = watching.next().await;
    assert_eq!((progress.watch_id, progress.events.len()), (0, 0));
    assert!(revision(&progress.header) >= written);
}

#[tokio::test]
async fn progress_is_told_when_all_watches_of_a_stream_have_come_so_far() {
    const EVENTS: i64 = 2_000;
    let node = started("node1", &[]).await;
    let client = client_of(&node).await;
    let puts = (0..EVENTS).map(|_| {
        let mut client = client.clone();
        async move { revision(&client.put(put("busy", "v")).await.header) }
    });
    let written = join_all(puts).await;
    let (first, last) = (written.iter().min(), written.iter().max());
    let (first, last) = (*first.expect("a put"), *last.expect("a put"));

    let mut client = client;
    let mut watching = watch(&mut client, of_key("quiet")).await;
    watching.ask(create(WatchCreateRequest { start_revision: first, ..of_key("busy") }));
    watching.ask(ask_progress());
    assert!(watching.next().await.created);
    let mut told = 0;
    let progress = loop {
        let reply = watching.next().await;
        if reply.watch_id == NO_ID {
            break reply;
        }
        told += reply.events.len() as i64;
    };
    assert_eq!((told, revision(&progress.header)), (EVENTS, last));

    // Clients go on from the revision that they are told, which must not be before one that a watch waits for.
    let future = last + 3;
    watching.ask(create(WatchCreateRequest { start_revision: future, ..of_key("later") }));
    assert!(watching.next().await.created);
    watching.ask(ask_progress());
    for _ in last..future {
        client.put(put("loud", "v")).await;
    }
    let progress = watching.next().await;
    assert_eq!(progress.watch_id, NO_ID);
    assert!(revision(&progress.header) >= future - 1);
}

#[tokio::test]
async fn a_stream_whose_token_has_ended_begins_no_watch() {
    let node = started("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Ada::on(&node).await;
    ada.set_role("app", Role { read: vec!["app/".to_owned()], ..Role::default() }).await;
    let mut client = client_of(&node).await;
    let token = ada.add("bob", &["app"]).await;
    client.metadata = vec![("token", token.clone())];
    let mut watching = watch(&mut client, of_prefix("app/")).await;
    ada.end(&token).await;
    assert!(watching.next().await.canceled);
    watching.ask(create(of_prefix("app/")));
    let refused = watching.next().await;
    assert_eq!((refused.watch_id, refused.created, refused.canceled), (NO_ID, true, true));
}

#[tokio::test]
async fn one_watches_what_one_may_read_as_long_as_one_may() {
    let node = started("node1", &["--cluster-secret=open sesame"]).await;
    let ada = Ada::on(&node).await;
    let role =
        |read: &str| Role { read: vec![read.to_owned(), "both/".to_owned()], ..Role::default() };
    ada.set_role("app", role("app/")).await;

    let mut client = client_of(&node).await;
    client.metadata = vec![("token", ada.add("bob", &["app"]).await)];
    let mut watching = watch(&mut client, of_prefix("app/")).await;
    watching.ask(create(of_prefix("both/")));
    assert!(!watching.next().await.canceled);
    watching.ask(create(of_prefix("other/")));
    let denied = "etcdserver: permission denied";
    let refused = watching.next().await;
    assert_eq!((refused.created, refused.canceled, &*refused.cancel_reason), (true, true, denied));

    ada.set_role("app", role("other/")).await;
    let ended = watching.next().await;
    let WatchResponse { watch_id, created, canceled, cancel_reason, .. } = ended;
    assert_eq!((watch_id, created, canceled, &*cancel_reason), (0, false, true, denied));
    watching.ask(ask_progress());
    assert_eq!(watching.next().await.watch_id, NO_ID, "the other one goes on");
}
