//! Range requests: paginated `GET /kv?prefix=…` and atomic `DELETE /kv?prefix=…`.
//!
//! This module parses the request and obtains a view, and [`page`] scans it. A scan sees one revision, named in
//! its cursor, from the first page to the last. Any node can serve that revision while it is in the history. Once the
//! revision has been trimmed, only the node that issued the cursor can serve it, because that node keeps the view
//! pinned for a while ([`pins`]). If the revision is neither in the history nor pinned, the response is 410. The client
//! then either restarts the scan, or continues from its last key with `start` at the cost of seeing a later state.

pub(crate) mod cursor;
pub(crate) mod ndjson;
pub(crate) mod page;
pub(crate) mod pins;
mod search;
pub(crate) mod usage;

use actix_web::HttpRequest;
use actix_web::body::BoxBody;
use actix_web::http::header::{self, HeaderValue};
use bytes::Bytes;
use serde_json::json;
use tokio::time::Instant;

use super::admission::Permit;
use super::contract::parameters::{DELETE_RANGE, RANGE, READ_RANGE};
use super::error::{Code, HandlerResult, Problem};
use super::kv::{execute_range_delete, history};
use super::protocol::headers;
use super::protocol::reply::Reply;
use super::protocol::target::{self, Params};
use super::{State, access_control, node};
use crate::api::write::{DeletedBatch, DeletedRange};
use crate::frontend::node::log_range_delete;
use crate::types::{Condition, KeyRange, Keys, Operation, Revision};
use conure_node::actors::messages::ReadView;
use cursor::{Cursor, ScanPlan};
use ndjson::NdjsonStream;
use page::Page;
use pins::Demand;

/// The page size if the request has no `limit`.
const DEFAULT_LIMIT: usize = 100;

/// The maximum length of a delimiter. A cursor stores the length in one byte.
const MAX_DELIMITER_BYTES: usize = u8::MAX as usize;

/// Returns whether a request to `/kv` is a range request.
pub(crate) fn is_range_request(request: &HttpRequest) -> bool {
    let names = || target::names(request.uri().query());
    names().any(|name| RANGE.iter().any(|range| range.name == name))
        && names().all(|name| name != "key")
}

/// `GET`: returns a page of a range, the whole range as NDJSON, its key count or its usage.
pub(crate) async fn get(request: &HttpRequest, state: &State) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[RANGE, READ_RANGE])?;
    let deadline = Instant::now() + state.options.timeouts.request;
    if params.flag("count_only")? {
        return count(request, &params, state, deadline).await;
    }
    let is_ndjson = headers::wants(request, headers::NDJSON);
    let limit = params.count("limit")?;
    let last_page_entries = if headers::is_last_page(request.headers())? { limit } else { None };
    let (read, plan, fingerprint, permit) = match params.bytes("cursor") {
        None => {
            let plan = parse_plan(&params)?;
            let (read, permit) =
                history::read_unrestricted(Keys::Range(&plan.range), &params, request, state)
                    .await?;
            (read, plan, scan_fingerprint(&params), permit)
        }
        Some(token) => {
            let cursor = parse_cursor(without_node_tag(&token, state)?, &params)?;
            let (read, permit) = view_for_cursor(&cursor, &params, request, state).await?;
            (read, cursor.remaining, cursor.fingerprint, permit)
        }
    };
    let ReadView { view, stale_for, .. } = access_control::restrict_view(state, read.clone());
    // Check the permission now: a streaming response cannot be refused once it has started.
    let checked = access_control::check_read(state, &plan.range);
    checked.map_err(|error| Problem::from_node(error, request))?;
    let mut hold = state.admission.hold();
    let vary = (header::VARY, HeaderValue::from_static("accept"));
    let revision = view.revision();
    if is_ndjson && !plan.usage {
        if plan.substring.is_some() {
            return Err(Problem::parameter(
                "contains",
                "cannot be streamed; request JSON, and follow `next`",
            ));
        }
        let auth = access_control::StreamAuth::capture(state);
        let revoked = access_control::revocation(state, plan.range.clone());
        let revoked = Box::pin(async move { Problem::of_stream(revoked.await, &auth) });
        // `uncached` bypasses the page cache, so that a long scan does not evict hot pages.
        let lines = NdjsonStream::new(
            state.reads.clone(),
            view.uncached(),
            plan,
            limit,
            revoked,
            hold,
            permit,
        );
        let reply = Reply::stream(headers::NDJSON, BoxBody::new(lines)).header(vary.0, vary.1);
        return Ok(reply.stale_for(stale_for).revision(revision));
    }
    let max_limit = state.options.limits.max_scan_results;
    let demand = if params.has("cursor") { Demand::Shown } else { Demand::Unknown };
    let to_cursor = |remaining, entries| {
        if last_page_entries != Some(entries) {
            state.pinned_views.pin(read, demand);
        }
        Cursor { revision, fingerprint, remaining }.encode() + &node_tag(state)
    };
    let reply = if plan.usage {
        let limit = limit.unwrap_or(max_limit).min(max_limit);
        let page =
            usage::build(&state.reads, &view.uncached(), plan, limit, deadline, &mut hold).await;
        let (mut usage, remaining) = page.map_err(|error| error.into_problem(request))?;
        usage.next = remaining.map(|plan| to_cursor(plan, usage.common_prefixes.len()));
        Reply::sorted_json(&usage)
    } else {
        let limit = limit.unwrap_or(DEFAULT_LIMIT).min(max_limit);
        let page = if plan.substring.is_some() {
            search::build(&state.reads, &view.uncached(), plan, limit, deadline, &mut hold).await
        } else {
            page::build(&state.reads, &view, plan, limit, deadline, &mut hold).await
        };
        let mut page = page.map_err(|error| error.into_problem(request))?;
        let next = page.next.take().map(|plan| to_cursor(plan, page.entries));
        page_reply(page, next, revision)
    };
    Ok(reply.holding(hold).header(vary.0, vary.1).stale_for(stale_for).revision(revision))
}

