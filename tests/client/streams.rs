//! Watch and range streams.

use conuredb::client::{ClientError, EventKind, Keys, Scan, Watch};
use serde_json::json;

use super::{client, client_with};
use crate::harness::scripted::{Response, Server};

/// Formats a server-sent event. Only the last event of a revision has an `id`.
fn event(key: &str, revision: u64, id: &str) -> String {
    let data = json!({ "key": key, "value": "v", "mod_revision": revision, "create_revision": 1, "version": 1 });
    format!("event: put\ndata: {data}\n{id}\n")
}

/// Runs a watch whose successive connections receive `streams`. Returns its results and the requests it sent.
async fn run_watch(streams: Vec<String>) -> (Vec<Result<String, ClientError>>, Vec<String>) {
    let mut responses = streams.into_iter();
    let server = Server::start(move |request| match request.target.as_str() {
        "/raft/config" => Response::json(json!({})),
        _ => match responses.next() {
            Some(stream) => Response::ok(stream),
            None => Response::problem(410, "revision_trimmed", "no"),
        },
    })
    .await;
    let mut watcher = client(&[&server.url]).watch(Watch::new(Keys::Prefix("a b".into())));
    let mut results = Vec::new();
    while let Some(event) = watcher.next().await {
        results.push(event.map(|event| {
            assert_eq!(event.kind, EventKind::Put);
            format!("{}@{}", event.item.key.escape_ascii(), event.item.mod_revision)
        }));
    }
    (results, server.requests().into_iter().map(|request| request.target).collect())
}

#[tokio::test]
async fn watch_resumes_after_disconnect_within_a_revision() {
    let preamble = |id| format!("retry: 1\nid: {id}\n\n");
    let (results, targets) = run_watch(vec![
        preamble(4) + &event("a", 5, "id: 5\n") + &event("b", 6, "") + &event("c", 6, ""),
        // The server repeats revision 6 from its start, and the connection is interrupted again.
        preamble(5) + &event("b", 6, ""),
        preamble(5) + &event("b", 6, "") + &event("c", 6, "") + &event("d", 6, "id: 6\n"),
        // Only a heartbeat and half an event.
        preamble(6) + ": heartbeat\nid: 9\n\n" + &event("e", 10, "id: 10\n")[..20],
        preamble(9) + &event("e", 10, "id: 10\n"),
    ])
    .await;
    let (last, events) = results.split_last().unwrap();
    let events: Vec<&str> = events.iter().map(|event| &event.as_ref().unwrap()[..]).collect();
    assert_eq!(events, ["a@5", "b@6", "c@6", "d@6", "e@10"]);
    assert!(last.as_ref().is_err_and(|error| error.is_code("revision_trimmed")));
    let target_with = |suffix: &str| format!("/watch?prefix=a%20b{suffix}");
    assert_eq!(
        targets,
        [
            "",
            "&from_revision=6",
            "&from_revision=6",
            "&from_revision=7",
            "&from_revision=10",
            "&from_revision=11"
        ]
        .map(target_with)
    );
}

#[tokio::test]
async fn watch_resumes_only_after_retryable_errors() {
    let error = |code: &str, retryable: bool| {
        let problem =
            json!({ "code": code, "retryable": retryable, "applied": "no", "detail": "d" });
        format!("event: error\ndata: {problem}\n\n")
    };
    let (results, _) = run_watch(vec![
        event("a", 5, "id: 5\n") + &error("slow_watcher", true),
        event("b", 6, "id: 6\n") + &error("storage_failed", false),
    ])
    .await;
    assert_eq!(results.len(), 3);
    assert!(results[2].as_ref().is_err_and(|error| error.is_code("storage_failed")), "{results:?}");
}

#[tokio::test]
async fn started_watch_delivers_next_write() {
    let server =
        Server::start(|_| Response::ok("id: 4\n\n".to_owned() + &event("a", 5, "id: 5\n"))).await;
    let mut watcher = client(&[&server.url]).watch(Watch::new(Keys::One("a".into())));
    assert!(server.requests().is_empty() && watcher.position().is_none());
    watcher.begin().await.expect("the watch should start");
    assert_eq!(watcher.position(), Some(5));
    watcher.begin().await.expect("starting twice should succeed");
    assert_eq!(server.requests().len(), 1);
    let event = watcher.next().await.expect("the watch should stay open").unwrap();
    assert_eq!(event.item.mod_revision, 5);
}

#[tokio::test]
async fn streams_accept_a_value_that_escaping_expands_beyond_the_size_limit() {
    const VALUE_BYTES: usize = 500_000;
    let record = json!({
        "key": "k", "value": "\0".repeat(VALUE_BYTES), "mod_revision": 5, "create_revision": 5, "version": 1
    })
    .to_string();
    let server = Server::start(move |request| match request.target.as_str() {
        "/raft/config" => Response::json(json!({})),
        target if target.starts_with("/watch") => {
            Response::ok(format!("event: put\ndata: {record}\nid: 5\n\n"))
        }
        _ => Response::ok(format!("{record}\n")).with_header("x-conure-revision", 5),
    })
    .await;
    let client = client_with(&[&server.url], |options| options.max_reply_bytes = 512 << 10);
    let item = client.stream(Scan::default()).next().await.unwrap().expect("a record");
    let event = client.watch(Watch::new(Keys::One("k".into()))).next().await.unwrap().unwrap();
    for item in [item, event.item] {
        assert_eq!(item.value.map(|value| value.len()), Some(VALUE_BYTES));
    }
}
