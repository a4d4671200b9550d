//! One key: PUT, GET, HEAD and DELETE on `/kv?key=K` and `/kv/K`.
//!
//! What was PUT is what GET returns, byte for byte; metadata goes in headers, or in JSON for those
//! who ask for it. Both spellings of a key are one resource, told apart only here: `in_path` is what
//! follows `/kv/`, raw.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderValue};
use bytes::Bytes;

use super::admission::Hold;
use super::body::{Cap, RequestBody};
use super::contract::parameters::{DELETE_KEY, ONE_KEY, PUT_KEY, Parameter, READ_KEY};
use super::error::{Answer, Code, Problem};
use super::headers::{self, DELETED, Form};
use super::item;
use super::reply::Reply;
use super::target::{self, Params};
use super::{State, node, past};
use crate::api::write::{DeletedRange, Written};
use crate::types::{End, Key, Lifetime, NotOwner, Operation, Outcome, RequestId, Revision};

/// `GET`: the value, or its record as JSON.
pub async fn get(request: &HttpRequest, in_path: Option<&str>, state: &State) -> Answer {
    let (key, params) = parse(request, in_path, READ_KEY)?;
    if params.flag("history")? {
        return Box::pin(past::history(&key, &params, request, state)).await;
    }
    if params.has("limit") {
        return Err(Problem::parameter("limit", "goes with history=true, or with a range"));
    }
    let condition = headers::if_match(request.headers())?;
    let (view, _permit) = past::read(&params, request, state).await?;
    let revision = view.view.revision();
    let record = view.view.get(&key).map_err(|error| Problem::from_node(error, request))?;
    // First: a condition counts only where the answer would be another without it (RFC 9110, 13.2.1).
    let record = record.ok_or_else(|| not_found(revision, state))?;
    let (mod_revision, end) = (record.mod_revision, record.end);
    if !condition.holds(Some(mod_revision)) {
        return Err(Problem::condition_failed(Some(mod_revision), revision));
    }
    let form = headers::form_of_record(request);
    let reply = if headers::is_known_to_client(request.headers(), mod_revision, form) {
        Reply::not_modified()
    } else {
        let mut hold = state.admission.hold();
        match form {
            Form::Json => {
                hold.grow(item::max_item_bytes(&key, &record, false))?;
                Reply::json(&item::of_record(&key, &record, false)).holding(hold)
            }
            Form::Raw => {
                hold.grow(record.value.len())?;
                Reply::new(StatusCode::OK, "application/octet-stream", record.value).holding(hold)
            }
        }
    };
    let reply = match end {
        End::Never => reply,
        End::At { ms } => reply.header(headers::TTL, headers::ttl(ms.saturating_sub(view.now_ms))),
        End::WithLease(id) => reply.header(headers::LEASE, headers::lease(id)),
    };
    Ok(reply
        .header(header::ETAG, headers::etag_of(mod_revision, form))
        .header(header::VARY, HeaderValue::from_static("accept"))
        .stale_for(view.stale_for)
        .revision(revision))
}

/// The answer for a key that has no value at this revision.
pub fn not_found(revision: Revision, state: &State) -> Problem {
    if state.gateway.replica.as_ref().is_some_and(|replicas| replicas.mode.is_syncing()) {
        return Problem::new(Code::NotReady, "this node is syncing, and may not have this key yet");
    }
    Problem::new(Code::KeyNotFound, "no value is stored under this key")
        .header(headers::REVISION, revision.into())
        .with("revision", revision)
}

/// `PUT`: stores the body, or the `value` of the query when there is no body.
pub async fn put(
    request: &HttpRequest,
    in_path: Option<&str>,
    body: &mut RequestBody,
    state: &State,
) -> Answer {
    let (key, params) = parse(request, in_path, PUT_KEY)?;
    let forward = state.forwards(params.flag("redirect")?);
    let condition = headers::write_condition(request.headers())?;
    let Received { lifetime, request_id, sent, hold } =
        receive(&params, request, body, state).await?;
    let value = value_of(body, sent, params.bytes("value"), Cap::of_values(&state.options))?;
    let operation = Operation::Put { key, value, condition, lifetime };
    let outcome = carry_out(operation, request_id, forward, hold, request, state).await?;
    match outcome.unstamped() {
        Outcome::Put { revision, create_revision, version } => {
            let reply = match headers::wants_json(request) {
                true => Reply::sorted(&Written { revision, create_revision, version }),
                false => Reply::ok(),
            };
            Ok(reply.header(header::ETAG, headers::etag(revision)).revision(revision))
        }
        outcome => Err(not_written(outcome)),
    }
}

/// `DELETE`: removes the key, if it is there.
pub async fn delete(request: &HttpRequest, in_path: Option<&str>, state: &State) -> Answer {
    let (key, params) = parse(request, in_path, DELETE_KEY)?;
    let condition = headers::write_condition(request.headers())?;
    let request_id = headers::request_id(request.headers())?;
    let operation = Operation::Delete { key, condition };
    let deleted = delete_by(operation, request_id, &params, request, state).await?;
    let reply = match headers::wants_json(request) {
        true => Reply::sorted(&deleted),
        false => Reply::ok(),
    };
    Ok(reply.header(DELETED, deleted.deleted).revision(deleted.revision))
}

