//! `GET /watch`: parameters, the wire format of events, and stream termination.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use conure_base::config::Limits;
use conure_node::actors::messages::{Batch, Change, ChangeKind, Event, RequestError, Watch};
use conuredb::http::HttpOptions;
use conuredb::types::{Key, KeyRange, Record, Revision};
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;
use tokio::time::{sleep, timeout};

use crate::harness::fake::BatchSender;
use crate::http::contract::server::{Client, Server, request};

const TEST_TIMEOUT: Duration = Duration::from_mins(1);

fn record(revision: Revision, value: &[u8]) -> Record {
    Record {
        create_revision: 2,
        mod_revision: revision,
        version: 2,
        value: Bytes::copy_from_slice(value),
        ..Record::default()
    }
}

fn event(revision: Revision, key: &[u8], value: Option<&[u8]>, before: Option<&[u8]>) -> Event {
    let key = Key::new(key.to_vec()).unwrap();
    let kind = if value.is_some() { ChangeKind::Put } else { ChangeKind::Delete };
    let record_of = |value: &[u8]| record(revision, value);
    let (record, previous) = (value.map(record_of), before.map(|value| record(2, value)));
    Event::new(Change { revision, kind, key, record, previous, authorship: Default::default() })
}

fn batch(events: Vec<Event>, complete_revision: Revision, with_previous: bool) -> Arc<Batch> {
    Arc::new(Batch::new(
        events.into_iter().map(Arc::new).collect(),
        complete_revision,
        with_previous,
        false,
    ))
}

impl Server {
    /// Opens a stream, and reads its headers and its first block.
    async fn watch(&self, target: &str, headers: &[&str]) -> (Client, Vec<String>) {
        let mut client = self.connect().await;
        client.send(&request("GET", target, headers, None)).await;
        let reply = client.reply().await;
        assert_eq!(reply.status, 200, "{reply:?}");
        assert_eq!(reply.header("content-type"), Some("text/event-stream"));
        assert_eq!(reply.header("cache-control"), Some("private, no-cache"));
        assert_eq!(reply.header("x-conure-served-by"), Some("node1"));
        let first = client.next_block().await.unwrap();
        (client, first)
    }

    fn last_watch(&self) -> (Watch, BatchSender) {
        self.fake.watches.lock().unwrap().last().unwrap().clone()
    }
}

fn data(block: &[String]) -> Value {
    let line = block.iter().find_map(|line| line.strip_prefix("data: "));
    serde_json::from_str(line.expect("the event should have a data line")).expect("JSON")
}

#[actix_web::test]
async fn events_carry_resumable_ids() {
    let server = Server::start();
    server.put("/kv/a", b"1").await;
    let (mut client, first) = server.watch("/watch?prefix=a", &[]).await;
    assert_eq!(first, ["retry: 1000", "id: 2"]);
    let (_, sender) = server.last_watch();
    let events = vec![
        event(3, b"a", Some(b"two\nlines"), None),
        event(4, b"a\xff", Some(b"\x00\xff"), None),
        event(4, b"ab", None, None),
    ];
    sender.send(Ok(batch(events, 4, false))).unwrap();
    let block = client.next_block().await.unwrap();
    assert_eq!((&block[0][..], &block[2][..]), ("event: put", "id: 3"));
    assert_eq!(
        data(&block),
        json!({ "key": "a", "value": "two\nlines", "mod_revision": 3, "create_revision": 2, "version": 2 })
    );
    let block = client.next_block().await.unwrap();
    assert_eq!(block.len(), 2, "revision 4 is incomplete, so it must have no ID: {block:?}");
    assert_eq!(
        (&data(&block)["key_base64"], &data(&block)["value_base64"]),
        (&json!("Yf8="), &json!("AP8="))
    );
    let block = client.next_block().await.unwrap();
    assert_eq!((&block[0][..], &block[2][..]), ("event: delete", "id: 4"));
    assert_eq!(data(&block), json!({ "key": "ab", "mod_revision": 4 }));

    sender.send(Ok(batch(Vec::new(), 9, false))).unwrap();
    assert_eq!(client.next_block().await.unwrap(), [": heartbeat", "id: 9"]);
    // A revision that is split over two batches gets its ID with the second batch.
    sender.send(Ok(batch(vec![event(10, b"a", Some(b""), None)], 9, false))).unwrap();
    assert_eq!(client.next_block().await.unwrap().len(), 2);
    sender.send(Ok(batch(vec![event(10, b"b", Some(b""), None)], 10, false))).unwrap();
    assert_eq!(client.next_block().await.unwrap()[2], "id: 10");
}

