//! What one node takes and what it refuses: bodies, keys, conditions, imports.

use std::fs;

use reqwest::{Method, StatusCode};
use serde_json::{Value, json};

use super::nodes::Nodes;
use crate::harness::{conuresh_at, run};

const MAX_VALUE_BYTES: usize = 8 << 20;

#[tokio::test]
async fn what_a_node_does_not_take_it_refuses_with_the_reason() {
    let mut nodes = Nodes::new(2);
    nodes.configure(1, 0, "");
    nodes.configure(2, 1, "read_only: true\n");
    nodes.start(2);
    // Its seed does not run: it has nothing to show yet.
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
        let (_, told) = nodes.ask(id, method.clone(), path, body).await;
        let problem: Value = serde_json::from_str(&told).unwrap_or_default();
        assert_eq!(problem["code"], code, "{method} {path}: {told}");
    }
}

/// The status of a request to the first node with one header more.
async fn status(nodes: &Nodes, method: Method, header: (&str, &str), body: &[u8]) -> u16 {
    let request = nodes.http.request(method, format!("http://{}/kv/k", nodes.address(1)));
    let sent = request.header(header.0, header.1).body(body.to_vec()).send().await;
    sent.expect("an answer").status().as_u16()
}

#[tokio::test]
async fn a_body_is_json_in_utf_8_of_up_to_eight_mebibytes() {
    let nodes = Nodes::started(1);
    nodes.put(1, "k", &json!(0)).await;
    let text_of = |len_bytes: usize| format!("\"{}\"", "x".repeat(len_bytes - 2)).into_bytes();
    for (body, expected) in [
        (b"{\"n\":\"M\xfcller\"}".to_vec(), 400),
        (text_of(MAX_VALUE_BYTES + 1), 413),
        (text_of(MAX_VALUE_BYTES), 200),
        ("\u{feff}\"Müller\"".into(), 200),
    ] {
        let answered = status(&nodes, Method::PUT, ("accept", "*/*"), &body).await;
        assert_eq!(answered, expected, "{} bytes", body.len());
    }
    assert_eq!(nodes.get(1, "/kv/k").await, "Müller");
}

#[tokio::test]
async fn all_behind_kv_is_the_key_as_it_was_sent() {
    let nodes = Nodes::started(1);
    nodes.put(1, "a", &json!(0)).await;
    for path in ["a/../b", "a//b", "a%2Fc", "a/%C3%A4%F0%9F%A6%9C"] {
        let mut curl = std::process::Command::new("curl");
        curl.args(["--path-as-is", "--fail", "--silent", "-X", "PUT", "-d", "1"]);
        curl.arg(format!("http://{}/kv/{path}", nodes.address(1)));
        assert!(run(curl).await.status.success(), "{path}");
    }
    let page = nodes.get(1, "/kv?prefix=a/").await;
    let keys = page["items"].as_array().expect("a page").iter().map(|item| &item["key"]);
    assert_eq!(keys.collect::<Vec<_>>(), ["a/../b", "a//b", "a/c", "a/ä🦜"]);
}

#[tokio::test]
async fn conditions_take_the_tag_that_the_node_gave() {
    let nodes = Nodes::started(1);
    let former = format!("\"{}\"", nodes.put(1, "k", &json!(1)).await);
    let present = format!("\"{}\"", nodes.put(1, "k", &json!(2)).await);
    for (method, header, expected) in [
        (Method::GET, ("if-none-match", &*former), 200),
        (Method::GET, ("if-none-match", &format!("{former}, W/{present}")), 304),
        (Method::GET, ("if-none-match", "*"), 304),
        (Method::PUT, ("if-match", &former), 412),
        (Method::DELETE, ("if-match", &former), 412),
        (Method::PUT, ("if-match", &present), 200),
        (Method::PUT, ("if-match", &present), 412),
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
async fn the_shell_imports_what_it_has_exported() {
    let nodes = Nodes::started(1);
    nodes.put(1, "first", &json!(0)).await;
    let lines: String = (0..300)
        .map(|number| format!("{}\n", json!({"key": format!("k{number:03}"), "value": "1"})))
        .collect();
    let file = nodes.home.path().join("lines");
    fs::write(&file, lines).expect("a file");
    let file = file.display().to_string();
    for (command, told) in [("import", "OK 300 lines"), ("export", ""), ("import", "OK 301 lines")]
    {
        if command == "export" {
            fs::remove_file(&file).expect("it is there");
        }
        let done = run(conuresh_at(&nodes.address(1), &[command, &file])).await;
        assert!(done.status.success() && done.stdout.starts_with(told.as_bytes()), "{done:?}");
    }
    assert_eq!(nodes.ask(1, Method::GET, "/kv/k299", "").await, (StatusCode::OK, "1".into()));
}

#[tokio::test]
async fn a_repeated_write_whose_version_is_gone_is_not_said_to_have_done_nothing() {
    let nodes = Nodes::started(1);
    let tag = format!("\"{}\"", nodes.put(1, "k", &json!(1)).await);
    let send = async || {
        let request = nodes.http.put(format!("http://{}/kv/k", nodes.address(1))).body("2");
        let sent = request.header("if-match", &tag).header("idempotency-key", "c:1").send().await;
        sent.expect("an answer").json::<serde_json::Value>().await.expect("JSON")
    };
    assert!(send().await["uuid"].is_string());
    let again = send().await;
    assert_eq!([&again["code"], &again["applied"]], ["condition_failed", "unknown"], "{again}");
}
