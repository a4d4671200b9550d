//! Under which names a node is asked.
//!
//! A web page can have its own name point at 127.0.0.1, and is then of the same origin as whatever answers there. Its requests
//! come from this machine and carry that name. So from this machine a node is only asked by names that no such page can have.
//! Clients elsewhere notice nothing.

use std::net::IpAddr;

use super::refusal::Refusal;
use super::{Frontend, gate, node};
use crate::config::{HostPort, HttpAddr};

/// Domains that nobody can register.
const PRIVATE: [&str; 9] = [
    "localhost",
    "local",
    "internal",
    "lan",
    "home.arpa",
    "svc",
    "cluster.local",
    "test",
    "example",
];

/// Refuses a request from this machine by a name that may be an attacker's. `named` are the hosts that it names: browsers
/// always name one.
pub async fn check(
    from: Option<IpAddr>,
    named: impl IntoIterator<Item = &str>,
    state: &Frontend,
) -> Result<(), Refusal> {
    let is_near = from.is_some_and(|from| from.to_canonical().is_loopback());
    // Such a page has no token.
    if !is_near || !gate::is_open(state) {
        return Ok(());
    }
    for host in named.into_iter().map(host_of) {
        let is_known = is_private(host) || state.options.hosts.iter().any(|known| known.is(host));
        if !is_known && !Box::pin(is_advertised(host, state)).await {
            return Err(Refusal::UnknownHost(format!(
                "this node is not known as {host}; add the name to http_hosts if it is, or ask it by its address"
            )));
        }
    }
    Ok(())
}

/// A host without its port, and without the dot that ends a full name.
fn host_of(named: &str) -> &str {
    let host = match named.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => named,
    };
    host.strip_suffix('.').unwrap_or(host)
}

fn is_private(host: &str) -> bool {
    let ip = host.strip_prefix('[').and_then(|ip| ip.strip_suffix(']')).unwrap_or(host);
    let is_below = |domain: &&str| {
        let rest = host.len().checked_sub(domain.len()).and_then(|at| host.split_at_checked(at));
        rest.is_some_and(|(rest, end)| end.eq_ignore_ascii_case(domain) && rest.ends_with('.'))
    };
    !host.contains('.') || ip.parse::<IpAddr>().is_ok() || PRIVATE.iter().any(is_below)
}

/// Whether a member tells others to reach it there.
async fn is_advertised(host: &str, state: &Frontend) -> bool {
    let Ok(members) = node::members(state).await else { return false };
    members.members.iter().any(|member| {
        let http = member.http_addr.parse::<HttpAddr>().map(|addr| addr.at);
        let raft = member.raft_addr.parse::<HostPort>();
        [http, raft].iter().flatten().any(|at| at.host.eq_ignore_ascii_case(host))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_a_web_page_cannot_have_are_private() {
        for host in [
            "localhost:8081",
            "127.0.0.1:8081",
            "[::1]:8081",
            "[::1]",
            "10.0.0.7",
            "node1:8081",
            "db.internal",
            "a.Cluster.Local:1",
            "conure.default.svc.",
            "app.localhost",
        ] {
            assert!(is_private(host_of(host)), "{host}");
        }
        for host in [
            "evil.com",
            "evil.com:8081",
            "localhost.evil.com",
            "notlocal.com",
            "10.0.0.7.evil.com",
            "xlocal.io",
        ] {
            assert!(!is_private(host_of(host)), "{host}");
        }
    }
}