/// `DELETE`: removes the keys of a range, or the first `limit`, in one write.
pub(crate) async fn delete(request: &HttpRequest, state: &State) -> HandlerResult {
    let params = Params::parse(request.uri().query(), &[DELETE_RANGE])?;
    let range = parse_plan(&params)?.range;
    if headers::write_condition(request.headers())? != Condition::None {
        return Err(Problem::parameter(
            "if-match, if-none-match",
            "not supported on a range, only on a single key",
        ));
    }
    let request_id = headers::idempotency_key(request.headers())?;
    let limit = params.count("limit")?;
    let operation = match limit {
        Some(limit) => Operation::DeleteRangeUpTo { range, limit: limit as u64 },
        None => Operation::DeleteRange { range },
    };
    let batch = execute_range_delete(operation, request_id, &params, request, state).await?;
    let DeletedBatch { deleted, revision, .. } = batch;
    if limit.is_none() {
        log_range_delete(deleted, revision);
    } else if deleted > 0 {
        log::info!(
            "a batch of a range delete removed {deleted} keys after revision {}; to reverse all batches, undo with the revision of the first such line",
            revision - 1
        );
    }
    let reply = match limit {
        Some(_) => Reply::sorted_json(&batch),
        None => Reply::sorted_json(&DeletedRange { deleted, revision }),
    };
    Ok(reply.header(headers::DELETED, deleted).revision(revision))
}

/// Handles `count_only`: counts the keys of the whole range and returns no items.
async fn count(
    request: &HttpRequest,
    params: &Params,
    state: &State,
    deadline: Instant,
) -> HandlerResult {
    for name in ["limit", "cursor", "delimiter", "reverse", "keys_only", "usage", "contains"] {
        if params.has(name) {
            return Err(Problem::parameter(name, "cannot be combined with count_only"));
        }
    }
    let plan = parse_plan(params)?;
    let (view, _permit) = history::read(Keys::Range(&plan.range), params, request, state).await?;
    // `uncached` bypasses the page cache.
    let count =
        usage::measure(&state.reads, &view.view.uncached(), plan.range, false, deadline).await;
    let count = count.map_err(|error| error.into_problem(request))?.keys;
    let revision = view.view.revision();
    let document = json!({ "items": [], "next": null, "revision": revision, "count": count });
    Ok(Reply::json(&document).stale_for(view.stale_for).revision(revision))
}

fn page_reply(page: Page, next: Option<String>, revision: Revision) -> Reply {
    let mut body = page.json;
    // An encoded cursor is base64url, so it needs no JSON escaping.
    let next = next.map_or_else(|| "null".to_owned(), |token| format!("\"{token}\""));
    body.extend_from_slice(format!(",\"next\":{next},\"revision\":{revision}}}").as_bytes());
    Reply::encoded_json(body)
}

/// Returns the range that `prefix`, `start` and `end` specify together.
pub(crate) fn parse_range(params: &Params) -> Result<KeyRange, Problem> {
    let (start, end) = (params.bound("start")?, params.bound("end")?);
    let prefix = params.bound("prefix")?;
    if prefix.is_none() && start.is_none() && end.is_none() {
        return Err(Problem::new(
            Code::MissingKey,
            "missing range: specify prefix= (empty for all keys), start= or end=",
        ));
    }
    if end.as_ref().is_some_and(Bytes::is_empty) {
        return Err(Problem::parameter(
            "end",
            "must not be empty; omit it to include the last key",
        ));
    }
    let between = KeyRange { start: start.unwrap_or_default(), end };
    Ok(KeyRange::prefix(prefix.unwrap_or_default()).intersect(&between))
}

