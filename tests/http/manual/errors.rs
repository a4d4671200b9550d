//! Every error code that a healthy node returns.

use serde_json::{Value, json};

use crate::harness::raw_http::{Reply, request};
use crate::http::manual::cases;
use crate::http::manual::fixture::{Fixture, MAX_TXN_OPS, MAX_VALUE_BYTES};
use crate::http::manual::watch::watcher_count_is_limited;

/// The maximum number of keys attached to one lease.
const MAX_LEASE_KEYS: usize = 250_000;

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "| 307 | `not_leader` |" => follower_redirects_on_request,
    "| 400 | `missing_key`, `key_too_long` |" => missing_or_overlong_key_is_rejected,
    "| 400 | `bad_parameter`, `bad_body` |" => invalid_parameter_or_body_is_rejected,
    "| 400 | `too_many_ops` |" => txn_operation_count_is_limited,
    "| 400 | `revision_in_future` |" => future_revision_is_rejected,
    "| 404 | `key_not_found`, `unknown_node`, `not_found` |" => missing_key_node_or_route_gets_404,
    "| 403 | `cross_origin` |" => cross_origin_request_is_rejected,
    "| 421 | `unknown_host` |" => unknown_host_header_is_rejected,
    "| 404 | `lease_not_found` |" => put_with_unknown_lease_is_rejected,
    "| 405 | `method_not_allowed` |" => wrong_method_gets_allow_header,
    "| 408 | `request_timeout` |" => stalled_body_times_out,
    "| 409 | `node_conflict` |" => join_with_duplicate_address_conflicts,
    "| 409 | `refused` |" => join_with_invalid_node_id_is_refused,
    "| 409 | `lease_limit` |" => keys_per_lease_are_limited,
    "| 409 | `superseded` |" => older_sequence_number_is_superseded,
    "| 409 | `key_reused` |" => reused_idempotency_key_is_rejected,
    "| 410 | `revision_trimmed` |" => read_at_trimmed_revision_gets_410,
    "| `revision_trimmed` |" => watch_from_trimmed_revision_gets_410,
    "| 412 | `condition_failed` |" => failed_condition_reports_current_revision,
    "| 413 | `value_too_large` |" => oversized_value_is_rejected,
    "| 429 | `overloaded` |" => watcher_count_is_limited,
    "| 431 | `head_too_large` |" => oversized_headers_are_rejected,
    "Malformed HTTP headers get a 400 without a body" => malformed_http_gets_400_without_body,
}

async fn follower_redirects_on_request(fixture: &Fixture) {
    let reply = fixture.send("POST", "/leases?ttl=1h&redirect=true", &[], None).await;
    match fixture.is_single_node() {
        true => assert_eq!(reply.status, 200),
        false => drop(reply.assert_problem(307, "not_leader")),
    }
}

async fn missing_or_overlong_key_is_rejected(fixture: &Fixture) {
    let (longest, long) = ("k".repeat(4_096), "k".repeat(4_097));
    assert_eq!(
        fixture.store(&longest, "v").await,
        fixture.get_json(&format!("/kv/{longest}")).await["mod_revision"]
    );
    for (target, code) in [
        ("/kv/", "missing_key"),
        ("/kv?key=", "missing_key"),
        ("/kv", "missing_key"),
        (&*format!("/kv/{long}"), "key_too_long"),
        (&*format!("/kv?prefix={long}kk"), "key_too_long"),
    ] {
        fixture.get(target).await.assert_problem(400, code);
    }
}

