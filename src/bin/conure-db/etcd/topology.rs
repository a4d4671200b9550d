//! The URLs of this member and of its initial cluster.
//!
//! As in etcd, the `initial` flags must be right only until the member belongs to a cluster. They may be outdated or
//! missing afterwards, so the advertised peer URL is remembered in the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::ToSocketAddrs;

use conure_base::config::{Config, HostPort, HttpAddr};

use super::files;
use super::restored::Restored;
use super::values::{Value, Values};

const PEER_URL_FILE: &str = "peer-url";

const CLIENT_PORT: u16 = 2_379;
const PEER_PORT: u16 = 2_380;

pub struct Topology {
    pub client_listeners: Vec<HttpAddr>,
    pub metrics_listeners: Vec<HttpAddr>,
    pub peer_listeners: Vec<HttpAddr>,
    /// The listen address of ConureDB's HTTP API.
    pub http_listener: Option<HostPort>,
    pub client_urls: Vec<HttpAddr>,
    pub peer_url: HttpAddr,
    /// The peer URLs of the initial cluster, sorted by name so that all members agree on the first.
    members: Vec<HttpAddr>,
    /// Whether the initial cluster is to be formed, rather than joined.
    pub is_new: bool,
}

impl Topology {
    pub fn read(
        values: &Values,
        config: &Config,
        has_cluster: bool,
        restored: Option<&Restored>,
    ) -> Result<Topology, String> {
        let urls_or = |name, default: Vec<HttpAddr>| values.get(name).map_or(Ok(default), urls);
        let client_listeners = urls_or("listen-client-urls", vec![localhost(CLIENT_PORT)])?;
        let reachable = client_listeners.iter().cloned().map(without_wildcard).collect();
        let known_url = remembered_peer_url(config)
            .filter(|_| has_cluster)
            .or(restored.map(|it| it.own().url.clone()));
        let name = values.text("name").unwrap_or(&config.node_id);
        let (peer_url, listed) =
            read_cluster(values, name, known_url, has_cluster || restored.is_some())?;
        // As in etcd, the list that a snapshot was restored with takes the place of the flags.
        let restored = restored.filter(|it| it.members.len() > 1);
        let members =
            restored.map_or(listed, |it| it.members.iter().map(|it| it.url.clone()).collect());
        let address = |value: &Value| value.text.parse().map_err(|_| value.invalid("HOST:PORT"));
        let topology = Topology {
            client_urls: urls_or("advertise-client-urls", reachable)?,
            client_listeners: [client_listeners, urls_or("listen-client-http-urls", Vec::new())?]
                .concat(),
            metrics_listeners: urls_or("listen-metrics-urls", Vec::new())?,
            peer_listeners: urls_or("listen-peer-urls", vec![localhost(PEER_PORT)])?,
            http_listener: values.get("http-addr").map(address).transpose()?,
            is_new: match values.get("initial-cluster-state") {
                Some(state) if state.text == "existing" => restored.is_some(),
                Some(state) if state.text != "new" => return Err(state.invalid("new or existing")),
                _ => true,
            },
            peer_url,
            members,
        };
        check_one_scheme(&topology.peer_url, &topology.peer_listeners, "--listen-peer-urls")?;
        Ok(topology)
    }

    /// Returns the peer URLs of the initial cluster, which is this member alone unless the flags list others.
    pub fn initial_members(&self) -> &[HttpAddr] {
        if self.members.is_empty() { std::slice::from_ref(&self.peer_url) } else { &self.members }
    }

    /// Replaces port 0 in this member's peer URL with the bound port.
    pub fn resolve_peer_port(&mut self, port: u16) {
        let own = self.peer_url.clone();
        for url in self.members.iter_mut().chain([&mut self.peer_url]) {
            if *url == own && own.at.port == 0 {
                url.at.port = port;
            }
        }
    }

    /// Sets the addresses in a node's settings.
    pub fn apply(&self, config: &mut Config) {
        config.raft_addr = self.peer_listeners[0].at.clone();
        config.raft_advertise_addr = Some(self.peer_url.at.clone());
        let most_exposed = self.client_listeners.iter().min_by_key(|url| url.at.is_loopback());
        config.etcd_addr = most_exposed.map(|url| url.at.clone());
        config.http_addr = self.http_listener.clone().unwrap_or(localhost(0).at);
        for host in self.client_urls.iter().filter_map(|it| it.at.host.parse().ok()) {
            if !config.http_hosts.contains(&host) {
                config.http_hosts.push(host);
            }
        }
        config.join = !self.is_new;
        if self.is_new {
            config.cluster = self.members.iter().map(|url| url.at.clone()).collect();
        } else {
            config.seeds =
                self.members.iter().filter(|it| **it != self.peer_url).cloned().collect();
        }
    }

