//! Authentication and authorization for all client protocols.
//!
//! 1. [`authenticate`] runs before every handler. It authenticates the caller (`credentials`), checks the permission
//!    that the API contract requires for the endpoint ([`RequiredPermission`]) and applies the user's rate limit
//!    (`rates`).
//! 2. Every read or write of keys goes through [`super::node`], which authorizes operations with [`authorize`] and
//!    returns views that enforce read permissions (`view`). A handler therefore cannot omit the check.
//!
//! A write carries the auth epoch (the version of the access rules) under which it was authorized. If the epoch has
//! changed when the write is applied, the state machine rejects it, and the front end checks the caller's credential
//! (`caller`) and permissions again before it retries. A write therefore never takes effect after its permission was
//! revoked.

mod attempts;
mod caller;
mod certificate;
mod credentials;
pub(crate) mod delegation;
pub(crate) mod extensions;
pub(crate) mod file_users;
mod password_cache;
pub(crate) mod passwords;
mod permissions;
pub(crate) mod rates;
pub(crate) mod startup;
mod token_cache;
mod token_origin;
pub(crate) mod token_use;
pub(crate) mod tokens;
mod view;

use std::sync::Arc;

use super::refusal::Refusal;
use super::{Frontend, trace};
use crate::metrics::{Limit, RefusalReason};
use crate::types::{
    Access, AccessChange, AuthorizedOperation, Caller, KeyRange, Operation, RequestId, TxnPart,
};
use conure_node::actors::messages::{ReadView, RequestError};

pub(crate) use self::caller::{
    AuthenticatedCaller, StreamAuth, backup_revocation, credential_revocation, revocation,
};
pub(crate) use self::certificate::{CertificateRefusal, ClientCertificate, check_certificate};
pub(crate) use self::credentials::{Credentials, log_in, refresh_rules};
pub use self::permissions::Permissions;
pub(crate) use self::view::lease_filter;

/// The permission that a request requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequiredPermission {
    /// No authentication is required.
    Nothing,
    /// Any authenticated caller.
    Login,
    /// Permissions on the request's keys, which are checked later, once the keys are known.
    Keys,
    Monitor,
    /// The `operate` permission, or authentication as a node.
    Join,
    Operate,
    Backup,
    Admin,
}

/// The principal that makes a request.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Principal {
    /// An unauthenticated client.
    #[default]
    Unauthenticated,
    User(String),
    /// A node that has proven knowledge of the cluster secret.
    Node,
    /// The holder of the token in `admin_token_file`.
    AdminToken,
}

impl Principal {
    /// Returns the name for logs. Principals other than users get names that no user can have, such as `@node`.
    pub fn name(&self) -> &str {
        match self {
            Principal::Unauthenticated => "-",
            Principal::User(name) => name,
            Principal::Node => "@node",
            Principal::AdminToken => "@admin-token",
        }
    }
}

/// Returns whether authentication is off: the access rules do not require it, and this node has no admin token.
pub(crate) fn is_auth_disabled(state: &Frontend) -> bool {
    is_auth_disabled_under(&state.security.access.borrow(), state)
}

fn is_auth_disabled_under(access: &Access, state: &Frontend) -> bool {
    state.options.admin_token.hash().is_none() && access.is_open()
}

/// Returns whether the current request may do everything without credentials.
fn is_unrestricted(access: &Access, state: &Frontend) -> bool {
    is_auth_disabled_under(access, state) && !trace::requires_credentials()
}

/// Authenticates the caller and checks that it satisfies `required`.
pub(crate) async fn authenticate<'a>(
    credentials: impl Fn() -> Credentials<'a>,
    required: RequiredPermission,
    state: &Frontend,
) -> Result<(), Refusal> {
    if startup::lacks_rules(required, state)
        && !credentials().suffice_without_rules(required, state)
    {
        Box::pin(startup::wait_for_backlog(state.options.barrier_timeout, state)).await?;
    }
    let (credentials, token_permissions) = {
        let access = state.security.access.borrow();
        if required == RequiredPermission::Nothing || is_unrestricted(&access, state) {
            return Ok(());
        }
        let credentials = credentials();
        let lookup = |token| {
            Permissions::of_token(&access, token, credentials.arrived, &*state.security.log_ms)
        };
        let token_permissions = credentials.token().and_then(lookup);
        (credentials, token_permissions)
    };
    let permissions = match token_permissions {
        Some(permissions) => permissions,
        // Boxed, so that this large future does not enlarge the future of every request.
        None => Box::pin(credentials::authenticate_caller(credentials, state)).await?,
    };
    let allowed = match required {
        RequiredPermission::Keys => check_rate(&permissions, state),
        _ => permissions.check_required(required).map_err(Refusal::from),
    };
    extensions::record_use(permissions.caller(), state);
    trace::record_caller(permissions);
    allowed
}

