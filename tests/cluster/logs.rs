//! Logging in real nodes: request IDs on every node involved, slow requests, log level changes, and a reader that
//! stalls.

use std::process::Stdio;
use std::time::Duration;

use reqwest::Method;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::harness::cluster::Cluster;
use crate::harness::process::{DEFAULT_TIMEOUT, Node, conuresh, run, until};

/// Waits for a line in the node's log that contains all of `texts`.
async fn wait_for_log_line(node: &Node, texts: &[&str]) -> String {
    until(&format!("a line with {texts:?} in the log of {}", node.name), async || {
        let log = node.log();
        log.lines().find(|line| texts.iter().all(|text| line.contains(text))).map(str::to_owned)
    })
    .await
}

#[tokio::test]
async fn forwarded_write_logs_request_id_on_both_nodes() {
    let debug = "--log-level=info,conuredb::http=debug,conuredb::actors::raft::write=debug";
    let cluster = Cluster::start(3, &[debug]).await;
    let (leader, follower) = (cluster.leader().await, cluster.follower().await);
    let (leader, follower) = (&cluster.nodes[leader], &cluster.nodes[follower]);
    let id = [("x-request-id", "order-4711")];
    let put = follower.request(Method::PUT, "/kv/user%2f1?value=secret", &id, "").await;
    let put = put.unwrap();
    put.assert_ok();
    assert_eq!(put.header("x-request-id"), "order-4711");
    let access_line = wait_for_log_line(follower, &["order-4711", "answered"]).await;
    for text in ["method=PUT", "route=kv", "key=user%2f1", "key_bytes=6", "status=200", "node_ms="]
    {
        assert!(access_line.contains(text), "{text} is missing from {access_line}");
    }
    let forwarded_line = wait_for_log_line(leader, &["order-4711", "write forwarded by"]).await;
    assert!(
        forwarded_line.contains(&follower.name) && forwarded_line.contains("was applied"),
        "{forwarded_line}"
    );
    for node in [leader, follower] {
        assert!(!node.log().contains("secret"), "values must not be logged");
    }
}

#[tokio::test]
async fn slow_request_is_logged_as_json_with_timings() {
    let flags = ["--log-format=json", "--log-slow-request=200ms"];
    let node = Node::start("node1", &flags).await;
    // The first request may wait for the node's start before its body is read.
    node.put_with_retries("/kv/first", "v").await;
    let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
    let headers = "PUT /kv/slow HTTP/1.1\r\nHost: t\r\nX-Request-Id: s-1\r\nContent-Length: 1\r\n\
                Expect: 100-continue\r\nConnection: close\r\n\r\n";
    stream.write_all(headers.as_bytes()).await.unwrap();
    // `100 Continue` shows that the server has started timing the request.
    let mut interim_response = [0; 12];
    stream.read_exact(&mut interim_response).await.unwrap();
    assert_eq!(&interim_response, b"HTTP/1.1 100");
    tokio::time::sleep(Duration::from_millis(300)).await;
    stream.write_all(b"v").await.unwrap();
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await.unwrap();
    assert!(reply.contains("HTTP/1.1 200"), "{reply}");

    let line = wait_for_log_line(&node, &["conuredb::http::slow", "s-1"]).await;
    let line: Value = serde_json::from_str(&line).unwrap();
    for (field, value) in [
        ("level", "WARN"),
        ("message", "slow"),
        ("request_id", "s-1"),
        ("method", "PUT"),
        ("route", "kv"),
        ("key", "slow"),
        ("served_by", "node1"),
    ] {
        assert_eq!(line[field], value, "{line}");
    }
    assert_eq!((&line["status"], &line["key_bytes"]), (&200.into(), &4.into()));
    let [ms, body_ms] = ["ms", "body_ms"].map(|field| line[field].as_u64().expect(field));
    assert!(ms >= body_ms && body_ms >= 299, "{line}");
    for line in node.log().lines() {
        let line: Value = serde_json::from_str(line).expect("every line is JSON");
        assert!(line["time"].is_string() && line["target"].is_string(), "{line}");
        assert_eq!(line["node"], "node1", "{line}");
    }
}

#[tokio::test]
async fn log_level_changes_at_run_time() {
    let node = Node::start("node1", &["--log-level=warn"]).await;
    assert!(!node.log().contains("INFO"), "{}", node.log());
    let shell = async |arguments: &[&str]| {
        let output = run(conuresh(&node, arguments)).await;
        let text = |bytes| String::from_utf8(bytes).expect("valid UTF-8");
        (output.status.code(), text(output.stdout), text(output.stderr))
    };
    assert_eq!(shell(&["log-level"]).await.1, "node1 logs warn\n");
    let filter = "warn,conuredb::http::access=debug";
    assert_eq!(shell(&["log-level", filter]).await.1, format!("node1 logs {filter}\n"));
    let id = [("x-request-id", "seen")];
    node.request(Method::GET, "/livez", &id, "").await.unwrap();
    wait_for_log_line(&node, &["DEBUG", "answered", "request_id=seen"]).await;

    let (code, _, stderr) = shell(&["log-level", "loud"]).await;
    assert_eq!(code, Some(1), "{stderr}");
    assert!(stderr.contains("unknown log level \"loud\" at byte 0"), "{stderr}");
    shell(&["log-level", "off"]).await;
    let unseen = [("x-request-id", "unseen")];
    node.request(Method::GET, "/livez", &unseen, "").await.unwrap();
    assert_eq!(shell(&["log-level"]).await.1, "node1 logs off\n");
    assert!(!node.log().contains("unseen"), "{}", node.log());
}

#[tokio::test]
async fn unread_log_drops_lines_instead_of_blocking_the_node() {
    const DROPPED: &str = "conuredb_log_lines_dropped_total";
    let mut node = Node::start("node1", &[]).await;
    node.terminate().await;
    let mut command = tokio::process::Command::from(node.command());
    let mut process = command.stderr(Stdio::piped()).kill_on_drop(true).spawn().unwrap();
    node.wait_until_ready().await;
    // Each change of the filter is logged with the old and the new filter.
    let long_filter = format!("info,{}=off", "x".repeat(4_000));
    for _ in 0..600 {
        assert_eq!(node.put("/log-level", long_filter.clone()).await.status, 200);
    }
    assert!(node.metric(DROPPED).await > Some(0.0));
    node.put("/kv/k", "v").await.assert_ok();

    let mut lines = BufReader::new(process.stderr.take().unwrap()).lines();
    let report =
        async { while !lines.next_line().await.unwrap().unwrap().contains("log lines because") {} };
    tokio::time::timeout(DEFAULT_TIMEOUT, report).await.expect("a report of the dropped lines");
}

#[tokio::test]
async fn joining_node_logs_its_leader() {
    let cluster = Cluster::start(2, &[]).await;
    wait_for_log_line(&cluster.nodes[1], &["node1 is the leader"]).await;
}
