//! The sockets for etcd's lists of listen URLs.

use std::sync::Arc;

use conure_base::config::{HostPort, HttpAddr};
use conure_node::actors::peer::net::Network;
use conuredb::etcd::{Policy, PortPolicy};
use conuredb::frontend::protected_mode::Exposure;
use conuredb::frontend::tls::ClientTls;

use super::security::Certificates;
use super::topology::Topology;
use crate::bound_network::BoundNetwork;
use crate::listen::{EtcdApi, Listeners, bind, client_tls, http_sockets};
use crate::serve::peer_network;

/// Binds the ports for clients and for monitoring. An advertised port 0 becomes the bound one.
pub fn for_clients(
    topology: &mut Topology,
    certificates: &Certificates,
    policy: Policy,
) -> Result<Listeners, String> {
    let mut sockets = Vec::new();
    for (flag, urls, is_for_monitoring) in [
        ("--listen-client-urls", &topology.client_listeners, false),
        ("--listen-metrics-urls", &topology.metrics_listeners, true),
    ] {
        for url in urls {
            // An address that is listed with both schemes has one socket.
            let has_both = url.at.port != 0
                && urls.iter().any(|it| it.at == url.at && it.is_https != url.is_https);
            if has_both && url.is_https {
                continue;
            }
            let mut port = PortPolicy::default();
            (port.is_tls, port.allows_remote_plaintext) =
                ((!has_both).then_some(url.is_https), has_both);
            port.is_for_monitoring = is_for_monitoring;
            // etcd listens on loopback by default, so another address is the operator's decision.
            port.is_open = true;
            let listeners = bind(flag, &listen_address(url))?;
            let bound =
                listeners[0].local_addr().map_err(|error| format!("{flag}: {error}"))?.port();
            if let Some(advertised) = topology
                .client_urls
                .iter_mut()
                .find(|it| url.at.port == 0 && it.at.port == 0 && it.is_https == url.is_https)
            {
                advertised.at.port = bound;
            }
            sockets.extend(listeners.into_iter().map(|socket| (socket, port)));
        }
    }
    let tls = certificates
        .client
        .as_ref()
        .map(|tls| ClientTls { config: tls.strict_https(), ..client_tls(tls) });
    let http = topology.http_listener.as_ref().map(|at| bind("--http-addr", at)).transpose()?;
    let exposure =
        Exposure { is_open: certificates.requires_client_certificate, requires_tls: false };
    let http = http_sockets(http.unwrap_or_default(), tls.clone(), exposure);
    let urls = Vec::from_iter(topology.client_urls.iter().map(HttpAddr::to_string)).join(",");
    let api = EtcdApi { urls, tls, peers_have_tls: certificates.peer.is_some(), policy };
    Ok(Listeners {
        http,
        bare_addrs: Vec::new(),
        advertises_http: false,
        etcd: Some((sockets, api)),
    })
}

/// Returns all addresses to listen on, each with its flag.
pub fn listen_addresses(topology: &Topology) -> Vec<(&'static str, HostPort)> {
    let lists = [
        ("--listen-client-urls", &topology.client_listeners),
        ("--listen-metrics-urls", &topology.metrics_listeners),
        ("--listen-peer-urls", &topology.peer_listeners),
    ];
    let of_urls = lists
        .into_iter()
        .flat_map(|(flag, urls)| urls.iter().map(move |url| (flag, listen_address(url))));
    of_urls.chain(topology.http_listener.clone().map(|address| ("--http-addr", address))).collect()
}

/// Binds the ports for peers, and returns a network whose listener accepts on all of them.
pub async fn for_peers(
    topology: &mut Topology,
    certificates: &Certificates,
) -> Result<Arc<dyn Network>, String> {
    let network = peer_network(certificates.peer.as_ref(), certificates.is_mixed);
    let mut listeners = Vec::new();
    for url in &topology.peer_listeners {
        let bound = network.listen(&listen_address(url).to_string()).await;
        listeners.push(bound.map_err(|error| {
            format!("--listen-peer-urls: cannot listen on {url}: {error}; choose a free address")
        })?);
    }
    let network = BoundNetwork::new(network, listeners);
    topology.resolve_peer_port(network.port()?);
    Ok(Arc::new(network))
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
