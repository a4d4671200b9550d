//! Tests of the client library against scripted servers, covering every failure that the client must tolerate.

mod backup;
mod outcomes;
mod silence;
mod streams;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::harness::scripted::{Request, Response, Server, dead_url, store};
use conure_harness::{too_slow_if, with_growing_timeout, within};
use conuredb::client::{Applied, Client, ClientError, ClientOptions, Join, ReadOptions, Scan};
use conuredb::types::{AskedBy, Condition};
use serde_json::json;

/// Returns a client with a fixed seed. All such clients generate the same idempotency keys, which is harmless because
/// tests share no servers.
fn client(servers: &[&str]) -> Client {
    client_with(servers, |_| {})
}

fn client_with(servers: &[&str], change: impl FnOnce(&mut ClientOptions)) -> Client {
    let mut options = ClientOptions::new(7);
    options.timeout = Duration::from_secs(30);
    change(&mut options);
    Client::new(servers.iter().map(|server| server.to_string()).collect(), options).unwrap()
}

/// Returns a script that sends `responses` in order, and then behaves like `store`.
fn respond_first(responses: Vec<Response>) -> impl FnMut(&Request) -> Response + Send + 'static {
    let (mut responses, mut store) = (responses.into_iter(), store(100));
    move |request| match request.target.as_str() {
        "/raft/config" => store(request),
        _ => responses.next().unwrap_or_else(|| store(request)),
    }
}

/// Returns a script that always responds with `response`.
fn always(response: Response) -> impl FnMut(&Request) -> Response + Send + 'static {
    move |_| response.clone()
}

fn idempotency_keys(requests: &[Request]) -> Vec<String> {
    let key = |request: &Request| request.header("idempotency-key").unwrap_or("none").to_owned();
    requests.iter().map(key).collect()
}

#[tokio::test]
async fn arbitrary_bytes_round_trip() {
    let server = Server::start(store(100)).await;
    let client = client(&[&server.url]);
    let all: Vec<u8> = (0..=255).collect();
    for key in [&b"plain"[..], b"a/b?c&d=e f+g%2f", b"..", b"\xff\x00", &all] {
        let written = client.put(key, all.clone(), Condition::None).await.unwrap();
        let value = client.get(key, ReadOptions::default()).await.unwrap().unwrap();
        assert_eq!((value.bytes, value.mod_revision), (all.clone().into(), written.revision));
        let item = client.get_item(key, ReadOptions::default()).await.unwrap().unwrap();
        assert_eq!((&item.key[..], item.value), (key, Some(all.clone().into())));
    }
    client.put(b"empty", "", Condition::None).await.unwrap();
    assert_eq!(server.requests().last().unwrap().header("content-length"), Some("0"));
    assert_eq!(client.get(b"empty", ReadOptions::default()).await.unwrap().unwrap().bytes.len(), 0);
    assert_eq!(client.get(b"none", ReadOptions::default()).await.unwrap(), None);
    assert!(client.delete(b"plain", Condition::None).await.unwrap().existed);
    assert!(!client.delete(b"plain", Condition::None).await.unwrap().existed);
    assert_eq!(client.delete_prefix(b"a/").await.unwrap().deleted, 1);
}

#[tokio::test]
async fn conditions_and_read_options_are_sent() {
    let server = Server::start(store(100)).await;
    let client = client(&[&server.url]);
    let written = client.put(b"k", "1", Condition::Absent).await.unwrap();
    let refused = client.put(b"k", "2", Condition::Absent).await.unwrap_err();
    assert!(refused.is_code("condition_failed"), "{refused}");
    client.put(b"k", "2", Condition::ModRevision(written.revision)).await.unwrap();
    let refused = client.delete(b"k", Condition::ModRevision(written.revision)).await.unwrap_err();
    assert!(refused.is_code("condition_failed"), "{refused}");
    let read =
        ReadOptions { max_stale: Some(Duration::from_millis(500)), ..ReadOptions::default() };
    client.get(b"k", read).await.unwrap();
    assert_eq!(server.requests().last().unwrap().target, "/kv?key=k&stale=true&max_stale=500ms");
}

