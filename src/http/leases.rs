//! Leases: `/leases`, `/leases/{id}` and `/leases/{id}/keepalive`.
//!
//! Grant, keepalive and revoke are ordinary writes, and listings have the same consistency options as reads of keys. An
//! unknown lease is always 404 `lease_not_found`, even on a revoke: the client needs to know that the lease's keys had
//! already expired and were not deleted by this request.
//!
//! Listings are paginated. `cursor` takes the `next` of the previous page, which is its last lease ID or its last key
//! in base64. No view is pinned, so a listing may miss entries that are added or removed between pages.

use std::time::Duration;

use actix_web::HttpRequest;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use serde_json::{Map, Value, json};
use tokio::task::yield_now;

use super::admission::MemoryHold;
use super::contract::parameters;
use super::error::{Code, HandlerResult, Problem};
use super::kv::{execute_delete, execute_write, item, outcome_to_problem};
use super::protocol::body::{RequestBody, SizeLimit};
use super::protocol::headers;
use super::protocol::reply::Reply;
use super::protocol::target::{self, Params};
use super::scan::page::{ENTRIES_PER_YIELD, MAX_PAGE_BYTES, PageError, append};
use super::{State, node};
use crate::api::item::Entry;
use crate::api::lease as api;
use crate::frontend::access_control::lease_filter;
use crate::text;
use crate::types::{Key, Lease, LeaseId, MIN_LEASE_TTL_MS, Operation, Outcome};
use conure_node::actors::messages::RequestError;

/// The page size if the request has no `limit`.
const DEFAULT_LIMIT: usize = 100;

/// The maximum body size of a grant.
const MAX_BODY_BYTES: usize = 4 * 1024;

/// `POST /leases`: grants a lease.
pub(crate) async fn grant(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[parameters::GRANT])?;
    let mut hold = state.admission.hold();
    let bytes = body
        .read(SizeLimit::fixed(MAX_BODY_BYTES), state.options.timeouts.request, &mut hold)
        .await?;
    let ttl = match params.duration("ttl")? {
        Some(ttl) => ttl,
        None => parse_ttl(&bytes)?,
    };
    let ttl_ms = target::ttl_ms(ttl).ok().filter(|ttl_ms| *ttl_ms >= MIN_LEASE_TTL_MS);
    let ttl_ms = ttl_ms
        .ok_or_else(|| Problem::parameter("ttl", "must be between 1s and 100 years for a lease"))?;
    execute_lease_write(Operation::LeaseGrant { ttl_ms }, &params, request, state).await
}

fn parse_ttl(body: &[u8]) -> Result<Duration, Problem> {
    let bad_body = |reason: &str| {
        let detail = format!(r#"{reason}; specify the TTL as ?ttl=30s or {{"ttl":"30s"}}"#);
        Problem::new(Code::BadBody, detail)
    };
    if body.is_empty() {
        return Err(bad_body("missing lease TTL"));
    }
    let fields: Map<String, Value> = serde_json::from_slice(text::strip_bom(body))
        .map_err(|error| bad_body(&error.to_string()))?;
    if let Some(other) = fields.keys().find(|name| *name != "ttl") {
        return Err(bad_body(&format!("unknown field {other:?}")));
    }
    let ttl = fields.get("ttl").and_then(Value::as_str);
    let ttl = ttl.ok_or_else(|| bad_body("ttl is missing or not a string"))?;
    text::duration(ttl).map_err(|error| bad_body(&format!("invalid ttl: {error}")))
}

/// `POST /leases/{id}/keepalive`: renews a lease for its full TTL.
pub(crate) async fn keep_alive(request: &HttpRequest, id: &str, state: &State) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[parameters::CHANGE_LEASE])?;
    let id = target::lease_id(id)?;
    execute_lease_write(Operation::LeaseKeepAlive { id }, &params, request, state).await
}

/// Executes a grant or keepalive, and returns the resulting lease.
async fn execute_lease_write(
    operation: Operation,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult {
    let forward = state.should_forward(params.flag("redirect")?);
    let request_id = headers::idempotency_key(request.headers())?;
    let hold = state.admission.hold();
    match execute_write(operation, request_id, forward, hold, request, state).await? {
        Outcome::Lease(Lease { id, ttl_ms, expires_at_ms, .. }) => {
            Ok(Reply::sorted_json(&api::Granted { id, ttl_ms, expires_at_ms }))
        }
        outcome => Err(outcome_to_problem(outcome)),
    }
}

/// `DELETE /leases/{id}`: revokes a lease and deletes its keys.
pub(crate) async fn revoke(request: &HttpRequest, id: &str, state: &State) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[parameters::CHANGE_LEASE])?;
    let operation = Operation::LeaseRevoke { id: target::lease_id(id)? };
    let request_id = headers::idempotency_key(request.headers())?;
    let deleted = execute_delete(operation, request_id, &params, request, state).await?;
    Ok(Reply::sorted_json(&deleted)
        .header(headers::DELETED, deleted.deleted)
        .revision(deleted.revision))
}

/// `GET /leases`: returns a page of the leases whose keys the caller may read.
pub(crate) async fn list(request: &HttpRequest, state: &State) -> HandlerResult {
    let params = read_params(request)?;
    let after = params
        .bytes("cursor")
        .map(|cursor| parse_cursor(&cursor, parse_lease_cursor))
        .transpose()?;
    let (view, _permit) = node::read(node::read_request(&params, state)?, request, state).await?;
    let mut hold = state.admission.hold();
    let is_visible = lease_filter(state, &*view.view);
    let entries = view.view.leases(after).map(|lease| {
        lease.and_then(|it| Ok(is_visible(&it)?.then(|| to_api_lease(it, view.now_ms))))
    });
    let list = ListPage::collect(entries, limit(&params, state)?, &mut hold).await;
    let ListPage { items, last } = list.map_err(|error| error.into_problem(request))?;
    let next = last.map(|last| last.info.id.to_string());
    let revision = view.view.revision();
    let other_fields = json!({ "next": next, "revision": revision });
    Ok(reply(items, &other_fields, hold).stale_for(view.stale_for).revision(revision))
}