    /// Stores the advertised peer URL. A failure is only logged, since a node must be able to start on a full disk.
    pub fn remember_peer_url(&self, config: &Config) {
        let path = config.data_dir.join(PEER_URL_FILE);
        if remembered_peer_url(config).as_ref() != Some(&self.peer_url)
            && let Err(error) = files::replace(&path, format!("{}\n", self.peer_url).as_bytes())
        {
            log::warn!(
                "cannot write {}: {error}; keep --initial-advertise-peer-urls set",
                path.display()
            );
        }
    }
}

/// Returns this member's peer URL, and those of the initial cluster.
fn read_cluster(
    values: &Values,
    name: &str,
    known_url: Option<HttpAddr>,
    has_cluster: bool,
) -> Result<(HttpAddr, Vec<HttpAddr>), String> {
    let own = match values.get("initial-advertise-peer-urls") {
        Some(value) => match &urls(value)?[..] {
            [url] => without_wildcard(url.clone()),
            _ => return Err(value.invalid("one URL: a member has a single peer URL in ConureDB")),
        },
        None => known_url.unwrap_or(localhost(PEER_PORT)),
    };
    let Some(list) = values.get("initial-cluster") else { return Ok((own, Vec::new())) };
    match parse_cluster(list, name, &own) {
        Err(_) if has_cluster => Ok((own, Vec::new())),
        parsed => parsed,
    }
}

/// Parses `--initial-cluster`, which must list `name` at `own`. Returns that URL as the list spells it, and all URLs.
fn parse_cluster(
    list: &Value,
    name: &str,
    own: &HttpAddr,
) -> Result<(HttpAddr, Vec<HttpAddr>), String> {
    let (origin, mut members) = (&list.origin, BTreeMap::new());
    for item in list.items() {
        let (name, text) =
            item.split_once('=').ok_or_else(|| list.invalid("NAME=URL,NAME=URL,…"))?;
        let url = without_wildcard(url(list, text.trim())?);
        if members.values().any(|other| *other == url) || members.insert(name.trim(), url).is_some()
        {
            return Err(format!(
                "{origin}: {item} repeats a name or URL; give each member one URL of its own"
            ));
        }
    }
    let Some(listed) = members.get(name).cloned() else {
        let names = Vec::from_iter(members.into_keys()).join(", ");
        return Err(format!(
            "{origin} has no member named {name}, only {names}; correct it or --name"
        ));
    };
    if !is_same_endpoint(&listed, own) {
        return Err(format!(
            "{origin} lists {name} at {listed}, but --initial-advertise-peer-urls is {own}; make them equal"
        ));
    }
    let members = Vec::from_iter(members.into_values());
    check_one_scheme(own, &members, origin)?;
    Ok((listed, members))
}

fn check_one_scheme(own: &HttpAddr, others: &[HttpAddr], origin: &str) -> Result<(), String> {
    others.iter().find(|other| other.is_https != own.is_https).map_or(Ok(()), |other| {
        Err(format!(
            "{origin} has {other}, but --initial-advertise-peer-urls is {own}; use https for all peer URLs or for none"
        ))
    })
}

/// Returns whether two URLs are equal, or resolve to a common address.
pub fn is_same_endpoint(one: &HttpAddr, other: &HttpAddr) -> bool {
    let resolve = |url: &HttpAddr| {
        BTreeSet::from_iter(url.at.to_string().to_socket_addrs().into_iter().flatten())
    };
    one == other || one.is_https == other.is_https && !resolve(one).is_disjoint(&resolve(other))
}

fn remembered_peer_url(config: &Config) -> Option<HttpAddr> {
    fs::read_to_string(config.data_dir.join(PEER_URL_FILE)).ok()?.trim().parse().ok()
}

/// Parses a list of at least one URL, without repetitions.
fn urls(value: &Value) -> Result<Vec<HttpAddr>, String> {
    let urls: BTreeSet<HttpAddr> =
        value.items().map(|it| url(value, it)).collect::<Result<_, _>>()?;
    if urls.is_empty() { Err(value.invalid("a URL")) } else { Ok(Vec::from_iter(urls)) }
}

fn url(value: &Value, text: &str) -> Result<HttpAddr, String> {
    parse_url(text).map_err(|why| {
        format!(
            "{}: invalid URL {:?}: {why}",
            value.origin,
            conure_base::config::mask_credentials(text)
        )
    })
}

pub fn parse_url(text: &str) -> Result<HttpAddr, String> {
    let Some((scheme @ ("http" | "https"), rest)) = text.trim_end_matches('/').split_once("://")
    else {
        return Err("the scheme must be http or https".to_owned());
    };
    let at = HostPort::parse_listener(rest);
    at.map(|at| HttpAddr { is_https: scheme == "https", at }).map_err(|why| why.to_string())
}

fn localhost(port: u16) -> HttpAddr {
    HttpAddr { is_https: false, at: HostPort { host: "localhost".into(), port } }
}

/// Replaces a wildcard host with loopback, which is where a connection to it leads.
pub fn without_wildcard(mut url: HttpAddr) -> HttpAddr {
    if url.at.is_wildcard() {
        url.at.host = "127.0.0.1".into();
    }
    url
}
