//! Users and roles in the service `Auth`. Signing in is in `auth`.
//!
//! They are those of the HTTP API, by the rule of [`AccountChange`]: users that are made here guard nothing before `AuthEnable`,
//! and one that is made over HTTP does at once.
//!
//! Where a name would mean more here than in etcd, it is refused: the role `admin` allows everything, and the user
//! `anonymous` stands for all who do not sign in.

use std::sync::Arc;

use bytes::Bytes;
use tonic::Status;

use super::call::Call;
use super::error::{self, EtcdError, impossible, invalid, not_written};
use super::kv::range_of;
use super::proto::*;
use crate::frontend::gate::{self, Who};
use crate::frontend::trace;
use crate::types::{
    ADMIN, ANONYMOUS, Access, AccessChange, AccountChange, KeyRange, MAX_PREFIX_BYTES, Operation,
    Outcome, ROOT, RangeRight, is_node_name,
};

/// The kinds of a permission.
const READ: i32 = 0;
const WRITE: i32 = 1;
const READ_WRITE: i32 = 2;

type Answer<T> = Result<T, Status>;

pub async fn enable(_: AuthRequest, call: Arc<Call>) -> Answer<AuthResponse> {
    change(AccountChange::Enable, "", &call).await
}

pub async fn disable(_: AuthRequest, call: Arc<Call>) -> Answer<AuthResponse> {
    change(AccountChange::Disable, "", &call).await
}

pub async fn status(_: AuthRequest, call: Arc<Call>) -> Answer<AuthStatusResponse> {
    let access = access(&call).await?;
    Ok(AuthStatusResponse {
        header: call.header_now(),
        enabled: !gate::is_open(call.frontend()),
        // As of etcd, which has made one change before the first.
        auth_revision: access.epoch + 1,
    })
}

pub async fn user_add(request: AuthUserAddRequest, call: Arc<Call>) -> Answer<AuthResponse> {
    let AuthUserAddRequest { name: user, password, options } = request;
    if user.is_empty() {
        return Err(EtcdError::UserEmpty.into());
    }
    if user == ANONYMOUS {
        let why = "anonymous is whoever does not sign in: choose another name, or make that user by `conuresh user add`";
        return Err(invalid(why));
    }
    check_name(&user)?;
    let has_password = !options.is_some_and(|options| options.no_password);
    let password = if has_password { Some(hashed(password, &call).await?) } else { None };
    let name = user.clone();
    change(AccountChange::AddUser { user, password }, &name, &call).await
}

/// Users may see themselves.
pub async fn user_get(request: AuthNameRequest, call: Arc<Call>) -> Answer<AuthUserGetResponse> {
    let access = access(&call).await?;
    if trace::caller().who != Who::User(request.name.clone()) {
        gate::check_admin(call.frontend()).map_err(error::of_node)?;
    }
    let user = access.users.get(&request.name).ok_or(EtcdError::UserNotFound)?;
    let mut roles = user.roles.clone();
    roles.sort_unstable();
    Ok(AuthUserGetResponse { header: call.header_now(), roles })
}

pub async fn user_list(_: AuthRequest, call: Arc<Call>) -> Answer<AuthUserListResponse> {
    let users = access(&call).await?.users.keys().cloned().collect();
    Ok(AuthUserListResponse { header: call.header_now(), users })
}

pub async fn user_delete(request: AuthNameRequest, call: Arc<Call>) -> Answer<AuthResponse> {
    let AuthNameRequest { name } = request;
    change(AccountChange::RemoveUser { user: name.clone() }, &name, &call).await
}

pub async fn user_change_password(
    request: AuthUserChangePasswordRequest,
    call: Arc<Call>,
) -> Answer<AuthResponse> {
    let AuthUserChangePasswordRequest { name, password } = request;
    let password = hashed(password, &call).await?;
    change(AccountChange::SetPassword { user: name.clone(), password }, &name, &call).await
}

pub async fn user_grant_role(
    request: AuthUserGrantRoleRequest,
    call: Arc<Call>,
) -> Answer<AuthResponse> {
    let AuthUserGrantRoleRequest { user, role } = request;
    check_role(&role)?;
    let name = user.clone();
    change(AccountChange::GrantRole { user, role }, &name, &call).await
}

pub async fn user_revoke_role(
    request: AuthUserRevokeRoleRequest,
    call: Arc<Call>,
) -> Answer<AuthResponse> {
    let AuthUserRevokeRoleRequest { name, role } = request;
    change(AccountChange::RevokeRole { user: name.clone(), role }, &name, &call).await
}

