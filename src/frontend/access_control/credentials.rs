//! Authentication by bearer token, password, client certificate or a node's proof of the cluster secret.
//!
//! Invalid credentials are refused, never treated as absent. Browsers are challenged for a token rather than a
//! password, because they would cache a password and attach it to the requests of any page.

use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use tokio::time::Instant;

use super::super::refusal::Refusal;
use super::super::{Frontend, node, trace};
use super::caller::{AuthenticatedCaller, Credential};
use super::extensions::permissions_while_pending;
use super::passwords::attempt_keys;
use super::{ClientCertificate, Permissions, Principal, RequiredPermission, startup};
use crate::metrics::Limit;
use crate::proof;
use crate::types::{ANONYMOUS, Access, MAX_ACCOUNT_NAME_BYTES};

const WRONG_PASSWORD: &str = "invalid user name or password";

/// The credentials that a request presents.
pub(crate) struct Credentials<'a> {
    /// The value of the `Authorization` header: a scheme and its parameters.
    pub authorization: Option<&'a [u8]>,
    pub certificate: Option<Arc<ClientCertificate>>,
    pub peer: Option<IpAddr>,
    pub arrived: Instant,
}

impl Credentials<'_> {
    /// Returns the bearer token if the header has the canonical form. [`authenticate_caller`] parses all other forms.
    pub(super) fn token(&self) -> Option<&[u8]> {
        self.authorization?.strip_prefix(b"Bearer ")
    }

    /// Returns whether this node's settings grant `required`, whatever the access rules are.
    pub(crate) fn suffice_without_rules(
        &self,
        required: RequiredPermission,
        state: &Frontend,
    ) -> bool {
        let header = self.authorization.and_then(|header| std::str::from_utf8(header).ok());
        match header.and_then(|header| header.split_once(' ')) {
            // A store with users is closed to everyone at a node that has left it.
            Some(("Bearer", token)) => {
                state.options.admin_token.matches(token) && !startup::is_cut_off(state)
            }
            Some((proof::SCHEME, proof)) => {
                matches!(
                    required,
                    RequiredPermission::Login
                        | RequiredPermission::Monitor
                        | RequiredPermission::Join
                ) && is_node(proof, state)
            }
            _ => false,
        }
    }
}

/// Waits until this node has the users and passwords that were set before the call. Without a leader it keeps the ones
/// that it has, so that status requests and stale reads stay available.
pub(crate) async fn refresh_rules(state: &Frontend) {
    if (state.gateway.state)().has_leader {
        let _ = node::catch_up(state).await;
    }
}

fn unauthorized(detail: &str) -> Refusal {
    Refusal::Unauthorized(detail.to_owned())
}

/// Authenticates the caller and resolves its permissions. Fails if credentials are invalid, or required and missing.
pub(crate) async fn authenticate_caller(
    credentials: Credentials<'_>,
    state: &Frontend,
) -> Result<Permissions, Refusal> {
    let resolve = |caller| resolve_permissions(caller, state);
    let Some(header) = credentials.authorization else {
        let user = credentials.certificate.as_deref().and_then(ClientCertificate::user);
        if user.is_some_and(|name| !state.security.access().users.contains_key(name)) {
            refresh_rules(state).await;
        }
        return authenticate_without_header(credentials.certificate, state).map(resolve);
    };
    let header = std::str::from_utf8(header).ok().filter(|text| text.is_ascii());
    let header = header
        .ok_or_else(|| unauthorized("invalid Authorization header: it must be ASCII text"))?;
    let (scheme, parameters) = header.split_once(' ').unwrap_or((header, ""));
    let parameters = parameters.trim();
    if scheme.eq_ignore_ascii_case("bearer") {
        authenticate_token(parameters, state).await
    } else if scheme.eq_ignore_ascii_case("basic") {
        authenticate_basic(parameters, credentials.peer, state).await
    } else if scheme == proof::SCHEME {
        match is_node(parameters, state) {
            true => Ok(resolve(Principal::Node.into())),
            false => Err(unauthorized(
                "node authentication failed: set the same cluster_secret on all nodes, and check that their clocks agree",
            )),
        }
    } else {
        Err(unauthorized(
            "unsupported Authorization scheme: use Bearer with a token, or Basic with a user name and password",
        ))
    }
}

fn is_node(proof: &str, state: &Frontend) -> bool {
    let now_ms = state.security.wall.unix_ms();
    state.options.node_secrets.iter().any(|secret| proof::is_proven(secret, proof, now_ms))
}

fn resolve_permissions(caller: AuthenticatedCaller, state: &Frontend) -> Permissions {
    Permissions::new(state.security.access(), Arc::new(caller))
}

