//! Request validation: bodies, keys, conditions and imports.

use std::fs;

use conure_harness::random_text;
use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use crate::harness::kvs::KvsNodes;
use crate::harness::process::{conuresh_at, run};

const MAX_VALUE_BYTES: usize = 8 << 20;

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn invalid_requests_are_refused_with_error_codes() {
    let mut nodes = KvsNodes::new(2);
    nodes.configure(1, 0, "");
    nodes.configure(2, 1, "read_only: true\n");
    nodes.start(2);
    // The seed of node 2 is not running, so node 2 has no data to serve yet.
    nodes.wait_for(2, "/health", |health| health["mode"] == "syncing").await;
    for path in ["/kv/a", "/kv?key=a"] {
        assert_eq!(nodes.get(2, path).await["code"], "not_ready", "{path}");
    }
    nodes.start(1);
    nodes.put(1, "a", &json!([1, 2])).await;
    nodes.wait_for(2, "/kv/a", |value| *value == json!([1, 2])).await;
    nodes.wait_for(2, "/health", |health| health["mode"] == "read-only").await;
    for (id, method, path, body, code) in [
        (2, Method::PUT, "/kv/a", "1", "read_only"),
        (2, Method::DELETE, "/kv?key=a", "", "read_only"),
        (1, Method::PUT, "/kv/a", "no JSON", "bad_body"),
        (1, Method::GET, "/kv/a?after=1", "", "bad_parameter"),
        (1, Method::GET, "/kv/a?after=00000000-0001-8000-8000-000000000000", "", "too_stale"),
        (1, Method::POST, "/txn", "{}", "not_found"),
        (1, Method::DELETE, "/kv?prefix=a", "", "not_found"),
        (1, Method::PUT, "/kv?key=a&lease=1", "1", "not_found"),
        (1, Method::PUT, "/kv", "1", "missing_key"),
        (1, Method::DELETE, "/health", "", "method_not_allowed"),
        (1, Method::POST, "/members/leave", r#"{"node_id":"node2"}"#, "bad_body"),
        (1, Method::GET, "/raft/config", "", "not_found"),
        (1, Method::POST, "/members/leave", r#"{"id":"node9"}"#, "unknown_node"),
        (1, Method::POST, "/members/join", r#"{"id":"x","address":"nowhere"}"#, "bad_body"),
        (1, Method::POST, "/members/sync", "hello", "refused"),
    ] {
        let (_, response) = nodes.request(id, method.clone(), path, body).await;
        let problem: Value = serde_json::from_str(&response).unwrap_or_default();
        assert_eq!(problem["code"], code, "{method} {path}: {response}");
    }
}

#[tokio::test]
async fn bare_key_port_acknowledges_a_write() {
    let mut nodes = KvsNodes::new(2);
    let bare_address = nodes.address(2);
    nodes.configure(1, 0, "");
    nodes.start_with(1, &[("CONURE_BARE_HTTP_ADDR", bare_address)]);
    nodes.put(1, "a", &json!(1)).await;
    let (status, body) = nodes.request(2, Method::PUT, "/a", "2").await;
    assert_eq!(status, StatusCode::NO_CONTENT, "{body}");
    assert_eq!(nodes.get(1, "/kv/a").await, json!(2));
}

/// Sends a request with one extra header to the first node, and returns the status.
async fn status(nodes: &KvsNodes, method: Method, header: (&str, &str), body: &[u8]) -> u16 {
    let request = nodes.http.request(method, format!("http://{}/kv/k", nodes.address(1)));
    let response = request.header(header.0, header.1).body(body.to_vec()).send().await;
    response.unwrap().status().as_u16()
}

#[tokio::test]
async fn body_must_be_utf8_json_up_to_8_mib() {
    let nodes = KvsNodes::start_all(1);
    nodes.put(1, "k", &json!(0)).await;
    let json_string = |len_bytes: usize| format!("\"{}\"", "x".repeat(len_bytes - 2)).into_bytes();
    for (body, expected) in [
        (b"{\"n\":\"M\xfcller\"}".to_vec(), 400),
        (json_string(MAX_VALUE_BYTES + 1), 413),
        (json_string(MAX_VALUE_BYTES), 200),
        ("\u{feff}\"Müller\"".into(), 200),
    ] {
        let actual = status(&nodes, Method::PUT, ("accept", "*/*"), &body).await;
        assert_eq!(actual, expected, "{} bytes", body.len());
    }
    assert_eq!(nodes.get(1, "/kv/k").await, "Müller");
}

#[tokio::test]
#[ignore = "needs curl"]
async fn path_after_kv_is_the_key_without_normalization() {
    let nodes = KvsNodes::start_all(1);
    nodes.put(1, "a", &json!(0)).await;
    for path in ["a/../b", "a//b", "a%2Fc", "a/%C3%A4%F0%9F%A6%9C"] {
        let mut curl = std::process::Command::new("curl");
        curl.args(["--path-as-is", "--fail", "--silent", "-X", "PUT", "-d", "1"]);
        curl.arg(format!("http://{}/kv/{path}", nodes.address(1)));
        assert!(run(curl).await.status.success(), "{path}");
    }
    let page = nodes.get(1, "/kv?prefix=a/").await;
    let keys = page["items"].as_array().unwrap().iter().map(|item| &item["key"]);
    assert_eq!(keys.collect::<Vec<_>>(), ["a/../b", "a//b", "a/c", "a/ä🦜"]);
}

#[tokio::test]
async fn conditions_use_uuid_as_etag() {
    let nodes = KvsNodes::start_all(1);
    let previous = format!("\"{}\"", nodes.put(1, "k", &json!(1)).await);
    let current = format!("\"{}\"", nodes.put(1, "k", &json!(2)).await);
    for (method, header, expected) in [
        (Method::GET, ("if-none-match", &*previous), 200),
        (Method::GET, ("if-none-match", &format!("{previous}, W/{current}")), 304),
        (Method::GET, ("if-none-match", "*"), 304),
        (Method::PUT, ("if-match", &previous), 412),
        (Method::DELETE, ("if-match", &previous), 412),
        (Method::PUT, ("if-match", &current), 200),
        (Method::PUT, ("if-match", &current), 412),
    ] {
        let body: &[u8] = if method == Method::PUT { b"3" } else { b"" };
        assert_eq!(
            status(&nodes, method.clone(), header, body).await,
            expected,
            "{method} {header:?}"
        );
    }
    assert_eq!(nodes.get(1, "/kv/k").await, 3);
}

#[tokio::test]
async fn shell_imports_its_own_export() {
    let nodes = KvsNodes::start_all(1);
    nodes.put(1, "first", &json!(0)).await;
    let lines: String = (0..300)
        .map(|number| format!("{}\n", json!({"key": format!("k{number:03}"), "value": "1"})))
        .collect();
    let file = nodes.work_dir.path().join("lines");
    fs::write(&file, lines).unwrap();
    let file = file.display().to_string();
    for (command, expected) in
        [("import", "OK 300 lines"), ("export", ""), ("import", "OK 301 lines")]
    {
        if command == "export" {
            fs::remove_file(&file).expect("the file exists");
        }
        let output = run(conuresh_at(&nodes.address(1), &[command, &file])).await;
        assert!(
            output.status.success() && output.stdout.starts_with(expected.as_bytes()),
            "{output:?}"
        );
    }
    assert_eq!(nodes.request(1, Method::GET, "/kv/k299", "").await, (StatusCode::OK, "1".into()));
}

#[tokio::test]
async fn retried_conditional_write_reports_unknown_outcome() {
    let nodes = KvsNodes::start_all(1);
    let tag = format!("\"{}\"", nodes.put(1, "k", &json!(1)).await);
    let send = async || {
        let request = nodes.http.put(format!("http://{}/kv/k", nodes.address(1))).body("2");
        let response =
            request.header("if-match", &tag).header("idempotency-key", "c:1").send().await;
        response.unwrap().json::<serde_json::Value>().await.unwrap()
    };
    assert!(send().await["uuid"].is_string());
    let retry = send().await;
    assert_eq!([&retry["code"], &retry["applied"]], ["condition_failed", "unknown"], "{retry}");
}

#[tokio::test]
async fn quota_refuses_clients_but_not_replication() {
    let mut nodes = KvsNodes::new(2);
    (1..=2).for_each(|id| nodes.configure(id, id - 1, ""));
    nodes.start_with(1, &[("CONURE_QUOTA_BYTES", "1MiB".into())]);
    nodes.start(2);
    for key in ["a", "b", "c", "d"] {
        nodes.put(2, key, &json!(random_text(0, 600_000))).await;
    }
    nodes.wait_until_equal(&[1, 2]).await;
    let (status, body) = nodes.request(1, Method::PUT, "/kv/e", "1").await;
    assert!(status == 507 && body.contains("size quota"), "{status} {body}");
    for path in ["/kv/a", "/kv/b"] {
        assert!(nodes.request(1, Method::DELETE, path, "").await.0.is_success());
    }
    nodes.put(1, "e", &json!(1)).await;
}
