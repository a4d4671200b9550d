//! The client listeners of a node: their sockets, their certificates, and what each offers to other machines.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use conure_base::config::{Config, HostPort};
use conure_base::memory::MemoryPlan;
use conure_base::platform::SocketBuffers;
use conuredb::etcd::{Etcd, EtcdOptions, Policy, PortPolicy, Server};
use conuredb::frontend::Frontend;
use conuredb::frontend::protected_mode::Exposure;
use conuredb::frontend::tls::ClientTls;
use conuredb::http::Socket;
use conuredb::os::net;
use conuredb::os::tls::{NodeCertificates, Tls, TlsSource};
use futures_util::future::join_all;
use tokio::net::lookup_host;

/// The sockets on which a node serves clients.
pub struct Listeners {
    /// The sockets of the HTTP server, including those for HTTPS and the bare-key API.
    pub http: Vec<Socket>,
    /// The addresses of the bare-key API.
    pub bare_addrs: Vec<SocketAddr>,
    /// Whether other nodes learn an HTTP address of this one. If not, it joins its cluster over the peer port.
    pub advertises_http: bool,
    pub etcd: Option<(EtcdSockets, EtcdApi)>,
}

/// A client port that listens for other machines.
#[derive(Clone, Copy)]
pub struct ReachablePort {
    pub address: SocketAddr,
    /// Whether it serves them while the store has no credentials.
    pub is_open: bool,
    pub is_plain: bool,
}

pub type EtcdSockets = Vec<(TcpListener, PortPolicy)>;

/// The options with which etcd's API is served.
pub struct EtcdApi {
    /// The advertised client URLs, separated by commas.
    pub urls: String,
    pub tls: Option<ClientTls>,
    pub peers_have_tls: bool,
    pub policy: Policy,
}

impl Listeners {
    /// Bounds the sockets of the clients that connect before the servers have started.
    pub fn bound_buffers(&self, plan: &MemoryPlan) -> io::Result<()> {
        let etcd = self.etcd.iter().flat_map(|(sockets, _)| sockets).map(|(socket, _)| socket);
        let mut all = self.http.iter().map(|socket| &socket.listener).chain(etcd);
        all.try_for_each(|socket| SocketBuffers::of(socket).prepare_listener(plan.socket_bytes()))
    }

    /// Returns copies of all client sockets, for the time before the node starts.
    pub fn for_probes(&self) -> io::Result<Vec<Socket>> {
        let etcd = self.etcd.iter().flat_map(|(sockets, api)| {
            sockets.iter().map(|(socket, port)| {
                (socket, api.tls.clone().filter(|_| port.is_tls == Some(true)))
            })
        });
        let all = self.http.iter().map(|it| (&it.listener, it.tls.clone())).chain(etcd);
        all.map(|(socket, tls)| {
            Ok(Socket { listener: socket.try_clone()?, tls, exposure: Exposure::default() })
        })
        .collect()
    }

    /// Returns the client ports that listen for other machines.
    pub fn reachable_ports(&self, config: &Config) -> Vec<ReachablePort> {
        let http = self.http.iter().map(|it| (&it.listener, it.exposure, it.tls.is_none()));
        let etcd = self.etcd.iter().flat_map(|(sockets, api)| {
            sockets.iter().filter(|(_, port)| !port.is_for_monitoring).map(|(listener, port)| {
                (
                    listener,
                    Exposure { is_open: port.is_open, requires_tls: false },
                    api.tls.is_none(),
                )
            })
        });
        let ports = http.chain(etcd).filter(|(_, exposure, _)| !exposure.requires_tls);
        let describe = |(listener, exposure, is_plain): (&TcpListener, Exposure, bool)| {
            let address = listener.local_addr().ok().filter(|it| !it.ip().is_loopback())?;
            Some(ReachablePort { address, is_open: exposure.is_open || config.open, is_plain })
        };
        ports.filter_map(describe).collect()
    }

    /// Serves the whole HTTP API on a single socket.
    pub fn only(listener: TcpListener, tls: Option<&Arc<Tls>>) -> Listeners {
        Listeners {
            http: vec![Socket {
                listener,
                tls: tls.map(client_tls),
                exposure: Exposure::default(),
            }],
            bare_addrs: Vec::new(),
            advertises_http: true,
            etcd: None,
        }
    }
}

