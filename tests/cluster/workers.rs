//! Nodes with many worker threads, and the limits that the workers share.

use std::fs;
use std::path::Path;

use conure_harness::NodeProcess;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::harness::cluster::RELAXED_TIMEOUTS;
use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};

/// Returns the number of the node's threads that have this name.
fn thread_count(node: &NodeProcess, name: &str) -> usize {
    let pid = node.pid().expect("the node is running").as_raw_nonzero();
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let names = threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
    names.filter(|found| found.trim_end() == name).count()
}

fn open_files(node: &NodeProcess) -> usize {
    let pid = node.pid().expect("the node is running").as_raw_nonzero();
    fs::read_dir(format!("/proc/{pid}/fd")).unwrap().count()
}

/// Starts a node with the etcd API, and waits until both ports have `workers` threads.
async fn start_with_workers(workers: usize) -> NodeProcess {
    let flag = format!("--workers={workers}");
    let program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let node = NodeProcess::new(program, "node1", &[RELAXED_TIMEOUTS, &[&flag]].concat());
    let mut node = node.unwrap().with_etcd().unwrap();
    node.start().await.unwrap();
    until("the workers of both ports", async || {
        ["http", "etcd"].iter().all(|name| thread_count(&node, name) == workers).then_some(())
    })
    .await;
    node
}

/// Opens a connection and sends a request on it. Returns the connection, which stays open, once the response begins.
async fn connect_and_request(address: &str) -> BufReader<TcpStream> {
    let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
    stream.write_all(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n").await.unwrap();
    let mut status_line = String::new();
    let response = timeout(DEFAULT_TIMEOUT, stream.read_line(&mut status_line)).await;
    response.expect("the connection is not served").unwrap();
    assert!(status_line.starts_with("HTTP/1.1 200"), "{status_line}");
    stream
}

#[tokio::test]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), ignore = "needs Linux")]
async fn sixteen_workers_serve_one_store_with_few_resources() {
    let (few, many) = tokio::join!(start_with_workers(2), start_with_workers(16));
    until("eight descriptors for each additional worker of both ports", async || {
        (open_files(&many) <= open_files(&few) + 14 * 8).then_some(())
    })
    .await;

    // A thread whose heap has huge pages takes at least 2 MiB.
    let [few_bytes, many_bytes] = [&few, &many].map(|node| node.allocated_bytes().unwrap());
    assert!(many_bytes < few_bytes + 28 * (768 << 10), "{few_bytes} and {many_bytes} bytes");

    // Each request opens a new connection, and HTTP connections go to the workers in turn.
    let http = conure_harness::http().pool_max_idle_per_host(0).build().unwrap();
    let url = format!("{}/kv/key", many.url());
    for number in 0..17 {
        let value = number.to_string();
        until("the write", async || {
            http.put(&url).body(value.clone()).send().await.ok()?.error_for_status().ok()
        })
        .await;
        assert_eq!(http.get(&url).send().await.unwrap().text().await.unwrap(), value);
    }
}

#[tokio::test]
async fn connection_limit_is_not_rounded_down_to_a_multiple_of_the_workers() {
    let node = Node::start("node1", &["--workers=16", "--set=limits.max_connections=28"]).await;
    let mut connections = Vec::new();
    for _ in 0..27 {
        connections.push(connect_and_request(&node.http_addr()).await);
    }
    assert!(node.metric("conuredb_http_connections").await >= Some(28.0));
}

#[tokio::test]
#[cfg_attr(any(not(target_os = "linux"), feature = "portable"), ignore = "needs Linux")]
async fn workers_and_connections_fit_within_the_open_file_limit() {
    let node = Node::start_with_fd_limit("node1", &["--workers=16"], 256).await;
    // Four additional workers take 32 descriptors, the node reserves 80, and peers get a quarter of the rest. One is
    // kept for a waiting connection.
    for expected in ["allows only 6 workers", "allows only 107 connections"] {
        assert_eq!(node.log_lines(expected).len(), 1, "{}", node.log());
    }
    until("six workers", async || (thread_count(&node, "http") == 6).then_some(())).await;
}
