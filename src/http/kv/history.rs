//! Historical reads: `revision=N`, `at=TIME`, and the history of a key.
//!
//! A historical read obtains a current view like any other read, and derives the view of the earlier revision from
//! it. A requested revision therefore counts as in the future if it exceeds the leader's revision or, with `stale`,
//! this node's revision.
//!
//! A key's history is paginated, newest version first. To get the next page, repeat the request with `revision` set to
//! `next`. No cursor is needed, because the history up to a revision never changes except that its oldest part is
//! trimmed.

use std::sync::Arc;

use actix_web::HttpRequest;
use serde_json::json;
use tokio::task::yield_now;
use tokio::time::Instant;

use super::item;
use crate::http::admission::Permit;
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::scan::page::{ENTRIES_PER_YIELD, LARGE_ENTRY_BYTES, MAX_PAGE_BYTES, append};
use crate::http::{State, access_control, node};
use crate::types::{Key, KeyRange, Keys, Revision};
use conure_node::actors::messages::Version;
use conure_node::actors::messages::archive::{format_time, parse_past_time};
use conure_node::actors::messages::{NotKept, ReadView, RequestError, View};

/// The page size if the request has no `limit`.
const DEFAULT_LIMIT: usize = 100;

/// Returns a view of the keys that the caller may read, at the current revision, or at the parameter `revision` or `at`. `keys`
/// are those that will be read.
pub(crate) async fn read(
    keys: Keys<'_>,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> Result<(ReadView, Permit), Problem> {
    let (read, permit) = read_unrestricted(keys, params, request, state).await?;
    Ok((access_control::restrict_view(state, read), permit))
}

/// Returns the same view as `read`, but regardless of the caller's permissions: see [`node::read_unrestricted`].
pub(crate) async fn read_unrestricted(
    keys: Keys<'_>,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> Result<(ReadView, Permit), Problem> {
    let revision = params.revision("revision")?;
    let is_reported = is_reported_revision(params, state)?;
    let query = node::read_request(params, state)?;
    let (current, permit) = node::read_unrestricted(query, request, state).await?;
    let reached = current.view.revision();
    let revision = match params.bytes("at") {
        None => revision,
        Some(_) if revision.is_some() => {
            return Err(Problem::parameter("revision, at", "give only one of them"));
        }
        Some(at) => Some(Box::pin(revision_at(&at, keys, &current, state)).await?),
    };
    let view = match revision {
        None => current.view,
        Some(revision) if is_reported && revision > reached => {
            let detail =
                format!("this node is at revision {reached}, and has not yet reached {revision}");
            return Err(Problem::new(Code::TooStale, detail).with("revision", reached));
        }
        Some(revision) => view_at(&*current.view, revision)?,
    };
    Ok((ReadView { view, ..current }, permit))
}

/// Returns the revision at which `keys` were as at the time `at`.
async fn revision_at(
    at: &[u8],
    keys: Keys<'_>,
    current: &ReadView,
    state: &State,
) -> Result<Revision, Problem> {
    let (target, range) = (parse_time(at, current, state)?, keys.to_range());
    access_control::check_read(state, &range).map_err(Problem::without_request)?;
    let oldest = current.view.oldest_revision();
    match revisions_at(target, &range, current, state).await? {
        (Some(first), last) if first == last => Ok(last),
        (first, last) if last > oldest => {
            let detail = format!(
                "the history's times are too coarse for {}; give a revision from {} to {last}",
                format_time(target),
                first.unwrap_or(oldest)
            );
            Err(Problem::new(Code::Refused, detail))
        }
        _ => {
            let detail = format!(
                "the history does not reach back to {}; the oldest available revision is {oldest}",
                format_time(target)
            );
            let problem =
                Problem::new(Code::RevisionTrimmed, detail).with("oldest_revision", oldest);
            Err(problem.with("revision", current.view.revision()))
        }
    }
}

/// Parses the parameter `at` into milliseconds since the Unix epoch.
pub(crate) fn parse_time(at: &[u8], current: &ReadView, state: &State) -> Result<u64, Problem> {
    let now_ms = current.now_ms.max(state.gateway.security.wall.unix_ms());
    parse_past_time(&String::from_utf8_lossy(at), now_ms)
        .map_err(|why| Problem::parameter("at", why))
}

/// Runs [`View::revisions_at`] on an unrestricted view.
pub(crate) async fn revisions_at(
    unix_ms: u64,
    range: &KeyRange,
    current: &ReadView,
    state: &State,
) -> Result<(Option<Revision>, Revision), Problem> {
    let input = (unix_ms, range.clone());
    let bounds =
        state.reads.run(&current.view, &input, |view, (ms, range)| view.revisions_at(*ms, range));
    bounds.await.map_err(Problem::without_request)
}