#[tokio::test]
async fn pages_follow_the_cursor() {
    let server = Server::start(store(2)).await;
    let client = client(&[&server.url]);
    for key in [&b"a"[..], b"b\xff", b"c", b"d", b"e"] {
        client.put(key, key.to_vec(), Condition::None).await.unwrap();
    }
    let mut scan =
        Scan { start: Some("b".into()), end: Some("e".into()), reverse: true, ..Scan::default() };
    let mut keys = Vec::new();
    loop {
        let page = client.scan(&scan).await.unwrap();
        keys.extend(page.items.into_iter().map(|item| item.key.to_vec()));
        match page.next {
            Some(next) => scan.cursor = Some(next),
            None => break,
        }
    }
    assert_eq!(keys, [&b"d"[..], b"c", b"b\xff"]);
}

#[tokio::test]
async fn retry_reuses_idempotency_key_and_next_write_does_not() {
    let failures = vec![
        Response::Disconnect,
        Response::problem(504, "timeout", "unknown"),
        Response::problem(503, "no_leader", "no"),
        Response::problem(429, "overloaded", "no"),
        Response::Reply { status: 502, headers: Vec::new(), body: b"<html>".to_vec() },
    ];
    let server = Server::start(respond_first(failures)).await;
    let client = client(&[&server.url]);
    client.put(b"k", "v", Condition::None).await.unwrap();
    client.put(b"k", "w", Condition::None).await.unwrap();
    let keys = idempotency_keys(&server.requests());
    let (first_key, second_key) = (format!("{:032x}-1:1", 7), format!("{:032x}-1:2", 7));
    assert_eq!(keys[..6], vec![first_key; 6]);
    assert_eq!(keys[6..], [second_key]);
    assert!(server.requests().iter().take(6).all(|request| request.body == b"v"));
}

#[tokio::test]
async fn parallel_writes_use_distinct_idempotency_keys() {
    let server = Server::start(store(100)).await;
    let client = client(&[&server.url]);
    let writes = (0..8u8).map(|n| {
        let client = client.clone();
        tokio::spawn(async move { client.put(&[n + 1], "v", Condition::None).await.map(|_| ()) })
    });
    for write in writes.collect::<Vec<_>>() {
        write.await.unwrap().unwrap();
    }
    let keys = idempotency_keys(&server.requests());
    assert_eq!(keys.iter().collect::<BTreeSet<_>>().len(), 8, "{keys:?}");
}

#[tokio::test]
async fn client_fails_over_from_dead_server_and_keeps_live_one() {
    let (dead, live) = (dead_url().await, Server::start(store(100)).await);
    let client = client(&[&dead, &live.url]);
    // "No such key" counts as a successful response from the server.
    assert_eq!(client.get(b"k", ReadOptions::default()).await.unwrap(), None);
    assert_eq!(client.current_server(), live.url);
    assert_eq!(client.servers(), [dead, live.url.clone()]);
}

