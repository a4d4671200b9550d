//! Watches: many share one stream, and each receives every change once, in order and in whole revisions.

mod etcdctl;
mod history;
mod node;
mod streams;

use conuredb::etcd::proto::*;
use futures_util::future::join_all;
use tonic::Status;

use crate::etcd::client::{BidiStream, Client, delete, get, put, revision};
use crate::etcd::server::Server;

pub type WatchStream = BidiStream<WatchRequest, WatchResponse>;

const PUT: i32 = 0;
const DELETE: i32 = 1;
const NO_ID: i64 = -1;

pub async fn try_watch(client: &mut Client, first: WatchRequest) -> Result<WatchStream, Status> {
    client.open_stream("/etcdserverpb.Watch/Watch", first).await
}

/// Opens a stream and creates a watch with ID 0.
pub async fn watch(client: &mut Client, first: WatchCreateRequest) -> WatchStream {
    let mut stream = try_watch(client, create(first)).await.unwrap();
    let created = stream.next().await;
    assert!(created.created && !created.canceled && created.events.is_empty(), "{created:?}");
    assert_eq!(created.watch_id, 0);
    stream
}

pub fn create(request: WatchCreateRequest) -> WatchRequest {
    WatchRequest { create_request: Some(request), ..WatchRequest::default() }
}

fn cancel(watch_id: i64) -> WatchRequest {
    let cancel_request = Some(WatchCancelRequest { watch_id });
    WatchRequest { cancel_request, ..WatchRequest::default() }
}

fn progress_request() -> WatchRequest {
    WatchRequest { progress_request: Some(WatchProgressRequest {}), ..WatchRequest::default() }
}

pub fn key_watch(key: &str) -> WatchCreateRequest {
    WatchCreateRequest { key: key.to_owned().into(), ..WatchCreateRequest::default() }
}

/// Returns a request to watch all keys with `prefix`, whose last byte must not be 0xff.
pub fn prefix_watch(prefix: &str) -> WatchCreateRequest {
    let mut end = prefix.as_bytes().to_vec();
    *end.last_mut().unwrap() += 1;
    WatchCreateRequest { range_end: end.into(), ..key_watch(prefix) }
}

fn summarize(event: &Event) -> (i32, String, i64) {
    let kv = event.kv.as_ref().unwrap();
    (event.r#type, String::from_utf8_lossy(&kv.key).into_owned(), kv.mod_revision)
}

/// Returns the next `count` events, and asserts that all responses belong to `watch_id`.
async fn next_events(stream: &mut WatchStream, watch_id: i64, count: usize) -> Vec<Event> {
    let mut events = Vec::new();
    while events.len() < count {
        let reply = stream.next().await;
        assert!(!reply.created && !reply.canceled && reply.watch_id == watch_id, "{reply:?}");
        let last = reply.events.last().and_then(|event| event.kv.as_ref()).unwrap();
        assert!(
            revision(&reply.header) >= last.mod_revision,
            "the header revision must cover all events"
        );
        events.extend(reply.events);
    }
    assert_eq!(events.len(), count);
    events
}

#[tokio::test]
async fn watch_delivers_later_writes_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.put(put("w/a", "before")).await;
    let mut stream = watch(&mut client, prefix_watch("w/")).await;
    let created = client.put(put("w/b", "1")).await;
    client.put(put("x", "another")).await;
    let changed = client.put(put("w/b", "2")).await;
    let deleted = client.delete(delete("w/a")).await;
    let [created, changed, deleted] =
        [&created.header, &changed.header, &deleted.header].map(revision);

    let received = next_events(&mut stream, 0, 3).await;
    let kv_b = |version, value: &'static str, mod_revision| KeyValue {
        key: "w/b".into(),
        create_revision: created,
        mod_revision,
        version,
        value: value.into(),
        lease: 0,
    };
    let tombstone = KeyValue { key: "w/a".into(), mod_revision: deleted, ..KeyValue::default() };
    let event = |r#type, kv| Event { r#type, kv: Some(kv), prev_kv: None };
    let expected = [
        event(PUT, kv_b(1, "1", created)),
        event(PUT, kv_b(2, "2", changed)),
        event(DELETE, tombstone),
    ];
    assert_eq!(received, expected);
}

