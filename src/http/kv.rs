//! Single-key requests: PUT, GET, HEAD and DELETE on `/kv?key=K` and `/kv/K`.
//!
//! GET returns the stored value byte for byte. Metadata is sent in headers, or as JSON if the client requests that.
//! Both URL forms name the same resource and are distinguished only here: `in_path` is the raw path after `/kv/`.

pub(crate) mod history;
pub(crate) mod item;
pub(crate) mod modify;

use std::sync::Arc;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use actix_web::http::header::{self, HeaderValue};
use bytes::Bytes;

use super::admission::MemoryHold;
use super::contract::parameters::{DELETE_KEY, ONE_KEY, PUT_KEY, Parameter, READ_KEY};
use super::error::{Code, HandlerResult, Problem};
use super::protocol::body::{RequestBody, SizeLimit};
use super::protocol::headers::{self, DELETED, Representation};
use crate::api::item::text_or_base64;
use crate::api::write::DeletedRange;
use crate::frontend::eventual::{self, Claim};
use crate::types::Record;
use conure_node::actors::messages::View;

use super::protocol::reply::Reply;
use super::protocol::target::{self, Params};
use super::{State, node, replay, trace};
use crate::api::write::{DeletedBatch, Written};
use crate::types::{
    Condition, Expiry, Key, Keys, Lifetime, NotOwner, Operation, Outcome, RequestId, Revision,
};

/// `GET`: returns the value, or its record as JSON.
pub(crate) async fn get(
    request: &HttpRequest,
    in_path: Option<&str>,
    state: &State,
) -> HandlerResult {
    let (key, params) = parse_key_and_params(request, in_path, READ_KEY)?;
    if params.flag("history")? {
        return Box::pin(history::history(&key, &params, request, state)).await;
    }
    if params.has("limit") {
        return Err(Problem::parameter("limit", "requires history=true or a range"));
    }
    let condition = headers::if_match(request.headers())?;
    let absence = eventual::check(Claim::Absence, state);
    let (view, _permit) = history::read(Keys::One(&key), &params, request, state).await?;
    let revision = view.view.revision();
    let representation = headers::negotiate_representation(request);
    let (record, hold) = read_record(&view.view, &key, representation, request, state).await?;
    // 404 comes first: preconditions are ignored if the request would fail without them (RFC 9110, 13.2.1).
    let record =
        record.ok_or_else(|| absence.map_or_else(Problem::from, |()| not_found(revision)))?;
    let (mod_revision, expiry) = (record.mod_revision, record.end);
    if !condition.holds(Some(mod_revision)) {
        return Err(Problem::condition_failed(Some(mod_revision), revision));
    }
    let reply = if headers::is_not_modified(request.headers(), mod_revision, representation) {
        Reply::not_modified()
    } else {
        record_reply(&key, record, representation, hold)?
    };
    let reply = match expiry {
        Expiry::Never => reply,
        Expiry::At { ms } => {
            reply.header(headers::TTL, headers::ttl(ms.saturating_sub(view.now_ms)))
        }
        Expiry::WithLease(id) => reply.header(headers::LEASE, headers::lease(id)),
    };
    Ok(reply
        .header(header::ETAG, headers::etag_for(mod_revision, representation))
        .header(header::VARY, HeaderValue::from_static("accept"))
        .stale_for(view.stale_for)
        .revision(revision))
}

/// Reads a record, and returns it with the memory for its response.
pub(crate) async fn read_record(
    view: &Arc<dyn View>,
    key: &Key,
    representation: Representation,
    request: &HttpRequest,
    state: &State,
) -> Result<(Option<Record>, MemoryHold), Problem> {
    let read = async || {
        state.reads.get(view, key).await.map_err(|error| Problem::from_node(error, request))
    };
    let size = |record: &Option<Record>| {
        record.as_ref().map_or(0, |it| reply_bytes(key, it, representation))
    };
    let mut hold = state.admission.hold();
    let record = hold.read_within(state.options.timeouts.request, read, size).await?;
    Ok((record, hold))
}

fn reply_bytes(key: &Key, record: &Record, representation: Representation) -> usize {
    match representation {
        Representation::Json => item::max_item_bytes(key, record, false),
        Representation::Raw => record.value.len(),
    }
}

/// Encodes a value or its record, within the byte budget.
fn record_reply(
    key: &Key,
    record: Record,
    representation: Representation,
    mut hold: MemoryHold,
) -> HandlerResult {
    hold.grow(reply_bytes(key, &record, representation))?;
    let reply = match representation {
        Representation::Json => Reply::json(&item::record_entry(key, &record, false)),
        Representation::Raw => Reply::new(StatusCode::OK, "application/octet-stream", record.value),
    };
    Ok(reply.holding(hold))
}