pub async fn role_add(request: AuthNameRequest, call: Arc<Call>) -> Answer<AuthResponse> {
    let AuthNameRequest { name } = request;
    if name.is_empty() {
        return Err(EtcdError::RoleEmpty.into());
    }
    check_role(&name)?;
    check_name(&name)?;
    change(AccountChange::AddRole { role: name.clone() }, &name, &call).await
}

/// Users may see the roles that they have.
pub async fn role_get(request: AuthRoleRequest, call: Arc<Call>) -> Answer<AuthRoleGetResponse> {
    let access = access(&call).await?;
    let caller = trace::caller();
    let own = access.users.get(caller.who.name()).map(|user| &user.roles);
    if !own.is_some_and(|roles| roles.contains(&request.role)) {
        gate::check_admin(call.frontend()).map_err(error::of_node)?;
    }
    let rights = access.keys_of(&request.role).ok_or(EtcdError::RoleNotFound)?;
    let perm = rights.into_iter().map(permission).collect();
    Ok(AuthRoleGetResponse { header: call.header_now(), perm })
}

pub async fn role_list(_: AuthRequest, call: Arc<Call>) -> Answer<AuthRoleListResponse> {
    let access = access(&call).await?;
    let mut roles: Vec<String> = access.roles.keys().cloned().collect();
    // It is always there, and no role of etcd's. So it is told where it matters.
    if access.users.values().any(|user| user.roles.iter().any(|role| role == ADMIN)) {
        roles.push(ADMIN.to_owned());
        roles.sort_unstable();
    }
    Ok(AuthRoleListResponse { header: call.header_now(), roles })
}

pub async fn role_delete(request: AuthRoleRequest, call: Arc<Call>) -> Answer<AuthResponse> {
    let AuthRoleRequest { role } = request;
    change(AccountChange::RemoveRole { role: role.clone() }, &role, &call).await
}

pub async fn role_grant_permission(
    request: AuthRoleGrantPermissionRequest,
    call: Arc<Call>,
) -> Answer<AuthResponse> {
    let AuthRoleGrantPermissionRequest { name: role, perm } = request;
    check_role(&role)?;
    let Permission { perm_type, key, range_end } = perm.ok_or(EtcdError::PermissionNotGiven)?;
    let (read, write) = match perm_type {
        READ => (true, false),
        WRITE => (false, true),
        READ_WRITE => (true, true),
        _ => return Err(invalid("a permission is READ, WRITE or READWRITE")),
    };
    let right = RangeRight { range: range_of(&key, &range_end)?, read, write };
    if key.len().max(range_end.len()) > MAX_PREFIX_BYTES {
        let why = format!("a permission names keys of up to {MAX_PREFIX_BYTES} bytes");
        return Err(invalid(why));
    }
    let name = role.clone();
    change(AccountChange::GrantKeys { role, right }, &name, &call).await
}

pub async fn role_revoke_permission(
    request: AuthRoleRevokePermissionRequest,
    call: Arc<Call>,
) -> Answer<AuthResponse> {
    let AuthRoleRevokePermissionRequest { role, key, range_end } = request;
    let (name, range) = (role.clone(), range_of(&key, &range_end)?);
    change(AccountChange::RevokeKeys { role, range }, &name, &call).await
}

/// Who may do what, with all that was acknowledged before.
async fn access(call: &Call) -> Result<Arc<Access>, Status> {
    drop(call.read(false).await?);
    Ok(call.frontend().security.access())
}

/// Makes a change. `about` is the user or the role, for the log.
async fn change(change: AccountChange, about: &str, call: &Call) -> Answer<AuthResponse> {
    trace::note_about(about);
    match call.write(Operation::Access(Box::new(AccessChange::Account(change)))).await? {
        Outcome::None => Ok(AuthResponse { header: call.header_now() }),
        outcome => Err(not_written(outcome)),
    }
}

/// The hash that is kept of a password. An empty one would let everybody in who knows the name.
async fn hashed(password: String, call: &Call) -> Result<String, Status> {
    if password.is_empty() {
        return Err(invalid("the password is empty: give one, or add the user with no_password"));
    }
    let frontend = call.frontend();
    let hash = frontend.passwords.hash(password, frontend.security.random.next_u128()).await;
    hash.map_err(error::of_refusal)
}

fn check_name(name: &str) -> Result<(), Status> {
    match is_node_name(name) {
        true => Ok(()),
        false => Err(invalid("a name is 1 to 64 of A-Z a-z 0-9 . _ -")),
    }
}

fn check_role(role: &str) -> Result<(), Status> {
    let why = format!(
        "the role {ADMIN} allows everything here: grant {ROOT} for that, or choose another name"
    );
    if role == ADMIN { Err(impossible(why)) } else { Ok(()) }
}

/// A right as clients of etcd write it.
fn permission(right: RangeRight) -> Permission {
    let RangeRight { range: KeyRange { start, end }, read, write } = right;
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
