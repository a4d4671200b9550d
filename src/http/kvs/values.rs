//! `/kv/{path}` on a node of an eventually consistent store: JSON documents whose versions are identified by UUIDs.

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::http::header::{self, HeaderValue};
use actix_web::http::{Method, StatusCode};
use serde::Serialize;
use serde::de::IgnoredAny;

use crate::frontend::eventual::{self, Claim};
use crate::http::admission::Permit;
use crate::http::contract::parameters::{KVS_DELETE, KVS_GET, KVS_PUT};
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::body::RequestBody;
use crate::http::protocol::headers;
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::{self, Params};
use crate::http::route::method_not_allowed;
use crate::http::{State, kv, node};
use crate::text;
use crate::types::{Condition, Key, Operation, Outcome, Record, Revision};
use conure_node::actors::messages::replica::{AwaitVersion, Dot, Replicas, Stamp};
use conure_node::actors::messages::{Consistency, Read, RequestError};

/// The timeout of `?after=`.
const AFTER_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn handle(
    raw_key: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let key = target::key_from_path(raw_key)?;
    match *request.method() {
        Method::GET | Method::HEAD => get(key, replicas, request, state).await,
        Method::PUT => put(key, replicas, request, body, state).await,
        Method::DELETE => delete(key, replicas, request, state).await,
        _ => Err(method_not_allowed("GET, HEAD, PUT, DELETE")),
    }
}

/// The response to a put, which identifies the new version.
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
) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[KVS_PUT])?;
    let condition = condition(&key, replicas, request, state).await?;
    let kv::PutRequest { lifetime, request_id, body_bytes, hold } =
        kv::receive_put(&params, request, body, state).await?;
    let is_json = !state.options.takes_any_bytes;
    let value =
        if is_json { body_bytes.slice_ref(text::strip_bom(&body_bytes)) } else { body_bytes };
    if is_json {
        check_json(&value)?;
    }
    let operation = kv::put_operation(key, value, condition, lifetime);
    match kv::execute_write(operation, request_id, true, hold, request, state).await? {
        Outcome::Stamped { stamp, .. } => {
            // `stamp.name` is the dot that identifies the version. This API presents it as a UUID.
            let uuid = stamp.name.to_string();
            let etag = etag(&uuid);
            Ok(Reply::json(&Written { uuid, timestamp: stamp.time.ms() })
                .header(header::ETAG, etag))
        }
        outcome => Err(kv::outcome_to_problem(outcome)),
    }
}

fn check_json(body: &[u8]) -> Result<(), Problem> {
    let invalid_json = |error: &dyn std::fmt::Display| {
        let detail = format!(
            "the body is not valid JSON: {error}; to store arbitrary bytes, use PUT /kv?key="
        );
        Problem::new(Code::BadBody, detail)
    };
    // The parser does not validate the UTF-8 of strings that it skips.
    let text = std::str::from_utf8(body).map_err(|error| invalid_json(&error))?;
    serde_json::from_str::<IgnoredAny>(text).map(drop).map_err(|error| invalid_json(&error))
}

