//! Watches on real clusters: every acknowledged write is delivered once and in order, despite connection and node
//! failures.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use conuredb::client::{Client, Event, Keys, Watch, Watcher};
use conuredb::types::Condition;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::harness::cluster::{Cluster, RELAXED_TIMEOUTS, client};
use crate::harness::load::{Load, value_for};
use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};

/// The last key that a test writes.
const LAST_KEY: &[u8] = b"~last";

async fn next_event(watcher: &mut Watcher) -> Event {
    let event = timeout(DEFAULT_TIMEOUT, watcher.next()).await.unwrap();
    event.unwrap().unwrap()
}

/// Collects all events that precede the event for `LAST_KEY`.
async fn collect_events(mut watcher: Watcher) -> Vec<Event> {
    let mut events = Vec::new();
    loop {
        let event = next_event(&mut watcher).await;
        if event.item.key == LAST_KEY {
            return events;
        }
        events.push(event);
    }
}

/// Checks that every acknowledged write was delivered once. Each write has its own revision here, so revisions must
/// strictly increase.
fn assert_delivered_once(events: &[Event], acknowledged: &BTreeSet<String>) {
    assert!(
        events.is_sorted_by(|a, b| a.item.mod_revision < b.item.mod_revision),
        "events are out of order"
    );
    let mut keys = BTreeMap::new();
    for event in events {
        let key = String::from_utf8(event.item.key.to_vec()).expect("a key of the load");
        assert_eq!(event.item.value.as_deref(), Some(value_for(&key).as_bytes()));
        assert_eq!(keys.insert(key, ()), None, "{event:?} was delivered twice");
    }
    let missed = acknowledged.iter().filter(|key| !keys.contains_key(*key)).count();
    assert_eq!(missed, 0, "some of {} acknowledged writes have no event", acknowledged.len());
}