/// `GET /leases/{id}`: returns a lease and a page of its keys.
pub(crate) async fn show(request: &HttpRequest, id: &str, state: &State) -> HandlerResult {
    let params = read_params(request)?;
    let id = target::lease_id(id)?;
    let after =
        params.bytes("cursor").map(|cursor| parse_cursor(&cursor, parse_key_cursor)).transpose()?;
    let (view, _permit) = node::read(node::read_request(&params, state)?, request, state).await?;
    let lease = state.reads.run(&view.view, &id, |view, id| view.lease(*id)).await;
    let lease = lease.map_err(|error| Problem::from_node(error, request))?;
    let lease = lease.ok_or_else(|| outcome_to_problem(Outcome::NoLease(id)))?;
    let mut hold = state.admission.hold();
    let list = ListPage::collect(
        view.view.lease_keys(id, after.as_ref()).map(|key| key.map(Some)),
        limit(&params, state)?,
        &mut hold,
    )
    .await;
    let ListPage { items, last } = list.map_err(|error| error.into_problem(request))?;
    let next = last.map(|key| URL_SAFE_NO_PAD.encode(key.as_bytes()));
    let revision = view.view.revision();
    let mut other_fields = to_api_lease(lease, view.now_ms).to_json();
    (other_fields["next"], other_fields["revision"]) = (json!(next), json!(revision));
    Ok(reply(items, &other_fields, hold).stale_for(view.stale_for).revision(revision))
}

fn read_params(request: &HttpRequest) -> Result<Params, Problem> {
    Params::parse(request.uri().query(), &[parameters::READ_LEASES])
}

fn limit(params: &Params, state: &State) -> Result<usize, Problem> {
    Ok(params.count("limit")?.unwrap_or(DEFAULT_LIMIT).min(state.options.limits.max_scan_results))
}

fn parse_cursor<T>(cursor: &Bytes, parse: fn(&str) -> Option<T>) -> Result<T, Problem> {
    let parsed = std::str::from_utf8(cursor).ok().and_then(parse);
    parsed.ok_or_else(|| {
        Problem::parameter("cursor", "must be the `next` value of the previous page")
    })
}

fn parse_lease_cursor(cursor: &str) -> Option<LeaseId> {
    cursor.parse().ok()
}

fn parse_key_cursor(cursor: &str) -> Option<Key> {
    Key::new(URL_SAFE_NO_PAD.decode(cursor).ok()?).ok()
}

/// An entry of a list.
trait ListEntry {
    fn to_json(&self) -> Value;

    /// Returns the size of the entry's variable-length part.
    fn len_bytes(&self) -> usize;
}

impl ListEntry for api::Lease {
    fn to_json(&self) -> Value {
        json!(self)
    }

    fn len_bytes(&self) -> usize {
        0
    }
}

impl ListEntry for Key {
    fn to_json(&self) -> Value {
        json!(Entry::of_key(self.as_bytes()))
    }

    fn len_bytes(&self) -> usize {
        self.as_bytes().len()
    }
}

/// Converts a lease for a response, computing its remaining time from this node's clock.
fn to_api_lease(lease: Lease, now_ms: u64) -> api::Lease {
    let Lease { id, ttl_ms, expires_at_ms, keys } = lease;
    let remaining = Duration::from_millis(expires_at_ms.saturating_sub(now_ms));
    let info = api::LeaseInfo { id, ttl: Duration::from_millis(ttl_ms), left: remaining, keys };
    api::Lease { info, expires_at_ms }
}

/// A page of a listing. `items` is a JSON array without its closing bracket. `last` is the last entry of this page, and
/// is set only if another page follows.
struct ListPage<T> {
    items: Vec<u8>,
    last: Option<T>,
}

impl<T: ListEntry> ListPage<T> {
    /// Collects at most `limit` entries, stopping earlier at `MAX_PAGE_BYTES` or when the byte budget is exhausted.
    /// `None` stands for an entry that the caller may not see.
    async fn collect(
        entries: impl Iterator<Item = Result<Option<T>, RequestError>>,
        limit: usize,
        hold: &mut MemoryHold,
    ) -> Result<ListPage<T>, PageError> {
        let mut list = ListPage { items: vec![b'['], last: None };
        let mut count = 0;
        for (number, entry) in (1_usize..).zip(entries) {
            if number.is_multiple_of(ENTRIES_PER_YIELD) {
                yield_now().await;
            }
            let Some(entry) = entry.map_err(PageError::Node)? else { continue };
            let len_bytes = list.items.len() + item::max_json_bytes(entry.len_bytes());
            if count == 0 {
                hold.grow(len_bytes)?;
            } else if count >= limit || len_bytes > MAX_PAGE_BYTES || !hold.try_grow(len_bytes) {
                return Ok(list);
            }
            append(&mut list.items, &entry.to_json());
            (count, list.last) = (count + 1, Some(entry));
        }
        list.last = None;
        Ok(list)
    }
}

/// Builds the response from the unterminated JSON array `items` and the fields of the object `other_fields`.
fn reply(mut items: Vec<u8>, other_fields: &Value, hold: MemoryHold) -> Reply {
    let mut body = b"{\"items\":".to_vec();
    body.append(&mut items);
    body.extend_from_slice(b"],");
    body.extend_from_slice(&other_fields.to_string().as_bytes()[1..]);
    Reply::encoded_json(body).holding(hold)
}