/// Returns the error for a key that has no value at `revision`.
pub(crate) fn not_found(revision: Revision) -> Problem {
    Problem::new(Code::KeyNotFound, "key not found")
        .header(headers::REVISION, revision.into())
        .with("revision", revision)
}

/// `PUT`: stores the body, or the `value` of the query when there is no body.
pub(crate) async fn put(
    request: &HttpRequest,
    in_path: Option<&str>,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let (key, params) = parse_key_and_params(request, in_path, PUT_KEY)?;
    let forward = state.should_forward(params.flag("redirect")?);
    let condition = headers::write_condition(request.headers())?;
    let PutRequest { lifetime, request_id, body_bytes, hold } =
        receive_put(&params, request, body, state).await?;
    let value = select_value(
        body,
        body_bytes,
        params.bytes("value"),
        SizeLimit::for_values(&state.options),
    )?;
    let operation = put_operation(key, value, condition, lifetime);
    let outcome = execute_write(operation, request_id, forward, hold, request, state).await?;
    put_reply(outcome, request)
}

fn put_reply(outcome: Outcome, request: &HttpRequest) -> HandlerResult {
    match outcome.unstamped() {
        Outcome::Put { revision, create_revision, version } => {
            let reply = match headers::wants_json(request) {
                true => Reply::sorted_json(&Written { revision, create_revision, version }),
                false => Reply::ok(),
            };
            Ok(reply.header(header::ETAG, headers::etag(revision)).revision(revision))
        }
        outcome => Err(outcome_to_problem(outcome)),
    }
}

/// `DELETE`: removes the key if it exists.
pub(crate) async fn delete(
    request: &HttpRequest,
    in_path: Option<&str>,
    state: &State,
) -> HandlerResult {
    let (key, params) = parse_key_and_params(request, in_path, DELETE_KEY)?;
    let condition = headers::write_condition(request.headers())?;
    let request_id = headers::idempotency_key(request.headers())?;
    let operation = Operation::Delete { key, condition };
    let deleted = execute_delete(operation, request_id, &params, request, state).await?;
    let reply = match headers::wants_json(request) {
        true => Reply::sorted_json(&deleted),
        false => Reply::ok(),
    };
    Ok(reply.header(DELETED, deleted.deleted).revision(deleted.revision))
}

