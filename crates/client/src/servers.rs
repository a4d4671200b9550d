//! The client's server list: configured servers and discovered cluster members.
//!
//! Configured servers are never removed. Discovered ones track the membership, so a long-running client survives the
//! replacement of all its initial servers. Requests go to the current server until it fails.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::error::ClientError;
use super::tls::Tls;
use crate::addr::{AddrError, HttpAddr, mask_credentials, refuse_credentials};

/// The maximum number of discovered servers. Clusters have 3 to 9 nodes, and a response that lists thousands must not
/// grow the server list without limit.
const MAX_DISCOVERED: usize = 32;

/// The interval between membership refreshes while the current server does not change.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);

pub struct Servers {
    configured: Vec<String>,
    has_tls: bool,
    state: Mutex<State>,
}

struct State {
    discovered: Vec<String>,
    current: String,
    /// The time of the next membership refresh; `None` means immediately.
    refresh_at: Option<Instant>,
}

impl Servers {
    pub fn new(servers: &[String], tls: &Tls) -> Result<Servers, ClientError> {
        let mut configured: Vec<String> = Vec::new();
        for server in servers {
            let implies_tls = tls.is_set() && !server.contains("://");
            let server = base_url(server)?;
            let server = if implies_tls { server.replacen("http", "https", 1) } else { server };
            if !configured.contains(&server) {
                configured.push(server);
            }
        }
        let current = configured.first().cloned().ok_or(ClientError::NoServers)?;
        let state = State { discovered: Vec::new(), current, refresh_at: None };
        let has_tls = tls.is_set() || configured.iter().any(|url| HttpAddr::is_https(url));
        Ok(Servers { configured, has_tls, state: Mutex::new(state) })
    }

    pub fn all(&self) -> Vec<String> {
        let state = self.lock();
        let discovered = state.discovered.iter().filter(|server| !self.configured.contains(server));
        self.configured.iter().chain(discovered).cloned().collect()
    }

    /// Returns whether there is a server to fail over to.
    pub fn has_several(&self) -> bool {
        self.configured.len() > 1
            || self.lock().discovered.iter().any(|it| !self.configured.contains(it))
    }

    pub fn current(&self) -> String {
        self.lock().current.clone()
    }

    /// Makes `server` the current server. A change of server triggers a membership refresh.
    pub fn set_current(&self, server: &str) {
        let mut state = self.lock();
        if state.current != server {
            state.current = server.to_owned();
            state.refresh_at = None;
        }
    }

    /// Returns the server to try after `server`, in round-robin order.
    pub fn after(&self, server: &str) -> String {
        let all = self.all();
        let next = all.iter().position(|known| known == server).map_or(0, |index| index + 1);
        all[next % all.len()].clone()
    }

    /// Returns whether a membership refresh is due, and if so schedules the next one.
    pub fn should_refresh(&self) -> bool {
        let now = Instant::now();
        let mut state = self.lock();
        let due = state.refresh_at.is_none_or(|time| time <= now);
        if due {
            state.refresh_at = Some(now + REFRESH_INTERVAL);
        }
        due
    }

    /// Returns whether this client uses TLS. A client configured with plain HTTP may have no CA to verify servers with,
    /// so it does not discover `https://` servers.
    pub fn has_tls(&self) -> bool {
        self.has_tls
    }

