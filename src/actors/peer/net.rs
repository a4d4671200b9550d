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
    /// Connects to `host:port`. A name is resolved anew at every call, so that a node that moved is
    /// found again.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>>;

    /// Connects and hangs up. Only the kernel of the other machine has to answer, and not the node.
    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        let connecting = self.connect(address);
        Box::pin(async { connecting.await.map(drop) })
    }

    /// Listens on `host:port`; port 0 lets the system choose.
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>>;

    /// Counts how often certificates have changed. Who is at the other end has to be proven anew then, so connections are
    /// replaced.
    fn renewals(&self) -> watch::Receiver<u64> {
        watch::Sender::new(0).subscribe()
    }
}

/// Resolves when certificates have changed since `renewals` was looked at.
pub async fn renewed(renewals: &mut watch::Receiver<u64>) {
    // It fails in a network that has none.
    if renewals.changed().await.is_err() {
        std::future::pending().await
    }
}

/// The network of a node that is a cluster of its own: nobody calls, and nobody is there to be called.
pub struct Nowhere;

impl Network for Nowhere {
    fn connect(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        Box::pin(async { Err(io::ErrorKind::AddrNotAvailable.into()) })
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let address = address.to_owned();
        Box::pin(async { Ok(Box::new(NobodyCalls { address }) as Box<dyn Listener>) })
    }
}

struct NobodyCalls {
    address: String,
}

impl Listener for NobodyCalls {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(std::future::pending())
    }

    fn local_address(&self) -> String {
        self.address.clone()
    }
}

/// A connection that came in.
pub struct Incoming {
    /// Where it comes from, for messages.
    pub from: String,
    /// What has to happen before anything can be read, such as a handshake of TLS. The caller bounds its time.
    pub opening: BoxFuture<'static, io::Result<Opened>>,
}

impl Incoming {
    /// One on which nothing has to happen.
    pub fn plain(stream: Box<dyn Stream>, from: String) -> Incoming {
        Incoming { from, opening: Box::pin(std::future::ready(Ok(Opened::plain(stream)))) }
    }
}

/// A connection on which nothing was said yet.
pub struct Opened {
    pub stream: Box<dyn Stream>,
    /// What the caller showed, in a network that asks for it.
    pub certificate: Option<Box<dyn Certificate>>,
}

impl Opened {
    pub fn plain(stream: Box<dyn Stream>) -> Opened {
        Opened { stream, certificate: None }
    }
}

/// Who a caller can be.
pub trait Certificate: Send + Sync {
    /// Why it is not the node of this name at this address.
    fn check(&self, name: &str, address: &str) -> Result<(), String>;
}

/// A listening socket.
pub trait Listener: Send {
    /// The next connection.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>>;

    /// The address that was bound, with the port the system chose.
    fn local_address(&self) -> String;
}