#[tokio::test]
async fn watch_starts_at_any_revision_with_prev_kv_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let first = revision(&client.put(put("p/a", "1")).await.header);
    client.put(put("p/a", "2")).await;
    client.delete(delete("p/a")).await;
    let historical =
        WatchCreateRequest { start_revision: first, prev_kv: true, ..key_watch("p/a") };
    let mut stream = watch(&mut client, historical).await;
    let last = revision(&client.put(put("p/a", "3")).await.header);
    let received = next_events(&mut stream, 0, 4).await;
    let previous = |event: &Event| event.prev_kv.as_ref().map(|kv| (kv.version, kv.value.clone()));
    let previous: Vec<_> = received.iter().map(previous).collect();
    assert_eq!(previous, [None, Some((1, "1".into())), Some((2, "2".into())), None]);

    // A watch of a future revision waits for it.
    let future = WatchCreateRequest { start_revision: last + 3, ..key_watch("p/a") };
    let mut stream = watch(&mut client, future).await;
    for _ in 0..4 {
        client.put(put("p/a", "4")).await;
    }
    let received = next_events(&mut stream, 0, 2).await;
    let revisions: Vec<_> = received.iter().map(|event| summarize(event).2).collect();
    assert_eq!(revisions, [last + 3, last + 4]);
}

#[tokio::test]
async fn stream_creates_and_cancels_many_watches_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut stream = watch(&mut client, key_watch("i/a")).await;
    let with_id = |watch_id, key| create(WatchCreateRequest { watch_id, ..key_watch(key) });
    for (request, id) in [
        (with_id(0, "i/a"), 1),
        (with_id(3, "i/b"), 3),
        (with_id(0, "i/c"), 2),
        (with_id(0, "i/d"), 4),
    ] {
        stream.send(request);
        let created = stream.next().await;
        assert_eq!((created.watch_id, created.created, created.canceled), (id, true, false));
    }

    // Refusals arrive in request order, and the other watches continue.
    let duplicate = "mvcc: duplicate watch ID provided on the WatchStream";
    let empty = WatchCreateRequest { range_end: "i/a".into(), ..key_watch("i/b") };
    stream.send(with_id(3, "i/e"));
    stream.send(create(empty));
    for reason in [duplicate, "mvcc: watcher range is empty"] {
        let refused = stream.next().await;
        let WatchResponse { watch_id, created, canceled, cancel_reason, .. } = refused;
        assert_eq!((watch_id, created, canceled, &*cancel_reason), (NO_ID, true, true, reason));
    }

    // Canceling an unknown ID gets no response. A canceled watch receives no further events.
    client.put(put("i/b", "1")).await;
    assert_eq!(summarize(&next_events(&mut stream, 3, 1).await[0]).1, "i/b");
    stream.send(cancel(99));
    stream.send(cancel(3));
    let canceled = stream.next().await;
    assert_eq!((canceled.watch_id, canceled.canceled, canceled.created), (3, true, false));
    client.put(put("i/b", "2")).await;
    client.put(put("i/c", "1")).await;
    assert_eq!(summarize(&next_events(&mut stream, 2, 1).await[0]).1, "i/c");
    stream.send(with_id(3, "i/b"));
    assert!(stream.next().await.created, "a canceled ID can be reused");
}