/// Loads the node's certificates, if it has any. They must cover the hosts that the node advertises.
pub fn open_tls(config: &Config, is_eventual: bool) -> Result<Option<Arc<Tls>>, String> {
    let (setting, source) = match (&config.tls_dir, config.tls_file()) {
        (Some(dir), _) => ("tls_dir", TlsSource::in_directory(dir)),
        (None, Some(file)) => ("tls", TlsSource::in_settings_file(file)),
        (None, None) => return Ok(None),
    };
    let mut hosts = vec![config.http_advertise().at.host];
    let raft_host = config.raft_advertise().host;
    if !is_eventual && !hosts.contains(&raft_host) {
        hosts.push(raft_host);
    }
    if let Some(url) =
        config.etcd_advertise().filter(|url| url.is_https && !hosts.contains(&url.at.host))
    {
        hosts.push(url.at.host);
    }
    let node_certificates = if config.client_cert_auth {
        NodeCertificates::Presented
    } else if is_eventual || config.eventual {
        NodeCertificates::Accepted
    } else {
        NodeCertificates::Rejected
    };
    let tls = Tls::open(source, hosts, &config.node_id, node_certificates);
    tls.map(Some).map_err(|error| format!("{setting}: {error}"))
}

/// Warns if the name on which this node listens for its peers stands only for loopback addresses, unless the peers are here too.
/// Debian's `/etc/hosts` maps the host name to 127.0.1.1.
pub async fn warn_about_loopback_name(own: HostPort, peers: Vec<HostPort>) {
    let resolve = async |at: &HostPort| {
        Vec::from_iter(lookup_host(at.to_string()).await.into_iter().flatten())
    };
    let is_local =
        |found: &[SocketAddr]| !found.is_empty() && found.iter().all(|it| it.ip().is_loopback());
    if own.is_loopback() || own.is_wildcard() {
        return;
    }
    let found = resolve(&own).await;
    if !is_local(&found) {
        return;
    }
    let others = join_all(peers.iter().filter(|it| **it != own).map(resolve)).await;
    if others.is_empty() || !others.iter().all(|it| is_local(it)) {
        log::warn!(
            "{} resolves to {} on this machine, so nodes on other machines cannot connect to {own}; correct /etc/hosts, or listen \
             on 0.0.0.0 and advertise the name",
            own.host,
            found[0].ip()
        );
    }
}

pub fn client_tls(tls: &Arc<Tls>) -> ClientTls {
    let verifier = tls.clone();
    ClientTls {
        config: tls.https(),
        judge: Arc::new(move |chain| verifier.still_trusts_client(chain)),
    }
}

/// Binds the sockets for HTTP and for etcd's API, and replaces each port 0 in `config` by the bound one.
pub fn listen(
    config: &mut Config,
    tls: Option<&Arc<Tls>>,
    is_eventual: bool,
) -> Result<Listeners, String> {
    // An eventually consistent (KVS) node and the bare-key API have no separate HTTPS port, so their one port must use
    // TLS when client certificates are required.
    let required_tls = tls.filter(|_| config.client_cert_auth).map(client_tls);
    let serves_only_bare = config.serves_only_bare();
    let setting = |usual, of_kvs_node| if is_eventual { of_kvs_node } else { usual };
    // A KVS node listens on loopback by default, so another `bind_address` is the operator's decision to open it.
    let opened_host = is_eventual.then(|| config.http_addr.host.clone());
    let requires_tls = tls.is_some() && !config.plain_http;
    let sockets = |listeners, tls: Option<ClientTls>, is_open| {
        let exposure = Exposure { is_open, requires_tls: requires_tls && tls.is_none() };
        http_sockets(listeners, tls, exposure)
    };
    let mut http = Vec::new();
    if !serves_only_bare {
        let key = setting("http_addr", "bind_address and port");
        let listeners = bind_and_resolve(key, &mut config.http_addr)?;
        http.extend(sockets(listeners, required_tls.clone().filter(|_| is_eventual), is_eventual));
    }
    if let (Some(addr), Some(tls)) = (&mut config.https_addr, tls) {
        let listeners = bind_and_resolve(
            setting(
                "https_addr",
                "CONURE_HTTPS_ADDR or https_addr, the port that CONURE_TLS_DIR opens",
            ),
            addr,
        )?;
        http.extend(sockets(
            listeners,
            Some(client_tls(tls)),
            opened_host.as_ref() == Some(&addr.host),
        ));
    }
    let mut bare_addrs = Vec::new();
    if let Some(bare) = &mut config.bare_http_addr {
        let listeners = bind_and_resolve(setting("bare_http_addr", "CONURE_BARE_HTTP_ADDR"), bare)?;
        let bound: io::Result<_> = listeners.iter().map(TcpListener::local_addr).collect();
        bare_addrs = bound.map_err(|error| error.to_string())?;
        http.extend(sockets(listeners, required_tls, is_eventual && serves_only_bare));
        if serves_only_bare {
            config.http_addr = bare.clone();
        }
    }
    let etcd_sockets = listen_for_etcd(setting("etcd_addr", "CONURE_ETCD_ADDR"), config)?;
    let api = EtcdApi {
        urls: config.etcd_advertise().map(|url| url.to_string()).unwrap_or_default(),
        tls: tls.map(client_tls),
        peers_have_tls: tls.is_some(),
        policy: Policy::default(),
    };
    let with_policy = |socket| (socket, PortPolicy::default());
    let etcd = etcd_sockets.map(|sockets| (sockets.into_iter().map(with_policy).collect(), api));
    Ok(Listeners { http, bare_addrs, advertises_http: true, etcd })
}