#[actix_web::test]
async fn half_close_cancels_watch() {
    let server = Server::start();
    let (mut client, _) = server.watch("/watch?prefix=a", &[]).await;
    let (_, sender) = server.last_watch();
    client.stream.shutdown().await.unwrap();
    timeout(TEST_TIMEOUT, sender.closed())
        .await
        .expect("the watch is dropped before any event is sent");
    assert!(client.is_closed().await);
}

#[actix_web::test]
async fn previous_value_is_sent_on_request() {
    let server = Server::start();
    let (mut client, _) = server.watch("/watch?key=a&prev=true", &[]).await;
    let (watch, sender) = server.last_watch();
    assert!(watch.previous);
    let events = vec![event(3, b"a", Some(b"new"), Some(b"old")), event(4, b"a", Some(b"x"), None)];
    sender.send(Ok(batch(events, 4, true))).unwrap();
    let payload = data(&client.next_block().await.unwrap());
    let old = json!({ "value": "old", "mod_revision": 2, "create_revision": 2, "version": 2 });
    assert_eq!((&payload["value"], &payload["previous"]), (&json!("new"), &old));
    assert_eq!(data(&client.next_block().await.unwrap())["previous"], Value::Null);
}

#[actix_web::test]
async fn watch_parameters_reach_node() {
    let server = Server::start();
    server.fake.status.lock().unwrap().revision = 41;
    let range = |start: &[u8], end: &[u8]| KeyRange {
        start: Bytes::copy_from_slice(start),
        end: Some(Bytes::copy_from_slice(end)),
    };
    let cases: [(&str, &[&str], KeyRange, Option<Revision>); 8] = [
        ("/watch?key=a%00b", &[], range(b"a\0b", b"a\0b\0"), None),
        ("/watch?prefix=a", &[], range(b"a", b"b"), None),
        ("/watch?prefix=", &[], KeyRange::default(), None),
        ("/watch?start=b&end=d&from_revision=7", &[], range(b"b", b"d"), Some(7)),
        ("/watch?prefix=a&start=ab", &[], range(b"ab", b"b"), None),
        ("/watch?prefix=a", &["Last-Event-ID: 41"], range(b"a", b"b"), Some(42)),
        // A browser that reconnects repeats the original URL.
        ("/watch?prefix=a&from_revision=7", &["Last-Event-ID: 41"], range(b"a", b"b"), Some(42)),
        ("/watch?prefix=a", &["Last-Event-ID:"], range(b"a", b"b"), None),
    ];
    for (target, headers, expected, from) in cases {
        let (_client, first) = server.watch(target, headers).await;
        let (watch, _) = server.last_watch();
        assert_eq!((watch.range, watch.from, watch.previous), (expected, from, false), "{target}");
        assert_eq!(first[1], format!("id: {}", from.map_or(1, |from| from - 1)));
    }
}

#[actix_web::test]
async fn invalid_watch_is_refused_before_streaming() {
    let server = Server::start();
    for (target, code) in [
        ("/watch", "missing_key"),
        ("/watch?key=", "missing_key"),
        ("/watch?key=a&prefix=b", "bad_parameter"),
        ("/watch?start=b&end=a", "bad_parameter"),
        ("/watch?key=a&from_revision=0", "bad_parameter"),
        ("/watch?key=a&from_revision=x", "bad_parameter"),
        ("/watch?key=a&prev=maybe", "bad_parameter"),
        ("/watch?key=a&stale=true", "bad_parameter"),
    ] {
        server.get(target).await.assert_problem(400, code);
    }
    for last in ["x", "-1", "18446744073709551615"] {
        let header = format!("Last-Event-ID: {last}");
        let reply = server.request("GET", "/watch?key=a", &[&header], None).await;
        reply.assert_problem(400, "bad_parameter");
    }
    let refused = server.call("POST", "/watch?key=a").await;
    refused.assert_problem(405, "method_not_allowed");
    server.fake.fail_with(RequestError::RevisionTrimmed { oldest: 8, revision: 12 });
    let problem =
        server.get("/watch?key=a&from_revision=3").await.assert_problem(410, "revision_trimmed");
    assert_eq!((&problem["oldest_revision"], &problem["revision"]), (&json!(8), &json!(12)));
    let reply = server.call("HEAD", "/watch?key=a").await;
    assert_eq!((reply.status, reply.header("content-type")), (200, Some("text/event-stream")));
    assert_eq!(server.fake.watches.lock().unwrap().len(), 0);
}

