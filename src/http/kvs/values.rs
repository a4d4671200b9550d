//! `/kv/{path}` on a node of an eventually consistent store: JSON documents, whose versions are named by UUIDs.

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::actors::messages::replica::{AwaitVersion, Dot, Replicas, Stamp};
use crate::actors::messages::{Consistency, Read, RequestError};
use crate::http::admission::Permit;
use crate::http::body::RequestBody;
use crate::http::contract::parameters::{DELETE_PATH, GET_PATH, PUT_PATH};
use crate::http::error::{Answer, Code, Problem};
use crate::http::reply::Reply;
use crate::http::route::method_not_allowed;
use crate::http::target::{self, Params};
use crate::http::{State, headers, kv, node};
use crate::text;
use crate::types::{Condition, Key, Operation, Outcome, Record, Revision};

/// How long `?after=` waits.
const PATIENCE: Duration = Duration::from_secs(3);

pub async fn answer(
    raw: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Answer {
    let key = target::key_of_path(raw)?;
    match *request.method() {
        Method::GET | Method::HEAD => get(key, replicas, request, state).await,
        Method::PUT => put(key, replicas, request, body, state).await,
        Method::DELETE => delete(key, replicas, request, state).await,
        _ => Err(method_not_allowed("GET, HEAD, PUT, DELETE")),
    }
}

/// What a client is told of a version that it wrote.
#[derive(Serialize)]
struct Written {
    uuid: String,
    timestamp: u64,
}

async fn put(
    key: Key,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Answer {
    let params = Params::parse(request.uri().query(), &[PUT_PATH])?;
    let condition = condition(&key, replicas, request, state).await?;
    let kv::Received { lifetime, request_id, sent, hold } =
        kv::receive(&params, request, body, state).await?;
    let is_json = !state.options.takes_any_bytes;
    let value = if is_json { sent.slice_ref(text::without_mark(&sent)) } else { sent };
    if is_json {
        check_json(&value)?;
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

fn check_json(body: &[u8]) -> Result<(), Problem> {
    let refused = |error: &dyn std::fmt::Display| {
        let why = format!("the body is no JSON: {error}; PUT /kv?key= takes any bytes");
        Problem::new(Code::BadBody, why)
    };
    // The parser does not look into strings that it skips.
    let text = std::str::from_utf8(body).map_err(|error| refused(&error))?;
    serde_json::from_str::<IgnoredAny>(text).map(drop).map_err(|error| refused(&error))
}

/// The condition of a write, which holds at this node alone. A version that `If-Match` names stands for its revision here.
async fn condition(
    key: &Key,
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<Condition, Problem> {
    let Some(wanted) = headers::sole_if_match(request.headers())?.and_then(version_of) else {
        return headers::write_condition(request.headers());
    };
    let Found { version, revision, .. } = find(key, replicas, request, state).await?;
    match version {
        Some((record, Some(stamp))) if stamp.name == wanted => {
            Ok(Condition::ModRevision(record.mod_revision))
        }
        other => {
            let failed = Problem::condition_failed(other.map(|(it, _)| it.mod_revision), revision);
            // An earlier attempt may have replaced the version. The log would know it by its revision, which is gone with it.
            let may_be_repeated = headers::request_id(request.headers())?.is_some();
            Err(if may_be_repeated { failed.outcome_unknown() } else { failed })
        }
    }
}

async fn delete(key: Key, replicas: &Replicas, request: &HttpRequest, state: &State) -> Answer {
    Params::parse(request.uri().query(), &[DELETE_PATH])?;
    let condition = condition(&key, replicas, request, state).await?;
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
    let Found { version, revision, _permit } = find(&key, replicas, request, state).await?;
    let (record, stamp) = version.ok_or_else(|| kv::not_found(revision, state))?;
    let name = stamp.map(|stamp| stamp.name);
    let etag = name.map(|name| etag(&name.to_string()));
    let is_it = |tag: &str| name.is_some() && version_of(tag) == name;
    let reply = match headers::lists(request.headers(), is_it) {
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

/// What this node has of a key, at one of its revisions.
struct Found {
    version: Option<(Record, Option<Stamp>)>,
    revision: Revision,
    _permit: Permit,
}

async fn find(
    key: &Key,
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<Found, Problem> {
    // The log of this node is its own: what it has applied is all that it has acknowledged, unless it is still starting.
    let consistency = match replicas.mode.is_syncing() {
        true => Consistency::Linearizable,
        false => Consistency::Stale { max_stale: None },
    };
    let question = Read { consistency, timeout: state.options.barrier_timeout, forward: false };
    let (read, _permit) = node::read(question, request, state).await?;
    let failed = |error| Problem::from_node(error, request);
    let version = match read.view.get(key).map_err(failed)? {
        Some(record) => Some((record, read.view.stamp(key).map_err(failed)?)),
        None => None,
    };
    Ok(Found { version, revision: read.view.revision(), _permit })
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

/// The version that an entity tag names.
fn version_of(tag: &str) -> Option<Dot> {
    tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok()
}