/// Parses the range and the scan options.
fn parse_plan(params: &Params) -> Result<ScanPlan, Problem> {
    let range = parse_range(params)?;
    let delimiter = params.bytes("delimiter");
    if let Some(delimiter) = &delimiter
        && !(1..=MAX_DELIMITER_BYTES).contains(&delimiter.len())
    {
        let allowed = format!("must be 1 to {MAX_DELIMITER_BYTES} bytes long");
        return Err(Problem::parameter("delimiter", allowed));
    }
    let substring = params.bound("contains")?;
    if substring.is_some() && (delimiter.is_some() || params.flag("usage")?) {
        return Err(Problem::parameter("contains", "cannot be combined with delimiter or usage"));
    }
    Ok(ScanPlan {
        substring,
        range,
        reverse: params.flag("reverse")?,
        keys_only: params.flag("keys_only")?,
        usage: params.flag("usage")?,
        delimiter,
        prefix_len: params.bytes("prefix").unwrap_or_default().len(),
    })
}

/// The parameters that define a scan.
const SCAN_PARAMETERS: [&str; 6] = ["prefix", "start", "end", "delimiter", "reverse", "keys_only"];

/// Hashes the parameters that define a scan.
fn scan_fingerprint(params: &Params) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    for name in SCAN_PARAMETERS {
        let value = params.raw(name);
        hasher.update(&[u8::from(value.is_some())]);
        let value = value.unwrap_or_default();
        hasher.update(&(value.len() as u64).to_be_bytes());
        hasher.update(&value);
    }
    hasher.finalize()
}

/// Returns the end of this node's cursors. It is empty in a Raft cluster. A replica counts its own revisions, so on another
/// one the cursor's revision is an unrelated state, which may lack keys.
fn node_tag(state: &State) -> String {
    let tag = |_| format!(".{:08x}", (state.gateway.state)().cluster_id.0 as u32);
    state.gateway.replica.as_ref().map(tag).unwrap_or_default()
}

fn without_node_tag<'a>(token: &'a [u8], state: &State) -> Result<&'a [u8], Problem> {
    token.strip_suffix(node_tag(state).as_bytes()).ok_or_else(|| {
        let detail = "is not from this node, and each KVS node has its own revisions; restart the scan, or continue \
            from the last key with start=";
        Problem::parameter("cursor", detail)
    })
}

/// Decodes a cursor and validates the accompanying scan parameters, which must be absent or equal to those of the first
/// request.
fn parse_cursor(token: &[u8], params: &Params) -> Result<Cursor, Problem> {
    let cursor = Cursor::decode(token).ok_or_else(|| {
        Problem::parameter(
            "cursor",
            "invalid cursor; pass the `next` value of the previous page unchanged",
        )
    })?;
    if params.revision("revision")?.is_some_and(|revision| revision != cursor.revision) {
        return Err(Problem::parameter("revision", "differs from the cursor's revision; omit it"));
    }
    if params.has("usage") && params.flag("usage")? != cursor.remaining.usage {
        return Err(Problem::parameter(
            "cursor",
            "belongs to a scan with a different value of usage",
        ));
    }
    if params.has("contains") && params.bytes("contains") != cursor.remaining.substring {
        return Err(Problem::parameter(
            "cursor",
            "belongs to a scan with a different value of contains",
        ));
    }
    let has_no_scan_params = !SCAN_PARAMETERS.iter().any(|name| params.has(name));
    if has_no_scan_params || scan_fingerprint(params) == cursor.fingerprint {
        return Ok(cursor);
    }
    let names = SCAN_PARAMETERS.join(", ");
    Err(Problem::parameter("cursor", format!("belongs to a scan with different values of {names}")))
}

/// Returns the view at a cursor's revision, not yet restricted to the caller's permissions: the pinned one, or else
/// one that is derived from the current view through the history.
async fn view_for_cursor(
    cursor: &Cursor,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> Result<(ReadView, Permit), Problem> {
    let query = node::read_request(params, state)?;
    let generation = (state.gateway.state)().life;
    if let Some(pinned) = state.pinned_views.find(generation, cursor.revision) {
        return Ok((pinned, state.admission.read()?));
    }
    let (current, permit) = node::read_unrestricted(query, request, state).await?;
    let view = history::view_at(&*current.view, cursor.revision).map_err(|problem| {
        state.pinned_views.note_failed_scan();
        problem
            .hint("restart the scan, or continue from the last key with start= at a later revision")
    })?;
    Ok((ReadView { view, ..current }, permit))
}
