//! `POST` on a key: add, touch, copy and rename.

use actix_web::HttpRequest;
use actix_web::http::header;
use tokio::time::Instant;

use super::{execute_write, not_found, parse_key_and_params, put_reply, record_reply, reply_bytes};
use crate::api::item::text_or_base64;
use crate::http::contract::parameters::MODIFY_KEY;
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::body::{RequestBody, SizeLimit};
use crate::http::protocol::headers;
use crate::http::protocol::target::{self, Params};
use crate::http::route::method_not_allowed;
use crate::http::{State, node};
use crate::types::{
    Increment, Key, Modification, Modified, ModifyRefusal, Operation, Outcome, Record, Revision,
};
use conure_node::actors::messages::{Consistency, Read};

/// The parameters that select a modification, each with its options. `ttl` is last, because it is also an option.
const ACTIONS: [(&str, &[&str]); 4] = [
    ("add", &["min", "max", "ttl"]),
    ("copy_to", &["overwrite"]),
    ("rename_to", &["overwrite"]),
    ("ttl", &[]),
];

/// The length of the lowest counter.
const MAX_COUNTER_BYTES: usize = 20;

const USAGE: &str =
    "store a value with PUT; a POST has no body, and needs add=, ttl=, copy_to= or rename_to=";

/// Returns whether the query names a modification.
pub(crate) fn is_requested(request: &HttpRequest) -> bool {
    target::names(request.uri().query())
        .any(|name| ACTIONS.iter().any(|(action, _)| *action == name))
}

pub(crate) async fn post(
    request: &HttpRequest,
    in_path: Option<&str>,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    if !is_requested(request) {
        return Err(method_not_allowed("GET, HEAD, PUT, DELETE").hint(USAGE));
    }
    let (key, params) = parse_key_and_params(request, in_path, MODIFY_KEY)?;
    let modification = parse(&key, &params)?;
    let forward = state.should_forward(params.flag("redirect")?);
    let condition = headers::write_condition(request.headers())?;
    let request_id = headers::idempotency_key(request.headers())?;
    let mut hold = state.admission.hold();
    // `curl -d VALUE` without `-X PUT` must not look like a successful put.
    let empty = body.read(SizeLimit::fixed(0), state.options.timeouts.request, &mut hold).await;
    empty.map_err(|_| Problem::new(Code::BadBody, USAGE))?;
    let value_bytes = match modification {
        Modification::Add(_) => MAX_COUNTER_BYTES,
        _ => Box::pin(local_value_bytes(&key, request, state)).await,
    };
    // The value counts against the budget as that of a put does.
    hold.wait_for(value_bytes, Instant::now() + state.options.timeouts.request).await?;
    let operation = Operation::Modify {
        key: key.clone(),
        condition,
        modification: Box::new(modification.clone()),
    };
    match execute_write(operation, request_id, forward, hold, request, state).await? {
        Outcome::Modified(modified) => reply(&key, *modified, request, state)
            .await
            .map_err(|problem| problem.hint("the write itself was applied").outcome_unknown()),
        Outcome::NotModified { cause, revision, .. } => {
            Err(refusal(cause, &key, &modification, revision))
        }
        outcome => put_reply(outcome, request),
    }
}

/// Validates the options of an add.
pub(crate) fn increment(
    delta: i64,
    min: Option<i64>,
    max: Option<i64>,
    ttl_ms: Option<u64>,
) -> Result<Increment, Problem> {
    if min.zip(max).is_some_and(|(min, max)| min > max) {
        return Err(Problem::parameter("min", "must not be greater than max"));
    }
    let mut increment = Increment::by(delta);
    (increment.min, increment.max, increment.ttl_ms) = (min, max, ttl_ms);
    Ok(increment)
}

/// Returns the error for a modification that was impossible at `revision`.
pub(crate) fn refusal(
    cause: ModifyRefusal,
    key: &Key,
    modification: &Modification,
    revision: Revision,
) -> Problem {
    let key = modification.target().unwrap_or(key);
    let problem = match (cause, modification) {
        (ModifyRefusal::NoKey, _) => return not_found(revision),
        (ModifyRefusal::Leased(id), _) => Problem::new(
            Code::KeyHasLease,
            format!(
                "{key} expires with lease {id}; renew the lease, or put the key again with a TTL"
            ),
        ),
        (ModifyRefusal::TargetExists, _) => Problem::new(
            Code::ConditionFailed,
            // `conuresh` recognizes the last word.
            format!("{key} already exists; choose another key, or set the option overwrite"),
        ),
        (ModifyRefusal::NotAnInteger, _) => Problem::new(
            Code::NotAnInteger,
            format!(
                "the value of {key} is not a signed 64-bit integer in decimal text; put a number, or delete the key"
            ),
        ),
        (ModifyRefusal::Overflow { current }, Modification::Add(Increment { delta, .. })) => {
            Problem::new(
                Code::Overflow,
                format!(
                    "{key} is {current}, and adding {delta} would overflow a signed 64-bit integer"
                ),
            )
            .with("current_value", current.to_string())
        }
        (ModifyRefusal::OutOfBounds { current, ttl_ms }, Modification::Add(increment)) => {
            let problem = out_of_bounds(key, current, increment);
            match ttl_ms {
                Some(ms) => problem.header(headers::TTL, headers::ttl(ms)).with("ttl_ms", ms),
                None => problem,
            }
        }
        _ => Problem::new(Code::Internal, format!("unexpected refusal of a write: {cause:?}")),
    };
    let problem = problem.with("revision", revision);
    match text_or_base64(key.as_bytes()) {
        (Some(text), _) => problem.with("key", text),
        (_, base64) => problem.with("key_base64", base64),
    }
}

