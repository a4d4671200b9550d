//! TCP between nodes.

use std::collections::BTreeSet;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::OnceLock;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{BoxFuture, select_all};
use futures_util::stream::FuturesUnordered;
use socket2::{Domain, Protocol, Socket, Type};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::time::timeout;

use crate::client::resolver::Resolver;
use crate::memory::{BoundedSocket, MemoryPlan, Pool, SocketBudget};
use crate::platform;
use conure_base::config::{HostPort, HttpAddr};
use conure_node::actors::peer::net::{Incoming, Listener, Network, Stream};

/// The listen backlog, which the kernel caps at `net.core.somaxconn`. All clients of a failed node reconnect at once,
/// and a connection that finds the backlog full is retried only a second later.
const BACKLOG: i32 = 4_096;

/// The size with which the buffers of a socket between nodes start, as they do in Linux.
const PEER_SOCKET_BYTES: usize = 128 << 10;

/// The budget of the sockets between nodes. Clients have their own, so that they cannot slow down replication.
static PEER_SOCKETS: OnceLock<SocketBudget> = OnceLock::new();

/// Bounds the sockets between nodes by the plan of this process. It has no effect after the first connection.
pub fn fit_into(plan: &MemoryPlan) -> &'static SocketBudget {
    let pool = || Pool::new(plan.peer_socket_bytes());
    PEER_SOCKETS.get_or_init(|| SocketBudget::new(PEER_SOCKET_BYTES, pool()))
}

/// Bounds the buffers of a connection to another node.
pub(super) fn bounded(stream: TcpStream) -> BoundedSocket {
    PEER_SOCKETS.get().unwrap_or_else(|| fit_into(&MemoryPlan::assumed())).bound(stream)
}

/// Listens on the first address of `host:port` that can be bound. `[::]` also accepts IPv4 connections, regardless of
/// `net.ipv6.bindv6only`.
pub fn bind(address: &str) -> io::Result<std::net::TcpListener> {
    Ok(bind_all(address)?.swap_remove(0))
}

/// Listens on all addresses of `host:port` that this machine has. They share the port, also if the system chooses it.
pub fn bind_all(address: &str) -> io::Result<Vec<std::net::TcpListener>> {
    bind_each(address.to_socket_addrs()?)
}

fn bind_each(
    addresses: impl Iterator<Item = SocketAddr>,
) -> io::Result<Vec<std::net::TcpListener>> {
    let mut last_error =
        io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    let (mut listeners, mut seen) = (Vec::<std::net::TcpListener>::new(), BTreeSet::new());
    for mut address in addresses.filter(|it| seen.insert(*it)).take(MAX_ADDRESSES) {
        let is_any_port = address.port() == 0;
        if let Some(first) = listeners.first() {
            address.set_port(first.local_addr()?.port());
        }
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP));
        match socket.and_then(|socket| listen(socket, address)) {
            Ok(listener) => listeners.push(listener),
            // Some clients of this name would reach another program.
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && !is_any_port => {
                return Err(error);
            }
            Err(error) => last_error = error,
        }
    }
    if listeners.is_empty() { Err(last_error) } else { Ok(listeners) }
}

