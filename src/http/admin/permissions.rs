//! `GET /permissions`: the union of a user's roles, from which a client can tell what to offer.

use serde_json::json;

use super::users::range_permissions;
use crate::api::access::Role;
use crate::http::access_control::{self, Principal};
use crate::http::error::{HandlerResult, Problem};
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::{State, trace};
use crate::types::RolePermissions;

pub(crate) fn get(params: &Params, state: &State) -> HandlerResult {
    let principal = match params.bytes("user") {
        Some(name) => {
            access_control::check_admin(state).map_err(Problem::without_request)?;
            Principal::User(String::from_utf8_lossy(&name).into_owned())
        }
        None if access_control::is_auth_disabled(state) => Principal::AdminToken,
        None => trace::caller().who.clone(),
    };
    let access = state.security.access();
    let granted = match &principal {
        Principal::User(name) => access
            .permissions_of(name)
            .ok_or_else(|| Problem::parameter("user", format!("user {name:?} does not exist")))?,
        Principal::AdminToken => RolePermissions::of_admin(),
        Principal::Unauthenticated | Principal::Node => RolePermissions::default(),
    };
    let roles = access.users.get(principal.name()).map_or(&[][..], |user| &user.roles);
    let prefixes = |kind: fn(&Role) -> &Vec<String>| {
        if granted.is_admin {
            return vec![String::new()];
        }
        let roles = roles.iter().filter_map(|name| access.roles.get(name));
        let mut prefixes: Vec<String> = roles.flat_map(kind).cloned().collect();
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(&**shorter));
        prefixes
    };
    let mut document = json!(Role {
        read: prefixes(|role| &role.read),
        write: prefixes(|role| &role.write),
        monitor: granted.may_monitor() || principal == Principal::Node,
        operate: granted.may_operate(),
        backup: granted.may_back_up(),
        admin: granted.is_admin,
    });
    let ranges = range_permissions(&access).filter(|range| roles.contains(&range.role));
    document["ranges"] = json!(Vec::from_iter(ranges));
    Ok(Reply::json(&document))
}