/// Returns whether the request names the node that reported its revision. A replica counts its own revisions, so it refuses
/// one of another node, which would denote an unrelated state.
fn is_reported_revision(params: &Params, state: &State) -> Result<bool, Problem> {
    let Some(source) = params.bytes("revision_from") else { return Ok(false) };
    if !params.has("revision") {
        return Err(Problem::parameter("revision_from", "requires revision"));
    }
    if state.gateway.replica.is_some() && source != state.served_by.as_bytes() {
        let detail = "is not this node, and each KVS node has its own revisions; to read several keys at one \
            revision, send all requests to one node";
        return Err(Problem::parameter("revision_from", detail));
    }
    Ok(true)
}

/// Returns `view` as of `revision`.
pub(crate) fn view_at(view: &dyn View, revision: Revision) -> Result<Arc<dyn View>, Problem> {
    view.at(revision).map_err(|error| match error {
        NotKept::Trimmed { oldest } => {
            let detail = format!(
                "revision {revision} has been trimmed from the history; the oldest available revision is {oldest}"
            );
            Problem::new(Code::RevisionTrimmed, detail)
                .with("oldest_revision", oldest)
                .with("revision", view.revision())
        }
        NotKept::Future { revision: current } => {
            let detail = format!("revision {revision} is in the future; the current revision is {current}");
            Problem::new(Code::RevisionInFuture, detail).with("revision", current)
        }
    })
}

/// `GET` with `history`: returns the versions of a key, newest first.
pub(crate) async fn history(
    key: &Key,
    params: &Params,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult {
    let limit =
        params.count("limit")?.unwrap_or(DEFAULT_LIMIT).min(state.options.limits.max_scan_results);
    let deadline = Instant::now() + state.options.timeouts.request;
    let (view, _permit) = read(Keys::One(key), params, request, state).await?;
    let to_problem = |error| Problem::from_node(error, request);
    let loaded = state.reads.run(&view.view, &(key.clone(), limit), load_versions).await;
    let mut hold = state.admission.hold();
    hold.wait_for(loaded.map_err(to_problem)?, deadline).await?;
    let mut items = b"{\"items\":[".to_vec();
    let (mut count, mut preceding_revision, mut is_full) = (0, None, false);
    let mut versions = view.view.history(key).map_err(to_problem)?;
    let mut next = None;
    for version in versions.by_ref() {
        let version = version.map_err(to_problem)?;
        let item_bytes = max_version_bytes(&version);
        if count > 0 && (is_full || !hold.try_grow(items.len() + item_bytes)) {
            next = preceding_revision;
            break;
        }
        append(&mut items, &item::version_entry(&version));
        (count, preceding_revision) = (count + 1, version.revision.checked_sub(1));
        is_full = count >= limit || items.len() >= MAX_PAGE_BYTES;
        if count.is_multiple_of(ENTRIES_PER_YIELD) || item_bytes >= LARGE_ENTRY_BYTES {
            yield_now().await;
            is_full |= Instant::now() >= deadline;
        }
    }
    items.push(b']');
    let trimmed = next.is_none() && versions.is_cut();
    let other_fields = json!({
        "next": next,
        "trimmed": trimmed,
        "oldest_revision": view.view.oldest_revision(),
        "revision": view.view.revision(),
    });
    let mut body = items;
    body.push(b',');
    body.extend_from_slice(&other_fields.to_string().as_bytes()[1..]);
    let reply = Reply::encoded_json(body);
    Ok(reply.holding(hold).stale_for(view.stale_for).revision(view.view.revision()))
}

/// Loads the versions of one page into the cache. A history cannot be resumed in the middle without walking it again, so
/// it is not read in batches as a range is. Returns the memory that the first version needs.
fn load_versions(view: &dyn View, (key, limit): &(Key, usize)) -> Result<usize, RequestError> {
    let (mut bytes, mut first_bytes) = (0, None);
    for version in view.history(key)?.take(limit + 1) {
        let version = version?;
        first_bytes.get_or_insert_with(|| max_version_bytes(&version));
        bytes += version.record.map_or(0, |record| record.value.len());
        if bytes > MAX_PAGE_BYTES {
            break;
        }
    }
    Ok(first_bytes.unwrap_or(0))
}

fn max_version_bytes(version: &Version) -> usize {
    let value_bytes = version.record.as_ref().map_or(0, |it| item::max_value_bytes(&it.value));
    item::max_json_bytes(0) + item::max_user_bytes(&version.authorship) + value_bytes
}
