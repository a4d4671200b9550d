//! Protection against DNS rebinding.
//!
//! A web page can point its own host name at 127.0.0.1, and then has the same origin as any server there. The page's
//! requests come from this machine, but carry the page's host name in `Host`. The same holds for the machine's other
//! addresses, and for a port that a container has published. Local requests must therefore use a host name that a public web page
//! cannot have. Remote clients are not affected.

use std::net::IpAddr;

use super::protected_mode::Restrictions;
use super::refusal::Refusal;
use super::{Frontend, access_control, node};
use conure_base::config::{HostPort, HttpAddr};

/// Domains that cannot be registered publicly.
const PRIVATE_DOMAINS: [&str; 9] = [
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

/// Stands for a `Host` header that is not ASCII. The inner dot makes [`check`] treat it as a public name.
pub(crate) const NON_ASCII_HOST: &str = "?.?";

/// Refuses a local request whose host name may be controlled by an attacker. `hosts` lists the hosts in the request;
/// browsers always send one.
pub(crate) async fn check(
    restrictions: Restrictions,
    hosts: impl IntoIterator<Item = &str>,
    state: &Frontend,
) -> Result<(), Refusal> {
    // With authentication on, the check is unnecessary: a rebinding page has no token.
    if !restrictions.checks_host || !access_control::is_auth_disabled(state) {
        return Ok(());
    }
    for host in hosts.into_iter().map(strip_port) {
        let is_known =
            is_private_host(host) || state.options.hosts.iter().any(|known| known.is(host));
        if !is_known && !Box::pin(is_advertised(host, state)).await {
            return Err(Refusal::UnknownHost(format!(
                "unknown host name {host}; add it to http_hosts if it belongs to this node, or connect by IP address"
            )));
        }
    }
    Ok(())
}

/// Returns whether no public web page can have this `Host` header.
pub(crate) fn is_private(authority: &str) -> bool {
    is_private_host(strip_port(authority))
}

/// Strips the port and the trailing dot of a fully qualified name.
fn strip_port(authority: &str) -> &str {
    let host = match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    };
    host.trim_suffix('.')
}

fn is_private_host(host: &str) -> bool {
    let ip = host.strip_prefix('[').and_then(|ip| ip.strip_suffix(']')).unwrap_or(host);
    let is_subdomain = |domain: &&str| {
        let rest = host.len().checked_sub(domain.len()).and_then(|at| host.split_at_checked(at));
        rest.is_some_and(|(rest, end)| end.eq_ignore_ascii_case(domain) && rest.ends_with('.'))
    };
    !host.contains('.') || ip.parse::<IpAddr>().is_ok() || PRIVATE_DOMAINS.iter().any(is_subdomain)
}

/// Returns whether `host` is in the advertised address of a member.
async fn is_advertised(host: &str, state: &Frontend) -> bool {
    let Ok(members) = node::members(state).await else { return false };
    members.members.iter().any(|member| {
        let http = member.http_addr.parse::<HttpAddr>().map(|addr| addr.at);
        let raft = member.raft_addr.parse::<HostPort>();
        [http, raft].iter().flatten().any(|address| address.host.eq_ignore_ascii_case(host))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_non_public_host_names_are_private() {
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
            assert!(is_private_host(strip_port(host)), "{host}");
        }
        for host in [
            "evil.com",
            "evil.com:8081",
            "localhost.evil.com",
            "notlocal.com",
            "10.0.0.7.evil.com",
            "xlocal.io",
            NON_ASCII_HOST,
        ] {
            assert!(!is_private_host(strip_port(host)), "{host}");
        }
    }
}
