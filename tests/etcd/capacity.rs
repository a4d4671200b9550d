//! The budget of connections, and the reports of limits that are reached.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use conure_harness::{DEFAULT_TIMEOUT, NodeProcess, until};
use conuredb::etcd::proto::*;
use futures_util::future::join_all;
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::etcd::client::{get, put};
use crate::etcd::node::{grpc_client, start_node};
use crate::etcd::txn::{read, txn_if};

const PROBE: &str = "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";

/// A request that is no probe, and that both APIs answer.
const READ: &str =
    "POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\nContent-Length: 14\r\n\r\n{\"key\":\"YQ==\"}";

/// Watches, whose connections are never idle.
const HTTP_WATCH: &str = "GET /watch?key=a HTTP/1.1\r\nHost: localhost\r\n\r\n";
const ETCD_WATCH: &str = "POST /v3/watch HTTP/1.1\r\nHost: localhost\r\nContent-Length: 33\r\n\r\n{\"create_request\":{\"key\":\"YQ==\"}}";

async fn send(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).await.unwrap();
    stream.write_all(request.as_bytes()).await.unwrap();
    stream
}

/// Reads the status code of a response.
async fn status_of(stream: &mut TcpStream) -> u16 {
    let mut start = [0; 12];
    timeout(DEFAULT_TIMEOUT, stream.read_exact(&mut start)).await.unwrap().unwrap();
    str::from_utf8(&start[9..]).unwrap().parse().unwrap()
}

async fn open_connections(address: &str, request: &str, count: usize) -> Vec<TcpStream> {
    let mut streams = Vec::new();
    for _ in 0..count {
        let mut stream = send(address, request).await;
        assert_eq!(status_of(&mut stream).await, 200);
        streams.push(stream);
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

    let (etcd, http) = ((node.etcd_addr().unwrap(), ETCD_WATCH), (node.http_addr(), HTTP_WATCH));
    for (busy, other) in [(&etcd, &http), (&http, &etcd)] {
        let many = open_connections(&busy.0, busy.1, 45).await;
        let _few = open_connections(&other.0, other.1, 15).await;
        let mut waiting = send(&other.0, other.1).await;
        wait_for_log(&node, "reached the limit on client connections").await;
        assert!(waiting.try_read(&mut [0]).is_err());
        drop(many);
        assert_eq!(status_of(&mut waiting).await, 200);
    }
    assert_eq!(reported_severity(&node, "open_files", "open file limit").await, "warning");
}

#[tokio::test]
async fn reached_limits_are_logged_counted_and_named_in_the_health() {
    let flags = ["max_connections=8", "max_watchers=1", "max_value_bytes=1KiB"]
        .map(|it| format!("--set=limits.{it}"));
    let node = start_node("node1", &flags.each_ref().map(String::as_str)).await;
    let mut client = grpc_client(&node).await;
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
    let _held = join_all([(); 8].map(|()| TcpStream::connect(node.etcd_addr().unwrap()))).await;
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

#[tokio::test]
async fn idle_connections_give_way_to_new_clients() {
    let node = start_node("node1", &["--set=limits.max_connections=8"]).await;
    let ports = [(node.http_addr(), HTTP_WATCH), (node.etcd_addr().unwrap(), ETCD_WATCH)];
    join_all(ports.map(async |(address, watch)| {
        let mut watching = open_connections(&address, watch, 1).await;
        let mut idle = open_connections(&address, PROBE, 7).await;
        let _newcomers = open_connections(&address, watch, 1).await;
        let mut rest = Vec::new();
        timeout(DEFAULT_TIMEOUT, idle[0].read_to_end(&mut rest)).await.unwrap().unwrap();
        // The watch is older, but not idle.
        let mut watching = watching.remove(0).into_std().unwrap();
        let end = std::io::Read::read_to_end(&mut watching, &mut rest).unwrap_err();
        assert_eq!(end.kind(), std::io::ErrorKind::WouldBlock);
    }))
    .await;
    wait_for_log(&node, "reached the limit on idle connections").await;
}

#[tokio::test]
async fn idle_connections_give_their_memory_to_new_watches() {
    conuredb::os::files::raise();
    let node = start_node("node1", &["--set=memory_bytes=64MiB"]).await;
    // They fill the memory of the clients, so that the last ones replace the first.
    let scan = "GET /kv?prefix=a HTTP/1.1\r\nHost: localhost\r\n\r\n";
    let _idle = open_connections(&node.http_addr(), scan, 900).await;
    wait_for_log(&node, "reached the limit on idle connections").await;
    let watch = async || status_of(&mut send(&node.http_addr(), HTTP_WATCH).await).await;
    let accepted = async || (watch().await == 200).then_some(());
    until("a watch", DEFAULT_TIMEOUT, accepted).await.unwrap();
}

#[tokio::test]
async fn probes_are_answered_behind_any_number_of_waiting_clients() {
    conuredb::os::files::raise();
    let flags = ["--set=limits.max_connections=4", "--set=timeouts.request=5m"];
    let node = start_node("node1", &flags).await;
    let ports = [(node.http_addr(), HTTP_WATCH, 429), (node.etcd_addr().unwrap(), ETCD_WATCH, 503)];
    for (address, watch, refusal) in ports {
        let watches = open_connections(&address, watch, 4).await;
        let mut waiting = join_all([READ; 200].map(|request| send(&address, request))).await;
        assert_eq!(status_of(&mut send(&address, PROBE).await).await, 200);
        assert_eq!(status_of(waiting.last_mut().unwrap()).await, refusal);
        // These would each keep a place for seconds.
        let silent = join_all((0..2_000).map(|_| TcpStream::connect(&address))).await;
        assert_eq!(status_of(&mut send(&address, PROBE).await).await, 200);
        drop((watches, waiting, silent));
    }
}

#[tokio::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn quiet_connection_is_probed_several_times_within_the_stall_timeout() {
    let node = start_node("node1", &[]).await;
    let address = node.etcd_addr().unwrap();
    let _watch = open_connections(&address, ETCD_WATCH, 1).await;
    let first_probe = async || {
        let listing = Command::new("ss").args(["-tnoH", "src", &address]).output().unwrap().stdout;
        let listing = String::from_utf8(listing).unwrap();
        listing.split_once("timer:(keepalive,")?.1.split(['.', 's']).next()?.parse::<u64>().ok()
    };
    assert!(until("the timer", DEFAULT_TIMEOUT, first_probe).await.unwrap() <= 10);
}
