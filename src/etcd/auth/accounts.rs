//! User and role management in the `Auth` service. Logins are in `auth`.
//!
//! Users and roles are shared with the HTTP API, with one difference (see [`AccountChange`]): a user created here does
//! not turn authentication on before `AuthEnable`, whereas one created over HTTP does so at once.
//!
//! Names that have a special meaning here but not in etcd are refused: the role `admin` grants every permission, and
//! the user `anonymous` represents all unauthenticated clients.

use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use crate::etcd::error::{self, EtcdError, failed_precondition, from_rejected_write, invalid};
use crate::etcd::kv::key_range;
use crate::etcd::proto::*;
use crate::etcd::rpc::call::Call;
use crate::frontend::access_control::{self, Principal};
use crate::frontend::trace;
use crate::types::{
    ACCOUNT_NAME_RULE, ADMIN, ANONYMOUS, Access, AccessChange, AccessRefusal, AccountChange,
    KeyRange, MAX_PREFIX_BYTES, Operation, Outcome, ROOT, RangePermission, is_account_name,
};

/// The permission types.
const READ: i32 = 0;
const WRITE: i32 = 1;
const READ_WRITE: i32 = 2;

type RpcResult<T> = Result<T, Status>;

/// Enables authentication. The user `root` may lack a password only if the calling client has a certificate, so that
/// nobody locks themselves out of a cluster without TLS. etcd mode has no such condition.
pub(crate) async fn enable(_: AuthRequest, call: Arc<Call>) -> RpcResult<AuthResponse> {
    let write = |change| call.write(Operation::Access(Box::new(change)));
    let mut outcome = write(AccessChange::Account(AccountChange::Enable)).await?;
    let has_certificate =
        trace::with_certificate(|certificate| certificate.user().is_some()) == Some(true);
    if (has_certificate || call.etcd.options.policy.is_etcd_mode)
        && outcome == Outcome::AccessRefused(AccessRefusal::NoRootPassword)
    {
        // `Enable` was refused because `root` has no password. `SetUser` has no such check, and enables authentication
        // as a side effect. Without roles or a password, it changes nothing else.
        let name = ROOT.to_owned();
        outcome = write(AccessChange::SetUser { name, roles: None, password: None }).await?;
        if !has_certificate {
            log::warn!(
                "root has no password, so it can log in only with a client certificate under --client-cert-auth"
            );
        }
    }
    match outcome {
        Outcome::None => Ok(AuthResponse { header: call.current_header() }),
        outcome => Err(from_rejected_write(outcome)),
    }
}

pub(crate) async fn disable(_: AuthRequest, call: Arc<Call>) -> RpcResult<AuthResponse> {
    propose(AccountChange::Disable, "", &call).await
}

pub(crate) async fn status(_: AuthRequest, call: Arc<Call>) -> RpcResult<AuthStatusResponse> {
    let access = read_access(&call).await?;
    Ok(AuthStatusResponse {
        header: call.current_header(),
        enabled: !access_control::is_auth_disabled(call.frontend()),
        // As in etcd, the auth revision starts at 1.
        auth_revision: access.epoch + 1,
    })
}

pub(crate) async fn user_add(
    request: AuthUserAddRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthUserAddRequest { name: user, password, options } = request;
    if user.is_empty() {
        return Err(EtcdError::UserEmpty.into());
    }
    if user == ANONYMOUS {
        let message = "the user name anonymous is reserved for unauthenticated clients; choose another name, or create \
            that user with `conuresh user add`";
        return Err(invalid(message));
    }
    check_name(&user)?;
    let has_password = !options.is_some_and(|options| options.no_password);
    let password = if has_password { Some(hash_password(password, &call).await?) } else { None };
    let name = user.clone();
    propose(AccountChange::AddUser { user, password }, &name, &call).await
}

/// Returns a user's roles. Users may query themselves; querying others requires an admin.
pub(crate) async fn user_get(
    request: AuthNameRequest,
    call: Arc<Call>,
) -> RpcResult<AuthUserGetResponse> {
    let access = read_access(&call).await?;
    if trace::caller().who != Principal::User(request.name.clone()) {
        access_control::check_admin(call.frontend()).map_err(error::from_node_error)?;
    }
    let user = access.users.get(&request.name).ok_or(EtcdError::UserNotFound)?;
    let mut roles = user.roles.clone();
    roles.sort_unstable();
    Ok(AuthUserGetResponse { header: call.current_header(), roles })
}

pub(crate) async fn user_list(_: AuthRequest, call: Arc<Call>) -> RpcResult<AuthUserListResponse> {
    let users = read_access(&call).await?.users.keys().cloned().collect();
    Ok(AuthUserListResponse { header: call.current_header(), users })
}

pub(crate) async fn user_delete(
    request: AuthNameRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthNameRequest { name } = request;
    propose(AccountChange::RemoveUser { user: name.clone() }, &name, &call).await
}

pub(crate) async fn user_change_password(
    request: AuthUserChangePasswordRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthUserChangePasswordRequest { name, password } = request;
    let password = hash_password(password, &call).await?;
    propose(AccountChange::SetPassword { user: name.clone(), password }, &name, &call).await
}

pub(crate) async fn user_grant_role(
    request: AuthUserGrantRoleRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthUserGrantRoleRequest { user, role } = request;
    check_role(&role)?;
    let name = user.clone();
    propose(AccountChange::GrantRole { user, role }, &name, &call).await
}

pub(crate) async fn user_revoke_role(
    request: AuthUserRevokeRoleRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthUserRevokeRoleRequest { name, role } = request;
    propose(AccountChange::RevokeRole { user: name.clone(), role }, &name, &call).await
}