/// Returns the condition of a write, which is evaluated on this node only. A version UUID in `If-Match` is translated
/// to its local revision.
async fn condition(
    key: &Key,
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<Condition, Problem> {
    let Some(expected) = headers::sole_if_match(request.headers())?.and_then(parse_version_tag)
    else {
        return headers::write_condition(request.headers());
    };
    eventual::check(Claim::Condition, state)?;
    let LocalVersion { version, revision, .. } =
        read_local_version(key, replicas, request, state).await?;
    match version {
        Some((record, Some(stamp))) if stamp.name == expected => {
            Ok(Condition::ModRevision(record.mod_revision))
        }
        other => {
            let problem =
                Problem::condition_failed(other.map(|(record, _)| record.mod_revision), revision);
            // An earlier attempt of this same write may have replaced the expected version. The state machine could
            // tell, but it recognizes a retry only by an identical condition. That condition holds the revision of the
            // replaced version, which can no longer be looked up. So the outcome of a possible retry is unknown.
            let may_be_retry = headers::idempotency_key(request.headers())?.is_some();
            Err(if may_be_retry { problem.outcome_unknown() } else { problem })
        }
    }
}

async fn delete(
    key: Key,
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult {
    Params::parse(request.uri().query(), &[KVS_DELETE])?;
    let condition = condition(&key, replicas, request, state).await?;
    let request_id = headers::idempotency_key(request.headers())?;
    let (operation, hold) = (Operation::Delete { key, condition }, state.admission.hold());
    match kv::execute_write(operation, request_id, true, hold, request, state).await? {
        Outcome::Stamped { stamp, .. } => {
            Ok(Reply::no_content().header(header::ETAG, etag(&stamp.name.to_string())))
        }
        outcome => Err(kv::outcome_to_problem(outcome)),
    }
}

async fn get(key: Key, replicas: &Replicas, request: &HttpRequest, state: &State) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[KVS_GET])?;
    if let Some(after) = params.bytes("after") {
        await_version(&key, &after, replicas, request, state).await?;
    }
    let absence = eventual::check(Claim::Absence, state);
    let read = async || read_local_version(&key, replicas, request, state).await;
    let size =
        |local: &LocalVersion| local.version.as_ref().map_or(0, |(record, _)| record.value.len());
    let mut hold = state.admission.hold();
    let LocalVersion { version, revision, _permit } =
        hold.read_within(state.options.timeouts.request, read, size).await?;
    let (record, stamp) =
        version.ok_or_else(|| absence.map_or_else(Problem::from, |()| kv::not_found(revision)))?;
    let dot = stamp.map(|stamp| stamp.name);
    let etag = dot.map(|dot| etag(&dot.to_string()));
    let is_match = |tag: &str| dot.is_some() && parse_version_tag(tag) == dot;
    let reply = match headers::if_none_match_contains(request.headers(), is_match) {
        true => Reply::not_modified(),
        false => {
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

/// The local version of a key, and the store revision at which it was read.
struct LocalVersion {
    version: Option<(Record, Option<Stamp>)>,
    revision: Revision,
    _permit: Permit,
}

async fn read_local_version(
    key: &Key,
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<LocalVersion, Problem> {
    // A KVS node commits writes to its own log, so its applied state includes every write that it has acknowledged,
    // unless the node is still starting.
    let consistency = match replicas.local.is_syncing() {
        true => Consistency::Linearizable,
        false => Consistency::Stale { max_stale: None },
    };
    let query = Read { consistency, timeout: state.options.barrier_timeout, forward: false };
    let (read, _permit) = node::read(query, request, state).await?;
    let version = state.reads.run(&read.view, key, |view, key| {
        view.get(key)?.map(|record| Ok((record, view.stamp(key)?))).transpose()
    });
    let version = version.await.map_err(|error| Problem::from_node(error, request))?;
    Ok(LocalVersion { version, revision: read.view.revision(), _permit })
}

/// Waits until this node has the version `after` or a later one.
async fn await_version(
    key: &Key,
    after: &[u8],
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<(), Problem> {
    let version = String::from_utf8_lossy(after).trim_matches('"').parse::<Dot>();
    let version = version.map_err(|error| Problem::parameter("after", error))?;
    let message = AwaitVersion { key: key.clone(), version, timeout: AFTER_TIMEOUT };
    let permit = state.admission.read()?;
    let no_response = |reason| RequestError::NotReady { reason };
    let result = node::call(&replicas.wait, message, AFTER_TIMEOUT, permit, no_response).await;
    match result {
        Err(RequestError::TimedOut { .. }) => {
            let detail =
                format!("version {version} of this key was not replicated to this node within 3 s");
            Err(Problem::new(Code::TooStale, detail))
        }
        Err(error) => Err(Problem::from_node(error, request)),
        Ok(_) => Ok(()),
    }
}

fn etag(uuid: &str) -> HeaderValue {
    HeaderValue::from_str(&format!("\"{uuid}\"")).expect("a UUID is visible ASCII")
}

/// Parses the version UUID in an entity tag.
fn parse_version_tag(tag: &str) -> Option<Dot> {
    tag.strip_prefix('"')?.strip_suffix('"')?.parse().ok()
}
