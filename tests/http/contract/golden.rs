//! Golden tests with an exact example of each JSON document of the API. `golden.txt` is a transcript of requests to one
//! server: each `# Name` line names a type of document and is followed by requests, each with its response below it.
//! Client and server share the types of [`conuredb::api`], so without these tests a renamed field would go unnoticed.

use conuredb::api::{
    cluster::*, health::*, item::*, lease::*, problem::*, top::*, txn::*, write::*,
};
use conuredb::client::txn_document;
use conuredb::types::{
    Compare, Key, KeyRange, LeaseId, Lifetime, Operand, Operation, Relation, Txn, TxnOp,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::harness::document;
use crate::http::contract::server::Server;

const TRANSCRIPT: &str = include_str!("golden.txt");

/// As everywhere in these tests, each response is also validated against its schema.
#[actix_web::test]
async fn replies_keep_their_fields_and_field_order() {
    let server = Server::start();
    let mut actual = String::new();
    for line in TRANSCRIPT.lines().filter(|line| !line.starts_with('{')) {
        actual.extend([line, "\n"]);
        if line.starts_with('#') {
            continue;
        }
        let mut words = line.splitn(3, ' ');
        let [method, target] = [(); 2].map(|()| words.next().expect("a method and a target"));
        let headers = ["Accept: application/json", "X-Request-Id: golden"];
        let body = words.next().map(str::as_bytes);
        let reply = server.request(method, target, &headers, body).await;
        actual.push_str(&reply.text().replace(env!("CARGO_PKG_VERSION"), "0.0.0"));
    }
    assert_eq!(actual, TRANSCRIPT);
}

/// Round-trips a document through the type `T`.
fn round_trip<T: DeserializeOwned + Serialize>(document: &Value) -> Value {
    let parsed: T = serde_json::from_value(document.clone()).expect("a document of its type");
    json!(parsed)
}

/// Round-trips each item of a list, and leaves the surrounding `next` and `revision` unchanged.
fn round_trip_items<T: DeserializeOwned + Serialize>(document: &Value, list: &str) -> Value {
    let mut document = document.clone();
    document[list] = document[list].as_array().unwrap().iter().map(round_trip::<T>).collect();
    document
}

#[test]
fn documents_round_trip_through_their_types() {
    let mut name = "";
    for line in TRANSCRIPT.lines() {
        if let Some(next) = line.strip_prefix("# ") {
            name = next;
        }
        let Ok(document) = serde_json::from_str::<Value>(line) else { continue };
        let actual = match name {
            "Written" => round_trip::<Written>(&document),
            "DeletedRange" => round_trip::<DeletedRange>(&document),
            "Granted" => round_trip::<Granted>(&document),
            "Status" => round_trip::<Status>(&document),
            "Members" => round_trip::<Members>(&document),
            "RaftStats" => round_trip::<RaftStats>(&document),
            "Health" => round_trip::<Health>(&document),
            "ClusterHealth" => round_trip::<ClusterHealth>(&document),
            "Top" => round_trip::<Top>(&document),
            "Compacting" => round_trip::<Compacting>(&document),
            "Problem" => round_trip::<ProblemDocument>(&document),
            "Item" => round_trip::<Item>(&document),
            "Page" => round_trip::<Page>(&document),
            "TxnDone" => round_trip::<TxnDone>(&document),
            "LeaseKeys" => round_trip_items::<Entry<'_>>(&document, "items"),
            "CommonPrefixes" => round_trip_items::<Entry<'_>>(&document, "common_prefixes"),
            "History" => round_trip_items::<Entry<'_>>(&document, "items"),
            "LeasePage" => round_trip_items::<Lease>(&document, "items"),
            // No Rust code parses these documents.
            "Count" | "Ready" | "LogLevel" => continue,
            _ => panic!("no type is registered for {name}"),
        };
        assert_eq!(actual, document, "{name}");
    }
}

#[test]
fn an_event_keeps_its_fields() {
    let event = json!({
        "key": "k", "value": "v", "mod_revision": 7, "create_revision": 6, "version": 2, "expires_at_ms": 9,
        "previous": {
            "value_base64": "/w==", "mod_revision": 6, "create_revision": 6, "version": 1,
            "lease": "00000000000000a0",
        },
    });
    document::check_item("/watch", "text/event-stream", &event);
    assert_eq!(round_trip::<Entry<'_>>(&event), event);
}

#[test]
fn requests_round_trip_through_their_types() {
    for join in [
        json!({ "ID": "node2", "RaftAddr": "h:1" }),
        json!({ "ID": "n", "RaftAddr": "h:1", "HttpAddr": "h:2", "Suffrage": "nonvoter", "AskedBy": "node" }),
    ] {
        assert_eq!(round_trip::<Join>(&join), join);
    }
    assert_eq!(round_trip::<MemberName>(&json!({ "ID": "n" })), json!({ "ID": "n" }));
}

#[actix_web::test]
async fn client_txn_arrives_unchanged() {
    let key = |key: &'static [u8]| Key::new(key).unwrap();
    let compare = |name, to| Compare { key: key(name), is: Relation::Equal, to };
    let put = |name, lifetime| TxnOp::Put { key: key(name), value: "v".into(), lifetime };
    let lease = Lifetime::Lease(LeaseId::new(0xa0).unwrap());
    let (all, some) = (KeyRange::prefix(""), KeyRange::prefix(&b"\xfe"[..]));
    let txn = Txn::new(
        vec![
            compare(b"a", Operand::Value("v".into())),
            compare(b"\xff", Operand::Value(b"\xff"[..].into())),
            compare(b"b", Operand::Version(1)),
            compare(b"c", Operand::CreateRevision(2)),
            compare(b"d", Operand::ModRevision(3)),
            compare(b"e", Operand::Exists(false)),
        ],
        vec![put(b"k", Lifetime::Unbounded), put(b"l", Lifetime::Ttl { ms: 5 }), put(b"m", lease)],
        vec![
            TxnOp::Get { key: key(b"k") },
            TxnOp::Range { range: all, limit: 7, reverse: true, keys_only: false },
            TxnOp::Delete { range: some },
        ],
    );
    let txn = txn.unwrap();
    let document = txn_document(&txn);
    let expected = json!({
        "compare": [
            { "key": "a", "is": "=", "value": "v" },
            { "key_base64": "/w==", "is": "=", "value_base64": "/w==" },
            { "key": "b", "is": "=", "version": 1 },
            { "key": "c", "is": "=", "create_revision": 2 },
            { "key": "d", "is": "=", "mod_revision": 3 },
            { "key": "e", "is": "=", "exists": false },
        ],
        "success": [
            { "op": "put", "key": "k", "value": "v" },
            { "op": "put", "key": "l", "value": "v", "ttl": "5ms" },
            { "op": "put", "key": "m", "value": "v", "lease": "00000000000000a0" },
        ],
        "failure": [
            { "op": "get", "key": "k" },
            { "op": "range", "start": "", "limit": 7, "reverse": true, "keys_only": false },
            { "op": "delete", "start_base64": "/g==", "end_base64": "/w==" },
        ],
    });
    assert_eq!(document, expected);
    let server = Server::start();
    let body = document.to_string();
    server.request("POST", "/txn", &[], Some(body.as_bytes())).await;
    let sent = server.fake.writes.lock().unwrap().last().unwrap().operation.clone();
    assert_eq!(sent, Operation::Txn(txn));
}