#[tokio::test]
async fn filters_omit_event_types_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let no_put = WatchCreateRequest { filters: vec![0], ..key_watch("f") };
    let mut stream = watch(&mut client, no_put).await;
    stream.send(create(WatchCreateRequest { filters: vec![1], ..key_watch("f") }));
    assert!(stream.next().await.created);
    client.put(put("f", "1")).await;
    assert_eq!(summarize(&next_events(&mut stream, 1, 1).await[0]).0, PUT);
    client.delete(delete("f")).await;
    assert_eq!(summarize(&next_events(&mut stream, 0, 1).await[0]).0, DELETE);
}

/// Uses more keys than fit in one of the node's event batches.
#[tokio::test]
async fn revision_arrives_in_one_response_as_etcd() {
    const KEYS: usize = 2_000;
    let server = Server::start().await;
    let client = server.client().await;
    join_all(
        (0..KEYS).map(|n| {
            let mut client = client.clone();
            async move {
                client.put(PutRequest { key: format!("m/{n:04}").into(), ..put("", "v") }).await
            }
        }),
    )
    .await;
    let mut client = client;
    let mut live = watch(&mut client, prefix_watch("m/")).await;
    let range = prefix_watch("m/");
    let all = DeleteRangeRequest { range_end: range.range_end.clone(), ..delete("m/") };
    let deleted = client.delete(all).await;
    assert_eq!(deleted.deleted, KEYS as i64);
    let start_revision = revision(&deleted.header);
    let mut history = watch(&mut client, WatchCreateRequest { start_revision, ..range }).await;
    for stream in [&mut live, &mut history] {
        let reply = stream.next().await;
        assert_eq!(reply.events.len(), KEYS);
        assert!(reply.events.is_sorted_by_key(summarize), "events must be sorted by key");
    }
}

#[tokio::test]
async fn large_response_is_fragmented_on_request_as_etcd() {
    const VALUE_BYTES: usize = 700_000;
    let server = Server::start().await;
    let mut client = server.client().await;
    for key in ["g/1", "g/2", "g/3", "g/4", "g/5", "g/6", "g/7"] {
        client.put(PutRequest { value: vec![7; VALUE_BYTES].into(), ..put(key, "") }).await;
    }
    let range = prefix_watch("g/");
    let fragment = WatchCreateRequest { prev_kv: true, fragment: true, ..range.clone() };
    let mut stream = watch(&mut client, fragment).await;
    let all = DeleteRangeRequest { range_end: range.range_end, ..delete("g/") };
    let deleted = revision(&client.delete(all).await.header);
    let mut keys = Vec::new();
    loop {
        let response = stream.next().await;
        assert!(prost::Message::encoded_len(&response) < 2 << 20);
        keys.extend(response.events.iter().map(|event| summarize(event).1));
        if !response.fragment {
            assert!(revision(&response.header) >= deleted);
            break;
        }
    }
    assert_eq!(keys, ["g/1", "g/2", "g/3", "g/4", "g/5", "g/6", "g/7"]);
}

#[tokio::test]
async fn progress_is_reported_on_request_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut stream = watch(&mut client, key_watch("quiet")).await;
    let written = revision(&client.put(put("loud", "1")).await.header);
    stream.send(progress_request());
    let progress = stream.next().await;
    assert!(revision(&progress.header) >= written);
    assert_eq!((progress.watch_id, progress.events), (NO_ID, Vec::new()));
    assert!(!progress.created && !progress.canceled);
}

#[tokio::test]
async fn watch_continues_after_half_close_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut stream = watch(&mut client, key_watch("h")).await;
    stream.half_close();
    for value in ["1", "2"] {
        client.put(put("h", value)).await;
        let received = next_events(&mut stream, 0, 1).await;
        assert_eq!(received[0].kv, client.get("h").await);
    }
}

#[tokio::test]
async fn empty_key_watches_from_first_key_as_etcd() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let everything = WatchCreateRequest { range_end: "\0".into(), ..key_watch("") };
    let mut stream = watch(&mut client, everything).await;
    client.put(put("any", "1")).await;
    assert_eq!(summarize(&next_events(&mut stream, 0, 1).await[0]).1, "any");
}
