//! The network between the nodes of a demo: real sockets, with partitions between pairs of nodes.
//!
//! A partition behaves like a firewall that drops packets: data in flight is delayed, new connections get no response,
//! and neither side is notified. After healing, the delayed data arrives, as if TCP had retransmitted it; most callers
//! have timed out by then and reconnect. Only the connecting node's end of a connection is intercepted, which suffices
//! because the data of both directions passes through it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::TcpListener;
use std::sync::Arc;

use bytes::Bytes;
use conure_node::actors::peer::net::{Listener, Network, Stream};
use conure_node::actors::replica::transport::ReplicaTransport;
use conure_storage::sync::Mutex;
use conuredb::client::progress::Progress;
use conuredb::os::net::{TcpNetwork, listen_on};
use conuredb::os::replica_transport::HttpTransport;
use conuredb::os::tls::{Tls, TlsNetwork};
use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::watch;

/// Maximum bytes held back in one direction of a connection, in addition to the OS buffers.
const BUFFER_BYTES: usize = 64 * 1024;

/// Two nodes by their numbers, the lower first.
type Pair = (usize, usize);

fn pair(one: usize, other: usize) -> Pair {
    (one.min(other), one.max(other))
}

/// The addresses of the nodes, and the partitioned pairs. Clones share both.
#[derive(Clone)]
pub struct Links {
    nodes: Arc<BTreeMap<String, usize>>,
    partitions: Arc<watch::Sender<BTreeSet<Pair>>>,
}

impl Links {
    /// Creates links between the nodes at these addresses. A node's number is its index in the list.
    pub fn new(addresses: impl Iterator<Item = String>) -> Links {
        let nodes = addresses.enumerate().map(|(number, address)| (address, number)).collect();
        Links { nodes: Arc::new(nodes), partitions: Arc::new(watch::channel(BTreeSet::new()).0) }
    }

    pub fn partition(&self, one: usize, other: usize) {
        self.partitions.send_modify(|partitions| {
            partitions.insert(pair(one, other));
        });
    }

    pub fn heal(&self) {
        self.partitions.send_replace(BTreeSet::new());
    }

    /// Returns the partitioned pairs, in order.
    pub fn partitions(&self) -> Vec<(usize, usize)> {
        self.partitions.borrow().iter().copied().collect()
    }

    /// Returns the transport of the replica `number`.
    pub fn transport_for(&self, number: usize, inner: HttpTransport) -> Arc<dyn ReplicaTransport> {
        Arc::new(NodeTransport { links: self.clone(), number, inner })
    }

    /// Returns the gate between a node and the one at `address`, if that is a node of the demo.
    fn gate(&self, number: usize, address: &str) -> Option<Gate> {
        let pair = pair(number, *self.nodes.get(address)?);
        Some(Gate { pair, partitions: self.partitions.subscribe() })
    }

    /// Returns the network as node `number` sees it, using its pre-bound socket if there is one.
    pub fn network_for(
        &self,
        number: usize,
        socket: Option<TcpListener>,
        tls: Option<&Arc<Tls>>,
    ) -> Arc<dyn Network> {
        let tls = tls.map(|tls| Arc::new(TlsNetwork::new(tls, false)));
        Arc::new(NodeNetwork { links: self.clone(), number, socket: Mutex::new(socket), tls })
    }
}

struct NodeNetwork {
    links: Links,
    number: usize,
    socket: Mutex<Option<TcpListener>>,
    tls: Option<Arc<TlsNetwork>>,
}

impl NodeNetwork {
    fn inner(&self) -> &dyn Network {
        self.tls.as_deref().map_or(&TcpNetwork, |tls| tls)
    }
}

impl Network for NodeNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let connecting = self.inner().connect(address);
        let Some(gate) = self.links.gate(self.number, address) else { return connecting };
        Box::pin(async move {
            gate.clone().wait_until_open().await;
            Ok(gated(connecting.await?, gate))
        })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let socket = self.socket.lock().take();
        match (socket, self.tls.clone()) {
            (Some(socket), Some(tls)) => Box::pin(async move { tls.listen_on(socket) }),
            (Some(socket), None) => Box::pin(async move { listen_on(socket) }),
            (None, _) => self.inner().listen(address),
        }
    }
}

struct NodeTransport {
    links: Links,
    number: usize,
    inner: HttpTransport,
}

impl ReplicaTransport for NodeTransport {
    fn exchange(
        &self,
        address: &str,
        via: Option<std::net::SocketAddr>,
        request: Bytes,
        progress: Progress,
    ) -> BoxFuture<'static, Result<Bytes, String>> {
        let response = self.inner.exchange(address, via, request, progress);
        let Some(mut gate) = self.links.gate(self.number, address) else { return response };
        Box::pin(async move {
            gate.wait_until_open().await;
            response.await
        })
    }

    fn is_down(&self, address: &str) -> BoxFuture<'static, bool> {
        self.inner.is_down(address)
    }
}

/// A gate that is open unless its pair is partitioned.
#[derive(Clone)]
struct Gate {
    pair: Pair,
    partitions: watch::Receiver<BTreeSet<Pair>>,
}

impl Gate {
    /// Waits while the pair is partitioned.
    async fn wait_until_open(&mut self) {
        let pair = self.pair;
        // This fails only when the demo is over, and then the partition no longer matters.
        let _ = self.partitions.wait_for(|partitions| !partitions.contains(&pair)).await;
    }
}

/// Wraps `inner` in a pipe that passes data only while the gate is open. The two tasks exit when either end closes, or
/// with the runtime of the connecting node.
fn gated(inner: Box<dyn Stream>, gate: Gate) -> Box<dyn Stream> {
    let (near, far) = tokio::io::duplex(BUFFER_BYTES);
    let (from_node, to_node) = tokio::io::split(far);
    let (from_peer, to_peer) = tokio::io::split(inner);
    tokio::spawn(forward(from_node, to_peer, gate.clone()));
    tokio::spawn(forward(from_peer, to_node, gate));
    Box::new(near)
}

/// Copies bytes while the gate is open, until either end closes or fails.
async fn forward(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut gate: Gate,
) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(len_bytes @ 1..) = from.read(&mut buffer).await {
        gate.wait_until_open().await;
        if to.write_all(&buffer[..len_bytes]).await.is_err() || to.flush().await.is_err() {
            return;
        }
    }
    gate.wait_until_open().await;
    let _ = to.shutdown().await;
}