    /// Replaces the discovered servers with `urls`. An empty list, which comes from a node outside any cluster, is
    /// ignored. So are plain HTTP addresses, if all configured servers use TLS.
    ///
    /// Nothing is discovered if a configured server has a path. That may select another store than the members' own URLs.
    pub fn set_discovered<'a>(&self, urls: impl Iterator<Item = &'a str>) {
        let mut urls = urls.peekable();
        let has_path = self.configured.iter().any(|url| !split_path(url).1.is_empty());
        if urls.peek().is_none() || has_path {
            return;
        }
        let allows_plain = self.configured.iter().any(|url| !HttpAddr::is_https(url));
        let urls =
            urls.filter(|url| if HttpAddr::is_https(url) { self.has_tls } else { allows_plain });
        let discovered = urls.filter_map(|url| base_url(url).ok()).take(MAX_DISCOVERED).collect();
        self.lock().discovered = discovered;
    }

    /// Adds the target of a redirect, provided that the redirect comes from a known server and does not downgrade from
    /// TLS.
    pub fn add_redirect_target(&self, from: &str, to: &str) {
        let loses_tls = HttpAddr::is_https(from) && !HttpAddr::is_https(to);
        let is_known = |server: &str| self.all().iter().any(|known| known == server);
        if loses_tls || !is_known(from) || is_known(to) {
            return;
        }
        let discovered = &mut self.lock().discovered;
        if discovered.len() < MAX_DISCOVERED {
            discovered.push(to.to_owned());
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Parses a server address and normalizes it to `http://host:port` or `https://host:port`, followed by its path if it has
/// one. An address with a scheme may omit the port.
pub fn base_url(text: &str) -> Result<String, ClientError> {
    let bad =
        |reason: String| ClientError::BadServer { server: mask_credentials(text), why: reason };
    let (origin, path) = split_path(text.trim());
    let addr = match origin.parse::<HttpAddr>() {
        Err(AddrError::NoPort) if origin.contains("://") => {
            format!("{origin}:{}", if HttpAddr::is_https(origin) { 443 } else { 80 }).parse()
        }
        parsed => parsed,
    };
    let addr =
        addr.map_err(|reason| bad(refuse_credentials(text).err().unwrap_or(reason).to_string()))?;
    if addr.at.is_wildcard() {
        return Err(bad("cannot connect to a wildcard address".to_owned()));
    }
    if path.contains(['?', '#']) || path.contains(char::is_whitespace) {
        return Err(bad("remove the query, fragment or space from its path".to_owned()));
    }
    Ok(format!("{addr}{}", path.trim_end_matches('/')))
}

/// Splits a server address before its path, which may be empty.
fn split_path(url: &str) -> (&str, &str) {
    let host_start = url.find("://").map_or(0, |at| at + "://".len());
    url.split_at(url[host_start..].find('/').map_or(url.len(), |at| host_start + at))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn servers(configured: &[&str]) -> Servers {
        let configured: Vec<String> = configured.iter().map(|server| server.to_string()).collect();
        Servers::new(&configured, &Tls::default()).unwrap()
    }

    #[test]
    fn configured_servers_stay_and_discovered_ones_track_membership() {
        let servers = servers(&["a:1", "http://a:1/", "b:1"]);
        assert_eq!(servers.all(), ["http://a:1", "http://b:1"]);
        servers.set_discovered(["http://b:1", "http://c:1", "", "0.0.0.0:1"].into_iter());
        assert_eq!(servers.all(), ["http://a:1", "http://b:1", "http://c:1"]);
        servers.set_discovered(["http://d:1"].into_iter());
        assert_eq!(servers.all(), ["http://a:1", "http://b:1", "http://d:1"]);
        servers.set_discovered([].into_iter());
        assert_eq!(servers.all(), ["http://a:1", "http://b:1", "http://d:1"]);
    }

    #[test]
    fn server_with_a_path_is_never_bypassed() {
        let servers = servers(&["a:1/db/", "https://b/apps/db", "http://[::1]"]);
        servers.set_discovered(["http://c:1"].into_iter());
        assert_eq!(servers.all(), ["http://a:1/db", "https://b:443/apps/db", "http://[::1]:80"]);
    }

    #[test]
    fn discovery_keeps_the_scheme() {
        let discovered = |configured: &str| {
            let servers = servers(&[configured]);
            servers.set_discovered(["https://b:1", "http://c:1"].into_iter());
            servers.all().split_off(1)
        };
        assert_eq!(discovered("http://a:1"), ["http://c:1"]);
        assert_eq!(discovered("https://a:1"), ["https://b:1"]);
    }

    #[test]
    fn redirect_from_known_server_is_added_unless_it_drops_tls() {
        let followed = |from: &str, to: &str| {
            let servers = servers(&["https://a:1", "http://b:1"]);
            servers.add_redirect_target(from, to);
            servers.all().split_off(2)
        };
        assert_eq!(followed("https://a:1", "https://c:1"), ["https://c:1"]);
        assert_eq!(followed("http://b:1", "http://c:1"), ["http://c:1"]);
        assert!(followed("https://a:1", "http://c:1").is_empty());
        assert!(followed("http://stranger:1", "http://c:1").is_empty());
        assert!(
            followed("https://a:1", "http://b:1").is_empty(),
            "a known server must not be added again"
        );
    }

    #[test]
    fn discovered_servers_are_capped() {
        let servers = servers(&["a:1"]);
        let many: Vec<String> = (1..1000).map(|port| format!("b:{port}")).collect();
        servers.set_discovered(many.iter().map(String::as_str));
        assert_eq!(servers.all().len(), 1 + MAX_DISCOVERED);
    }

    #[test]
    fn next_server_wraps_around_and_defaults_to_the_first() {
        let servers = servers(&["a:1", "b:1"]);
        assert_eq!(servers.after("http://a:1"), "http://b:1");
        assert_eq!(servers.after("http://b:1"), "http://a:1");
        assert_eq!(servers.after("http://gone:1"), "http://a:1");
    }

    #[tokio::test(start_paused = true)]
    async fn refresh_is_due_at_start_after_failover_and_periodically() {
        let servers = servers(&["a:1", "b:1"]);
        assert!(servers.should_refresh());
        assert!(!servers.should_refresh());
        servers.set_current("http://a:1");
        assert!(!servers.should_refresh());
        servers.set_current("http://b:1");
        assert!(servers.should_refresh());
        tokio::time::advance(REFRESH_INTERVAL).await;
        assert!(servers.should_refresh());
    }

    #[test]
    fn invalid_server_addresses_are_rejected() {
        let tls = Tls::default();
        for server in
            ["", "node1", "ftp://a:1", "http://a:1/kv?key=k", "http://a:1#b", "0.0.0.0:8081"]
        {
            assert!(Servers::new(&[server.to_owned()], &tls).is_err(), "{server}");
        }
        assert!(matches!(Servers::new(&[], &tls), Err(ClientError::NoServers)));
    }
}
