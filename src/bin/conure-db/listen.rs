//! What a node listens on for clients, with which certificate, and who could reach it.

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use conuredb::config::{Config, HostPort};
use conuredb::etcd::{Etcd, EtcdOptions, Server};
use conuredb::frontend::Frontend;
use conuredb::frontend::tls::ClientTls;
use conuredb::http::Socket;
use conuredb::os::tls::Tls;
use conuredb::os::{files, net};

/// The sockets of HTTP.
pub struct Listeners {
    pub all: Vec<Socket>,
    /// That of the bare-key API.
    pub bare_addr: Option<SocketAddr>,
    /// The socket of etcd's API.
    pub etcd: Option<TcpListener>,
}

impl Listeners {
    /// One for the whole API.
    pub fn only(listener: TcpListener, tls: Option<&Arc<Tls>>) -> Listeners {
        Listeners {
            all: vec![Socket { listener, tls: tls.map(for_clients) }],
            bare_addr: None,
            etcd: None,
        }
    }
}

/// The certificates of a node that has some. They have to be for the hosts at which it says that it is.
pub fn open_tls(config: &Config, is_eventual: bool) -> Result<Option<Arc<Tls>>, String> {
    let Some(dir) = &config.tls_dir else { return Ok(None) };
    let mut hosts = vec![config.http_advertise().at.host];
    let raft = config.raft_advertise().host;
    if !is_eventual && !hosts.contains(&raft) {
        hosts.push(raft);
    }
    if let Some(url) =
        config.etcd_advertise().filter(|url| url.is_https && !hosts.contains(&url.at.host))
    {
        hosts.push(url.at.host);
    }
    let tls = Tls::open(dir.clone(), hosts, &config.node_id);
    tls.map(Some).map_err(|error| format!("tls_dir: {error}"))
}

/// Says who could do what, if that is more than one may think. `has_users` is whether clients have to sign in.
pub fn tell_openness(config: &Config, is_eventual: bool, has_users: bool) {
    if let Some(on) = config.reachable_http() {
        let port = config.http_addr.port;
        match has_users {
            true => log::warn!(
                "passwords, tokens and values go to {on} unencrypted; tls_dir with https_addr encrypts them, and \
                 --http-addr 127.0.0.1:{port} keeps the rest to this machine"
            ),
            false if is_eventual => log::warn!(
                "everybody who reaches {on} can read and change everything; --http-addr 127.0.0.1:{port} keeps it to this \
                 machine"
            ),
            false => log::warn!(
                "everybody who reaches {on} can read and change everything, since nobody has to sign in; `conuresh user \
                 add` changes that, and --http-addr 127.0.0.1:{port} keeps it to this machine"
            ),
        }
    }
    if let Some(on) = config.reachable_etcd() {
        let keep = format!("--etcd-addr 127.0.0.1:{} keeps it to this machine", on.port);
        match (has_users, &config.tls_dir) {
            (false, _) => log::warn!(
                "everybody who reaches {on} can read and change everything by etcd's API; {keep}"
            ),
            (true, None) => log::warn!(
                "passwords, tokens and values go to {on} unencrypted; tls_dir encrypts them, and {keep}"
            ),
            (true, Some(_)) => {}
        }
    }
    if has_users && config.cluster_secret.is_none() {
        let more = match config.eventual {
            true => ", and the eventually consistent store takes nothing from others",
            false => "",
        };
        log::warn!(
            "there are users and no cluster secret, so no new node is let in{more}; set the same cluster_secret_file on all \
             nodes"
        );
    }
    let proves_nothing = config.cluster_secret.is_none() && config.tls_dir.is_none();
    if !is_eventual && proves_nothing && !config.raft_addr.is_loopback() {
        log::warn!(
            "everybody who reaches {} can speak as a node; set the same cluster_secret_file on all nodes, or tls_dir",
            config.raft_addr
        );
    }
}

fn for_clients(tls: &Arc<Tls>) -> ClientTls {
    let judging = tls.clone();
    ClientTls { config: tls.https(), judge: Arc::new(move |chain| judging.takes_client(chain)) }
}

/// Binds what HTTP is to be served on.
pub fn listen(config: &Config, tls: Option<&Arc<Tls>>) -> Result<Listeners, String> {
    let mut all = Vec::new();
    if !config.serves_only_bare() {
        all.push(Socket { listener: bind("http_addr", &config.http_addr)?, tls: None });
    }
    if let (Some(on), Some(tls)) = (&config.https_addr, tls) {
        all.push(Socket { listener: bind("https_addr", on)?, tls: Some(for_clients(tls)) });
    }
    let mut bare_addr = None;
    if let Some(bare) = &config.bare_http_addr {
        let listener = bind("bare_http_addr", bare)?;
        bare_addr = Some(listener.local_addr().map_err(|error| error.to_string())?);
        all.push(Socket { listener, tls: None });
    }
    Ok(Listeners { all, bare_addr, etcd: listen_for_etcd(config)? })
}

/// Binds what etcd's API is to be served on. Where nobody has asked for it, the node goes on without it if it cannot.
fn listen_for_etcd(config: &Config) -> Result<Option<TcpListener>, String> {
    let Some(on) = &config.etcd_addr else { return Ok(None) };
    let bound = match config.is_taken_from_etcd() {
        // By a listener that comes later.
        true => Err(format!("port {} is another one of this node's", on.port)),
        false => bind("etcd_addr", on),
    };
    match bound {
        Ok(listener) => Ok(Some(listener)),
        Err(why) if config.insists_on_etcd() => Err(why),
        Err(why) => {
            log::info!("{} does not serve etcd's API: {why}", config.node_id);
            Ok(None)
        }
    }
}

/// How many connections etcd's API takes at a time. HTTP has the rest of the files that this process may open.
pub fn etcd_connections(config: &Config) -> usize {
    let of_files = files::connections(files::raise()) / 4;
    config.etcd_addr.as_ref().map_or(0, |_| config.limits.max_connections.min(of_files))
}

/// Serves etcd's API on this socket.
pub fn serve_etcd(
    config: &Config,
    socket: TcpListener,
    tls: Option<&Arc<Tls>>,
    frontend: Arc<Frontend>,
    threads: usize,
) -> Result<Server, String> {
    let url = config.etcd_advertise().map(|url| url.to_string()).unwrap_or_default();
    let on = socket.local_addr().map_err(|error| error.to_string())?;
    let options = EtcdOptions {
        url: url.clone(),
        max_connections: etcd_connections(config),
        peers_have_tls: config.tls_dir.is_some(),
        election_timeout: config.raft.election_timeout_max,
    };
    let server = Server::start(Etcd::new(frontend, options, tls.map(for_clients)), socket, threads);
    let server = server.map_err(|error| format!("etcd_addr: {error}"))?;
    log::info!("{} serves etcd's API on {on}, as {url}", config.node_id);
    Ok(server)
}

/// Binds the first of the addresses that a setting stands for.
fn bind(key: &str, on: &HostPort) -> Result<TcpListener, String> {
    let mut last = None;
    for address in on.listen_on() {
        match net::bind(&address) {
            Ok(listener) => return Ok(listener),
            Err(error) => {
                last = Some(format!(
                    "{key}: cannot listen on {address}: {error}; name an address of this machine that is free"
                ));
            }
        }
    }
    Err(last.unwrap_or_else(|| format!("{key}: no address")))
}
