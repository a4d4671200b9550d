//! The KVS API of an eventually consistent store. It extends the native API (the *contract*, see [`super::contract`])
//! and takes precedence over it.
//!
//! | request | response |
//! |---|---|
//! | `PUT /kv/{path}`, a JSON body | 200 with the version's `uuid` and `timestamp` |
//! | `GET /kv/{path}` | 200 with the stored bytes, or 404. `?after=UUID` waits for that version |
//! | `DELETE /kv/{path}` | 204, even for an absent key: a write of it may still be in flight |
//! | `/members…` | membership, see `members` |
//! | `GET /health` | `mode` is `normal`, `read-only` or `syncing` |
//! | `GET /openapi.json` | the whole API of this node |
//!
//! All other requests follow the contract, except that those which need a leader or change several keys are refused
//! with an explanation.

mod document;
mod members;
mod values;

use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};

use super::State;
use super::access_control::RequiredPermission;
use super::error::{Code, HandlerResult, Problem};
use super::protocol::body::RequestBody;
use super::protocol::reply::Reply;
use super::protocol::target;
use super::route::method_not_allowed;
use crate::actors::messages::replica::Replicas;

const NO_TXNS_OR_LEASES: &str =
    "a KVS node does not support transactions or leases: each key is replicated independently";

/// A resource that this API handles itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resource<'a> {
    /// A key, still percent-encoded.
    Value(&'a str),
    Members(&'a str),
    Health,
    Ready,
    OpenApi,
    /// A resource that a KVS node does not support, with the reason.
    Unsupported(&'static str),
}

fn find(path: &str) -> Option<Resource<'_>> {
    const NO_LEADER: &str = "a KVS node has no leader and no Raft members; see /members/";
    const NO_USERS: &str = "a KVS node has no users of its own; when it runs alongside a Raft cluster, it uses the cluster's users";
    let first_segment = path.strip_prefix('/')?.split('/').next()?;
    Some(match first_segment {
        "kv" => Resource::Value(path.strip_prefix("/kv/")?),
        "members" => Resource::Members(path["/members".len()..].trim_matches('/')),
        "health" if path == "/health" => Resource::Health,
        "readyz" if path == "/readyz" => Resource::Ready,
        "openapi.json" if path == "/openapi.json" => Resource::OpenApi,
        "txn" | "leases" => Resource::Unsupported(NO_TXNS_OR_LEASES),
        "join" | "remove" | "transfer" | "raft" => Resource::Unsupported(NO_LEADER),
        "access" | "login" | "whoami" => Resource::Unsupported(NO_USERS),
        _ => return None,
    })
}

/// Returns the permission that a request requires, or `None` if it is not part of this API.
pub fn required_permission(path: &str, method: &Method) -> Option<RequiredPermission> {
    Some(match find(path)? {
        Resource::Value(_) => RequiredPermission::Keys,
        // Messages between nodes are authenticated with the cluster secret.
        Resource::Members("sync") => RequiredPermission::Nothing,
        Resource::Members(_) if [Method::GET, Method::HEAD].contains(method) => {
            RequiredPermission::Monitor
        }
        Resource::Members(_) => RequiredPermission::Operate,
        Resource::Health => RequiredPermission::Monitor,
        Resource::Ready | Resource::OpenApi | Resource::Unsupported(_) => {
            RequiredPermission::Nothing
        }
    })
}

/// Returns the metrics label of a route that exists only in this API.
pub fn label(path: &str) -> &'static str {
    if matches!(find(path), Some(Resource::Members(_))) { "members" } else { "none" }
}

/// Handles a request of the KVS API, or returns `None` if the native API must handle it. Writes to `/kv?key=` belong to
/// the native API, but must pass through here first: they are refused if the node is read-only or syncing, or if they
/// use a lease or a range.
pub async fn handle(
    path: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Option<HandlerResult> {
    let method = request.method();
    let is_get = [Method::GET, Method::HEAD].contains(method);
    let resource = find(path);
    let is_key_request = matches!(resource, Some(Resource::Value(_))) || path == "/kv";
    if is_key_request && method == Method::POST && super::kv::modify::is_requested(request) {
        let detail = "a KVS node does not support add, touch, copy or rename: the last writer wins, so concurrent changes would be lost; use a Raft store";
        return Some(Err(Problem::new(Code::Refused, detail)));
    }
    if is_key_request && [Method::PUT, Method::DELETE].contains(method) {
        if let Err(problem) = check_writable(replicas, state) {
            return Some(Err(problem));
        }
        if has_parameter(request, "lease") {
            return Some(Err(Problem::new(Code::NotFound, NO_TXNS_OR_LEASES)));
        }
        if resource.is_none() && method == Method::DELETE && !has_parameter(request, "key") {
            let detail = "a KVS node does not support range deletes; delete one key at a time with DELETE /kv/KEY";
            return Some(Err(Problem::new(Code::NotFound, detail)));
        }
    }
    Some(match resource? {
        Resource::Value(raw_key) => {
            Box::pin(values::handle(raw_key, replicas, request, body, state)).await
        }
        Resource::Members(subpath) => {
            Box::pin(members::handle(subpath, replicas, request, body, state)).await
        }
        Resource::Health if is_get => Box::pin(members::health(replicas, state)).await,
        Resource::Health => Err(method_not_allowed("GET, HEAD")),
        // A ready node returns `None` here, so that the native API responds.
        Resource::Ready => Err(check_ready(replicas).err()?),
        // Other methods fall through to the native API, which refuses them.
        Resource::OpenApi if is_get => Ok(openapi_reply()),
        Resource::OpenApi => return None,
        Resource::Unsupported(detail) => Err(Problem::new(Code::NotFound, detail)),
    })
}

fn openapi_reply() -> Reply {
    Reply::new(StatusCode::OK, "application/json", document::DOCUMENT.clone())
}

/// Returns whether the query contains `parameter`.
fn has_parameter(request: &HttpRequest, parameter: &str) -> bool {
    target::names(request.uri().query()).any(|name| name == parameter)
}

fn check_writable(replicas: &Replicas, state: &State) -> Result<(), Problem> {
    if state.options.is_read_only {
        let detail = "this node is read-only (`read_only` is set in its configuration); send writes to another node";
        return Err(Problem::new(Code::ReadOnly, detail));
    }
    check_ready(replicas)
}

fn check_ready(replicas: &Replicas) -> Result<(), Problem> {
    match replicas.mode.is_syncing() {
        true => Err(Problem::new(
            Code::NotReady,
            "this node is starting or syncing data from the other members; retry later",
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kv_paths_are_keys_and_raft_routes_are_unsupported() {
        assert_eq!(find("/kv/a//b/../c%2F"), Some(Resource::Value("a//b/../c%2F")));
        assert_eq!(find("/kv/members/"), Some(Resource::Value("members/")));
        assert_eq!(find("/members/"), Some(Resource::Members("")));
        assert_eq!(find("/members/join"), Some(Resource::Members("join")));
        assert_eq!(find("/health"), Some(Resource::Health));
        assert!(matches!(find("/raft/config"), Some(Resource::Unsupported(_))));
        assert!(matches!(find("/leases/1/keepalive"), Some(Resource::Unsupported(_))));
        for other in ["/kv", "/watch", "/status", "/", "", "*"] {
            assert_eq!(find(other), None, "{other}");
        }
    }
}
