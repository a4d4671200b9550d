//! `GET /watch?initial=true`: a stream from which a client can keep a complete copy of a range.
//!
//! The stream resumes from `Last-Event-ID` if it can, and otherwise sends all keys. In both cases `synced` follows once it has
//! reached a linearizable read, so a node without a leader never reports it.

use std::time::Duration;

use actix_web::HttpRequest;

use super::position::{Position, Positions};
use super::stream::EventStream;
use super::{
    cluster_id, ended_stream, is_event_source, is_in_local_history, parse_range, stream_reply,
};
use crate::frontend::eventual::{self, Claim};
use crate::frontend::trace;
use crate::http::admission::Permit;
use crate::http::error::{HandlerResult, Problem};
use crate::http::protocol::target::Params;
use crate::http::scan::cursor::ScanPlan;
use crate::http::scan::ndjson::NdjsonStream;
use crate::http::{State, node};
use crate::types::{ClusterId, KeyRange, Revision};
use conure_node::actors::messages::{Consistency, Read, RequestError, View, Watch, Watching};

/// The idle time after which a heartbeat is sent. Mirrors learn from it that they are current, and at which revision.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn get(
    params: &Params,
    last: Option<Position>,
    watched_cluster: Option<ClusterId>,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult {
    if params.has("from_revision") {
        return Err(Problem::parameter("from_revision", "cannot be combined with initial"));
    }
    let watch = Watch {
        range: parse_range(params)?,
        from: None,
        previous: params.flag("prev")?,
        progress_every: Some(HEARTBEAT_INTERVAL),
    };
    open(watch, last, watched_cluster, request, state).await.or_else(|problem| match last {
        // A browser gives up after a refusal, but reconnects after the end of a stream.
        Some(last) if problem.is_retryable() => Ok(ended_stream(&problem.detail(), last)),
        _ => Err(problem),
    })
}

async fn open(
    watch: Watch,
    last: Option<Position>,
    watched_cluster: Option<ClusterId>,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult {
    eventual::check(Claim::AllKeys, state)?;
    let permit = state.admission.watcher_of(request.query_string().len())?;
    // This feed begins before the read, so the changes after the read need no history.
    let live = node::watch(watch.clone(), state).await.map_err(Problem::without_request)?;
    let query = Read {
        consistency: Consistency::Linearizable,
        timeout: state.options.barrier_timeout,
        forward: true,
    };
    let (current, read_permit) = node::read(query, request, state).await?;
    let revision = current.view.revision();
    let origins = node::origins(state).await.map_err(Problem::without_request)?;
    let is_same_cluster = watched_cluster.is_none_or(|id| id == (state.gateway.state)().cluster_id);
    let resumed = match last {
        Some(last)
            if is_same_cluster
                && (1..=revision).contains(&last.revision)
                && is_in_local_history(last, origins.as_ref(), state)? =>
        {
            resume(&watch, last.revision, state).await?
        }
        _ => None,
    };
    let origin = origins.map(|origins| origins.present);
    // A library of release 0.8 stays with a server whose positions have a prefix, even if it has others.
    let is_opaque = is_event_source(request) || !trace::requires_member();
    let stream = |watching| {
        EventStream::new(
            watching,
            Positions::new(origin, is_opaque, state),
            watch.range.clone(),
            permit,
            state,
        )
        .synced_at(revision)
    };
    let events = match resumed {
        Some(watching) => stream(watching),
        None => stream(live).after_keys(
            keys(&*current.view, &watch.range, read_permit, state),
            revision,
            last.is_some(),
        ),
    };
    let cluster_id = if origin.is_none() { cluster_id(revision, state).await } else { None };
    Ok(stream_reply(events, revision, cluster_id))
}

/// Opens a feed after `last`, unless that has been trimmed.
async fn resume(watch: &Watch, last: Revision, state: &State) -> Result<Option<Watching>, Problem> {
    match node::watch(Watch { from: Some(last + 1), ..watch.clone() }, state).await {
        Err(RequestError::RevisionTrimmed { .. }) => Ok(None),
        watching => watching.map(Some).map_err(Problem::without_request),
    }
}

fn keys(view: &dyn View, range: &KeyRange, permit: Permit, state: &State) -> NdjsonStream {
    let plan = ScanPlan { range: range.clone(), ..ScanPlan::default() };
    // The event stream itself ends when the permission is revoked.
    let revoked = Box::pin(std::future::pending());
    NdjsonStream::new(
        state.reads.clone(),
        view.uncached(),
        plan,
        None,
        revoked,
        state.admission.hold(),
        permit,
    )
}
