//! Clients on thin links, which keep moving, beside a client with a fast one.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::limit::{LimitedCluster, MIB};
use super::loads::{fill, grpc, prefix, previous_values, stalled_ranges};
use super::random;
use crate::etcd::client::put;
use crate::harness::process::{Node, until};

/// A thin link moves this much in this time.
const STEP_BYTES: usize = 10_000;
const STEP_TIME: Duration = Duration::from_millis(100);

/// Requests on thin links, which become fast when they are finished.
struct SlowClients {
    is_fast: Arc<AtomicBool>,
    responses: Vec<JoinHandle<Vec<u8>>>,
}

impl SlowClients {
    /// Sends `request` on each of `count` connections, and reads until the node closes them or `max_bytes` have arrived.
    async fn start(address: &str, request: Bytes, count: usize, max_bytes: usize) -> SlowClients {
        let (is_fast, mut responses) = (Arc::<AtomicBool>::default(), Vec::new());
        for _ in 0..count {
            let socket = TcpSocket::new_v4().unwrap();
            socket.set_recv_buffer_size(65_536).unwrap();
            let mut stream = socket.connect(address.parse().unwrap()).await.unwrap();
            let (head, rest) = request.split_at(request.len().min(STEP_BYTES));
            stream.write_all(head).await.unwrap();
            let exchange = exchange(stream, request.slice_ref(rest), max_bytes, is_fast.clone());
            responses.push(tokio::spawn(exchange));
        }
        SlowClients { is_fast, responses }
    }

    /// Returns how many got status 200 and at least `min_bytes`.
    async fn finish(self, min_bytes: usize) -> usize {
        self.is_fast.store(true, Ordering::Relaxed);
        let is_whole = |it: &Vec<u8>| it.starts_with(b"HTTP/1.1 200") && it.len() >= min_bytes;
        join_all(self.responses).await.into_iter().map(Result::unwrap).filter(is_whole).count()
    }
}

async fn exchange(
    mut stream: TcpStream,
    request: Bytes,
    max_bytes: usize,
    is_fast: Arc<AtomicBool>,
) -> Vec<u8> {
    let pause = async || {
        if !is_fast.load(Ordering::Relaxed) {
            sleep(STEP_TIME).await;
        }
    };
    for step in request.chunks(STEP_BYTES) {
        pause().await;
        if stream.write_all(step).await.is_err() {
            break;
        }
    }
    let (mut response, mut step) = (Vec::new(), [0; STEP_BYTES]);
    while response.len() < max_bytes
        && let Ok(len_bytes @ 1..) = stream.read(&mut step).await
    {
        response.extend_from_slice(&step[..len_bytes]);
        pause().await;
    }
    response
}

fn request(line: &str, body: &[u8]) -> Bytes {
    let head = format!(
        "{line} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nAccept: application/x-ndjson, */*\r\n\
         Content-Length: {}\r\n\r\n",
        body.len()
    );
    [head.as_bytes(), body].concat().into()
}

/// Checks that large values are written and read through both APIs. Behind the slow clients, each request would time out.
async fn assert_serves_large_requests(node: &Node) {
    let value = random(6 * MIB);
    node.put("/kv/fast/http", value.clone()).await.assert_ok();
    assert_eq!(node.get("/kv/fast/http").await.status, 200);
    let mut client = grpc(node).await;
    client.put(conuredb::etcd::proto::PutRequest { value, ..put("fast/grpc", "") }).await;
    assert_eq!(client.range(prefix("fast/")).await.kvs.len(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_uploads_hold_only_what_has_arrived() {
    let cluster = LimitedCluster::start(1).await;
    let (node, value) = (&cluster.nodes[0], random(8 * MIB));
    let upload = request("PUT /kv/slow", &value);
    let slow = SlowClients::start(&node.http_addr(), upload, 3, usize::MAX).await;
    assert_serves_large_requests(node).await;
    assert_eq!(slow.finish(0).await, 3);
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn uploads_that_stall_just_before_their_end_step_aside() {
    let cluster = LimitedCluster::start(1).await;
    let (node, upload) = (&cluster.nodes[0], request("PUT /kv/slow", &random(8 * MIB)));
    let mut stalled = Vec::new();
    for _ in 0..2 {
        let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
        for part in upload[..upload.len() - 1_000].chunks(MIB) {
            stream.write_all(part).await.unwrap();
            sleep(STEP_TIME).await;
        }
        stalled.push(stream);
    }
    assert_serves_large_requests(node).await;
    // Those requests have not waited for the uploads to time out.
    for mut stream in stalled {
        stream.write_all(&upload[upload.len() - 1_000..]).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_downloads_step_aside_or_yield() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "big/", &random(8 * MIB), 1).await;
    for line in ["GET /kv/big/0000000", "GET /kv?prefix=big/"] {
        let slow = SlowClients::start(&node.http_addr(), request(line, b""), 6, usize::MAX).await;
        assert_serves_large_requests(node).await;
        // The first ones have room among the slow clients, and are not disturbed by the others.
        assert!(slow.finish(8 * MIB).await >= 2, "{line}");
    }
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_lists_step_aside_or_yield() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "big/", &random(7 * MIB), 2).await;
    let range = json!({ "key": STANDARD.encode("big/"), "range_end": STANDARD.encode("big0") });
    let list = request("POST /v3/kv/range", range.to_string().as_bytes());
    let slow = SlowClients::start(&node.etcd_addr().unwrap(), list, 6, usize::MAX).await;
    assert_serves_large_requests(node).await;
    assert!(slow.finish(14 * MIB).await >= 2);
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_watchers_do_not_hold_up_a_fast_one() {
    let cluster = LimitedCluster::start(1).await;
    let (node, value) = (&cluster.nodes[0], random(7 * MIB));
    fill(node, "w/", &value, 3).await;
    let watch = request("GET /watch?prefix=w/", b"");
    let slow = SlowClients::start(&node.http_addr(), watch, 2, 7 * MIB).await;
    let fast = previous_values(node, "w/", 3).await;
    for number in 0..3 {
        node.put(&format!("/kv/w/{number:07}"), value.clone()).await.assert_ok();
    }
    fast.await.unwrap();
    assert!(slow.finish(7 * MIB).await >= 1);
    cluster.assert_within_limit();
}

#[tokio::test(flavor = "multi_thread")]
async fn starved_requests_and_aborted_responses_are_reported() {
    let cluster = LimitedCluster::start(1).await;
    let node = &cluster.nodes[0];
    fill(node, "doc/", &random(4 * MIB), 3).await;
    let _stalled = stalled_ranges(node, "doc/", 100).await;
    let line = until("the abort", async || node.log_lines("aborted a response").pop()).await;
    assert!(
        line.contains("waiting for the client to read") && line.contains(" request_id="),
        "{line}"
    );
    until("the starvation", async || node.log_lines("Large requests are starved").pop()).await;
    assert_ne!(node.get("/cluster/health").await.json()["verdict"], "healthy");
}
