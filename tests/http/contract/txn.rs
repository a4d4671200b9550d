//! Transactions: the JSON format of comparisons, operations and results, and invalid transactions.

use std::time::Duration;

use conure_base::config::{Limits, Timeouts};
use conure_harness::{with_growing_timeout, within};
use conuredb::http::HttpOptions;
use conuredb::types::*;
use serde_json::{Value, json};
use tokio::sync::oneshot;

use crate::http::contract::server::{Client, Reply, Server, request};

async fn post(server: &Server, body: &Value) -> Reply {
    server.request("POST", "/txn", &[], Some(body.to_string().as_bytes())).await
}

#[actix_web::test]
async fn selected_branch_is_applied_in_one_revision() {
    let server = Server::start();
    server.put("/kv/a", b"1").await;
    let txn = json!({
        "compare": [
            { "key": "a", "value": "1" },
            { "key": "a", "version": 1, "is": "<=" },
            { "key": "b", "exists": false },
        ],
        "success": [
            { "op": "put", "key": "a", "value": "2" },
            { "op": "put", "key_base64": "/w==", "value_base64": "/w==" },
            { "op": "get", "key": "a" },
            { "op": "range", "prefix": "", "limit": 1 },
            { "op": "delete", "key": "none" },
        ],
        "failure": [{ "op": "get", "key": "a" }, { "op": "get", "key": "b" }],
    });
    let reply = post(&server, &txn).await;
    assert_eq!(reply.header("x-conure-revision"), Some("3"));
    let item = json!({
        "key": "a", "value": "2", "mod_revision": 3, "create_revision": 2, "version": 2,
    });
    assert_eq!(
        reply.json(),
        json!({
            "succeeded": true,
            "revision": 3,
            "results": [
                { "op": "put", "create_revision": 2, "version": 2 },
                { "op": "put", "create_revision": 3, "version": 1 },
                { "op": "get", "item": item },
                { "op": "range", "items": [item], "more": true },
                { "op": "delete", "deleted": 0 },
            ],
        })
    );
    assert_eq!(server.get("/kv/%ff").await.body, b"\xff");
    let again = post(&server, &txn).await.json();
    assert_eq!((&again["succeeded"], &again["revision"]), (&json!(false), &json!(3)));
    assert_eq!(
        again["results"],
        json!([{ "op": "get", "item": item }, { "op": "get", "item": null }])
    );
    let empty = post(&server, &json!({})).await.json();
    assert_eq!(empty, json!({ "succeeded": true, "revision": 3, "results": [] }));
}

#[actix_web::test]
async fn body_may_start_with_byte_order_mark() {
    let server = Server::start();
    let txn = "\u{feff}{\"success\":[{\"op\":\"put\",\"key\":\"a\",\"value\":\"\u{feff}1\"}]}\r\n";
    assert_eq!(server.request("POST", "/txn", &[], Some(txn.as_bytes())).await.status, 200);
    assert_eq!(
        server.get("/kv/a").await.body,
        "\u{feff}1".as_bytes(),
        "a byte order mark inside a value is preserved"
    );
    let lease = "\u{feff}{\"ttl\":\"30s\"}";
    assert_eq!(server.request("POST", "/leases", &[], Some(lease.as_bytes())).await.status, 200);
}

#[actix_web::test]
async fn every_field_reaches_node_unchanged() {
    let server = Server::start();
    let key = |text: &'static str| Key::new(text).unwrap();
    let txn = json!({
        "compare": [
            { "key": "a", "create_revision": 3, "is": "!=" },
            { "key": "b", "mod_revision": 4, "is": ">" },
            { "key": "c", "value_base64": "AA==", "is": "<" },
            { "key": "d", "version": 5, "is": ">=" },
            { "key": "e", "exists": true },
        ],
        "success": [
            { "op": "range", "prefix": "p/", "start": "p/b", "end": "p/d", "reverse": true },
            { "op": "range", "start": "x", "keys_only": true, "limit": 7 },
            { "op": "delete", "prefix": "q/" },
            { "op": "delete", "start_base64": "/w==" },
            { "op": "put", "key": "t", "value": "", "ttl": "1m" },
        ],
    });
    post(&server, &txn).await;
    let sent = server.fake.writes.lock().unwrap()[0].operation.clone();
    let compare = |text, is, to| Compare { key: key(text), is, to };
    let between = |start: &'static [u8], end: Option<&'static [u8]>| KeyRange {
        start: start.into(),
        end: end.map(Into::into),
    };
    let range =
        |range, limit, reverse, keys_only| TxnOp::Range { range, limit, reverse, keys_only };
    let expected = Txn::new(
        vec![
            compare("a", Relation::NotEqual, Operand::CreateRevision(3)),
            compare("b", Relation::Greater, Operand::ModRevision(4)),
            compare("c", Relation::Less, Operand::Value(b"\0"[..].into())),
            compare("d", Relation::GreaterOrEqual, Operand::Version(5)),
            compare("e", Relation::Equal, Operand::Exists(true)),
        ],
        vec![
            range(between(b"p/b", Some(b"p/d")), 100, true, false),
            range(between(b"x", None), 7, false, true),
            TxnOp::Delete { range: KeyRange::prefix(&b"q/"[..]) },
            TxnOp::Delete { range: between(b"\xff", None) },
            TxnOp::Put { key: key("t"), value: "".into(), lifetime: Lifetime::Ttl { ms: 60_000 } },
        ],
        vec![],
    );
    assert_eq!(sent, Operation::Txn(expected.unwrap()));
}