/// Executes a delete and returns its result.
pub(crate) async fn execute_delete(
    operation: Operation,
    request_id: Option<RequestId>,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> Result<DeletedRange, Problem> {
    let DeletedBatch { deleted, revision, .. } =
        execute_range_delete(operation, request_id, params, request, state).await?;
    Ok(DeletedRange { deleted, revision })
}

/// Works like [`execute_delete`], and also reports whether a limit has left keys.
pub(crate) async fn execute_range_delete(
    operation: Operation,
    request_id: Option<RequestId>,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> Result<DeletedBatch, Problem> {
    let forward = state.should_forward(params.flag("redirect")?);
    let hold = state.admission.hold();
    let outcome = execute_write(operation, request_id, forward, hold, request, state).await?;
    match outcome.unstamped() {
        Outcome::Deleted { count, revision } => Ok(DeletedBatch::new(count, revision, false)),
        Outcome::PartlyDeleted { count, revision } => Ok(DeletedBatch::new(count, revision, true)),
        outcome => Err(outcome_to_problem(outcome)),
    }
}

/// The parsed parts of a PUT, except its key and condition.
pub(crate) struct PutRequest {
    /// `None` keeps the key's expiry.
    pub lifetime: Option<Lifetime>,
    pub request_id: Option<RequestId>,
    pub body_bytes: Bytes,
    pub hold: MemoryHold,
}

pub(crate) fn put_operation(
    key: Key,
    value: Bytes,
    condition: Condition,
    lifetime: Option<Lifetime>,
) -> Operation {
    match lifetime {
        Some(lifetime) => Operation::Put { key, value, condition, lifetime },
        None => Operation::PutKeepingExpiry { key, value, condition },
    }
}

pub(crate) async fn receive_put(
    params: &Params,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> Result<PutRequest, Problem> {
    let lifetime = params.lifetime()?;
    let request_id = headers::idempotency_key(request.headers())?;
    let mut hold = state.admission.hold();
    let limit = SizeLimit::for_values(&state.options);
    let body_bytes = body.read(limit, state.options.timeouts.request, &mut hold).await?;
    Ok(PutRequest { lifetime, request_id, body_bytes, hold })
}

/// Sends a write to the node and returns its outcome. `hold` is the share of the byte budget that covers the write's
/// values. If the write fails and has an idempotency key, returns the stored outcome of an earlier attempt, if there is
/// one.
pub(crate) async fn execute_write(
    operation: Operation,
    request_id: Option<RequestId>,
    forward: bool,
    hold: MemoryHold,
    request: &HttpRequest,
    state: &State,
) -> Result<Outcome, Problem> {
    let retry_operation = request_id.is_some().then(|| operation.clone());
    let problem = match replay::check_deferred_refusal(request) {
        Ok(()) => match node::write(state, operation, request_id, forward, hold, request).await {
            Ok(outcome) => return Ok(outcome),
            Err(problem) => problem,
        },
        Err(refusal) => refusal.into(),
    };
    let Some(operation) = retry_operation else { return Err(problem) };
    let earlier_outcome =
        Box::pin(replay::stored_outcome(&problem, &operation, request, state)).await;
    earlier_outcome.inspect(trace::record_outcome).ok_or_else(|| problem.idempotent())
}

/// Parses the key, from the path or the query, and the other parameters.
fn parse_key_and_params(
    request: &HttpRequest,
    in_path: Option<&str>,
    other_params: &'static [Parameter],
) -> Result<(Key, Params), Problem> {
    let query = request.uri().query();
    if let Some(raw) = in_path {
        let key = target::key_from_path(raw)?;
        return Ok((key, Params::parse(query, &[other_params])?));
    }
    let params = Params::parse(query, &[ONE_KEY, other_params])?;
    match params.bytes("key") {
        Some(key) => Ok((Key::new(key)?, params)),
        None => Err(Problem::missing_key()),
    }
}

/// Returns the value of a PUT. A body takes precedence over `value=`, and an empty body is a value if it was announced
/// (`Content-Length: 0`). A request with neither is treated as a mistake, not as an empty value.
fn select_value(
    body: &RequestBody,
    body_bytes: Bytes,
    in_query: Option<Bytes>,
    limit: SizeLimit,
) -> Result<Bytes, Problem> {
    match in_query {
        Some(value) if body_bytes.is_empty() => match value.len() <= limit.bytes {
            true => Ok(value),
            false => Err(limit.exceeded()),
        },
        None if !body.is_announced() => Err(Problem::new(
            Code::BadBody,
            "missing value: send a body (Content-Length: 0 for an empty value) or set value=",
        )),
        _ => Ok(body_bytes),
    }
}

/// Returns the error for a write that was committed to the log but changed nothing.
pub(crate) fn outcome_to_problem(outcome: Outcome) -> Problem {
    match outcome {
        Outcome::ConditionFailed { current, revision } => {
            Problem::condition_failed(current, revision)
        }
        // An earlier attempt with this sequence number may have been applied, but its outcome is no longer stored.
        Outcome::Superseded { last_sequence } => Problem::new(
            Code::Superseded,
            format!(
                "this client's write with sequence number {last_sequence} was already applied; use increasing \
                 sequence numbers and keep one write in flight at a time, or put an opaque key in double quotes"
            ),
        )
        .with("last_sequence", last_sequence)
        .outcome_unknown(),
        Outcome::NoLease(id) => Problem::new(
            Code::LeaseNotFound,
            format!("lease {id} not found: it has expired, was revoked or was never granted; grant a new lease"),
        ),
        Outcome::LeaseLimit(limit) => Problem::new(Code::LeaseLimit, limit.to_string()),
        Outcome::QuotaExceeded(exceeded) => {
            let name = if str::from_utf8(&exceeded.prefix).is_ok() { "prefix" } else { "prefix_base64" };
            let (text, base64) = text_or_base64(&exceeded.prefix);
            Problem::new(Code::QuotaExceeded, exceeded.to_string())
                .with(name, text.map(String::from).or(base64))
                .with("resource", <&str>::from(exceeded.resource))
                .with("used", exceeded.used)
                .with("limit", exceeded.limit)
        }
        Outcome::NotOwner(NotOwner(id)) => Problem::new(
            Code::Forbidden,
            format!(
                "permission denied: lease {id} has keys that this user may not write, or belongs to another user"
            ),
        ),
        // A successful outcome that does not match the operation is the stored outcome of an earlier write with this
        // idempotency key. Until all members are upgraded, the state machine returns that outcome instead of
        // `KeyReused`.
        Outcome::KeyReused
        | Outcome::Put { .. }
        | Outcome::Deleted { .. }
        | Outcome::Txn { .. } | Outcome::Modified(_)
        | Outcome::Lease(_) => Problem::new(
            Code::KeyReused,
            "write not applied: this idempotency key was already used for a different write; give each write \
             its own key or sequence number",
        ),
        outcome => Problem::new(Code::Internal, format!("unexpected outcome of a write: {outcome:?}"))
            .outcome_unknown(),
    }
}
