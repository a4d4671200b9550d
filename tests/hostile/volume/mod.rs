//! Hostile input against real nodes: it must be refused clearly, with bounded memory, and without harm to other
//! clients.
//!
//! `tests/http/contract` (`limits`, `errors`) covers single requests, and `tests/cluster/raft_port.rs` covers single
//! invalid connections to the Raft port. Here they arrive in large numbers while a well-behaved client, the bystander,
//! reads and writes continuously. None of its requests may fail. Memory is the resident size of the node's process,
//! checked against a budget per connection or body.
//!
//! ```text
//! bystander.rs   the client that must be unaffected
//! bodies.rs      1 GiB bodies, endless headers, slow clients, pipelining
//! sockets.rs     ten thousand idle connections, and half-closed ones
//! targets.rs     absurd limits, cursors, keys and parameters
//! peers.rs       the Raft port: truncated, replayed and invalid frames, and floods
//! ```

use crate::harness::process::{DEFAULT_TIMEOUT, Node, until};

mod bodies;
mod bystander;
mod peers;
mod sockets;
mod targets;

const KIB: u64 = 1024;
const MIB: u64 = 1024 * KIB;

/// Returns the peak resident memory of the node's process.
fn peak_memory(node: &Node) -> u64 {
    node.peak_resident_bytes().unwrap()
}

/// Starts a single node and waits until it is ready.
async fn start_node(flags: &[&str]) -> Node {
    let node = Node::start("node1", flags).await;
    wait_until_ready(&node).await;
    node
}

async fn wait_until_ready(node: &Node) {
    until("the node to be ready", async || {
        let ready = node.try_get("/readyz").await.is_ok_and(|reply| reply.status == 200);
        ready.then_some(())
    })
    .await;
}

/// Sends raw bytes to a node's HTTP or Raft port, and returns all that the node sends before it closes the connection.
/// Returns `None` if the node does not close it in time.
async fn exchange(address: &str, bytes: &[u8]) -> Option<Vec<u8>> {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let (mut reader, mut writer) = stream.into_split();
    let receive = async {
        let mut received = Vec::new();
        // A reset after the response also counts as a close.
        let _ = reader.read_to_end(&mut received).await;
        received
    };
    let send = async {
        // The node may close the connection before it has read everything.
        let _ = writer.write_all(bytes).await;
        // Keep this side open until the node closes.
        std::future::pending::<()>().await;
    };
    tokio::time::timeout(DEFAULT_TIMEOUT, async {
        tokio::select! {
            received = receive => received,
            () = send => unreachable!("this future never completes"),
        }
    })
    .await
    .ok()
}