pub(crate) async fn role_add(request: AuthNameRequest, call: Arc<Call>) -> RpcResult<AuthResponse> {
    let AuthNameRequest { name } = request;
    if name.is_empty() {
        return Err(EtcdError::RoleEmpty.into());
    }
    check_role(&name)?;
    check_name(&name)?;
    propose(AccountChange::AddRole { role: name.clone() }, &name, &call).await
}

/// Returns a role's permissions. Users may query their own roles; querying others requires an admin.
pub(crate) async fn role_get(
    request: AuthRoleRequest,
    call: Arc<Call>,
) -> RpcResult<AuthRoleGetResponse> {
    let access = read_access(&call).await?;
    let caller = trace::caller();
    let own_user_roles = access.users.get(caller.who.name()).map(|user| &user.roles);
    if !own_user_roles.is_some_and(|roles| roles.contains(&request.role)) {
        access_control::check_admin(call.frontend()).map_err(error::from_node_error)?;
    }
    let permissions = access.keys_of(&request.role).ok_or(EtcdError::RoleNotFound)?;
    let perm = permissions.into_iter().map(to_etcd_permission).collect();
    Ok(AuthRoleGetResponse { header: call.current_header(), perm })
}

pub(crate) async fn role_list(_: AuthRequest, call: Arc<Call>) -> RpcResult<AuthRoleListResponse> {
    let access = read_access(&call).await?;
    let mut roles: Vec<String> = access.roles.keys().cloned().collect();
    // The built-in `admin` role does not exist in etcd, so it is listed only if some user has it.
    if access.users.values().any(|user| user.roles.iter().any(|role| role == ADMIN)) {
        roles.push(ADMIN.to_owned());
        roles.sort_unstable();
    }
    Ok(AuthRoleListResponse { header: call.current_header(), roles })
}

pub(crate) async fn role_delete(
    request: AuthRoleRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthRoleRequest { role } = request;
    propose(AccountChange::RemoveRole { role: role.clone() }, &role, &call).await
}

pub(crate) async fn role_grant_permission(
    request: AuthRoleGrantPermissionRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthRoleGrantPermissionRequest { name: role, perm } = request;
    check_role(&role)?;
    let Permission { perm_type, key, range_end } = perm.ok_or(EtcdError::PermissionNotGiven)?;
    let (read, write) = match perm_type {
        READ => (true, false),
        WRITE => (false, true),
        READ_WRITE => (true, true),
        _ => return Err(invalid("invalid permission type: must be READ, WRITE or READWRITE")),
    };
    let grant = RangePermission { range: key_range(&key, &range_end)?, read, write };
    if key.len().max(range_end.len()) > MAX_PREFIX_BYTES {
        let message = format!("a key in a permission must not exceed {MAX_PREFIX_BYTES} bytes");
        return Err(invalid(message));
    }
    let name = role.clone();
    propose(AccountChange::GrantKeys { role, right: grant }, &name, &call).await
}

pub(crate) async fn role_revoke_permission(
    request: AuthRoleRevokePermissionRequest,
    call: Arc<Call>,
) -> RpcResult<AuthResponse> {
    let AuthRoleRevokePermissionRequest { role, key, range_end } = request;
    let (name, range) = (role.clone(), key_range(&key, &range_end)?);
    propose(AccountChange::RevokeKeys { role, range }, &name, &call).await
}

/// Returns the users and roles, including all changes acknowledged before the call.
async fn read_access(call: &Call) -> Result<Arc<Access>, Status> {
    // The linearizable read serves only as a barrier.
    drop(call.read(false).await?);
    Ok(call.frontend().security.access())
}

/// Proposes a change. `subject` is the affected user or role, for the audit log.
async fn propose(change: AccountChange, subject: &str, call: &Call) -> RpcResult<AuthResponse> {
    trace::record_subject(subject);
    match call.write(Operation::Access(Box::new(AccessChange::Account(change)))).await? {
        Outcome::None => Ok(AuthResponse { header: call.current_header() }),
        outcome => Err(from_rejected_write(outcome)),
    }
}

/// Hashes a password for storage. An empty password is refused, since it would admit anyone who knows the user name.
async fn hash_password(password: String, call: &Call) -> Result<String, Status> {
    if password.is_empty() {
        return Err(invalid(
            "the password is empty; specify one, or add the user with no_password",
        ));
    }
    let frontend = call.frontend();
    let hash = frontend.passwords.hash(password, frontend.security.random.next_u128()).await;
    hash.map_err(error::from_refusal)
}

fn check_name(name: &str) -> Result<(), Status> {
    match is_account_name(name) {
        true => Ok(()),
        false => Err(invalid(format_args!("invalid name: must be {ACCOUNT_NAME_RULE}"))),
    }
}

fn check_role(role: &str) -> Result<(), Status> {
    let message = format!(
        "the role {ADMIN} is reserved and has all permissions in ConureDB; grant {ROOT} for full access, or \
         choose another name"
    );
    if role == ADMIN { Err(failed_precondition(message)) } else { Ok(()) }
}

/// Converts a permission to etcd's format.
fn to_etcd_permission(grant: RangePermission) -> Permission {
    let RangePermission { range: KeyRange { start, end }, read, write } = grant;
    let zero = Bytes::from_static(&[0]);
    let range_end = match end {
        None => zero.clone(),
        Some(end) if end.strip_suffix(&[0]) == Some(&start[..]) => Bytes::new(),
        Some(end) => end,
    };
    Permission {
        perm_type: match (read, write) {
            (true, false) => READ,
            (false, _) => WRITE,
            (true, true) => READ_WRITE,
        },
        key: if start.is_empty() { zero } else { start },
        range_end,
    }
}