fn authenticate_without_header(
    certificate: Option<Arc<ClientCertificate>>,
    state: &Frontend,
) -> Result<AuthenticatedCaller, Refusal> {
    let access = state.security.access();
    if let Some(name) = certificate.as_deref().and_then(ClientCertificate::user) {
        if !access.users.contains_key(name) {
            return Err(unauthorized(&format!(
                "the certificate names the user {name}, who does not exist"
            )));
        }
        return Ok(Principal::User(name.to_owned()).into());
    }
    match access.users.contains_key(ANONYMOUS) {
        true => Ok(Principal::User(ANONYMOUS.to_owned()).into()),
        false => Err(unauthorized(
            "authentication required: log in with `conuresh login`, or send a token in the Authorization header",
        )),
    }
}

async fn authenticate_token(token: &str, state: &Frontend) -> Result<Permissions, Refusal> {
    let lookup = || {
        let access = state.security.access.borrow();
        Permissions::of_token(&access, token.as_bytes(), Instant::now(), &*state.security.log_ms)
    };
    if let Some(permissions) = lookup().or_else(|| permissions_while_pending(token, state)) {
        return Ok(permissions);
    }
    if state.options.admin_token.matches(token) {
        return Ok(resolve_permissions(Principal::AdminToken.into(), state));
    }
    // Another node may have just created the token.
    node::catch_up(state).await?;
    lookup()
        .ok_or_else(|| unauthorized("invalid or expired token: log in again with `conuresh login`"))
}

/// Authenticates the current request by a name and a password from its body. The node must have caught up.
pub(crate) async fn log_in(
    name: &str,
    password: &str,
    peer: IpAddr,
    state: &Frontend,
) -> Result<(), Refusal> {
    trace::record_login_user(name);
    let login = Login::new(name, password, &state.security.access());
    let permissions = login.verify(Some(peer), state).await?;
    permissions.map(trace::record_caller).ok_or_else(|| unauthorized(WRONG_PASSWORD))
}

async fn authenticate_basic(
    encoded: &str,
    peer: Option<IpAddr>,
    state: &Frontend,
) -> Result<Permissions, Refusal> {
    let decoded = STANDARD.decode(encoded).ok().and_then(|bytes| String::from_utf8(bytes).ok());
    let Some(text) = decoded.filter(|text| text.contains(':')) else {
        return Err(unauthorized("invalid Basic credentials: expected USER:PASSWORD in base64"));
    };
    let mut rejected = Vec::new();
    for is_retry in [false, true] {
        if is_retry {
            // The user or the password may be newer than this node's state.
            refresh_rules(state).await;
        }
        for login in Login::readings_of(&text, &state.security.access()) {
            trace::record_login_user(login.name);
            if !rejected.contains(&login)
                && let Some(permissions) = login.verify(peer, state).await?
            {
                return Ok(permissions);
            }
            rejected.push(login);
        }
    }
    Err(unauthorized(WRONG_PASSWORD))
}

/// A name and a password, with the hash that the password must match.
#[derive(PartialEq)]
struct Login<'a> {
    name: &'a str,
    password: &'a str,
    hash: Option<String>,
}

impl<'a> Login<'a> {
    fn new(name: &'a str, password: &'a str, access: &Access) -> Login<'a> {
        Login {
            name,
            password,
            hash: access.users.get(name).and_then(|user| user.password.clone()),
        }
    }

    /// Returns the ways to read `USER:PASSWORD`, both of which may contain colons: one for each user that it begins with,
    /// the longest name first. If there is none, the name ends at the first colon, so that no password is logged.
    fn readings_of(text: &'a str, access: &Access) -> Vec<Login<'a>> {
        let split = |at: usize| Login::new(&text[..at], &text[at + 1..], access);
        let colons =
            text.rmatch_indices(':').map(|(at, _)| at).filter(|at| *at <= MAX_ACCOUNT_NAME_BYTES);
        let of_users = Vec::from_iter(colons.map(split).filter(|login| login.hash.is_some()));
        if of_users.is_empty() { Vec::from_iter(text.find(':').map(split)) } else { of_users }
    }

    /// Returns the user's permissions if the password is correct.
    async fn verify(
        &self,
        peer: Option<IpAddr>,
        state: &Frontend,
    ) -> Result<Option<Permissions>, Refusal> {
        let keys = attempt_keys(self.name, peer);
        let checked = state.passwords.check(self.hash.as_deref(), self.password, &keys).await;
        if !checked.inspect_err(|_| state.metrics.limit_reached(Limit::Logins))? {
            return Ok(None);
        }
        let caller = AuthenticatedCaller {
            who: Principal::User(self.name.to_owned()),
            by: Credential::Password(self.hash.clone().unwrap_or_default()),
        };
        // The password may have been changed while it was being verified.
        Ok(Some(resolve_permissions(caller, state)).filter(|it| it.check_not_revoked().is_ok()))
    }
}