fn watch_all() -> Watch {
    Watch { from: Some(1), ..Watch::new(Keys::Prefix("".into())) }
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn watch_survives_node_kills_without_missing_events() {
    let mut cluster = Cluster::start(3, RELAXED_TIMEOUTS).await;
    let load = Load::start(&cluster, 4);
    let mut watchers = JoinSet::new();
    for number in 0..3 {
        watchers.spawn(collect_events(cluster.client(number).watch(watch_all())));
    }
    for victim in [cluster.leader().await, 0, 1] {
        load.wait_for_writes(100).await;
        cluster.nodes[victim].kill();
        load.wait_for_writes(50).await;
        cluster.nodes[victim].restart().await;
        cluster.wait_until_ready().await;
    }
    load.wait_for_writes(100).await;
    let outcome = load.stop().await;
    cluster.client(0).put(LAST_KEY, "end", Condition::None).await.unwrap();
    while let Some(events) = watchers.join_next().await {
        assert_delivered_once(&events.unwrap(), &outcome.acknowledged);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn interrupted_watches_resume_without_gaps_or_duplicates() {
    let cluster = Cluster::start(3, &[]).await;
    let load = Load::start(&cluster, 4);
    let mut watchers = JoinSet::new();
    for number in 0..8 {
        let clients: Vec<Client> = (0..3).map(|first| cluster.client(first)).collect();
        watchers.spawn(async move {
            let (mut all, mut watch) = (Vec::new(), watch_all());
            for attempt in number.. {
                let mut watcher = clients[attempt % 3].watch(watch.clone());
                // Read 1 to 90 events, then drop the watcher and resume from its position with the next client.
                for _ in 0..(attempt * 37) % 90 + 1 {
                    let event = next_event(&mut watcher).await;
                    if event.item.key == LAST_KEY {
                        return all;
                    }
                    all.push(event);
                }
                watch.from = watcher.position();
            }
            unreachable!("the loop returns at the last key")
        });
    }
    load.wait_for_writes(600).await;
    let outcome = load.stop().await;
    cluster.client(0).put(LAST_KEY, "end", Condition::None).await.unwrap();
    while let Some(events) = watchers.join_next().await {
        assert_delivered_once(&events.unwrap(), &outcome.acknowledged);
    }
}

/// Opens a connection that watches all keys and then never reads.
async fn open_stalled_watch(node: &Node) -> TcpStream {
    let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
    let request = "GET /watch?prefix= HTTP/1.1\r\nHost: test\r\n\r\n";
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn stalled_watcher_is_disconnected_and_others_continue() {
    let node = Node::start("node1", &[]).await;
    let client = client(vec![node.url()]);
    let mut stalled = open_stalled_watch(&node).await;
    client.put(b"k", "first", Condition::None).await.unwrap();
    let mut watcher = client.watch(watch_all());
    next_event(&mut watcher).await;
    until("both watchers to register", async || {
        (node.metric("conuredb_watchers").await? == 2.0).then_some(())
    })
    .await;
    let mut delivered = 0;
    // Fill the socket buffers, and then the watcher's queue.
    until("the stalled watcher to be disconnected", async || {
        for _ in 0..16 {
            let value = vec![b'v'; 256 * 1024];
            client.put(b"k", value, Condition::None).await.unwrap();
            next_event(&mut watcher).await;
            delivered += 1;
        }
        (node.metric("conuredb_watchers_cut_total").await? == 1.0).then_some(())
    })
    .await;
    let last = client.put(b"k", "last", Condition::None).await.unwrap();
    assert_eq!(next_event(&mut watcher).await.item.mod_revision, last.revision);

    // If the client resumes reading, the stream ends with the reason for the disconnect.
    let mut stream = Vec::new();
    let read = timeout(DEFAULT_TIMEOUT, async {
        while !stream.ends_with(b"0\r\n\r\n") {
            assert_ne!(
                stalled.read_buf(&mut stream).await.unwrap(),
                0,
                "the connection closed without an error event"
            );
        }
    });
    read.await.unwrap();
    let tail = String::from_utf8_lossy(&stream[stream.len() - 1_000..]).into_owned();
    assert!(tail.contains("event: error") && tail.contains("\"code\":\"slow_watcher\""), "{tail}");
    println!("disconnected after {delivered} values of 256 KiB");
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn thousand_watchers_receive_all_events() {
    const WATCHERS: usize = 1_000;
    let writes: u64 = conure_harness::test_size(100, 500);
    let cluster = Cluster::start(3, &[]).await;
    let follower = &cluster.nodes[cluster.follower().await];
    let reader = client(vec![follower.url()]);
    let mut watchers = JoinSet::new();
    for number in 0..WATCHERS {
        // Nested prefixes: "", "7", "73", "731".
        let name = key_for(number as u64 % writes);
        let prefix = name[..number % 4].to_owned();
        let watch = Watch { from: Some(1), ..Watch::new(Keys::Prefix(prefix.clone().into())) };
        let mut watcher = reader.watch(watch);
        watchers.spawn(async move {
            let expected = (0..writes).filter(|n| key_for(*n).starts_with(&prefix)).count();
            let mut last = 0;
            for _ in 0..expected {
                // No timeout here: all watchers are awaited together once everything is written.
                let event = watcher.next().await.unwrap().unwrap();
                assert!(
                    event.item.mod_revision > last && event.item.key.starts_with(prefix.as_bytes())
                );
                last = event.item.mod_revision;
            }
        });
    }
    until("all watchers to register", async || {
        (follower.metric("conuredb_watchers").await? >= WATCHERS as f64).then_some(())
    })
    .await;
    let start = Instant::now();
    let writer = cluster.client(0);
    for n in 0..writes {
        writer.put(key_for(n).as_bytes(), "v", Condition::None).await.unwrap();
    }
    let write_time = start.elapsed();
    timeout(DEFAULT_TIMEOUT, async {
        while let Some(result) = watchers.join_next().await {
            result.unwrap();
        }
    })
    .await
    .expect("all events are delivered before the timeout");
    assert_eq!(follower.metric("conuredb_watchers_cut_total").await, Some(0.0));
    println!(
        "{writes} writes in {write_time:?}, delivered to {WATCHERS} watchers in {:?}",
        start.elapsed()
    );
}

fn key_for(n: u64) -> String {
    format!("{:03}/{n}", n * 37 % 1_000)
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_closes_watches_immediately() {
    let mut node = Node::start("node1", &["--set=timeouts.shutdown=10m"]).await;
    let mut stream = open_stalled_watch(&node).await;
    let mut received = Vec::new();
    while !received.windows(4).any(|bytes| bytes == b"id: ") {
        stream.read_buf(&mut received).await.unwrap();
    }
    // A shutdown that waited for the watch would outlast the timeout of `terminate`.
    node.terminate().await;
    stream.read_to_end(&mut received).await.unwrap();
    let received = String::from_utf8_lossy(&received).into_owned();
    assert!(
        received.contains("event: error") && received.contains("\"code\":\"not_ready\""),
        "{received}"
    );
}
