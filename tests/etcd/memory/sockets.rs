//! The kernel's buffers of the clients' connections.

use futures_util::future::join_all;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::limit::{LimitedCluster, MIB, size};
use super::loads::{fill, http_puts};
use super::random;
use crate::harness::process::{DEFAULT_TIMEOUT, until};

/// The parts `kernel` and `requests` of the plan.
const MAX_SOCKET_MIB: u64 = 44;

#[tokio::test(flavor = "multi_thread")]
async fn bodies_on_reused_connections_wait_with_their_clients() {
    let mut cluster = LimitedCluster::start(1).await;
    // Linux enlarges the buffer of a connection that has carried a large body. A node's usual client opens a new one each time.
    cluster.nodes[0].http = conure_harness::http().timeout(DEFAULT_TIMEOUT).build().unwrap();
    let node = &cluster.nodes[0];
    for (value, clients) in [(random(4 * MIB), size(60, 300)), (random(500_000), size(300, 1_000))]
    {
        let load = http_puts(node, "a/", &value, clients, size(3, 4));
        assert!(cluster.beside_quiet_client(load).await > 0);
    }
    assert!(cluster.peak_socket_mib() <= MAX_SOCKET_MIB);
}

#[tokio::test(flavor = "multi_thread")]
async fn watchers_that_read_nothing_leave_little_in_their_sockets() {
    let cluster = LimitedCluster::start(1).await;
    let (node, count) = (&cluster.nodes[0], size(300, 2_000));
    let watch = async |_| {
        let mut stream = TcpStream::connect(node.http_addr()).await.unwrap();
        stream
            .write_all(b"GET /watch?prefix=w/ HTTP/1.1\r\nHost: localhost\r\n\r\n")
            .await
            .unwrap();
        stream
    };
    let _stalled = join_all((0..count).map(watch)).await;
    let watchers = async || node.metric("conuredb_watchers").await;
    until("the watches", async || (watchers().await == Some(count as f64)).then_some(())).await;
    fill(node, "w/", &random(500_000), 2).await;
    until("the buffers to fill", async || (cluster.peak_socket_mib() > 0).then_some(())).await;
    cluster.beside_quiet_client(http_puts(node, "w/", &random(10_000), 1, 100)).await;
    assert!(cluster.peak_socket_mib() << 10 <= 24 * count as u64);
}
