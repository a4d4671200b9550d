//! The log output of a node, and changing its log filter at run time.

use serde_json::json;

use crate::harness::process::{Node, until};
use crate::http::manual::cases;
use crate::http::manual::errors::send_stalled_request;
use crate::http::manual::fixture::Fixture;

// Each case pairs a quotation from the documentation, usually the start of a table row, with the check for it.
cases! {
    "Every request has an ID: the value of `X-Request-Id`" => every_response_has_request_id,
    "| `conuredb::http::access` |" => every_request_is_logged_at_debug,
    "| `conuredb::http::slow` |" => slow_request_is_logged,
    "The line of a write also has its `action`" => write_is_logged_with_its_action_and_keys,
    "| `conuredb::audit` |" => refused_request_is_audited_with_caller,
    "| `conuredb::actors::raft::write` |" => leader_logs_forwarded_write,
    "| `GET /log-level` |" => log_filter_is_readable,
    "| `PUT /log-level` with the filter" => log_filter_is_changeable,
}

/// Waits for a log line that contains all of `texts`.
pub async fn wait_for_log_line(node: &Node, texts: &[&str]) -> String {
    until(&format!("a line with {texts:?} in the log of {}", node.name), async || {
        let log = node.log();
        log.lines().find(|line| texts.iter().all(|text| line.contains(text))).map(str::to_owned)
    })
    .await
}

async fn every_response_has_request_id(fixture: &Fixture) {
    let with_id = fixture.send("GET", "/kv/none", &["X-Request-Id: order/4711"], None).await;
    assert_eq!(with_id.header("x-request-id"), Some("order/4711"));
    assert_eq!(with_id.json()["request_id"], "order/4711");
    let (one, other) = (fixture.get("/livez").await, fixture.get("/livez").await);
    assert_ne!(one.header("x-request-id"), other.header("x-request-id"));
    let invalid_id = fixture.send("GET", "/livez", &["X-Request-Id: two words"], None).await;
    assert_ne!(invalid_id.header("x-request-id"), Some("two words"));
}

async fn every_request_is_logged_at_debug(fixture: &Fixture) {
    let id = ["X-Request-Id: logged-1"];
    fixture.send("PUT", "/kv/user%2f1?value=secret", &id, None).await;
    let line = wait_for_log_line(fixture.node(), &["http::access", "request_id=logged-1"]).await;
    for text in ["method=PUT", "route=kv", "key=user%2f1", "key_bytes=6", "status=200"] {
        assert!(line.contains(text), "{text} is missing from {line}");
    }
    assert!(!fixture.node().log().contains("secret"), "values must not be logged");
}

async fn write_is_logged_with_its_action_and_keys(fixture: &Fixture) {
    let txn = r#"{"compare":[{"key":"log/a","version":0}],"success":[{"op":"put","key":"log/b","value":"secret"}],"failure":[{"op":"delete","prefix":"log/"}]}"#;
    for (target, body, key, fields) in [
        ("/txn", txn, "key=log/b ", "action=txn reads=log/a writes=log/b,log/..log0"),
        ("/kv/log/b?copy_to=log/c", "", "key=log/b ", "action=copy reads=log/b writes=log/c"),
        ("/kv/log/c?rename_to=log/d", "", "key=log/c ", "action=rename writes=log/c,log/d"),
        ("/kv/log/n?add=1", "", "key=log/n ", "action=add writes=log/n"),
    ] {
        fixture.send("POST", target, &[], Some(body.as_bytes())).await;
        let line = wait_for_log_line(fixture.node(), &["http::access", key, fields]).await;
        assert!(line.ends_with(fields), "{line}");
    }
    assert!(!fixture.node().log().contains("secret"), "values must not be logged");
}

async fn refused_request_is_audited_with_caller(fixture: &Fixture) {
    let headers = ["X-Request-Id: audit-1", "Sec-Fetch-Site: cross-site"];
    fixture
        .send("PUT", "/kv/k?value=secret", &headers, None)
        .await
        .assert_problem(403, "cross_origin");
    let line = wait_for_log_line(fixture.node(), &["conuredb::audit", "request_id=audit-1"]).await;
    for text in ["method=PUT", "key=k", "status=403", "client=127.0.0.1:", "user=-"] {
        assert!(line.contains(text), "{text} is missing from {line}");
    }
}

async fn slow_request_is_logged(fixture: &Fixture) {
    send_stalled_request(fixture, "slow-1").await.assert_problem(408, "request_timeout");
    let line =
        wait_for_log_line(fixture.node(), &["WARN", "http::slow", "request_id=slow-1"]).await;
    assert!(line.contains("status=408"), "{line}");
}

async fn leader_logs_forwarded_write(fixture: &Fixture) {
    fixture.send("PUT", "/kv/passed", &["X-Request-Id: passed-1"], Some(b"v")).await;
    if !fixture.is_single_node() {
        let line =
            wait_for_log_line(fixture.leader(), &["raft::write", "request_id=passed-1"]).await;
        assert!(line.contains(fixture.name()) && line.contains("was applied"), "{line}");
    }
}

async fn log_filter_is_readable(fixture: &Fixture) {
    let text = fixture.get("/log-level").await;
    assert_eq!(text.header("content-type"), Some("text/plain; charset=utf-8"));
    let filter = text.text().trim_end();
    assert_eq!(fixture.get_json("/log-level").await, json!({ "filter": filter }));
}

async fn log_filter_is_changeable(fixture: &Fixture) {
    let before = fixture.get("/log-level").await.text().to_owned();
    assert_eq!(fixture.put("/log-level", "warn,conuredb::http=trace").await.status, 200);
    assert_eq!(fixture.get("/log-level").await.text(), "warn,conuredb::http=trace\n");
    let problem =
        fixture.put("/log-level", "info,conuredb=loud").await.assert_problem(400, "bad_body");
    assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains("at byte 14")));
    let original = json!({ "filter": before.trim_end() }).to_string();
    assert_eq!(fixture.put("/log-level", &original).await.text(), before);
}
