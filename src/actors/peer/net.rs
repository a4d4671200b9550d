//! The network between nodes as a trait.

use std::io;

use futures_util::future::BoxFuture;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::watch;

/// A connected byte stream.
pub trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// Connects to and listens for other nodes.
pub trait Network: Send + Sync + 'static {
    /// Waits for the first lookup of the name in `host:port`, however long that takes. Connect timeouts start after this.
    fn resolve(&self, _address: &str) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }

    /// Connects to `host:port`. The name is looked up again, so that a node that has moved is found. If that is slow, the last
    /// answer should be used.
    /// The error is `InvalidData` if the other end has responded, but the connection could not be secured.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// Connects and disconnects. Only the remote kernel has to respond, not the node.
    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        let connecting = self.connect(address);
        Box::pin(async { connecting.await.map(drop) })
    }

    /// Listens on `host:port`; port 0 lets the system choose.
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>>;

    /// Returns a counter of certificate changes. After a change, connections are replaced so that peers are
    /// authenticated again.
    fn renewals(&self) -> watch::Receiver<u64> {
        watch::Sender::new(0).subscribe()
    }
}

/// Completes when the certificates have changed since `renewals` was last marked as seen.
pub async fn renewed(renewals: &mut watch::Receiver<u64>) {
    // `changed` fails on a network without certificates.
    if renewals.changed().await.is_err() {
        std::future::pending().await
    }
}

/// The network of a standalone node. It accepts no connections and cannot open any.
pub struct NoNetwork;

impl Network for NoNetwork {
    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        Box::pin(async { Err(io::ErrorKind::AddrNotAvailable.into()) })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let address = address.to_owned();
        Box::pin(async { Ok(Box::new(IdleListener { address }) as Box<dyn Listener>) })
    }
}

struct IdleListener {
    address: String,
}

impl Listener for IdleListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(std::future::pending())
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}

/// An incoming connection.
pub struct Incoming {
    /// The remote address, for log messages.
    pub from: String,
    /// The setup that must complete before the stream can be read, such as a TLS handshake. The caller must apply a
    /// timeout.
    pub opening: BoxFuture<'static, io::Result<Opened>>,
}

impl Incoming {
    /// Wraps a connection that needs no setup.
    pub fn plain(stream: Box<dyn Stream>, from: String) -> Incoming {
        Incoming { from, opening: Box::pin(std::future::ready(Ok(Opened::plain(stream)))) }
    }
}

/// An established connection, before the peer handshake.
pub struct Opened {
    pub stream: Box<dyn Stream>,
    /// The caller's certificate, if the network requires one.
    pub certificate: Option<Box<dyn Certificate>>,
}

impl Opened {
    pub fn plain(stream: Box<dyn Stream>) -> Opened {
        Opened { stream, certificate: None }
    }
}

/// A caller's certificate.
pub trait Certificate: Send + Sync {
    /// Checks that the certificate is valid for the node with this name and address. The error gives the reason.
    fn check(&self, name: &str, address: &str) -> Result<(), String>;
}

/// A listening socket.
pub trait Listener: Send {
    /// Waits for the next connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>>;

    /// Returns the bound address, including the port that the system chose.
    fn local_address(&self) -> String;
}
