//! Mutual TLS between nodes.
//!
//! While a cluster migrates to TLS, a node may accept both plaintext and TLS connections on one port. The third byte
//! tells them apart. A plaintext connection begins with the length prefix of a short handshake frame, whose third byte
//! is zero, whereas a TLS record never has a zero there.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::Tls;
use super::socket::Socket;
use super::trust::node_names;
use crate::memory::BoundedSocket;
use crate::os::net;
use conure_base::config::HostPort;
use conure_node::actors::peer::handshake;
use conure_node::actors::peer::net::{Certificate, Incoming, Listener, Network, Opened, Stream};

/// The number of bytes that distinguish TLS from the plaintext peer protocol.
const PEEK_BYTES: usize = 3;

/// The delay before peeking for those bytes again. They normally arrive in one packet.
const PEEK_INTERVAL: Duration = Duration::from_millis(1);

/// The peer network over TLS.
#[derive(Clone)]
pub struct TlsNetwork {
    tls: Arc<Tls>,
    connector: TlsConnector,
    is_mixed: bool,
}

impl TlsNetwork {
    /// Creates the network. With `is_mixed`, it also communicates with nodes that have no TLS.
    pub fn new(tls: &Arc<Tls>, is_mixed: bool) -> TlsNetwork {
        TlsNetwork {
            tls: tls.clone(),
            connector: Arc::new(tls.peer_client_config()).into(),
            is_mixed,
        }
    }

    /// Listens on an already bound socket. Must be called within a runtime.
    pub fn listen_on(&self, socket: std::net::TcpListener) -> io::Result<Box<dyn Listener>> {
        Ok(self.listener(net::Sockets::from_std(vec![socket])?))
    }

    fn listener(&self, socket: net::Sockets) -> Box<dyn Listener> {
        Box::new(TlsListener { socket, tls: self.tls.clone(), is_mixed: self.is_mixed })
    }
}

/// Returns the host of `host:port`, in the form used in certificates.
fn host_of(address: &str) -> io::Result<String> {
    let parsed = address.parse::<HostPort>();
    parsed.map(|it| it.host).map_err(|why| io::Error::other(format!("{address}: {why}")))
}

/// Replaces a rustls handshake error with a plain description of the cause.
fn describe_handshake_error(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match cause {
        Some(rustls::Error::General(why)) => io::Error::other(why.clone()),
        Some(rustls::Error::NoCertificatesPresented) => {
            io::Error::other("the peer presented no certificate")
        }
        Some(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType)) => {
            io::Error::other(
                "the peer does not use TLS; set tls_dir on it, and tls_mixed on both nodes while the cluster migrates",
            )
        }
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            let why = "the peer closed the connection during the TLS handshake; check that it trusts this node's certificate";
            io::Error::new(error.kind(), why)
        }
        _ => error,
    }
}

impl Network for TlsNetwork {
    fn resolve(&self, address: &str) -> BoxFuture<'static, ()> {
        net::prepare(address)
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (connector, is_mixed) = (self.connector.clone(), self.is_mixed);
        let address = address.to_owned();
        Box::pin(async move {
            let host = ServerName::try_from(host_of(&address)?).map_err(io::Error::other)?;
            let stream = net::bounded(net::connect(&address).await?);
            match connector.connect(host, Socket::new(stream)).await {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn Stream>),
                Err(_) if is_mixed => net::TcpNetwork.connect(&address).await,
                Err(error) => {
                    // rustls reports what it has received and refused as `InvalidData`. A connection that just closes has another kind.
                    Err(io::Error::new(error.kind(), describe_handshake_error(error)))
                }
            }
        })
    }

    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        net::TcpNetwork.probe(address)
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (network, address) = (self.clone(), address.to_owned());
        Box::pin(async move { Ok(network.listener(net::Sockets::bind(&address).await?)) })
    }

    fn renewals(&self) -> watch::Receiver<u64> {
        self.tls.renewals.subscribe()
    }
}

struct TlsListener {
    socket: net::Sockets,
    tls: Arc<Tls>,
    is_mixed: bool,
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async {
            let (stream, from) = self.socket.accept().await?;
            // On macOS this fails if the peer has already reset the connection.
            let _ = stream.set_nodelay(true);
            let opening = Box::pin(open(net::bounded(stream), self.tls.clone(), self.is_mixed));
            Ok(Incoming { from: from.to_string(), opening })
        })
    }

    fn local_address(&self) -> String {
        self.socket.local_addr().map_or_else(|_| String::new(), |address| address.to_string())
    }
}

async fn open(mut stream: BoundedSocket, tls: Arc<Tls>, is_mixed: bool) -> io::Result<Opened> {
    match (is_plaintext(stream.tcp()).await?, is_mixed) {
        (true, true) => return Ok(Opened::plain(Box::new(stream))),
        (true, false) => {
            handshake::refuse(&mut stream, "the peer requires TLS, which this node does not use")
                .await;
            return Err(io::Error::other(
                "the peer does not use TLS; set tls_dir on it, and tls_mixed on both nodes while the cluster migrates (in etcd \
                 mode, --peer-tls-mixed on this member)",
            ));
        }
        (false, _) => {}
    }
    let rejection = Arc::new(OnceLock::new());
    let acceptor = TlsAcceptor::from(Arc::new(tls.peer_server_config(rejection.clone())));
    let stream = acceptor.accept(Socket::new(stream)).await.map_err(|error| {
        rejection.get().map_or_else(
            || describe_handshake_error(error),
            |reason| io::Error::other(reason.clone()),
        )
    })?;
    let presented = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let chain = presented.iter().map(|it| it.clone().into_owned()).collect();
    let certificate = Box::new(PeerCertificate { chain, tls });
    Ok(Opened { stream: Box::new(stream), certificate: Some(certificate) })
}

async fn is_plaintext(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0; PEEK_BYTES];
    loop {
        match stream.peek(&mut first).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            PEEK_BYTES => return Ok(first[PEEK_BYTES - 1] == 0),
            _ => sleep(PEEK_INTERVAL).await,
        }
    }
}

/// The certificate chain that a connecting peer presented.
struct PeerCertificate {
    chain: Vec<CertificateDer<'static>>,
    tls: Arc<Tls>,
}

impl Certificate for PeerCertificate {
    fn check(&self, name: &str, address: &str) -> Result<(), String> {
        if self.tls.source.trusts_anyone {
            return Ok(());
        }
        let host = host_of(address).map_err(|error| error.to_string())?;
        let verified = self.tls.files.load().trust.check_host(&self.chain, &host);
        verified
            .map_err(|refusal| format!("the peer's certificate {refusal} (expected {host})"))?;
        let nodes = self.chain.first().map(node_names).unwrap_or_default();
        match nodes.is_empty() || nodes.iter().any(|node| node == name) {
            true => Ok(()),
            false => Err(format!(
                "the peer's certificate was issued for {}, not for {name}",
                nodes.join(", ")
            )),
        }
    }
}