/// Carries a delete out.
pub async fn delete_by(
    operation: Operation,
    request_id: Option<RequestId>,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> Result<DeletedRange, Problem> {
    let forward = state.forwards(params.flag("redirect")?);
    let hold = state.admission.hold();
    let outcome = carry_out(operation, request_id, forward, hold, request, state).await?;
    match outcome.unstamped() {
        Outcome::Deleted { count: deleted, revision } => Ok(DeletedRange { deleted, revision }),
        outcome => Err(not_written(outcome)),
    }
}

/// A PUT as it came, but for its key and its condition.
pub struct Received {
    pub lifetime: Lifetime,
    pub request_id: Option<RequestId>,
    pub sent: Bytes,
    pub hold: Hold,
}

pub async fn receive(
    params: &Params,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Result<Received, Problem> {
    let lifetime = params.lifetime()?;
    let request_id = headers::request_id(request.headers())?;
    let mut hold = state.admission.hold();
    let cap = Cap::of_values(&state.options);
    let sent = body.read(cap, state.options.timeouts.request, &mut hold).await?;
    Ok(Received { lifetime, request_id, sent, hold })
}

/// Has the node carry out a write, or says why that was not done. `hold` covers the bytes of its values.
pub async fn carry_out(
    operation: Operation,
    request_id: Option<RequestId>,
    forward: bool,
    hold: Hold,
    request: &HttpRequest,
    state: &State,
) -> Result<Outcome, Problem> {
    let permit = state.admission.write()?;
    let is_idempotent = request_id.is_some();
    let outcome = node::write(state, operation, request_id, forward, permit, hold).await;
    outcome.map_err(|error| {
        let problem = Problem::from_node(error, request);
        if is_idempotent { problem.idempotent() } else { problem }
    })
}

/// The key, which either spelling names, and the other parameters.
fn parse(
    request: &HttpRequest,
    in_path: Option<&str>,
    others: &'static [Parameter],
) -> Result<(Key, Params), Problem> {
    let query = request.uri().query();
    if let Some(raw) = in_path {
        let key = target::key_of_path(raw)?;
        return Ok((key, Params::parse(query, &[others])?));
    }
    let params = Params::parse(query, &[ONE_KEY, others])?;
    match params.bytes("key") {
        Some(key) => Ok((Key::new(key)?, params)),
        None => Err(Problem::missing_key()),
    }
}

/// The value of a PUT. A body wins when there is one; an empty one is a value when it was announced
/// (`Content-Length: 0`). Neither of the two is taken for a slip and not for an empty value.
fn value_of(
    body: &RequestBody,
    sent: Bytes,
    in_query: Option<Bytes>,
    cap: Cap,
) -> Result<Bytes, Problem> {
    match in_query {
        Some(value) if sent.is_empty() => match value.len() <= cap.bytes {
            true => Ok(value),
            false => Err(cap.exceeded()),
        },
        None if !body.is_announced() => Err(Problem::new(
            Code::BadBody,
            "a PUT needs a value: a body (Content-Length: 0 for an empty one) or value=",
        )),
        _ => Ok(sent),
    }
}

/// Why a write that went through the log wrote nothing.
pub fn not_written(outcome: Outcome) -> Problem {
    match outcome {
        Outcome::ConditionFailed { current, revision } => {
            Problem::condition_failed(current, revision)
        }
        // An earlier attempt with this sequence may have been applied; its outcome is forgotten.
        Outcome::Superseded { last_sequence } => Problem::new(
            Code::Superseded,
            format!(
                "this client's sequence {last_sequence} was applied already; number writes upward \
                 and have one in flight at a time"
            ),
        )
        .with("last_sequence", last_sequence)
        .outcome_unknown(),
        Outcome::NoLease(id) => Problem::new(
            Code::LeaseNotFound,
            format!("there is no lease {id}: it ended, or was never granted; grant another"),
        ),
        Outcome::LeaseLimit(limit) => Problem::new(Code::LeaseLimit, limit.to_string()),
        Outcome::NotOwner(NotOwner(id)) => {
            Problem::new(Code::Forbidden, format!("lease {id} is somebody else's"))
        }
        // Each kind of write has its kind of outcome: this is the first one's, of which a cluster knew no more before all
        // its members were of this release.
        Outcome::KeyReused
        | Outcome::Put { .. }
        | Outcome::Deleted { .. }
        | Outcome::Txn { .. }
        | Outcome::Lease(_) => Problem::new(
            Code::KeyReused,
            "another write was applied under this idempotency key, and this one was not; give each write a \
             number of its own",
        ),
        outcome => Problem::new(Code::Internal, format!("the write was answered with {outcome:?}"))
            .outcome_unknown(),
    }
}
