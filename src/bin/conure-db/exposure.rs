//! What protected mode and TLS mean for a starting node.
//!
//! A member that they would cut off from its peers or, after an upgrade, from its clients refuses to start. The rolling restart
//! then stops at this node, and the other members keep serving.

use std::sync::Arc;
use std::time::Duration;

use conure_base::config::{Config, HostPort, HttpAddr};
use conure_node::actors::messages::Gateway;
use conure_node::actors::node::{NetworkReview, StoredPeer, StoredState};
use conuredb::env::Locality;
use conuredb::types::since;
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::time::timeout;

use crate::listen::ReachablePort;
use crate::options::{machine, peer_secret};

/// The time for which a start waits for the addresses of its peers.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

const OPEN: &str = "set `open` (--open, CONURE_OPEN=true)";

/// The program whose conventions a node follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// ConureDB itself, or metaStore.
    Raft,
    Etcd,
    Kvs {
        has_users_file: bool,
    },
}

/// Returns whether the Raft port admits nodes on other machines.
pub fn admits_other_machines(config: &Config) -> bool {
    config.open || peer_secret(config).is_required() || config.has_tls() && !config.tls_mixed
}

/// Refuses the start of a node whose seeds or initial members are on other machines, and could not connect to it.
pub async fn check_configured_peers(
    config: &Config,
    mode: Mode,
    peers: &[HostPort],
) -> Result<(), String> {
    let Some(obstacle) = obstacle_to_peers(config, mode) else { return Ok(()) };
    let localities = join_all(peers.iter().map(|peer| locate(peer, config))).await;
    // A name may begin to resolve later. If it is then another machine, both logs have the refusal.
    match peers
        .iter()
        .zip(localities)
        .find(|(_, locality)| *locality == Some(Locality::OtherMachine))
    {
        Some((peer, _)) => {
            Err(format!("refusing to start: {peer} is on another machine, but {obstacle}"))
        }
        None => Ok(()),
    }
}

/// Returns the check of the settings against the members that the node has stored.
pub fn review(config: &Config, mode: Mode, ports: Vec<ReachablePort>) -> NetworkReview {
    let config = Arc::new(config.clone());
    Arc::new(move |state| {
        let (config, for_clients) =
            (config.clone(), obstacle_to_clients(&config, mode, &ports, &state));
        Box::pin(async move {
            let check = async |peer: &StoredPeer| {
                let address = peer.address.parse::<HttpAddr>().ok()?;
                let obstacle = obstacle_to_peers(&config, mode)
                    .or_else(|| obstacle_to_plain_replica(&config, mode, &address))
                    .or_else(|| for_clients.clone())?;
                let place = match locate(&address.at, &config).await {
                    Some(Locality::OtherMachine) => "is on another machine",
                    None => "has a name that does not resolve, so it may be on another machine",
                    Some(_) => return None,
                };
                Some(format!("the member {} {place} ({}), but {obstacle}", peer.name, peer.address))
            };
            join_all(state.peers.iter().map(check))
                .await
                .into_iter()
                .flatten()
                .next()
                .map_or(Ok(()), Err)
        })
    })
}

/// Returns why no node on another machine can connect to this one, with the remedy.
fn obstacle_to_peers(config: &Config, mode: Mode) -> Option<String> {
    match mode {
        Mode::Raft => (!admits_other_machines(config)).then(|| format!(
            "the Raft port admits other machines only with a cluster secret or TLS; set the same cluster_secret_file on all nodes, \
             or {OPEN} to admit anyone. A running cluster needs `open` until all its nodes require the secret or TLS"
        )),
        // Its peer URLs are the operator's decision.
        Mode::Etcd => None,
        Mode::Kvs { .. } => {
            let advertises_https = config.http_advertise_addr.as_ref().is_some_and(|it| it.is_https);
            (refuses_plain_replication(config) && !advertises_https).then(|| {
                "with tls_dir, other machines get no plain HTTP, at which this node is advertised; set http_advertise_addr to its \
                 https:// address, or set plain_http (CONURE_PLAIN_HTTP=true)".to_owned()
            })
        }
    }
}

/// Returns the obstacle to a replica that is not advertised with TLS yet, and so may be unable to use it.
fn obstacle_to_plain_replica(config: &Config, mode: Mode, replica: &HttpAddr) -> Option<String> {
    (matches!(mode, Mode::Kvs { .. }) && refuses_plain_replication(config) && !replica.is_https).then(|| {
        "it still uses plain HTTP, which a node with tls_dir refuses; set plain_http (CONURE_PLAIN_HTTP=true) until all members \
         advertise https:// addresses".to_owned()
    })
}

/// With `client_cert_auth`, the one port of a KVS node has TLS.
fn refuses_plain_replication(config: &Config) -> bool {
    config.has_tls() && !config.plain_http && !config.client_cert_auth
}