#[actix_web::test]
async fn failed_stream_reports_reason_and_resume_revision() {
    let server = Server::start();
    for (reason, code, retryable) in [
        (RequestError::SlowWatcher, "slow_watcher", true),
        (RequestError::NotReady { reason: "closing".into() }, "not_ready", true),
        (RequestError::RevisionTrimmed { oldest: 90, revision: 99 }, "revision_trimmed", false),
        (RequestError::Storage { detail: "page 7".into() }, "storage_failed", false),
    ] {
        let (mut client, _) = server.watch("/watch?prefix=", &[]).await;
        let (_, sender) = server.last_watch();
        sender.send(Ok(batch(vec![event(5, b"a", Some(b"1"), None)], 5, false))).unwrap();
        sender.send(Err(reason)).unwrap();
        assert_eq!(client.next_block().await.unwrap()[2], "id: 5");
        let block = client.next_block().await.unwrap();
        assert_eq!(block[0], "event: error");
        let problem = data(&block);
        assert_eq!((&problem["code"], &problem["retryable"]), (&json!(code), &json!(retryable)));
        assert_eq!(problem["resume_from"], 6);
        assert_eq!(client.next_block().await, None, "the stream ends");
    }
}

#[actix_web::test]
async fn watch_limit_is_separate_from_read_limit() {
    let options = HttpOptions {
        limits: Limits { max_watchers: 2, max_inflight_reads: 1, ..Limits::default() },
        ..HttpOptions::default()
    };
    let server = Server::with_options(options);
    let first = server.watch("/watch?prefix=", &[]).await;
    let _second = server.watch("/watch?prefix=", &[]).await;
    server.get("/watch?prefix=").await.assert_problem(429, "overloaded");
    assert_eq!(server.put("/kv/a", b"1").await.status, 200);
    assert_eq!(server.get("/kv/a").await.status, 200);
    let (_, sender) = server.fake.watches.lock().unwrap()[0].clone();
    drop(first);
    // Send heartbeats, so that the server detects the closed connection at the latest when it writes to it.
    let wait = async {
        while server.get("/watch?prefix=nobody").await.status == 429 {
            let _ = sender.send(Ok(batch(Vec::new(), 1, false)));
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(TEST_TIMEOUT, wait).await.expect("the permit is released");
}

#[actix_web::test]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), ignore = "needs Linux")]
async fn stalled_client_is_disconnected_and_releases_permit() {
    let options = HttpOptions {
        limits: Limits { max_watchers: 1, ..Limits::default() },
        stall_timeout: Duration::from_secs(1),
        ..HttpOptions::default()
    };
    let server = Server::with_options(options);
    let stalled = server.watch("/watch?prefix=", &[]).await;
    let (_, sender) = server.last_watch();
    // More than the socket buffers of both ends hold.
    for revision in 1..=64 {
        let value = vec![b'v'; 1 << 20];
        sender
            .send(Ok(batch(vec![event(revision, b"a", Some(&value), None)], revision, false)))
            .unwrap();
    }
    let wait = async {
        while !sender.is_closed() {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(TEST_TIMEOUT, wait).await.expect("the connection is closed");
    let _next = server.watch("/watch?prefix=", &[]).await;
    drop(stalled);
}

#[actix_web::test]
async fn unshared_batches_count_against_byte_budget() {
    let options = HttpOptions { max_body_bytes_in_flight: 1 << 20, ..HttpOptions::default() };
    let server = Server::with_options(options);
    let (mut client, _) = server.watch("/watch?prefix=", &[]).await;
    let (_, sender) = server.last_watch();
    let unshared_batch = |revision, len| {
        let large = event(revision, b"a", Some(&vec![b'v'; len]), None);
        // The last argument marks the batch as read for a single watcher, outside the node's shared memory budget.
        Arc::new(Batch::new(vec![Arc::new(large)], revision, false, true))
    };
    sender.send(Ok(unshared_batch(1, 100_000))).unwrap();
    sender.send(Ok(unshared_batch(2, 2 << 20))).unwrap();
    assert_eq!(client.next_block().await.unwrap()[2], "id: 1");
    let problem = data(&client.next_block().await.unwrap());
    assert_eq!((&problem["code"], &problem["resume_from"]), (&json!("overloaded"), &json!(2)));
    assert_eq!(client.next_block().await, None);
    assert_eq!(server.metrics.http_body_bytes.get(), 0);
}