pub fn http_sockets(
    listeners: Vec<TcpListener>,
    tls: Option<ClientTls>,
    exposure: Exposure,
) -> Vec<Socket> {
    listeners.into_iter().map(|listener| Socket { listener, tls: tls.clone(), exposure }).collect()
}

/// Binds the socket for etcd's API. If that fails and the API was not explicitly requested, the node continues without
/// it.
fn listen_for_etcd(setting: &str, config: &mut Config) -> Result<Option<Vec<TcpListener>>, String> {
    let (is_taken, is_required) = (config.is_etcd_port_taken(), config.requires_etcd());
    let Some(addr) = &mut config.etcd_addr else { return Ok(None) };
    let bound = if is_taken {
        // Another listener of this node is configured on this port and has priority.
        Err(format!("port {} is used by another listener of this node", addr.port))
    } else {
        bind_and_resolve(setting, addr)
    };
    match bound {
        Ok(listeners) => Ok(Some(listeners)),
        Err(why) if is_required => Err(why),
        Err(why) => {
            log::warn!(
                "{} is not serving the etcd API: {why}. etcd clients that connect to {addr} will not reach this node",
                config.node_id
            );
            Ok(None)
        }
    }
}

impl EtcdApi {
    pub fn serve(
        &self,
        config: &Config,
        sockets: EtcdSockets,
        frontend: Arc<Frontend>,
    ) -> Result<Server, String> {
        let for_clients = sockets.iter().filter(|(_, policy)| !policy.is_for_monitoring);
        let addrs =
            for_clients.filter_map(|(socket, _)| Some(socket.local_addr().ok()?.to_string()));
        let (addr, url) = (addrs.collect::<Vec<_>>().join(", "), &self.urls);
        let options = EtcdOptions {
            url: url.clone(),
            max_connections: config.limits.max_connections,
            peers_have_tls: self.peers_have_tls,
            // Clients expect the waits that follow from etcd's default of one second.
            election_timeout: Duration::from_secs(1)
                .clamp(config.raft.election_timeout_min, config.raft.election_timeout_max),
            policy: self.policy.clone(),
        };
        let etcd = Etcd::new(frontend, options, self.tls.clone());
        let server = Server::start(etcd, sockets, config.workers);
        let server = server.map_err(|error| format!("etcd_addr: {error}"))?;
        log::info!("{} serves the etcd API on {addr}, advertised as {url}", config.node_id);
        Ok(server)
    }
}

/// Binds an address, and replaces its port 0 by the one that the system has chosen.
fn bind_and_resolve(key: &str, addr: &mut HostPort) -> Result<Vec<TcpListener>, String> {
    let listeners = bind(key, addr)?;
    addr.port = listeners[0].local_addr().map_err(|error| format!("{key}: {error}"))?.port();
    Ok(listeners)
}

/// Binds the addresses of a setting, and returns at least one socket.
pub fn bind(key: &str, addr: &HostPort) -> Result<Vec<TcpListener>, String> {
    let mut last_error = None;
    for address in addr.listen_on() {
        match net::bind_all(&address) {
            Ok(listeners) => return Ok(listeners),
            Err(error) => {
                last_error = Some(format!(
                    "{key}: cannot listen on {address}: {error}; choose a free address of this machine"
                ));
            }
        }
    }
    Err(last_error.unwrap_or_else(|| format!("{key}: no address")))
}
