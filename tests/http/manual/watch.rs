//! Watches.

use serde_json::{Value, json};

use crate::harness::process::until;
use crate::harness::raw_http::{Client, request};
use crate::http::manual::cases;
use crate::http::manual::fixture::{Fixture, MAX_WATCHERS, revision, without_time};

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "| `key=K`, `prefix=P`, `start=A`, `end=B` |" => watch_selects_keys_like_reads,
    "| `from_revision=N` |" => watch_starts_at_past_revision,
    "| `prev=true` |" => prev_includes_previous_value,
    "| `initial=true` |" => initial_keys_precede_the_changes,
    "A client that connects again with `Last-Event-ID: <id>`" => last_event_id_resumes_watch,
    "`limits.max_watchers` limits the watches per node" => watcher_count_is_limited,
}

async fn watch(fixture: &Fixture, query: &str, headers: &[&str]) -> Client {
    until("a free watcher slot", async || try_watch(fixture, query, headers).await).await
}

/// Starts a watch, or returns `None` at the watcher limit. Watches of earlier cases may still be open.
async fn try_watch(fixture: &Fixture, query: &str, headers: &[&str]) -> Option<Client> {
    let mut client = fixture.connect().await;
    client.send(&request("GET", &format!("/watch?{query}"), headers, None)).await;
    let reply = client.reply().await;
    if reply.status == 429 {
        reply.assert_problem(429, "overloaded");
        return None;
    }
    assert_eq!((reply.status, reply.header("content-type")), (200, Some("text/event-stream")));
    Some(client)
}

/// Returns the next event's kind and data, and its ID if a watch can resume after it.
async fn event(client: &mut Client) -> (String, Value, Option<u64>) {
    loop {
        let lines = client.next_block().await.expect("the stream should stay open");
        let field = |name: &str| lines.iter().find_map(|line| line.strip_prefix(name));
        // The first block of the stream and the heartbeats are not events: they only carry an ID to resume from.
        let Some(kind) = field("event: ") else { continue };
        let data = serde_json::from_str(field("data: ").unwrap()).unwrap();
        let revision = |id: &str| id.rsplit('.').next().unwrap().parse().unwrap();
        return (kind.to_owned(), data, field("id: ").map(revision));
    }
}

async fn watch_selects_keys_like_reads(fixture: &Fixture) {
    let first = fixture.store("watch/named/a", "1").await;
    let second = fixture.store("watch/named/b", "2").await;
    let third = revision(&fixture.delete("/kv/watch/named/a").await);
    for (query, revisions) in [
        ("key=watch/named/a", vec![first, third]),
        ("prefix=watch/named/", vec![first, second, third]),
        ("start=watch/named/b&end=watch/named/c", vec![second]),
    ] {
        let mut client = watch(fixture, &format!("{query}&from_revision={first}"), &[]).await;
        for revision in revisions {
            let (_, data, id) = event(&mut client).await;
            assert_eq!((&data["mod_revision"], id), (&json!(revision), Some(revision)), "{query}");
        }
    }
    for (query, code) in [("", "missing_key"), ("key=a&prefix=b", "bad_parameter")] {
        let problem = fixture.get(&format!("/watch?{query}")).await.assert_problem(400, code);
        let detail = problem["detail"].as_str().unwrap();
        assert!(
            detail.contains("key") && detail.contains("prefix"),
            "the error should name both parameters: {detail}"
        );
    }
}

async fn watch_starts_at_past_revision(fixture: &Fixture) {
    let first = fixture.store("watch/from", "1").await;
    let second = fixture.store("watch/from", "2").await;
    let mut client = watch(fixture, &format!("key=watch/from&from_revision={second}"), &[]).await;
    let (kind, data, _) = event(&mut client).await;
    let expected = json!({
        "key": "watch/from", "value": "2", "mod_revision": second, "create_revision": first, "version": 2
    });
    assert_eq!((kind.as_str(), without_time(data)), ("put", expected));
    let third = revision(&fixture.delete("/kv/watch/from").await);
    let (kind, data, _) = event(&mut client).await;
    assert_eq!(kind, "delete");
    assert_eq!(without_time(data), json!({ "key": "watch/from", "mod_revision": third }));
}

async fn prev_includes_previous_value(fixture: &Fixture) {
    let first = fixture.store("watch/prev", "1").await;
    fixture.store("watch/prev", "2").await;
    let query = format!("key=watch/prev&from_revision={first}&prev=true");
    let mut client = watch(fixture, &query, &[]).await;
    assert_eq!(event(&mut client).await.1["previous"], Value::Null);
    let previous = event(&mut client).await.1["previous"].clone();
    assert_eq!((&previous["value"], &previous["mod_revision"]), (&json!("1"), &json!(first)));
}

async fn last_event_id_resumes_watch(fixture: &Fixture) {
    let first = fixture.store("watch/resume", "1").await;
    fixture.store("watch/resume", "2").await;
    // `Last-Event-ID` takes precedence over `from_revision`.
    let headers = [&*format!("Last-Event-ID: {first}")];
    let mut client = watch(fixture, "key=watch/resume&from_revision=1", &headers).await;
    assert_eq!(event(&mut client).await.1["value"], "2");
    let bad = fixture.send("GET", "/watch?key=a", &["Last-Event-ID: x"], None).await;
    bad.assert_problem(400, "bad_parameter");
}

/// Checks the limit on watches. `errors::CASES` uses this check too, for the format of a 429 `overloaded` response.
pub async fn watcher_count_is_limited(fixture: &Fixture) {
    let mut watching = Vec::new();
    while watching.len() < MAX_WATCHERS {
        watching.push(watch(fixture, "prefix=", &[]).await);
    }
    fixture.get("/watch?prefix=").await.assert_problem(429, "overloaded");
}

async fn initial_keys_precede_the_changes(fixture: &Fixture) {
    let first = fixture.store("watch/initial/a", "a").await;
    fixture.store("watch/initial/b", "b").await;
    let (resumed, other_cluster) =
        (format!("Last-Event-ID: {first}"), format!("X-Conure-Cluster-Id: {:032}", 1));
    for (headers, expected) in [
        (vec![&*resumed], "b"),
        (vec![], "a b"),
        (vec!["Last-Event-ID: 0"], "reset a b"),
        (vec!["Last-Event-ID: 999999999"], "reset a b"),
        (vec![&resumed, &other_cluster], "reset a b"),
    ] {
        let open = async || {
            let mut client = try_watch(fixture, "prefix=watch/initial/&initial", &headers).await?;
            let mut seen = Vec::new();
            loop {
                let (kind, data, id) = event(&mut client).await;
                match &*kind {
                    // A resumed stream reports the limit on watchers this way.
                    "error" => return None,
                    "synced" if id > Some(first) && id == data["revision"].as_u64() => {
                        return Some((client, seen));
                    }
                    _ => seen.push(data["value"].as_str().unwrap_or(&kind).to_owned()),
                }
            }
        };
        let (mut client, seen) = until("the synced event", open).await;
        assert_eq!(seen.join(" "), expected);
        let revision = fixture.store("watch/initial/b", "b").await;
        assert_eq!(event(&mut client).await.2, Some(revision));
    }
}
