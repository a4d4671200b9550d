//! A fault-injecting proxy for the connections between nodes.
//!
//! Each node has a relay: a local TCP proxy whose address the node advertises to its peers. Each direction of a relayed
//! connection follows the state of the link from its sender to its receiver. While a link is cut, its bytes and its EOF
//! are held back, as when packets are lost and retransmitted. Cutting only the link from A to B therefore blocks both
//! A's requests to B and A's responses to B. The relay identifies the caller through `/proc`, by finding the process
//! that owns the socket with the caller's port.
//!
//! Limitations: like TCP, a stream never loses, duplicates or reorders bytes. Duplicate and reordered requests arise
//! only from connection resets and from the multiple connections between two nodes. A real one-way cut also drops ACKs,
//! so the open direction stalls once the sender's buffer is full; here it keeps flowing.

use std::fs;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use conure_harness::NodeProcess;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::Failure;

/// The bytes in flight per direction, in addition to those in the kernel's buffers.
const CHUNK_BYTES: usize = 64 * 1024;

/// The state of the link from one node to another.
#[derive(Clone, Copy, Default)]
struct LinkState {
    is_cut: bool,
    delay: Duration,
    /// A counter whose increment resets all existing connections.
    resets: u64,
}

pub struct Network {
    shared: Arc<Shared>,
    relay_addresses: Vec<SocketAddr>,
    /// Aborted when the network is dropped.
    _tasks: JoinSet<()>,
}

struct Shared {
    /// `links[from][to]`.
    links: Vec<Vec<watch::Sender<LinkState>>>,
    /// The real address behind each relay.
    routes: Vec<watch::Sender<Option<String>>>,
    /// The process id of each running node.
    pids: Mutex<Vec<Option<i32>>>,
}

impl Network {
    /// Opens a relay for each of `nodes` nodes, initially without a route.
    pub async fn open(nodes: usize) -> Result<Network, Failure> {
        let links = (0..nodes).map(|_| (0..nodes).map(|_| watch::Sender::default()).collect());
        let shared = Arc::new(Shared {
            links: links.collect(),
            routes: (0..nodes).map(|_| watch::Sender::default()).collect(),
            pids: Mutex::new(vec![None; nodes]),
        });
        let (mut relay_addresses, mut tasks) = (Vec::new(), JoinSet::new());
        for node in 0..nodes {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            relay_addresses.push(listener.local_addr()?);
            tasks.spawn(shared.clone().accept_loop(listener, node));
        }
        Ok(Network { shared, relay_addresses, _tasks: tasks })
    }

    /// Returns the address that a node advertises to its peers.
    pub fn relay_address(&self, node: usize) -> String {
        self.relay_addresses[node].to_string()
    }

    /// Routes a node's relay to `address`.
    pub fn route(&self, node: usize, address: String) {
        self.shared.routes[node].send_replace(Some(address));
    }

    /// Records a node's process id, by which its outgoing connections are identified.
    pub fn register_process(&self, node: usize, process: &NodeProcess) {
        let pid = process.pid().map(|pid| pid.as_raw_nonzero().get());
        self.shared.pids.lock().unwrap_or_else(PoisonError::into_inner)[node] = pid;
    }

    fn change(&self, from: usize, to: usize, change: impl FnOnce(&mut LinkState)) {
        self.shared.links[from][to].send_modify(change);
    }

    /// Blocks all traffic from `from` to `to`.
    pub fn cut(&self, from: usize, to: usize) {
        self.change(from, to, |link| link.is_cut = true);
    }

    pub fn set_delay(&self, from: usize, to: usize, delay: Duration) {
        self.change(from, to, |link| link.delay = delay);
    }

    /// Resets all connections between two nodes, regardless of which one opened them.
    pub fn reset(&self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.change(from, to, |link| link.resets += 1);
        }
    }

    /// Removes all cuts and delays. Bytes that were held back are delivered.
    pub fn heal(&self) {
        let nodes = self.relay_addresses.len();
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))) {
            self.change(from, to, |link| {
                *link = LinkState { resets: link.resets, ..LinkState::default() }
            });
        }
    }
}

impl Shared {
    /// Accepts connections at a node's relay.
    async fn accept_loop(self: Arc<Self>, listener: TcpListener, node: usize) {
        let mut relays = JoinSet::new();
        loop {
            let accepted = listener.accept().await;
            // Reap finished relays, so that the set does not grow.
            while relays.try_join_next().is_some() {}
            if let Ok((caller, from)) = accepted {
                relays.spawn(self.clone().relay(caller, from, node));
            }
        }
    }

