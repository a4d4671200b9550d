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

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use serde::Serialize;
use serde::de::IgnoredAny;

use super::body::RequestBody;
use super::contract::parameters::{DELETE_PATH, GET_PATH, PUT_PATH};
use super::error::{Answer, Code, Problem};
use super::gate::Needs;
use super::reply::Reply;
use super::route::method_not_allowed;
use super::target::{self, Params};
use super::{State, headers, kv, node};
use crate::actors::messages::replica::{AwaitVersion, Dot, Replicas};
use crate::actors::messages::{Consistency, Read, RequestError};
use crate::text;
use crate::types::{Key, Operation, Outcome};

/// How long `?after=` waits.
const PATIENCE: Duration = Duration::from_secs(3);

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
    const ONE_KEY: &str =
        "each key of a KVS node stands for itself: there are no transactions and no leases";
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
    let resource = find(path);
    let is_of_keys = matches!(resource, Some(Resource::Value(_))) || path == "/kv";
    if is_of_keys && [Method::PUT, Method::DELETE].contains(method) {
        if let Err(problem) = check_writable(replicas, state) {
            return Some(Err(problem));
        }
        if resource.is_none() && !is_one_key(request) {
            let why = "a KVS node deletes one key at a time: name it, as in DELETE /kv/KEY";
            return Some(Err(Problem::new(Code::NotFound, why)));
        }
    }
    Some(match resource? {
        Resource::Value(raw) => Box::pin(value(raw, replicas, request, body, state)).await,
        Resource::Members(rest) => {
            Box::pin(members::answer(rest, replicas, request, body, state)).await
        }
        Resource::Health => Box::pin(members::health(replicas, state)).await,
        Resource::Ready => Err(check_ready(replicas).err()?),
        // Other methods are refused as everywhere.
        Resource::Document if [Method::GET, Method::HEAD].contains(method) => Ok(document()),
        Resource::Document => return None,
        Resource::Missing(why) => Err(Problem::new(Code::NotFound, why)),
    })
}

fn document() -> Reply {
    Reply::new(StatusCode::OK, "application/json", document::DOCUMENT.clone())
}

/// Whether the query of `/kv` names a key.
fn is_one_key(request: &HttpRequest) -> bool {
    target::names(request.uri().query()).any(|name| name == "key")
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

async fn value(
    raw: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Answer {
    let key = target::key_of_path(raw)?;
    match *request.method() {
        Method::GET | Method::HEAD => get(key, replicas, request, state).await,
        Method::PUT => put(key, request, body, state).await,
        Method::DELETE => delete(key, request, state).await,
        _ => Err(method_not_allowed("GET, HEAD, PUT, DELETE")),
    }
}

/// What a client is told of a version that it wrote.
#[derive(Serialize)]
struct Written {
    uuid: String,
    timestamp: u64,
}

async fn put(key: Key, request: &HttpRequest, body: &mut RequestBody, state: &State) -> Answer {
    let params = Params::parse(request.uri().query(), &[PUT_PATH])?;
    let kv::Received { lifetime, condition, request_id, sent, hold } =
        kv::receive(&params, request, body, state).await?;
    let is_json = !state.options.takes_any_bytes;
    let value = if is_json { sent.slice_ref(text::without_mark(&sent)) } else { sent };
    let error = is_json.then(|| serde_json::from_slice::<IgnoredAny>(&value).err()).flatten();
    if let Some(error) = error {
        let why = format!("the body is no JSON: {error}; PUT /kv?key= takes any bytes");
        return Err(Problem::new(Code::BadBody, why));
    }
    let operation = Operation::Put { key, value, condition, lifetime };
    match kv::carry_out(operation, request_id, true, hold, request, state).await? {
        Outcome::Stamped { stamp, .. } => {
            let uuid = stamp.name.to_string();
            let etag = etag(&uuid);
            Ok(Reply::json(&Written { uuid, timestamp: stamp.time.ms() })
                .header(header::ETAG, etag))
        }
        outcome => Err(kv::not_written(outcome)),
    }
}

async fn delete(key: Key, request: &HttpRequest, state: &State) -> Answer {
    Params::parse(request.uri().query(), &[DELETE_PATH])?;
    let condition = headers::write_condition(request.headers())?;
    let request_id = headers::request_id(request.headers())?;
    let (operation, hold) = (Operation::Delete { key, condition }, state.admission.hold());
    match kv::carry_out(operation, request_id, true, hold, request, state).await? {
        Outcome::Stamped { stamp, .. } => {
            Ok(Reply::no_content().header(header::ETAG, etag(&stamp.name.to_string())))
        }
        outcome => Err(kv::not_written(outcome)),
    }
}

async fn get(key: Key, replicas: &Replicas, request: &HttpRequest, state: &State) -> Answer {
    let params = Params::parse(request.uri().query(), &[GET_PATH])?;
    if let Some(after) = params.bytes("after") {
        await_version(&key, &after, replicas, request, state).await?;
    }
    // The log of this node is its own: what it has applied is all that it has acknowledged.
    let consistency = Consistency::Stale { max_stale: None };
    let question = Read { consistency, timeout: state.options.barrier_timeout, forward: false };
    let (view, _permit) = node::read(question, request, state).await?;
    let failed = |error| Problem::from_node(error, request);
    let Some(record) = view.view.get(&key).map_err(failed)? else {
        return Err(match replicas.mode.is_syncing() {
            true => {
                Problem::new(Code::NotReady, "this node is syncing, and may not have this key yet")
            }
            false => Problem::new(Code::KeyNotFound, "no value is stored under this key"),
        });
    };
    let stamp = view.view.stamp(&key).map_err(failed)?;
    let etag = stamp.map(|stamp| etag(&stamp.name.to_string()));
    let known = request.headers().get_all(header::IF_NONE_MATCH);
    let reply = match known.into_iter().any(|known| Some(known) == etag.as_ref()) {
        true => Reply::not_modified(),
        false => {
            let mut hold = state.admission.hold();
            hold.grow(record.value.len())?;
            let media_type = match state.options.takes_any_bytes {
                true => "application/octet-stream",
                false => "application/json",
            };
            Reply::new(StatusCode::OK, media_type, record.value).holding(hold)
        }
    };
    Ok(match etag {
        Some(etag) => reply.header(header::ETAG, etag),
        None => reply,
    })
}

/// Waits until this node has a version, or a later one.
async fn await_version(
    key: &Key,
    after: &[u8],
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<(), Problem> {
    let version = String::from_utf8_lossy(after).trim_matches('"').parse::<Dot>();
    let version = version.map_err(|error| Problem::parameter("after", error))?;
    let wanted = AwaitVersion { key: key.clone(), version, timeout: PATIENCE };
    let permit = state.admission.read()?;
    let lost = |reason| RequestError::NotReady { reason };
    let waited = node::ask(&replicas.wait, wanted, PATIENCE, permit, lost).await;
    match waited {
        Err(RequestError::TimedOut { .. }) => {
            let why = format!("version {version} of this key has not arrived here within 3 s");
            Err(Problem::new(Code::TooStale, why))
        }
        Err(error) => Err(Problem::from_node(error, request)),
        Ok(_) => Ok(()),
    }
}

fn etag(uuid: &str) -> HeaderValue {
    HeaderValue::from_str(&format!("\"{uuid}\"")).expect("a UUID is visible ASCII")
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