fn out_of_bounds(
    key: &Key,
    current: i64,
    &Increment { delta, min, max, .. }: &Increment,
) -> Problem {
    let sum = current.saturating_add(delta);
    let bound = match min {
        Some(min) if sum < min => format!("below the minimum of {min}"),
        _ => format!("above the maximum of {}", max.unwrap_or(i64::MAX)),
    };
    Problem::new(
        Code::OutOfBounds,
        format!("{key} is {current}; adding {delta} would give {sum}, which is {bound}"),
    )
    .with("current_value", current.to_string())
}

fn parse(key: &Key, params: &Params) -> Result<Modification, Problem> {
    let (action, options) = ACTIONS
        .into_iter()
        .find(|(action, _)| params.has(action))
        .expect("the caller has checked the query");
    let is_allowed = |name| [action, "redirect"].contains(&name) || options.contains(&name);
    if let Some(other) = MODIFY_KEY.iter().find(|it| params.has(it.name) && !is_allowed(it.name)) {
        let detail = if matches!(other.name, "min" | "max") {
            "applies only to add".to_owned()
        } else {
            format!("cannot be combined with {action}")
        };
        return Err(Problem::parameter(other.name, detail));
    }
    let ttl_ms = params.duration("ttl")?.map(target::ttl_ms).transpose()?;
    if let Some(delta) = params.integer("add")? {
        return increment(delta, params.integer("min")?, params.integer("max")?, ttl_ms)
            .map(Modification::Add);
    }
    if let Some(ttl_ms) = ttl_ms {
        return Ok(Modification::Touch { ttl_ms });
    }
    let to = Key::new(params.bytes(action).unwrap_or_default())
        .map_err(|error| Problem::from(error).at(action))?;
    if to == *key {
        return Err(Problem::parameter(action, "must differ from the key"));
    }
    Ok(Modification::Copy {
        to,
        overwrites: params.flag("overwrite")?,
        is_rename: action == "rename_to",
    })
}

async fn reply(
    key: &Key,
    modified: Modified,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult {
    let Modified { mut record, has_value, mut ttl_ms, .. } = modified;
    let (representation, timeout) =
        (headers::negotiate_representation(request), state.options.timeouts.request);
    let (mut hold, size) =
        (state.admission.hold(), |it: &Record| reply_bytes(key, it, representation));
    if has_value {
        hold.wait_with(record.value.len(), size(&record), Instant::now() + timeout).await?;
    } else {
        let written = record.mod_revision;
        let read = async || read_back(key, written, request, state).await;
        record = Box::pin(hold.read_within(timeout, read, size)).await?;
        ttl_ms = ttl_ms.filter(|_| record.mod_revision == written);
    }
    let (revision, lease) = (record.mod_revision, record.lease());
    let reply = record_reply(key, record, representation, hold)?
        .header(header::ETAG, headers::etag_for(revision, representation))
        .revision(revision);
    Ok(match (lease, ttl_ms) {
        (Some(id), _) => reply.header(headers::LEASE, headers::lease(id)),
        (_, Some(ms)) => reply.header(headers::TTL, headers::ttl(ms)),
        _ => reply,
    })
}

/// Reads the record that was written at `revision`, or the current one if that revision has been trimmed.
async fn read_back(
    key: &Key,
    revision: Revision,
    request: &HttpRequest,
    state: &State,
) -> Result<Record, Problem> {
    let (current, _permit) =
        node::read(query(Consistency::Linearizable, state), request, state).await?;
    let view = current.view.at(revision).unwrap_or(current.view);
    let record = state.reads.get(&view, key).await.map_err(Problem::without_request)?;
    record.ok_or_else(|| not_found(view.revision()))
}

/// Returns the size of a value in this node's state. Any failure is left for the write to report.
async fn local_value_bytes(key: &Key, request: &HttpRequest, state: &State) -> usize {
    let query = query(Consistency::Stale { max_stale: None }, state);
    let Ok((local, _permit)) = node::read(query, request, state).await else { return 0 };
    state.reads.get(&local.view, key).await.ok().flatten().map_or(0, |record| record.value.len())
}

fn query(consistency: Consistency, state: &State) -> Read {
    Read { consistency, timeout: state.options.barrier_timeout, forward: true }
}
