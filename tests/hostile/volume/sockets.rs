//! Large numbers of connections that send little or nothing.

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::harness::process::until;
use crate::hostile::volume::bystander::Bystander;
use crate::hostile::volume::{KIB, MIB, start_node};

/// The number of idle connections to open, if the system's limits allow.
const IDLE_CONNECTIONS: u64 = 10_000;

/// The file descriptors that a test process or a node needs for other purposes.
const OTHER_FILES: u64 = 500;

/// The memory budget of an idle connection on which one request has been served.
const IDLE_BYTES: u64 = 32 * KIB;

/// Raises the file descriptor limit of this process and the nodes it starts. Returns the number of connections to open.
fn raise_file_limit() -> u64 {
    let limit = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
    setrlimit(Resource::Nofile, raised)
        .expect("the soft limit should be raisable to the hard limit");
    IDLE_CONNECTIONS.min(limit.maximum.unwrap_or(u64::MAX).saturating_sub(OTHER_FILES))
}

#[tokio::test]
#[cfg_attr(not(feature = "slow-tests"), ignore = "slow")]
async fn idle_connections_use_bounded_memory_and_do_not_block_service() {
    let count = raise_file_limit();
    if count < IDLE_CONNECTIONS {
        println!("only {count} connections: the limit on open files (ulimit -Hn) allows no more");
    }
    let node = start_node(&["--set=limits.max_connections=12000"]).await;
    let bystander = Bystander::start(&node);
    bystander.wait_until_served(5).await;
    let before = node.resident_bytes();
    let mut idle = Vec::new();
    for _ in 0..count {
        let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
        // The node keeps a connection open longer after it has served a request on it than if it has received nothing.
        stream.write_all(b"GET /livez HTTP/1.1\r\nHost: t\r\n\r\n").await.unwrap();
        idle.push(stream);
    }
    let mut start = [0; 12];
    for stream in &mut idle {
        stream.read_exact(&mut start).await.unwrap();
        assert_eq!(&start, b"HTTP/1.1 200");
    }
    bystander.wait_until_served(50).await;
    let growth = node.resident_bytes().saturating_sub(before);
    println!("{count} idle connections used {} KiB each", growth / KIB / count);
    assert!(growth < count * IDLE_BYTES, "{count} idle connections used {} MiB", growth / MIB);
    drop(idle);
    bystander.assert_unaffected().await;
}

#[tokio::test]
async fn half_closed_and_reset_connections_are_released() {
    let node = start_node(&["--set=timeouts.request=2s"]).await;
    let bystander = Bystander::start(&node);
    let requests_in_flight = async || {
        let metrics = node.get("/metrics").await.text();
        let line = metrics.lines().find_map(|line| line.strip_prefix("conuredb_http_in_flight "));
        line.and_then(|number| number.parse::<u64>().ok()).unwrap()
    };
    let mut half_closed = Vec::new();
    for number in 0..600 {
        let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
        let partial_request = match number % 3 {
            0 => "GET /kv/k HTTP/1.1\r\nHo",
            1 => "PUT /kv/k HTTP/1.1\r\nHost: t\r\nContent-Length: 100\r\n\r\nhalf",
            _ => "PUT /kv/k HTTP/1.1\r\nHost: t\r\nTransfer-Encoding: chunked\r\n\r\nffff\r\nhalf",
        };
        stream
            .write_all(partial_request.as_bytes())
            .await
            .expect("the start of the request should be sent");
        match number % 2 {
            // Half-close: stop sending, but keep receiving.
            0 => stream.shutdown().await.expect("the half-close should succeed"),
            // Reset, so that the node's parser never sees the end of the request.
            _ => stream.set_zero_linger().unwrap(),
        }
        if number % 2 == 0 {
            half_closed.push(stream);
        }
    }
    bystander.wait_until_served(20).await;
    for mut stream in half_closed {
        let mut received = Vec::new();
        let closed = tokio::time::timeout(
            crate::harness::process::DEFAULT_TIMEOUT,
            stream.read_to_end(&mut received),
        )
        .await;
        assert!(closed.is_ok(), "a half-closed connection stayed open");
    }
    until("all requests except this one and the bystander's to finish", async || {
        (requests_in_flight().await <= 2).then_some(())
    })
    .await;
    assert_eq!(node.get("/kv/k").await.status, 404, "a partial body must not be stored");
    bystander.assert_unaffected().await;
}
