//! The sockets for etcd's lists of listen URLs.

use std::io;
use std::sync::{Arc, Mutex};

use conuredb::actors::peer::net::{Incoming, Listener, Network, Stream};
use conuredb::config::{HostPort, HttpAddr};
use conuredb::etcd::{Policy, PortPolicy};
use conuredb::frontend::tls::ClientTls;
use conuredb::http::Socket;
use conuredb::os::net::TcpNetwork;
use conuredb::os::tls::TlsNetwork;
use futures_util::future::{BoxFuture, select_all};
use tokio::sync::watch;

use super::security::Certificates;
use super::topology::Topology;
use crate::listen::{EtcdApi, Listeners, bind, client_tls};

/// Binds the ports for clients and for monitoring.
pub fn for_clients(
    topology: &Topology,
    certificates: &Certificates,
    policy: Policy,
) -> Result<Listeners, String> {
    let mut sockets = Vec::new();
    for (flag, urls, is_for_monitoring) in [
        ("--listen-client-urls", &topology.client_listeners, false),
        ("--listen-metrics-urls", &topology.metrics_listeners, true),
    ] {
        for url in urls {
            let mut port = PortPolicy::default();
            (port.is_tls, port.is_for_monitoring) = (Some(url.is_https), is_for_monitoring);
            sockets.push((bind(flag, &listen_address(url))?, port));
        }
    }
    let tls = certificates
        .client
        .as_ref()
        .map(|tls| ClientTls { config: tls.strict_https(), ..client_tls(tls) });
    let http = topology.http_listener.as_ref().map(|at| bind("--http-addr", at)).transpose()?;
    let http = Vec::from_iter(http.map(|listener| Socket { listener, tls: tls.clone() }));
    let urls = Vec::from_iter(topology.client_urls.iter().map(HttpAddr::to_string)).join(",");
    let api = EtcdApi { urls, tls, peers_have_tls: certificates.peer.is_some(), policy };
    Ok(Listeners { http, bare_addr: None, advertises_http: false, etcd: Some((sockets, api)) })
}

/// Binds the ports for peers, and returns a network whose listener accepts on all of them.
pub async fn for_peers(
    topology: &Topology,
    certificates: &Certificates,
) -> Result<Arc<dyn Network>, String> {
    let network: Box<dyn Network> = match &certificates.peer {
        Some(tls) => Box::new(TlsNetwork::new(tls, false)),
        None => Box::new(TcpNetwork),
    };
    let mut listeners = Vec::new();
    for url in &topology.peer_listeners {
        let bound = network.listen(&listen_address(url).to_string()).await;
        listeners.push(bound.map_err(|error| {
            format!("--listen-peer-urls: cannot listen on {url}: {error}; choose a free address")
        })?);
    }
    Ok(Arc::new(BoundNetwork {
        network,
        listener: Mutex::new(Some(Box::new(MergedListener(listeners)))),
    }))
}

/// Returns the address that a Go program would bind: both IP families for a wildcard, and IPv4 for `localhost`.
fn listen_address(url: &HttpAddr) -> HostPort {
    let host = match &*url.at.host {
        _ if url.at.is_wildcard() => "",
        "localhost" => "127.0.0.1",
        host => host,
    };
    HostPort { host: host.to_owned(), port: url.at.port }
}

/// A network whose only listener is bound already.
struct BoundNetwork {
    network: Box<dyn Network>,
    listener: Mutex<Option<Box<dyn Listener>>>,
}

impl Network for BoundNetwork {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Stream>>> {
        self.network.connect(address)
    }

    fn probe(&self, address: &str) -> BoxFuture<'static, io::Result<()>> {
        self.network.probe(address)
    }

    fn listen(&self, _: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let listener = self.listener.lock().ok().and_then(|mut listener| listener.take());
        Box::pin(async { listener.ok_or(io::ErrorKind::AddrInUse.into()) })
    }

    fn renewals(&self) -> watch::Receiver<u64> {
        self.network.renewals()
    }
}

struct MergedListener(Vec<Box<dyn Listener>>);

impl Listener for MergedListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Incoming>> {
        Box::pin(async { select_all(self.0.iter_mut().map(|listener| listener.accept())).await.0 })
    }

    fn local_address(&self) -> String {
        self.0[0].local_address()
    }
}
