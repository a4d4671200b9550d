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
//! All other requests follow the contract, as far as `support` permits.

mod document;
mod members;
pub(super) mod support;
mod values;

use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};

pub(super) use self::members::{health, mode_name};
use self::support::Store;
use super::access_control::RequiredPermission;
use super::error::HandlerResult;
use super::protocol::body::RequestBody;
use super::protocol::reply::Reply;
use super::route::method_not_allowed;
use super::{State, client_certificate};
use conure_node::actors::messages::replica::Replicas;

/// A resource that this API handles itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resource<'a> {
    /// A key, still percent-encoded.
    Value(&'a str),
    Members(&'a str),
    Health,
    OpenApi,
}

fn find(path: &str) -> Option<Resource<'_>> {
    let first_segment = path.strip_prefix('/')?.split('/').next()?;
    Some(match first_segment {
        "kv" => Resource::Value(path.strip_prefix("/kv/")?),
        "members" => Resource::Members(path["/members".len()..].trim_matches('/')),
        "health" if path == "/health" => Resource::Health,
        "openapi.json" if path == "/openapi.json" => Resource::OpenApi,
        _ => return None,
    })
}

/// Returns the permission that a request requires, or `None` if it is not part of this API.
pub(crate) fn required_permission(path: &str, method: &Method) -> Option<RequiredPermission> {
    Some(match find(path)? {
        Resource::Value(_) => RequiredPermission::Keys,
        // Messages between nodes are authenticated with the cluster secret.
        Resource::Members("sync") => RequiredPermission::Nothing,
        Resource::Members(_) if [Method::GET, Method::HEAD].contains(method) => {
            RequiredPermission::Monitor
        }
        Resource::Members(_) => RequiredPermission::Operate,
        Resource::Health => RequiredPermission::Monitor,
        Resource::OpenApi => RequiredPermission::Nothing,
    })
}

/// Returns whether this is a message of another node, which has a node's certificate or will have to prove the cluster secret.
pub(crate) fn is_authenticated_replication(
    path: &str,
    request: &HttpRequest,
    state: &State,
) -> bool {
    state.gateway.replica.is_some()
        && find(path) == Some(Resource::Members("sync"))
        && (state.options.requires_secret()
            || client_certificate(request).is_some_and(|it| it.is_node))
}

/// Returns the metrics label of a route that exists only in this API.
pub(crate) fn label(path: &str) -> &'static str {
    if matches!(find(path), Some(Resource::Members(_))) { "members" } else { "none" }
}

/// Handles a request of the KVS API, or returns `None` if the native API must handle it.
pub(crate) async fn handle(
    path: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Option<HandlerResult> {
    let method = request.method();
    let is_get = [Method::GET, Method::HEAD].contains(method);
    Some(match find(path)? {
        Resource::Value(raw_key) => {
            Box::pin(values::handle(raw_key, replicas, request, body, state)).await
        }
        Resource::Members(subpath) => {
            Box::pin(members::handle(subpath, replicas, request, body, state)).await
        }
        Resource::Health if is_get => Box::pin(members::get_health(request, state)).await,
        Resource::Health => Err(method_not_allowed("GET, HEAD")),
        // Other methods fall through to the native API, which refuses them.
        Resource::OpenApi if is_get => {
            Ok(Reply::new(StatusCode::OK, "application/json", document::encoded(Store::of(state))))
        }
        Resource::OpenApi => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kv_paths_are_keys() {
        assert_eq!(find("/kv/a//b/../c%2F"), Some(Resource::Value("a//b/../c%2F")));
        assert_eq!(find("/kv/members/"), Some(Resource::Value("members/")));
        assert_eq!(find("/members/"), Some(Resource::Members("")));
        assert_eq!(find("/members/join"), Some(Resource::Members("join")));
        assert_eq!(find("/health"), Some(Resource::Health));
        for other in ["/kv", "/watch", "/status", "/", "", "*"] {
            assert_eq!(find(other), None, "{other}");
        }
    }
}