    async fn relay(self: Arc<Self>, caller: TcpStream, from: SocketAddr, node: usize) {
        // An unknown caller (a node of another cluster) gets a healthy link.
        let healthy = watch::Sender::<LinkState>::default();
        let (outbound, inbound) = match self.caller(from) {
            Some(from) => (self.links[from][node].subscribe(), self.links[node][from].subscribe()),
            None => (healthy.subscribe(), healthy.subscribe()),
        };
        let mut route = self.routes[node].subscribe();
        let Ok(address) = route.wait_for(Option::is_some).await.map(|address| address.clone())
        else {
            return;
        };
        // If the node is down, close the caller's connection.
        let Ok(callee) = TcpStream::connect(address.unwrap_or_default()).await else { return };
        let nodelay = caller.set_nodelay(true).and_then(|()| callee.set_nodelay(true));
        let (from_caller, to_caller) = caller.into_split();
        let (from_callee, to_callee) = callee.into_split();
        if nodelay.is_ok() {
            // An EOF, error or reset in either direction closes both.
            tokio::select! {
                _ = pump(from_caller, to_callee, outbound) => {}
                _ = pump(from_callee, to_caller, inbound) => {}
            }
        }
    }

    /// Returns the node that owns the socket with the port of `from`.
    fn caller(&self, from: SocketAddr) -> Option<usize> {
        let socket = format!(
            "socket:[{}]",
            inode_of_port(&fs::read_to_string("/proc/net/tcp").ok()?, from.port())?
        );
        let pids = self.pids.lock().unwrap_or_else(PoisonError::into_inner).clone();
        pids.into_iter().position(|pid| pid.is_some_and(|pid| has_open_socket(pid, &socket)))
    }
}

/// Returns the inode of the connected socket with this local port, from the text of `/proc/net/tcp`.
fn inode_of_port(table: &str, port: u16) -> Option<&str> {
    let suffix = format!(":{port:04X}");
    table.lines().skip(1).find_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        // 01 is ESTABLISHED; the port of a closed connection may have been reused.
        let is_match = fields.get(1)?.ends_with(&suffix) && fields.get(3) == Some(&"01");
        is_match.then(|| fields.get(9).copied()).flatten()
    })
}

fn has_open_socket(pid: i32, socket: &str) -> bool {
    let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let links = files.flatten().filter_map(|file| fs::read_link(file.path()).ok());
    links.into_iter().any(|target| target.as_os_str() == socket)
}

/// Relays one direction of a connection.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    mut link: watch::Receiver<LinkState>,
) -> io::Result<()> {
    let initial_resets = link.borrow().resets;
    let mut reset_watch = link.clone();
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let len = tokio::select! {
            read = from.read(&mut chunk) => read?,
            _ = reset_watch.wait_for(|state| state.resets != initial_resets) => return Ok(()),
        };
        let open = link.wait_for(|state| !state.is_cut || state.resets != initial_resets).await;
        let Ok(state) = open.map(|state| *state) else { return Ok(()) };
        if state.resets != initial_resets || len == 0 {
            return Ok(());
        }
        tokio::time::sleep(state.delay).await;
        to.write_all(&chunk[..len]).await?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inode_of_port_finds_the_established_socket() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
            0: 0100007F:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 11 1 0 100 0 0 10 0\n   \
            1: 0100007F:A0B1 0100007F:1F90 06 00000000:00000000 03:00000F9A 00000000     0        0 0 3 0\n   \
            2: 0100007F:A0B1 0100007F:1B59 01 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 20 4 30 10 -1\n";
        assert_eq!(inode_of_port(table, 0xa0b1), Some("4711"));
        assert_eq!(inode_of_port(table, 0x1f90), None, "a listening socket must not match");
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    async fn cut_blocks_one_direction_until_healed() {
        let network = Network::open(2).await.unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        network.route(1, listener.local_addr().unwrap().to_string());
        // This process is node 0, and so the caller.
        network.shared.pids.lock().unwrap()[0] = Some(std::process::id() as i32);
        let mut caller = TcpStream::connect(network.relay_address(1)).await.unwrap();
        let (mut callee, _) = listener.accept().await.unwrap();
        let mut byte = [0];
        caller.write_all(b"a").await.unwrap();
        callee.read_exact(&mut byte).await.unwrap();

        network.cut(0, 1);
        caller.write_all(b"b").await.unwrap();
        callee.write_all(b"c").await.unwrap();
        caller.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"c", "the other direction is open");
        let waiting =
            tokio::time::timeout(Duration::from_millis(200), callee.read_exact(&mut byte)).await;
        assert!(waiting.is_err(), "a byte passed a cut");
        network.heal();
        callee.read_exact(&mut byte).await.unwrap();
        assert_eq!(&byte, b"b");

        network.reset(0, 1);
        assert_eq!(caller.read(&mut byte).await.unwrap_or(0), 0, "the connection must be reset");
    }
}