fn listen(socket: Socket, address: SocketAddr) -> io::Result<std::net::TcpListener> {
    platform::refuse_shared_port(address)?;
    // Lingering connections of a previous process must not block the port.
    socket.set_reuse_address(true)?;
    if address.is_ipv6() && address.ip().is_unspecified() {
        socket.set_only_v6(false)?;
    }
    socket.bind(&address.into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

/// The delay before the next address of a host name is tried concurrently (Happy Eyeballs, RFC 8305). Without this, an
/// address whose packets a firewall drops would block the others for minutes.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Waits for the first lookup of the host in `host:port` or in an HTTP base URL. A connect timeout must start after this.
pub(super) fn prepare(address: &str) -> BoxFuture<'static, ()> {
    match address.parse::<HttpAddr>() {
        Ok(address) => Box::pin(Resolver::system().prepare(&address.at.host)),
        Err(_) => Box::pin(std::future::ready(())),
    }
}

fn parse(address: &str) -> io::Result<HostPort> {
    let invalid = |why| io::Error::new(io::ErrorKind::InvalidInput, format!("{address}: {why}"));
    address.parse().map_err(invalid)
}

/// Connects to `host:port`. The addresses of the name are tried until one accepts.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let addresses = match address.parse() {
        Ok(address) => vec![address],
        Err(_) => {
            let HostPort { host, port } = parse(address)?;
            Resolver::system().resolve_peer(&host, port).await?
        }
    };
    let stream = connect_first(addresses, TcpStream::connect).await?;
    // Requests are small and latency-sensitive, so disable Nagle's algorithm.
    stream.set_nodelay(true)?;
    Ok(stream)
}

/// The maximum number of addresses used per name.
const MAX_ADDRESSES: usize = 256;

/// Returns the distinct addresses of `host:port` or of an HTTP base URL, or none if the lookup fails.
pub(super) async fn resolve(address: String) -> Vec<SocketAddr> {
    let Ok(address) = address.parse::<HttpAddr>() else { return Vec::new() };
    let found = Resolver::system().resolve(&address.at.host, address.at.port).await;
    let distinct: BTreeSet<SocketAddr> = found.into_iter().flatten().collect();
    distinct.into_iter().take(MAX_ADDRESSES).collect()
}

/// The listening sockets of one address, which has several if it is a name.
pub(super) struct Sockets(Vec<TcpListener>);

impl Sockets {
    /// Listens on all addresses of `host:port`. An empty host means all interfaces: dual-stack IPv6 if available, and otherwise IPv4.
    pub(crate) async fn bind(address: &str) -> io::Result<Sockets> {
        Sockets::from_std(match address.strip_prefix(':') {
            Some(port) => bind_all(&format!("[::]:{port}"))
                .or_else(|_| bind_all(&format!("0.0.0.0:{port}")))?,
            None => bind_each(lookup_host(address).await?)?,
        })
    }

    pub(crate) fn from_std(sockets: Vec<std::net::TcpListener>) -> io::Result<Sockets> {
        let register = |socket: std::net::TcpListener| {
            socket.set_nonblocking(true)?;
            TcpListener::from_std(socket)
        };
        sockets.into_iter().map(register).collect::<io::Result<_>>().map(Sockets)
    }

    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        let accepting = self.0.iter().map(|socket| Box::pin(socket.accept()));
        select_all(accepting).await.0
    }

    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        self.0[0].local_addr()
    }
}

/// The network over real, unencrypted TCP sockets.
pub struct TcpNetwork;

