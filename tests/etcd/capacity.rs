//! The budget of connections, and the reports of limits that are reached.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conuredb::etcd::proto::*;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::etcd::client::{get, put};
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::txn::{read, txn_if};

/// Opens a connection, and sends a request that both APIs answer.
async fn send_probe(address: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    stream
}

async fn answered(mut stream: TcpStream) -> TcpStream {
    assert_eq!(timeout(DEFAULT_TIMEOUT, stream.read_u8()).await.unwrap().unwrap(), b'H');
    stream
}

async fn open_connections(address: &str, count: usize) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        streams.push(answered(send_probe(address).await).await);
    }
    streams
}

async fn fetch(node: &NodeProcess, path: &str) -> String {
    let request = conure_harness::http().build().unwrap().get(format!("{}{path}", node.url()));
    request.send().await.unwrap().text().await.unwrap()
}

async fn wait_for_log(node: &NodeProcess, text: &str) {
    until(text, DEFAULT_TIMEOUT, async || node.log().contains(text).then_some(())).await.unwrap();
}

/// Checks the log line, the metric and the health problem of a limit, and returns the problem's severity.
async fn reported_severity(node: &NodeProcess, label: &str, setting: &str) -> Value {
    assert!(
        node.log_lines("reached the limit").iter().any(|line| line.contains(setting)),
        "{}",
        node.log()
    );
    let (metrics, series) = (fetch(node, "/metrics").await, format!("{{limit=\"{label}\"}} "));
    assert!(!metrics.split_once(&series).unwrap().1.starts_with('0'), "{label}");
    let health: Value = serde_json::from_str(&fetch(node, "/cluster/health").await).unwrap();
    let mut problems = health["problems"].as_array().unwrap().iter();
    let problem =
        problems.find(|it| it["code"] == "limit_reached" && it.to_string().contains(setting));
    problem.unwrap_or_else(|| panic!("{setting} is not in {health}"))["severity"].clone()
}

#[tokio::test]
async fn both_apis_share_the_file_descriptors() {
    let mut node = start_node("node1", &["--workers=2", "--set=timeouts.request=5m"]).await;
    node.kill().unwrap();
    let wrapper = node.home().join("limited");
    let program = env!("CARGO_BIN_EXE_conure-db");
    fs::write(&wrapper, format!("#!/bin/sh\nulimit -n 160\nexec '{program}' \"$@\"\n")).unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    node.set_program(&wrapper);
    // The script is busy while a child that another test has just forked holds it open.
    until("the start", DEFAULT_TIMEOUT, async || node.spawn().ok()).await.unwrap();
    wait_for_log(&node, "allowing 60 connections").await;
    node.wait_until_up().await.unwrap();

    let (etcd, http) = (node.etcd_addr().unwrap(), node.http_addr());
    for (busy, other) in [(&etcd, &http), (&http, &etcd)] {
        let (many, _few) = (open_connections(busy, 45).await, open_connections(other, 15).await);
        let waiting = send_probe(other).await;
        wait_for_log(&node, "reached the limit on client connections").await;
        assert!(waiting.try_read(&mut [0]).is_err());
        drop(many);
        answered(waiting).await;
    }
    assert_eq!(reported_severity(&node, "open_files", "open file limit").await, "warning");
}

#[tokio::test]
async fn reached_limits_are_logged_counted_and_named_in_the_health() {
    let flags = ["max_connections=8", "max_watchers=1", "max_value_bytes=1KiB"]
        .map(|it| format!("--set=limits.{it}"));
    let node = start_node("node1", &flags.each_ref().map(String::as_str)).await;
    let (mut client, etcd) = (grpc_client(&node).await, node.etcd_addr().unwrap());
    let large = PutRequest { value: vec![0; 2_000].into(), ..put("k", "") };
    assert!(client.try_put(large).await.is_err());
    assert!(
        client.try_txn(txn_if(Vec::new(), vec![read(get("k")); 129], Vec::new())).await.is_err()
    );
    let http = conure_harness::http().build().unwrap();
    let watch = || http.get(format!("{}/watch?key=k", node.url()));
    let (_first, second) = (watch().send().await.unwrap(), watch().send().await.unwrap());
    assert_eq!(second.status(), 429);
    assert_eq!(watch().header("long", "x".repeat(40_000)).send().await.unwrap().status(), 431);
    let _held = (open_connections(&etcd, 7).await, send_probe(&etcd).await);
    wait_for_log(&node, "reached the limit on client connections").await;
    for (label, setting, severity) in [
        ("watchers", "limits.max_watchers", "warning"),
        ("connections", "limits.max_connections", "warning"),
        ("request_size", "limits.max_value_bytes", "notice"),
        ("txn_ops", "--max-txn-ops", "notice"),
        ("header_size", "limits.max_header_bytes", "notice"),
    ] {
        assert_eq!(reported_severity(&node, label, setting).await, severity, "{label}");
    }
}