#[actix_web::test]
async fn invalid_txn_is_refused_with_field_path() {
    let server = Server::start();
    let compare = |item: Value| json!({ "compare": [{ "key": "a", "version": 1 }, item] });
    let success = |item: Value| json!({ "success": [item] });
    let long = "k".repeat(MAX_KEY_BYTES + 1);
    for (txn, code, expected) in [
        (json!([]), "bad_body", "expected JSON such as"),
        (json!({ "success": [[]] }), "bad_body", "expected JSON such as"),
        (json!({ "compere": [] }), "bad_body", "unknown field `compere`"),
        (
            compare(json!({ "key": "a" })),
            "bad_body",
            "compare[1]: a comparison requires exactly one of",
        ),
        (
            compare(json!({ "key": "a", "version": 1, "value": "" })),
            "bad_body",
            "compare[1]: a comparison requires exactly one of",
        ),
        (compare(json!({ "key": "a", "version": -1 })), "bad_body", "compare[1].version: "),
        (compare(json!({ "key": 7, "version": 1 })), "bad_body", "compare[1].key: invalid type"),
        (
            success(json!({ "op": "put", "key": "a", "value": "", "ttl": 30 })),
            "bad_body",
            "success[0].ttl: invalid type: integer `30`, expected a string",
        ),
        (
            success(json!({ "op": "put", "key": "a", "value": "", "lease": "x" })),
            "bad_parameter",
            "success[0].lease: ",
        ),
        (success(json!({ "op": 1, "key": "a" })), "bad_body", "success[0].op: must be put, get"),
        (json!({ "success": "put" }), "bad_body", "success: invalid type"),
        (
            compare(json!({ "key": "a", "version": 1, "is": "==" })),
            "bad_body",
            "expected one of = !=",
        ),
        (
            compare(json!({ "key": "a", "exists": true, "is": ">" })),
            "bad_body",
            "exists is a boolean",
        ),
        (compare(json!({ "version": 1 })), "missing_key", "compare[1]: "),
        (compare(json!({ "key": "", "version": 1 })), "missing_key", "compare[1]: "),
        (success(json!({ "op": "get", "key": long })), "key_too_long", "success[0]: "),
        (
            success(json!({ "op": "get", "key": "a", "value": "b" })),
            "bad_body",
            "unknown field `value`",
        ),
        (success(json!({ "op": "move", "key": "a" })), "bad_body", "unknown variant `move`"),
        (success(json!({ "key": "a" })), "bad_body", "missing field `op`"),
        (success(json!({ "op": "put", "key": "a" })), "bad_body", "a put requires value"),
        (
            success(json!({ "op": "put", "key": "a", "value": "", "value_base64": "" })),
            "bad_body",
            "are mutually exclusive",
        ),
        (
            success(json!({ "op": "put", "key": "a", "value_base64": "x" })),
            "bad_body",
            "success[0].value_base64: ",
        ),
        (
            success(json!({ "op": "put", "key": "a", "value": "", "ttl": "3" })),
            "bad_body",
            "success[0].ttl: must be a duration",
        ),
        (success(json!({ "op": "range" })), "bad_body", "requires prefix, start or end"),
        (success(json!({ "op": "range", "prefix": "", "limit": 1_001 })), "bad_body", "limit: "),
        (
            success(json!({ "op": "range", "prefix": "", "end": "" })),
            "bad_body",
            "end: must not be empty",
        ),
        (
            success(json!({ "op": "delete", "key": "a", "prefix": "" })),
            "bad_body",
            "either a key or a range",
        ),
        (success(json!({ "op": "delete" })), "missing_key", "success[0]: "),
        (
            json!({ "failure": [
                { "op": "put", "key": "a", "value": "" },
                { "op": "delete", "prefix": "" },
            ] }),
            "bad_body",
            "failure[0] and failure[1] both write key a",
        ),
    ] {
        let refused = post(&server, &txn).await.assert_problem(400, code);
        assert!(refused["detail"].as_str().unwrap().contains(expected), "{txn}: {refused}");
    }
    server.call("GET", "/txn").await.assert_problem(405, "method_not_allowed");
    server.call("POST", "/txn").await.assert_problem(400, "bad_body");
    assert!(server.fake.writes.lock().unwrap().is_empty(), "nothing was proposed");
}