/// Returns the first connection that `connect` establishes to any of the addresses. The error is `ConnectionRefused`
/// only if all of them refuse, which means that no process is listening.
async fn connect_first<T, F>(
    addresses: impl IntoIterator<Item = SocketAddr>,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T>
where
    F: Future<Output = io::Result<T>>,
{
    let mut last_error =
        io::Error::new(io::ErrorKind::NotFound, "the host name resolves to no address");
    let mut connecting = FuturesUnordered::new();
    let mut addresses = addresses.into_iter();
    loop {
        connecting.extend(addresses.next().map(&connect));
        match timeout(ATTEMPT_DELAY, connecting.next()).await {
            Ok(Some(Ok(connected))) => return Ok(connected),
            Ok(Some(Err(error))) => {
                let less_informative = [io::ErrorKind::NotFound, io::ErrorKind::ConnectionRefused];
                last_error =
                    if less_informative.contains(&last_error.kind()) { error } else { last_error };
            }
            Ok(None) => return Err(last_error),
            Err(_) => {}
        }
    }
}

impl Network for TcpNetwork {
    fn resolve(&self, address: &str) -> BoxFuture<'static, ()> {
        prepare(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let address = address.to_string();
        Box::pin(async move { Ok(Box::new(bounded(connect(&address).await?)) as Box<dyn Stream>) })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let address = address.to_string();
        Box::pin(async move {
            Ok(Box::new(OsListener { socket: Sockets::bind(&address).await? }) as Box<dyn Listener>)
        })
    }
}

/// Wraps an already bound socket, for callers that need to know the port before the node starts.
pub fn listen_on(socket: std::net::TcpListener) -> io::Result<Box<dyn Listener>> {
    Ok(Box::new(OsListener { socket: Sockets::from_std(vec![socket])? }))
}

struct OsListener {
    socket: Sockets,
}

impl Listener for OsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async {
            let (stream, from) = self.socket.accept().await?;
            // On macOS this fails if the peer has already reset the connection.
            let _ = stream.set_nodelay(true);
            Ok(Incoming::plain(Box::new(bounded(stream)), from.to_string()))
        })
    }

    fn local_address(&self) -> String {
        self.socket.local_addr().map_or_else(|_| String::new(), |address| address.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_wildcard_accepts_ipv4_despite_bindv6only() {
        let Ok(socket) = Socket::new(Domain::IPV6, Type::STREAM, None) else {
            return println!("skipped: IPv6 is not available");
        };
        // Simulate `bindv6only`.
        socket.set_only_v6(true).unwrap();
        let listener = listen(socket, "[::]:0".parse().unwrap()).unwrap();
        let port = listener.local_addr().unwrap().port();
        std::net::TcpStream::connect(("127.0.0.1", port)).unwrap();
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    fn all_local_addresses_of_a_name_share_one_port() {
        let addresses = ["192.0.2.1:0", "127.0.0.1:0", "127.0.0.2:0", "127.0.0.1:0"];
        let listeners = bind_each(addresses.into_iter().map(|it| it.parse().unwrap())).unwrap();
        let bound = Vec::from_iter(listeners.iter().map(|it| it.local_addr().unwrap()));
        let on = |last| SocketAddr::from(([127, 0, 0, last], bound[0].port()));
        assert_eq!(bound, [on(1), on(2)]);
        let refused = bind_each([on(3), on(2)].into_iter()).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::AddrInUse);
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
    async fn backlog_holds_burst_of_connections() {
        crate::os::files::raise();
        let listener = TcpNetwork.listen("127.0.0.1:0").await.unwrap();
        let address = listener.local_address().parse().unwrap();
        // A connection attempt that finds the backlog full gets no response.
        let connect_timeout = Duration::from_secs(30);
        let connect = |_| std::net::TcpStream::connect_timeout(&address, connect_timeout);
        let waiting: io::Result<Vec<_>> = (0..400).map(connect).collect();
        assert_eq!(waiting.expect("the backlog holds every connection").len(), 400);
    }

    async fn connect(addresses: &[&str]) -> Result<SocketAddr, io::ErrorKind> {
        let addresses = addresses.iter().map(|address| address.parse().unwrap());
        let connect = async |address: SocketAddr| match address.port() {
            1 => std::future::pending().await,
            2 => Err(io::ErrorKind::ConnectionRefused.into()),
            _ => Ok(address),
        };
        connect_first(addresses, connect).await.map_err(|error| error.kind())
    }

    #[tokio::test(start_paused = true)]
    async fn unresponsive_address_does_not_block_others() {
        let started = tokio::time::Instant::now();
        let reachable = "[::1]:3".parse().unwrap();
        assert_eq!(connect(&["[::1]:2", "[::1]:3"]).await, Ok(reachable));
        assert!(started.elapsed() < ATTEMPT_DELAY);
        assert_eq!(connect(&["[::1]:1", "[::1]:2", "[::1]:3"]).await, Ok(reachable));
        assert!(started.elapsed() < 2 * ATTEMPT_DELAY);
        assert_eq!(connect(&["[::1]:2"]).await, Err(io::ErrorKind::ConnectionRefused));
        assert_eq!(connect(&[]).await, Err(io::ErrorKind::NotFound));
    }
}
