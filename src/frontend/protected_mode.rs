//! Protected mode: a store without credentials serves only its own machine.
//!
//! The rule is the same on every client port, whatever address that listens on. Each connection is located once
//! (`Restrictions::of`), and `check` precedes every request but the probes. The settings can lift the rule for all ports
//! (`open`), and the operator of a mode that listens on loopback by default lifts it for one port by choosing another address
//! ([`Exposure::is_open`]).
//!
//! A proxy on this machine makes its clients look local. Only credentials protect a store behind one.

use std::net::IpAddr;

use super::access_control::{self, Credentials, RequiredPermission, startup};
use super::options::Options;
use super::refusal::Refusal;
use super::{Frontend, trace};
use crate::env::Locality;
use conure_node::actors::messages::RequestError;

/// What a port offers to other machines.
#[derive(Debug, Clone, Copy, Default)]
pub struct Exposure {
    /// Whether they are served although the store has no credentials.
    pub is_open: bool,
    /// Whether they are refused, because this port has no TLS and the node has.
    pub requires_tls: bool,
}

/// The restrictions that follow from where a connection comes from.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Restrictions {
    /// Whether the client is refused while the store has no credentials.
    pub needs_credentials: bool,
    /// Whether the client is trusted for being local, so that a web page in its browser would be too (see `host`).
    pub checks_host: bool,
    pub lacks_required_tls: bool,
}

impl Restrictions {
    pub(crate) fn of(client: IpAddr, port: Exposure, options: &Options) -> Restrictions {
        let locality = options.machine.locate(client);
        let is_remote = locality == Locality::OtherMachine;
        // A client certificate is a credential too.
        let is_closed = !(options.is_open || port.is_open || options.client_cert_auth);
        Restrictions {
            needs_credentials: is_closed && is_remote,
            checks_host: client.to_canonical().is_loopback() || is_closed && !is_remote,
            // Some container engines make every client look like the host.
            lacks_required_tls: port.requires_tls && locality != Locality::ThisMachine,
        }
    }
}

/// Admits a request whose connection [needs credentials](Restrictions::needs_credentials), if the store has any. The request is
/// then authenticated like any other, even if authentication is turned off meanwhile.
///
/// # Errors
///
/// Fails if the store has no credentials, or if this node does not know that yet.
pub(crate) async fn check<'a>(
    credentials: impl Fn() -> Credentials<'a>,
    required: RequiredPermission,
    state: &Frontend,
) -> Result<(), Refusal> {
    trace::require_credentials();
    if !access_control::is_auth_disabled(state) {
        return Ok(());
    }
    Box::pin(check_without_users(credentials(), required, state)).await
}

async fn check_without_users(
    credentials: Credentials<'_>,
    required: RequiredPermission,
    state: &Frontend,
) -> Result<(), Refusal> {
    if credentials.suffice_without_rules(required, state) {
        return Ok(());
    }
    // Clients move on to another node after "not ready", but not after a refusal.
    if startup::lacks_rules(RequiredPermission::Admin, state) {
        startup::wait_for_backlog(state.options.barrier_timeout, state).await?;
    }
    let has_credentials = credentials.authorization.is_some() || credentials.certificate.is_some();
    if has_credentials {
        // The first user may have just been created at another node.
        access_control::refresh_rules(state).await;
    }
    if !access_control::is_auth_disabled(state) {
        return Ok(());
    }
    let refusal = describe_refusal(credentials.peer, state);
    if !startup::has_cluster(state) {
        let reason = format!("this node has not joined a cluster yet, and until it has, {refusal}");
        return Err(RequestError::NotReady { reason }.into());
    }
    Err(Refusal::LocalOnly(refusal))
}

fn describe_refusal(client: Option<IpAddr>, state: &Frontend) -> String {
    let is_kvs_node = state.gateway.replica.is_some() && state.cluster().is_none();
    let create_user = if is_kvs_node {
        "create a user with `kvs add-user` and set users_file"
    } else if state.security.access().users.is_empty() && !state.options.bare_addrs.is_empty() {
        "create a user on that machine with `conuresh user add NAME --admin`, which needs the port of --http-addr"
    } else if state.security.access().users.is_empty() {
        "create a user on that machine with `conuresh user add NAME --admin`"
    } else {
        "require a user again with `etcdctl auth enable` on that machine"
    };
    let client = client.map(|ip| format!(", not {}", ip.to_canonical())).unwrap_or_default();
    format!(
        "a store without credentials serves only its own machine{client}; {create_user}, or give everyone full access with the \
         setting `open` (--open, CONURE_OPEN=true). Nodes that join need the cluster secret instead"
    )
}