#[tokio::test]
async fn client_fails_over_after_attempt_timeout() {
    with_growing_timeout(Duration::from_millis(500), async |timeout| {
        let unresponsive = Server::start(always(Response::Hang)).await;
        let live = Server::start(store(100)).await;
        let client = client_with(&[&unresponsive.url, &live.url], |options| {
            options.attempt_timeout = timeout;
        });
        client.put(b"k", "v", Condition::None).await.unwrap();
        too_slow_if(unresponsive.requests().len() != live.requests().len(), "a request")?;
        assert_eq!(idempotency_keys(&unresponsive.requests()), idempotency_keys(&live.requests()));
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn discovered_members_serve_after_seed_stops() {
    let live = Server::start(store(100)).await;
    let members = json!({ "leader": "", "servers": [{ "id": "node2", "http_address": live.url }] });
    let seed = Server::start(always(Response::json(members))).await;
    let client = client(&[&seed.url]);
    client.status().await.unwrap();
    // The member list is fetched in the background.
    while client.servers().len() < 2 {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    seed.stop().await;
    client.put(b"k", "v", Condition::None).await.unwrap();
    assert_eq!(client.current_server(), live.url);
}

#[tokio::test]
async fn redirect_preserves_method_body_and_idempotency_key() {
    let leader = Server::start(store(100)).await;
    let leader_url = leader.url.clone();
    let follower = Server::start(move |request: &Request| {
        let location = format!("{leader_url}{}", request.target);
        Response::problem(307, "not_leader", "no").with_header("Location", location)
    })
    .await;
    let client = client(&[&follower.url]);
    client.put(b"k ", "v", Condition::None).await.unwrap();
    let (redirected, served) = (follower.requests(), leader.requests());
    assert_eq!(served[0].method, "PUT");
    assert_eq!(served[0].body, b"v");
    assert_eq!(served[0].target, redirected[0].target);
    assert_eq!(idempotency_keys(&served), idempotency_keys(&redirected));
}

#[tokio::test]
async fn redirect_loop_terminates() {
    with_growing_timeout(Duration::from_millis(200), async |timeout| {
        let server = Server::start(|request: &Request| {
            let host = request.header("host").unwrap();
            Response::problem(307, "not_leader", "no")
                .with_header("Location", format!("http://{host}{}", request.target))
        })
        .await;
        let client = client_with(&[&server.url], |options| options.timeout = timeout);
        let error = within(timeout, "the last attempt", client.put(b"k", "v", Condition::None))
            .await?
            .unwrap_err();
        assert!(error.is_code("not_leader"), "{error}");
        assert_eq!(error.applied(), Applied::No);
        assert!(
            server.requests().len() < timeout.as_millis() as usize / 4,
            "{}",
            server.requests().len()
        );
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn unknown_outcome_survives_later_refusals() {
    with_growing_timeout(Duration::from_millis(500), async |timeout| {
        let refusal = Response::problem(503, "no_leader", "no");
        for failure in [Response::problem(504, "timeout", "unknown"), Response::Disconnect] {
            let mut failures = Some(failure).into_iter();
            let refusal = refusal.clone();
            let server = Server::start(move |_: &Request| {
                failures.next().unwrap_or_else(|| refusal.clone())
            })
            .await;
            let client = client_with(&[&server.url], |options| options.timeout = timeout);
            let error = within(timeout, "the last attempt", client.put(b"k", "v", Condition::None))
                .await?
                .unwrap_err();
            too_slow_if(server.requests().len() < 2, "the first attempt")?;
            assert!(error.is_code("no_leader"), "{error}");
            assert_eq!(error.applied(), Applied::Unknown);
            assert!(error.to_string().contains("may or may not have been applied"), "{error}");
        }
        let server = Server::start(always(refusal)).await;
        let client = client_with(&[&server.url], |options| options.timeout = timeout);
        let error = within(timeout, "the last attempt", client.put(b"k", "v", Condition::None))
            .await?
            .unwrap_err();
        assert_eq!(error.applied(), Applied::No);
        too_slow_if(server.requests().len() < 2, "the first attempt")
    })
    .await;
}

#[tokio::test]
async fn retry_that_gets_412_reports_not_applied() {
    let failures = vec![
        Response::problem(504, "timeout", "unknown"),
        Response::problem(412, "condition_failed", "no"),
    ];
    let server = Server::start(respond_first(failures)).await;
    let error = client(&[&server.url]).put(b"k", "v", Condition::Absent).await.unwrap_err();
    assert!(error.is_code("condition_failed"), "{error}");
    assert_eq!(error.applied(), Applied::No);
}

#[tokio::test]
async fn retry_after_is_honoured_within_timeout() {
    let busy = || Response::problem(429, "overloaded", "no");
    let server = Server::start(respond_first(vec![busy().with_header("Retry-After", 1)])).await;
    let before = tokio::time::Instant::now();
    client(&[&server.url]).put(b"k", "v", Condition::None).await.unwrap();
    assert!(before.elapsed() >= Duration::from_secs(1));

    let server = Server::start(respond_first(vec![busy().with_header("Retry-After", 60)])).await;
    let error = client(&[&server.url]).put(b"k", "v", Condition::None).await.unwrap_err();
    assert!(error.is_code("overloaded"), "{error}");
    assert_eq!(server.requests().len(), 1);
}

#[tokio::test]
async fn permanent_errors_are_not_retried() {
    for (status, code) in [
        (400, "bad_parameter"),
        (413, "value_too_large"),
        (409, "superseded"),
        (507, "storage_full"),
    ] {
        let server = Server::start(always(Response::problem(status, code, "no"))).await;
        let error = client(&[&server.url]).put(b"k", "v", Condition::None).await.unwrap_err();
        assert!(error.is_code(code), "{error}");
        assert_eq!(
            error.to_string(),
            format!("scripted {code} ({status} {code} from {})", server.url)
        );
        assert_eq!(server.requests().len(), 1);
    }
}

#[tokio::test]
async fn unreachable_error_lists_all_servers_tried() {
    with_growing_timeout(Duration::from_millis(500), async |timeout| {
        let (a, b) = (dead_url().await, dead_url().await);
        let client = client_with(&[&a, &b], |options| options.timeout = timeout);
        let get = client.get(b"k", ReadOptions::default());
        let error = within(timeout, "the last attempt", get).await?.unwrap_err();
        std::assert_matches!(&error, ClientError::Unreachable { tried, .. } if *tried == [a, b]);
        assert!(error.to_string().contains("Connection refused"), "{error}");
        assert_eq!(error.applied(), Applied::No);
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn timeout_error_includes_previous_failure() {
    with_growing_timeout(Duration::from_millis(500), async |timeout| {
        let mut responses = [Response::Disconnect].into_iter();
        let server = Server::start(move |_| responses.next().unwrap_or(Response::Hang)).await;
        let client = client_with(&[&server.url], |options| options.timeout = timeout);
        let error = client.get(b"k", ReadOptions::default()).await.unwrap_err();
        too_slow_if(server.requests().len() < 2, "the first attempt")?;
        assert_eq!(server.requests().len(), 2);
        assert!(error.to_string().contains("closed"), "{error}");
        Ok(())
    })
    .await;
}

#[tokio::test]
async fn refused_connections_fail_before_timeout() {
    let dead = dead_url().await;
    // `patience` is how long the client keeps retrying while no server accepts a connection.
    let client = client_with(&[&dead], |options| options.patience = Duration::from_millis(100));
    let before = tokio::time::Instant::now();
    client.put(b"k", "v", Condition::None).await.unwrap_err();
    assert!(before.elapsed() < Duration::from_secs(20), "{:?}", before.elapsed());
}

#[tokio::test]
async fn response_size_is_limited_with_and_without_content_length() {
    for response in [Response::ok(vec![0; 1001]), Response::Endless] {
        let server = Server::start(always(response)).await;
        let client = client_with(&[&server.url], |options| options.max_reply_bytes = 1000);
        let error = client.get(b"k", ReadOptions::default()).await.unwrap_err();
        std::assert_matches!(error, ClientError::ReplyTooLong { limit_bytes: 1000, .. });
    }
}

#[tokio::test]
async fn response_from_foreign_server_is_detected() {
    let server = Server::start(always(Response::ok("<html>"))).await;
    let client = client(&[&server.url]);
    let error = client.status().await.unwrap_err();
    assert!(error.to_string().contains("is this a ConureDB node?"), "{error}");
    assert_eq!(error.applied(), Applied::No);
    let error = client.put(b"k", "v", Condition::None).await.unwrap_err();
    assert_eq!(error.applied(), Applied::Unknown);
}

#[tokio::test]
async fn unknown_outcome_retries_join_but_not_remove() {
    let join = Join { id: "node2".to_owned(), raft_addr: "h:7002".to_owned(), ..Join::default() };
    let server = Server::start(respond_first(vec![Response::Disconnect])).await;
    client(&[&server.url]).join(&join).await.unwrap();
    assert_eq!(server.requests().len(), 2);
    assert_eq!(server.requests()[0].body, br#"{"ID":"node2","RaftAddr":"h:7002"}"#);
    let self_join = Join { asked_by: AskedBy::Node, ..join };
    let server_of_node = Server::start(respond_first(vec![])).await;
    client(&[&server_of_node.url]).join(&self_join).await.unwrap();
    let body = br#"{"AskedBy":"node","ID":"node2","RaftAddr":"h:7002"}"#;
    assert_eq!(server_of_node.requests()[0].body, body);

    let server = Server::start(respond_first(vec![Response::Disconnect])).await;
    let error = client(&[&server.url]).remove("node2").await.unwrap_err();
    assert_eq!(error.applied(), Applied::Unknown);
    assert_eq!(server.requests().len(), 1);

    let server =
        Server::start(respond_first(vec![Response::problem(503, "no_leader", "no")])).await;
    let error = client(&[&server.url]).remove("node2").await.unwrap_err();
    assert!(error.is_code("unknown_node"), "{error}");
}

#[tokio::test]
async fn readiness_check_does_not_fail_over() {
    let server = Server::start(always(Response::problem(503, "not_ready", "no"))).await;
    let ready = client(&[&server.url, &dead_url().await]).ready().await.unwrap();
    assert!(!ready.ready && ready.reasons.contains("scripted not_ready"), "{ready:?}");
    assert_eq!(server.requests().len(), 1);
}