/// Authorizes a change of users or tokens before any work is spent on it. The change counts against the caller's rate
/// limit, except for admins, who must remain able to change rate limits.
pub(crate) fn check_change(state: &Frontend, change: &AccessChange) -> Result<(), Refusal> {
    let Some(permissions) = Permissions::current(state) else { return Ok(()) };
    permissions.check_change(change)?;
    if permissions.granted().is_admin { Ok(()) } else { check_rate(&permissions, state) }
}

/// Refuses a request that exceeds its user's rate limit.
fn check_rate(permissions: &Permissions, state: &Frontend) -> Result<(), Refusal> {
    let Some(rate) = permissions.granted().rate else { return Ok(()) };
    let user = permissions.caller().who.name();
    if state.rate_limiter.admit(user, rate) {
        return Ok(());
    }
    state.metrics.limit_reached_by(Limit::Rate, user);
    trace::record_refusal(RefusalReason::Rate);
    let how = if state.has_users_file() { "in the users file" } else { "with `user rate`" };
    Err(Refusal::Overloaded(format!(
        "user {user} exceeded the rate limit of {rate} requests per second per node; try again later, or ask \
         an admin to raise it {how}"
    )))
}

/// An authorized write, ready to be sent to the node.
pub(crate) struct AuthorizedWrite {
    pub operation: Operation,
    pub request_id: Option<RequestId>,
    /// The auth epoch under which the write was authorized.
    pub epoch: u64,
}

/// Checks that the caller may perform `operation`, and tags it with the current auth epoch.
pub(crate) fn authorize(
    state: &Frontend,
    operation: Operation,
    request_id: Option<RequestId>,
) -> Result<AuthorizedWrite, RequestError> {
    check_certificate_not_revoked()?;
    let Some(permissions) = Permissions::current(state) else {
        return Ok(AuthorizedWrite {
            operation,
            request_id,
            epoch: state.security.access.borrow().epoch,
        });
    };
    permissions.check(&operation)?;
    // The state machine does not know the rules of a file. It accepts the epoch of its own, which cannot change.
    let epoch = if state.has_users_file() {
        state.gateway.security.access.borrow().epoch
    } else {
        permissions.access().epoch
    };
    let caller = Caller {
        user: permissions.caller().who.name().into(),
        is_admin: permissions.granted().is_admin,
    };
    let request_id = request_id.map(|id| id.of_user(&caller.user));
    let operation = match state.cluster().is_some() {
        // An eventually consistent store alongside the cluster uses the cluster's users, so its own state machine
        // cannot check the auth epoch.
        true => operation,
        // `Judged` wraps an authorized operation, so that the state machine can check its epoch.
        false => Operation::Judged(Arc::new(AuthorizedOperation { epoch, caller, operation })),
    };
    Ok(AuthorizedWrite { operation, request_id, epoch })
}

/// Authorizes a request again after its body has arrived, for changes that do not pass through [`authorize`].
pub(crate) fn reauthorize(
    state: &Frontend,
    required: RequiredPermission,
) -> Result<(), RequestError> {
    check_certificate_not_revoked()?;
    Permissions::current(state).map_or(Ok(()), |permissions| permissions.check_required(required))
}

fn check_certificate_not_revoked() -> Result<(), RequestError> {
    trace::with_certificate(|certificate| certificate.check_not_revoked()).unwrap_or(Ok(()))
}

/// Restricts a view to the keys that the caller may read.
pub(crate) fn restrict_view(state: &Frontend, read: ReadView) -> ReadView {
    match Permissions::current(state) {
        None => read,
        Some(permissions) => {
            ReadView { view: view::RestrictedView::wrap(read.view, permissions), ..read }
        }
    }
}

/// Authorizes a read-only transaction, which does not pass through the write path's check.
pub(crate) fn check_txn(state: &Frontend, part: &TxnPart) -> Result<(), RequestError> {
    let plan = part.plan();
    trace::record_write("txn", Some(&plan));
    Permissions::current(state).map_or(Ok(()), |permissions| permissions.check_plan(&plan))
}

/// Returns the name of the caller, if it is a user who may hold only a share of what all users need.
pub(crate) fn user_with_share() -> Option<Box<str>> {
    let permissions = trace::permissions().filter(|it| !it.granted().is_admin)?;
    let Principal::User(name) = &permissions.caller().who else { return None };
    Some(name.as_str().into())
}

/// Checks that the caller is an admin.
pub(crate) fn check_admin(state: &Frontend) -> Result<(), RequestError> {
    Permissions::current(state).map_or(Ok(()), |permissions| {
        permissions
            .require(permissions.granted().is_admin, || "view other users and roles".to_owned())
    })
}

/// Checks that the caller may read `range`, before the response begins.
pub(crate) fn check_read(state: &Frontend, range: &KeyRange) -> Result<(), RequestError> {
    Permissions::current(state).map_or(Ok(()), |permissions| permissions.read(range))
}