#[actix_web::test]
async fn exceeded_limit_is_named_in_error() {
    let options = HttpOptions {
        limits: Limits {
            max_txn_ops: 2,
            max_txn_bytes: 200,
            max_value_bytes: 10,
            ..Limits::default()
        },
        ..HttpOptions::default()
    };
    let server = Server::with_options(options);
    let get = json!({ "op": "get", "key": "a" });
    assert_eq!(post(&server, &json!({ "success": [get, get] })).await.status, 200);
    let many = post(&server, &json!({ "failure": [get, get, get] })).await;
    let many = many.assert_problem(400, "too_many_ops");
    assert!(many["detail"].as_str().unwrap().contains("failure has 3 items"), "{many}");
    assert!(many["detail"].as_str().unwrap().contains("limits.max_txn_ops"), "{many}");
    assert_eq!(many["max_ops"], 2);
    let put =
        |len: usize| json!({ "success": [{ "op": "put", "key": "a", "value": "v".repeat(len) }] });
    assert_eq!(post(&server, &put(10)).await.status, 200);
    for (len, limit) in [(11, "limits.max_value_bytes"), (300, "limits.max_txn_bytes")] {
        let large = post(&server, &put(len)).await.assert_problem(413, "value_too_large");
        assert!(large["detail"].as_str().unwrap().contains(limit), "{large}");
    }
}

#[actix_web::test]
async fn retried_txn_is_applied_once() {
    let server = Server::start();
    let body = json!({ "success": [{ "op": "put", "key": "a", "value": "1" }] }).to_string();
    let send = async |key: &str| {
        let header = format!("Idempotency-Key: {key}");
        server.request("POST", "/txn", &[&header], Some(body.as_bytes())).await
    };
    let first = send("c:1").await;
    assert_eq!(first.json()["revision"], 2);
    assert_eq!(send("c:1").await.json(), first.json());
    assert_eq!(send("c:2").await.json()["revision"], 3);
    send("c:1").await.assert_problem(409, "superseded");
}

/// Starts a server that has the key `large`, and a byte budget for little more than its value.
async fn server_with_small_budget(request_timeout: Duration) -> Server {
    let server = Server::with_options(HttpOptions {
        max_body_bytes_in_flight: 128 * 1024,
        timeouts: Timeouts {
            request: request_timeout,
            write: request_timeout.max(Timeouts::default().write),
            ..Timeouts::default()
        },
        ..HttpOptions::default()
    });
    server.put("/kv/large", &[b'x'; 100 * 1024]).await;
    server
}

/// Starts a put that keeps most of that budget, because the node does not answer it until the result is dropped.
async fn occupy_budget(server: &Server) -> (Client, oneshot::Sender<()>) {
    while server.metrics.http_body_bytes.get() != 0 {
        tokio::task::yield_now().await;
    }
    let (mut upload, (resume, pause)) = (server.connect().await, oneshot::channel());
    *server.fake.pause_of_next.lock().unwrap() = Some(pause);
    upload.send(&request("PUT", "/kv/b", &[], Some(&[b'x'; 100_000]))).await;
    while server.fake.pause_of_next.lock().unwrap().is_some() {
        tokio::task::yield_now().await;
    }
    (upload, resume)
}

#[actix_web::test]
async fn results_of_a_txn_wait_for_memory() {
    let server = server_with_small_budget(Duration::from_mins(10)).await;
    let upload = occupy_budget(&server).await;
    let get = json!({ "op": "get", "key": "large" });
    let txn = json!({ "success": [get, get, { "op": "put", "key": "a", "value": "1" }] });
    let abandon_upload = async {
        while server.get("/kv/a").await.status != 200 {}
        drop(upload);
    };
    let (reply, ()) = tokio::join!(post(&server, &txn), abandon_upload);
    assert_eq!(reply.status, 200);
    assert!(reply.body.len() > 200 * 1024, "{}", reply.json());
}

#[actix_web::test]
async fn applied_txn_is_not_refused_for_reply_size() {
    with_growing_timeout(Duration::from_millis(800), async |timeout| {
        // The results wait for half of the timeout, and the upload holds the budget for all of it.
        let post_without_memory = async |txn: Value| {
            let server = server_with_small_budget(timeout).await;
            within(timeout / 8 * 7, "the transaction", async {
                let _upload = occupy_budget(&server).await;
                post(&server, &txn).await
            })
            .await
        };
        let get = json!({ "op": "get", "key": "large" });
        post_without_memory(json!({ "success": [get, get] }))
            .await?
            .assert_problem(429, "overloaded");
        let put = json!({ "op": "put", "key": "a", "value": "1" });
        let reply = post_without_memory(json!({ "success": [get, get, put] })).await?;
        // The write was applied, so the response succeeds and omits the large read results, marked as `forgotten`.
        assert_eq!((reply.status, &reply.json()["results"][0]["forgotten"]), (200, &json!(true)));
        Ok(())
    })
    .await;
}

#[actix_web::test]
async fn a_body_with_too_many_values_is_refused_before_it_is_parsed() {
    let server = Server::start();
    let body = format!(r#"{{"other":[{}0]}}"#, "0,".repeat(100_000));
    let refused = server.request("POST", "/txn", &[], Some(body.as_bytes())).await;
    refused.assert_problem(400, "too_many_ops");
}
