//! TLS between nodes: both ends show a certificate.
//!
//! While a cluster changes over, a node may take both. A handshake of the peers' protocol begins with the length of a short
//! frame, whose third byte is zero, and a record of TLS never has a zero there.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use rustls::pki_types::{CertificateDer, ServerName};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::Tls;
use super::socket::Socket;
use super::trust::nodes_of;
use crate::actors::peer::net::{Certificate, Incoming, Listener, Network, Opened, Stream};
use crate::config::HostPort;
use crate::os::net;

/// Bytes by which TLS is told from the peers' protocol.
const TELLING_BYTES: usize = 3;

/// The pause before these are looked for again. They come in one packet.
const PAUSE: Duration = Duration::from_millis(1);

/// See the module.
#[derive(Clone)]
pub struct TlsNetwork {
    tls: Arc<Tls>,
    connector: TlsConnector,
    acceptor: TlsAcceptor,
    is_mixed: bool,
}

impl TlsNetwork {
    /// `is_mixed`: whether nodes without TLS are spoken with, too.
    pub fn new(tls: &Arc<Tls>, is_mixed: bool) -> TlsNetwork {
        TlsNetwork {
            tls: tls.clone(),
            connector: Arc::new(tls.caller()).into(),
            acceptor: Arc::new(tls.answerer()).into(),
            is_mixed,
        }
    }

    /// Listens on a socket that is bound already. To be called within a runtime.
    pub fn listen_on(&self, socket: std::net::TcpListener) -> io::Result<Box<dyn Listener>> {
        socket.set_nonblocking(true)?;
        Ok(self.listener(TcpListener::from_std(socket)?))
    }

    fn listener(&self, socket: TcpListener) -> Box<dyn Listener> {
        let (tls, acceptor, is_mixed) = (self.tls.clone(), self.acceptor.clone(), self.is_mixed);
        Box::new(TlsListener { socket, tls, acceptor, is_mixed })
    }
}

/// The host of `host:port`, as certificates name it.
fn host_of(address: &str) -> io::Result<String> {
    let parsed = address.parse::<HostPort>();
    parsed.map(|it| it.host).map_err(|why| io::Error::other(format!("{address}: {why}")))
}

/// What this side found wrong, without what the library says around it.
fn plainly(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match cause {
        Some(rustls::Error::General(why)) => io::Error::other(why.clone()),
        Some(rustls::Error::NoCertificatesPresented) => io::Error::other("it shows no certificate"),
        None if error.kind() == io::ErrorKind::UnexpectedEof => {
            let why = "it left during the handshake: does it trust this node's certificate?";
            io::Error::new(error.kind(), why)
        }
        _ => error,
    }
}

impl Network for TlsNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        let (connector, is_mixed) = (self.connector.clone(), self.is_mixed);
        let address = address.to_owned();
        Box::pin(async move {
            let host = ServerName::try_from(host_of(&address)?).map_err(io::Error::other)?;
            let stream = net::connect(&address).await?;
            match connector.connect(host, Socket::new(stream)).await {
                Ok(stream) => Ok(Box::new(stream) as Box<dyn Stream>),
                Err(_) if is_mixed => {
                    Ok(Box::new(net::connect(&address).await?) as Box<dyn Stream>)
                }
                Err(error) => Err(plainly(error)),
            }
        })
    }

    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        net::TcpNetwork.probe(address)
    }

    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (network, address) = (self.clone(), address.to_owned());
        Box::pin(async move { Ok(network.listener(net::listen_at(&address).await?)) })
    }

    fn renewals(&self) -> watch::Receiver<u64> {
        self.tls.renewals.subscribe()
    }
}

struct TlsListener {
    socket: TcpListener,
    tls: Arc<Tls>,
    acceptor: TlsAcceptor,
    is_mixed: bool,
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async {
            let (stream, from) = self.socket.accept().await?;
            stream.set_nodelay(true)?;
            let (tls, acceptor, is_mixed) =
                (self.tls.clone(), self.acceptor.clone(), self.is_mixed);
            let opening = Box::pin(open(stream, tls, acceptor, is_mixed));
            Ok(Incoming { from: from.to_string(), opening })
        })
    }

    fn local_address(&self) -> String {
        self.socket.local_addr().map_or_else(|_| String::new(), |address| address.to_string())
    }
}

async fn open(
    stream: TcpStream,
    tls: Arc<Tls>,
    acceptor: TlsAcceptor,
    is_mixed: bool,
) -> io::Result<Opened> {
    match (is_plain(&stream).await?, is_mixed) {
        (true, true) => return Ok(Opened::plain(Box::new(stream))),
        (true, false) => {
            return Err(io::Error::other(
                "it speaks no TLS: set tls_dir there, and tls_mixed on both while the cluster changes over",
            ));
        }
        (false, _) => {}
    }
    let stream = acceptor.accept(Socket::new(stream)).await.map_err(plainly)?;
    let shown = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let chain = shown.iter().map(|it| it.clone().into_owned()).collect();
    let certificate = Box::new(Shown { chain, tls });
    Ok(Opened { stream: Box::new(stream), certificate: Some(certificate) })
}

async fn is_plain(stream: &TcpStream) -> io::Result<bool> {
    let mut first = [0; TELLING_BYTES];
    loop {
        match stream.peek(&mut first).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            TELLING_BYTES => return Ok(first[TELLING_BYTES - 1] == 0),
            _ => sleep(PAUSE).await,
        }
    }
}

/// What a caller showed.
struct Shown {
    chain: Vec<CertificateDer<'static>>,
    tls: Arc<Tls>,
}

impl Certificate for Shown {
    fn check(&self, name: &str, address: &str) -> Result<(), String> {
        let host = host_of(address).map_err(|error| error.to_string())?;
        let judged = self.tls.files.load().trust.check_host(&self.chain, &host);
        judged.map_err(|refusal| format!("its certificate {refusal} than {host}"))?;
        let nodes = self.chain.first().map(nodes_of).unwrap_or_default();
        match nodes.is_empty() || nodes.iter().any(|node| node == name) {
            true => Ok(()),
            false => Err(format!("its certificate is that of {}, not of {name}", nodes.join(", "))),
        }
    }
}
