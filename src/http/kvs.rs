//! The API of KVS, on a node of an eventually consistent store: it stands before the contract, and adds to it.
//!
//! | request | answer |
//! |---|---|
//! | `PUT /kv/{path}`, a JSON body | 200 with the version's `uuid` and `timestamp` |
//! | `GET /kv/{path}` | 200 and the bytes that were put; 404. `?after=UUID` waits for that version |
//! | `DELETE /kv/{path}` | 204, also of what this node does not have: it may be on its way |
//! | `/members…` | who belongs to the store, see `members` |
//! | `GET /health` | `mode` is `normal`, `read-only` or `syncing` |
//! | `GET /openapi.json` | all that this node answers |
//!
//! All else is as in the contract, but for what needs a leader or more than one key: it is refused with the reason.

mod document;
mod members;
mod values;

use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};

use super::body::RequestBody;
use super::error::{Answer, Code, Problem};
use super::gate::Needs;
use super::reply::Reply;
use super::route::method_not_allowed;
use super::{State, target};
use crate::actors::messages::replica::Replicas;

const ONE_KEY: &str =
    "each key of a KVS node stands for itself: there are no transactions and no leases";

/// What this API answers itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resource<'a> {
    /// A key, raw.
    Value(&'a str),
    Members(&'a str),
    Health,
    Ready,
    Document,
    /// Not here, for this reason.
    Missing(&'static str),
}

fn find(path: &str) -> Option<Resource<'_>> {
    const NO_LEADER: &str = "a KVS node has no leader and no Raft members; see /members/";
    const NO_USERS: &str =
        "a KVS node has no users; beside a Raft cluster, those of the cluster count";
    let first = path.strip_prefix('/')?.split('/').next()?;
    Some(match first {
        "kv" => Resource::Value(path.strip_prefix("/kv/")?),
        "members" => Resource::Members(path["/members".len()..].trim_matches('/')),
        "health" if path == "/health" => Resource::Health,
        "readyz" if path == "/readyz" => Resource::Ready,
        "openapi.json" if path == "/openapi.json" => Resource::Document,
        "txn" | "leases" => Resource::Missing(ONE_KEY),
        "join" | "remove" | "transfer" | "raft" => Resource::Missing(NO_LEADER),
        "access" | "login" | "whoami" => Resource::Missing(NO_USERS),
        _ => return None,
    })
}

/// What one has to have for a request of this API.
pub fn needs(path: &str, method: &Method) -> Option<Needs> {
    Some(match find(path)? {
        Resource::Value(_) => Needs::Keys,
        // What nodes say to each other is sealed by the cluster secret.
        Resource::Members("sync") => Needs::Nothing,
        Resource::Members(_) if [Method::GET, Method::HEAD].contains(method) => Needs::Monitor,
        Resource::Members(_) => Needs::Operate,
        Resource::Health => Needs::Monitor,
        Resource::Ready | Resource::Document | Resource::Missing(_) => Needs::Nothing,
    })
}

/// What the metrics call a request that only this API knows.
pub fn label(path: &str) -> &'static str {
    if matches!(find(path), Some(Resource::Members(_))) { "members" } else { "none" }
}

/// The answer of this API, if the request is one of its own. One that changes a key by another way has to pass here, too.
pub async fn answer(
    path: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Option<Answer> {
    let method = request.method();
    let is_get = [Method::GET, Method::HEAD].contains(method);
    let resource = find(path);
    let is_of_keys = matches!(resource, Some(Resource::Value(_))) || path == "/kv";
    if is_of_keys && [Method::PUT, Method::DELETE].contains(method) {
        if let Err(problem) = check_writable(replicas, state) {
            return Some(Err(problem));
        }
        if names(request, "lease") {
            return Some(Err(Problem::new(Code::NotFound, ONE_KEY)));
        }
        if resource.is_none() && method == Method::DELETE && !names(request, "key") {
            let why = "a KVS node deletes one key at a time: name it, as in DELETE /kv/KEY";
            return Some(Err(Problem::new(Code::NotFound, why)));
        }
    }
    Some(match resource? {
        Resource::Value(raw) => Box::pin(values::answer(raw, replicas, request, body, state)).await,
        Resource::Members(rest) => {
            Box::pin(members::answer(rest, replicas, request, body, state)).await
        }
        Resource::Health if is_get => Box::pin(members::health(replicas, state)).await,
        Resource::Health => Err(method_not_allowed("GET, HEAD")),
        Resource::Ready => Err(check_ready(replicas).err()?),
        // Other methods are refused as everywhere.
        Resource::Document if is_get => Ok(document()),
        Resource::Document => return None,
        Resource::Missing(why) => Err(Problem::new(Code::NotFound, why)),
    })
}

fn document() -> Reply {
    Reply::new(StatusCode::OK, "application/json", document::DOCUMENT.clone())
}

/// Whether the query has this parameter.
fn names(request: &HttpRequest, parameter: &str) -> bool {
    target::names(request.uri().query()).any(|name| name == parameter)
}

fn check_writable(replicas: &Replicas, state: &State) -> Result<(), Problem> {
    if state.options.is_read_only {
        let why = "this node takes no writes of clients, by `read_only` in its configuration; ask another one";
        return Err(Problem::new(Code::ReadOnly, why));
    }
    check_ready(replicas)
}

fn check_ready(replicas: &Replicas) -> Result<(), Problem> {
    match replicas.mode.is_syncing() {
        true => Err(Problem::new(
            Code::NotReady,
            "this node starts, or gets the data of the others first",
        )),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_behind_kv_is_a_key_and_what_needs_a_leader_is_not_here() {
        assert_eq!(find("/kv/a//b/../c%2F"), Some(Resource::Value("a//b/../c%2F")));
        assert_eq!(find("/kv/members/"), Some(Resource::Value("members/")));
        assert_eq!(find("/members/"), Some(Resource::Members("")));
        assert_eq!(find("/members/join"), Some(Resource::Members("join")));
        assert_eq!(find("/health"), Some(Resource::Health));
        assert!(matches!(find("/raft/config"), Some(Resource::Missing(_))));
        assert!(matches!(find("/leases/1/keepalive"), Some(Resource::Missing(_))));
        for other in ["/kv", "/watch", "/status", "/", "", "*"] {
            assert_eq!(find(other), None, "{other}");
        }
    }
}