/// Returns why clients that an earlier release has served would be refused now, with the remedy.
fn obstacle_to_clients(
    config: &Config,
    mode: Mode,
    ports: &[ReachablePort],
    state: &StoredState,
) -> Option<String> {
    let access = state.access.as_ref().filter(|_| state.level < since::PROTECTED_MODE)?;
    if config.has_root_password() && access.users.is_empty() {
        return Some(
            "this cluster has no users, so the root password, which earlier releases ignored, would now lock its clients out; remove \
             that setting, or create the user first".to_owned(),
        );
    }
    let has_credentials = has_configured_credentials(config, mode) || !access.is_open();
    if let Some(port) = ports.iter().find(|port| !port.is_open && !has_credentials) {
        return Some(format!(
            "this cluster has no users, and from this release on such a store serves only its own machine, also on {}; create a user \
             first, {OPEN} to keep giving everyone full access, or listen on loopback",
            port.address
        ));
    }
    if let Some(obstacle) = obstacle_to_plain_clients(config, mode) {
        return Some(obstacle);
    }
    let https = config
        .https_addr
        .as_ref()
        .filter(|it| it.is_loopback() && !config.origins.contains_key("https_addr"))?;
    Some(format!(
        "HTTPS now listens on the host of the HTTP port, {https}, and no longer on all interfaces; set https_addr to :{0} or to {https}",
        https.port
    ))
}

/// Returns why a default of this release closes a plain port that an earlier one has served beside TLS, with the remedy.
fn obstacle_to_plain_clients(config: &Config, mode: Mode) -> Option<String> {
    if !config.has_tls() || config.client_cert_auth {
        return None;
    }
    let is_default = |key: &str| config.origins.get(key).is_none_or(|origin| origin == "mode");
    let mut plain_ports = config.bare_http_addr.iter().chain([&config.http_addr]);
    if !config.plain_http && is_default("plain_http") && plain_ports.any(|port| !port.is_loopback())
    {
        return Some(
            "with TLS, other machines now get no plain HTTP; set plain_http (CONURE_PLAIN_HTTP) to true to keep serving it, or to false \
             if their clients use HTTPS".to_owned(),
        );
    }
    // Earlier images set the address.
    (mode == Mode::Raft && config.trust_gateway && !config.origins.contains_key("http_addr")).then(|| {
        "with TLS, the image now serves plain HTTP only inside the container; set CONURE_HTTP_ADDR=:8081 to keep serving it, or \
         CONURE_HTTP_ADDR=127.0.0.1:8081 and CONURE_HTTPS_ADDR=:8443 if the clients use HTTPS".to_owned()
    })
}

fn has_configured_credentials(config: &Config, mode: Mode) -> bool {
    config.admin_token.is_some()
        || config.client_cert_auth
        || mode == Mode::Kvs { has_users_file: true }
}

/// Returns the place of a peer, or `None` if its name does not resolve. A name is local if any of its addresses is.
async fn locate(peer: &HostPort, config: &Config) -> Option<Locality> {
    let found = timeout(LOOKUP_TIMEOUT, lookup_host(peer.to_string())).await.ok()?.ok()?;
    let machine = machine(config);
    found.map(|it| machine.locate(it.ip())).min_by_key(|it| *it == Locality::OtherMachine)
}

/// Logs who can use the ports of a node that has started.
pub fn log_ports(config: &Config, mode: Mode, ports: &[ReachablePort], node: &Gateway) {
    let has_users = has_configured_credentials(config, mode)
        || config.has_root_password()
        || !node.security.access().is_open();
    // etcd mode warns about its URLs when it reads them.
    if mode != Mode::Etcd && !config.client_cert_auth {
        let add_user = match mode {
            Mode::Kvs { .. } => "users_file",
            _ if config.serves_only_bare() => "`conuresh user add` at the port of --http-addr",
            _ => "`conuresh user add`",
        };
        ports.iter().for_each(|port| log_client_port(port, has_users, add_user));
    }
    let is_kvs = matches!(mode, Mode::Kvs { .. });
    if has_users
        && mode != Mode::Etcd
        && config.cluster_secret.is_none()
        && !(is_kvs && config.client_cert_auth)
    {
        let suffix = if config.eventual && !config.client_cert_auth {
            ", and the eventually consistent store rejects replication from other nodes"
        } else {
            ""
        };
        log::warn!(
            "authentication is enabled but no cluster secret is set, so new nodes cannot join{suffix}; set the \
             same cluster_secret_file on all nodes"
        );
    }
    if mode == Mode::Raft {
        log_raft_port(config);
    }
}

fn log_client_port(
    ReachablePort { address, is_open, is_plain }: &ReachablePort,
    has_users: bool,
    add_user: &str,
) {
    match (has_users, is_open) {
        (true, _) if *is_plain => log::warn!(
            "passwords, tokens and values are sent to {address} unencrypted; tls_dir encrypts them"
        ),
        (true, _) => {}
        (false, true) => log::warn!(
            "while the store has no users, anyone who can reach {address} can read and change all data; {add_user} enables \
             authentication"
        ),
        (false, false) => {
            log::info!("while the store has no users, {address} serves only this machine")
        }
    }
}

fn log_raft_port(config: &Config) {
    if config.raft_addr.is_wildcard() && config.raft_advertise_addr.is_none() {
        log::warn!(
            "raft_advertise_addr is not set, so this node advertises {}; set it before you add nodes on other hosts",
            config.raft_advertise()
        );
    }
    let is_authenticated = admits_other_machines(&Config { open: false, ..config.clone() });
    if config.open && !is_authenticated && !config.raft_addr.is_loopback() {
        log::warn!(
            "anyone who can reach {} can impersonate a node; set the same cluster_secret_file on all nodes, or set tls_dir",
            config.raft_addr
        );
    }
}
