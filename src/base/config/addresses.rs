//! The listen and advertised addresses that follow from the settings.

use super::{Config, HostPort, HttpAddr, check};

impl Config {
    /// Returns the address advertised to peers. If none is set and `raft_addr` is a wildcard address, which is allowed
    /// only for a standalone node, this is loopback.
    pub fn raft_advertise(&self) -> HostPort {
        let addr = &self.raft_addr;
        let host = if addr.is_wildcard() { "127.0.0.1" } else { &addr.host };
        self.raft_advertise_addr.clone().unwrap_or(HostPort { host: host.into(), port: addr.port })
    }

    /// Returns the HTTP address advertised to clients. If none is set and HTTP listens on every interface, this uses
    /// the host advertised to peers, which is reachable from other machines.
    pub fn http_advertise(&self) -> HttpAddr {
        self.http_advertise_addr.clone().unwrap_or_else(|| {
            let addr = self.https_addr.as_ref().unwrap_or(&self.http_addr);
            HttpAddr { is_https: self.https_addr.is_some(), at: self.reachable_address(addr) }
        })
    }

    /// Returns the address at which other machines reach a listener.
    fn reachable_address(&self, addr: &HostPort) -> HostPort {
        let host = if addr.is_wildcard() { self.raft_advertise().host } else { addr.host.clone() };
        HostPort { host, port: addr.port }
    }

    /// Returns the listen addresses that the node must be able to bind, each with the key of its setting. These are all
    /// except `etcd_addr`.
    pub(super) fn listeners(&self) -> impl Iterator<Item = (&'static str, &HostPort)> {
        let all = [
            ("raft_addr", Some(&self.raft_addr)),
            ("http_addr", Some(&self.http_addr)),
            ("https_addr", self.https_addr.as_ref()),
            ("bare_http_addr", self.bare_http_addr.as_ref()),
        ];
        all.into_iter().filter_map(|(key, addr)| Some((key, addr?)))
    }

    /// Returns whether `etcd_addr` was set explicitly. If not, the operator may not need the etcd API, so the node
    /// starts without it when the port is in use, for example by etcd or another node.
    pub fn requires_etcd(&self) -> bool {
        self.origins.contains_key("etcd_addr")
    }

    /// Returns whether another listener of this node is configured on the port of the etcd API.
    pub fn is_etcd_port_taken(&self) -> bool {
        let is_taken = |addr| self.listeners().any(|(_, other)| check::overlap(addr, other));
        self.etcd_addr.as_ref().is_some_and(is_taken)
    }

    /// Returns the URL advertised to etcd clients, if the etcd API is enabled.
    pub fn etcd_advertise(&self) -> Option<HttpAddr> {
        let addr = self.etcd_addr.as_ref()?;
        Some(self.etcd_advertise_url.clone().unwrap_or_else(|| {
            // Remote clients use TLS whenever it is available.
            let is_https = self.has_tls() && (self.client_cert_auth || !addr.is_loopback());
            HttpAddr { is_https, at: self.reachable_address(addr) }
        }))
    }

    /// Returns the listen address of the etcd API, unless it is loopback.
    pub(crate) fn reachable_etcd(&self) -> Option<&HostPort> {
        self.etcd_addr.as_ref().filter(|addr| !addr.is_loopback())
    }
}