async fn invalid_parameter_or_body_is_rejected(fixture: &Fixture) {
    fixture.get("/kv/%zz").await.assert_problem(400, "bad_parameter");
    fixture
        .send("PUT", "/kv/k", &["Idempotency-Key: \"\""], Some(b"v"))
        .await
        .assert_problem(400, "bad_parameter");
    for (target, body) in [("/txn", "no JSON"), ("/join", "{}"), ("/leases", r#"{"ttl":30}"#)] {
        fixture.post(target, body).await.assert_problem(400, "bad_body");
    }
}

async fn txn_operation_count_is_limited(fixture: &Fixture) {
    let get = json!({ "op": "get", "key": "k" });
    let txn = json!({ "success": vec![get; MAX_TXN_OPS + 1] }).to_string();
    let problem = fixture.post("/txn", &txn).await.assert_problem(400, "too_many_ops");
    assert_eq!(problem["max_ops"], MAX_TXN_OPS);
}

async fn future_revision_is_rejected(fixture: &Fixture) {
    let current = fixture.store("future", "v").await;
    let target = format!("/kv/future?revision={}", current + 1_000_000);
    let problem = fixture.get(&target).await.assert_problem(400, "revision_in_future");
    assert!(problem["revision"].as_u64() >= Some(current), "{problem}");
}

async fn missing_key_node_or_route_gets_404(fixture: &Fixture) {
    let problem = fixture.get("/kv/none").await.assert_problem(404, "key_not_found");
    assert_eq!((&problem["retryable"], &problem["applied"]), (&json!(false), &json!("no")));
    fixture.post("/remove", r#"{"ID":"nobody"}"#).await.assert_problem(404, "unknown_node");
    fixture.get("/nowhere").await.assert_problem(404, "not_found");
}

async fn put_with_unknown_lease_is_rejected(fixture: &Fixture) {
    fixture.put("/kv/leaseless?lease=ff", "v").await.assert_problem(404, "lease_not_found");
    let txn = r#"{"success":[{"op":"put","key":"leaseless","value":"v","lease":"ff"}]}"#;
    fixture.post("/txn", txn).await.assert_problem(404, "lease_not_found");
    fixture.get("/kv/leaseless").await.assert_problem(404, "key_not_found");
}

async fn wrong_method_gets_allow_header(fixture: &Fixture) {
    let reply = fixture.send("DELETE", "/leases", &[], None).await;
    reply.assert_problem(405, "method_not_allowed");
    assert_eq!(reply.header("allow"), Some("GET, HEAD, POST"));
}

/// Sends a request with ID `id` that announces a body and never sends it.
pub async fn send_stalled_request(fixture: &Fixture, id: &str) -> Reply {
    let mut client = fixture.connect().await;
    let headers = [&*format!("X-Request-Id: {id}"), "Content-Length: 10"];
    client.send(&request("PUT", "/kv/stalled", &headers, None)).await;
    client.reply_to("PUT").await
}

async fn stalled_body_times_out(fixture: &Fixture) {
    let problem =
        send_stalled_request(fixture, "stalled-1").await.assert_problem(408, "request_timeout");
    assert_eq!((&problem["applied"], &problem["request_id"]), (&json!("no"), &json!("stalled-1")));
}

async fn join_with_duplicate_address_conflicts(fixture: &Fixture) {
    let join = json!({ "ID": "another", "RaftAddr": fixture.leader().raft_addr() }).to_string();
    fixture.post("/join", &join).await.assert_problem(409, "node_conflict");
}

async fn join_with_invalid_node_id_is_refused(fixture: &Fixture) {
    let join = json!({ "ID": "no/name", "RaftAddr": fixture.leader().raft_addr() }).to_string();
    fixture.post("/join", &join).await.assert_problem(409, "refused");
}

async fn keys_per_lease_are_limited(fixture: &Fixture) {
    let id = fixture.post("/leases?ttl=1h", "").await.json()["id"].clone();
    let put =
        |n: usize| json!({ "op": "put", "key": format!("full/{n}"), "value": "", "lease": id });
    let numbers: Vec<usize> = (0..MAX_LEASE_KEYS).collect();
    for batch in numbers.chunks(MAX_TXN_OPS / 2) {
        let puts: Vec<Value> = batch.iter().copied().map(put).collect();
        let reply = fixture.post("/txn", &json!({ "success": puts }).to_string()).await;
        assert_eq!(reply.status, 200, "{reply:?}");
    }
    let target = format!("/kv/full/more?lease={}", id.as_str().unwrap());
    fixture.put(&target, "v").await.assert_problem(409, "lease_limit");
    // A follower may be seconds behind now, and the reads of later cases would time out.
    fixture.get_until(200, "/kv/full/0").await;
}

async fn older_sequence_number_is_superseded(fixture: &Fixture) {
    for (sequence, status) in [(2, 200), (1, 409)] {
        let key = format!("Idempotency-Key: upward:{sequence}");
        let reply = fixture.send("PUT", "/kv/upward", &[&key], Some(b"v")).await;
        assert_eq!(reply.status, status);
        if status == 409 {
            assert_eq!(reply.assert_problem(409, "superseded")["applied"], "unknown");
        }
    }
}

async fn reused_idempotency_key_is_rejected(fixture: &Fixture) {
    let key = ["Idempotency-Key: reused:1"];
    assert_eq!(fixture.send("PUT", "/kv/reused", &key, Some(b"v")).await.status, 200);
    fixture.send("PUT", "/kv/unused", &key, Some(b"v")).await.assert_problem(409, "key_reused");
    fixture.send("DELETE", "/kv/reused", &key, None).await.assert_problem(409, "key_reused");
    fixture.send("POST", "/leases?ttl=1h", &key, None).await.assert_problem(409, "key_reused");
    assert_eq!(fixture.get("/kv/reused").await.text(), "v");
}

/// Relies on the earlier cases, which have written more changes than the history retains. Old changes are trimmed only
/// periodically, so this polls.
async fn read_at_trimmed_revision_gets_410(fixture: &Fixture) {
    let reply = fixture.get_until(410, "/kv/get?revision=1").await;
    let problem = reply.assert_problem(410, "revision_trimmed");
    assert!(problem["oldest_revision"].as_u64() > Some(1), "{problem}");
}

async fn watch_from_trimmed_revision_gets_410(fixture: &Fixture) {
    let reply = fixture.get_until(410, "/watch?prefix=&from_revision=1").await;
    assert!(reply.assert_problem(410, "revision_trimmed")["oldest_revision"].as_u64() > Some(1));
}

async fn failed_condition_reports_current_revision(fixture: &Fixture) {
    let current = fixture.store("condition", "v").await;
    let reply = fixture.send("DELETE", "/kv/condition", &["If-Match: \"1\""], None).await;
    assert_eq!(reply.assert_problem(412, "condition_failed")["current_revision"], current);
    assert_eq!(reply.header("etag"), Some(&*format!("\"{current}\"")));
}

async fn oversized_value_is_rejected(fixture: &Fixture) {
    fixture.store("largest", &"v".repeat(MAX_VALUE_BYTES)).await;
    let reply = fixture.put("/kv/larger", &"v".repeat(MAX_VALUE_BYTES + 1)).await;
    let problem = reply.assert_problem(413, "value_too_large");
    assert_eq!(problem["max_bytes"], MAX_VALUE_BYTES);
    let detail = problem["detail"].as_str().unwrap();
    assert!(
        detail.contains("limits.max_value_bytes"),
        "the error should name the setting: {detail}"
    );
    fixture.get("/kv/larger").await.assert_problem(404, "key_not_found");
}

async fn oversized_headers_are_rejected(fixture: &Fixture) {
    let long = format!("X-Long: {}", "x".repeat(70_000));
    fixture.send("GET", "/kv/k", &[&long], None).await.assert_problem(431, "head_too_large");
}

async fn cross_origin_request_is_rejected(fixture: &Fixture) {
    for header in ["Sec-Fetch-Site: cross-site", "Origin: https://elsewhere.example"] {
        let reply = fixture.send("POST", "/txn", &[header], Some(b"{}")).await;
        reply.assert_problem(403, "cross_origin");
    }
    let navigation = ["Sec-Fetch-Site: cross-site", "Sec-Fetch-Mode: navigate"];
    assert_eq!(fixture.send("GET", "/status", &navigation, None).await.status, 200);
}

async fn unknown_host_header_is_rejected(fixture: &Fixture) {
    let get_with_host = async |host: &str| {
        let mut client = fixture.connect().await;
        client.send(format!("GET /livez HTTP/1.1\r\nHost: {host}\r\n\r\n").as_bytes()).await;
        client.reply().await
    };
    get_with_host("evil.com").await.assert_problem(421, "unknown_host");
    assert_eq!(get_with_host("localhost:8081").await.status, 200);
}

async fn malformed_http_gets_400_without_body(fixture: &Fixture) {
    let mut client = fixture.connect().await;
    client.send(b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03").await;
    let reply = client.reply().await;
    assert_eq!((reply.status, reply.body.len()), (400, 0));
}
