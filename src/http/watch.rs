//! `GET /watch`: streams the changes of a key or range as server-sent events until the client disconnects.
//!
//! ```text
//! retry: 1000               the delay before a browser reconnects
//! id: 41                    the start position: after revision 41
//!
//! event: put
//! data: {"key":"a","value":"1","mod_revision":42,"create_revision":42,"version":1}
//! id: 42
//!
//! : heartbeat               after 15 s without events; its id reports the progress
//! id: 57
//! ```
//!
//! A client resumes by sending `id` back as `Last-Event-ID`, so an `id` appears only where a watch can resume: on the
//! last event of a revision. A client that is disconnected in the middle of a multi-key revision receives that whole
//! revision again, and can detect the duplicates by `mod_revision`. A stream that cannot continue closes with an
//! `error` event whose data is a problem document.
//!
//! A watch holds a watcher permit, not a read permit. This module parses the request, [`stream`] is the response body,
//! [`wire`] encodes events, [`position`] encodes their IDs, and [`outage`] ends the streams of a node that is not ready.
//! [`initial`] opens a watch that begins with the current keys.

mod initial;
mod outage;
mod position;
mod stream;
mod wire;

use std::time::Duration;

use actix_web::HttpRequest;
use actix_web::body::BoxBody;
use actix_web::http::header::{ACCEPT, HeaderName, HeaderValue};
use actix_web::http::{Method, StatusCode};
use bytes::Bytes;

pub(crate) use self::outage::Outages;
use self::position::{Position, Positions};
use self::stream::EventStream;
use super::contract::parameters;
use super::error::{Code, HandlerResult, Problem};
use super::protocol::connection::Control;
use super::protocol::headers::CLUSTER_ID;
use super::protocol::reply::Reply;
use super::protocol::target::Params;
use super::{State, node, scan};
use crate::frontend::stall_timeout::StallTimeout;
use crate::types::{ClusterId, Key, KeyRange, LeadershipId, Revision};
use conure_node::actors::messages::Watch;
use conure_node::actors::messages::replica::{Origin, OriginHistory};

/// The idle time after which a heartbeat is sent. Proxies close connections that are idle for a minute.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

const MEDIA_TYPE: &str = "text/event-stream";

const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// Disables response buffering in nginx.
const UNBUFFERED: (HeaderName, HeaderValue) =
    (HeaderName::from_static("x-accel-buffering"), HeaderValue::from_static("no"));

pub(crate) async fn get(request: &HttpRequest, state: &State) -> HandlerResult {
    if let Some(connection) = request.conn_data::<Control>() {
        connection.set_stall_timeout(StallTimeout::new(state));
    }
    let params = Params::parse(request.uri().query(), &[parameters::WATCH])?;
    let last_position = parse_last_event_id(request)?;
    let watched_cluster = parse_cluster_id(request)?;
    if params.flag("initial")? && request.method() != Method::HEAD {
        return initial::get(&params, last_position, watched_cluster, request, state).await;
    }
    let origin = current_origin(last_position, request, state).await?;
    let watch = Watch {
        range: parse_range(&params)?,
        from: start_revision(last_position, &params)?,
        previous: params.flag("prev")?,
        progress_every: Some(HEARTBEAT_INTERVAL),
    };
    if request.method() == Method::HEAD {
        return Ok(Reply::new(StatusCode::OK, MEDIA_TYPE, Bytes::new()));
    }
    let permit = state.admission.watcher_of(request.query_string().len())?;
    let range = watch.range.clone();
    let watching = node::watch(watch, state).await;
    let watching = watching.map_err(|error| Problem::from_node(error, request))?;
    let (revision, position) = (watching.revision, watching.next - 1);
    if let Some(last) = last_position.filter(|_| origin.is_none())
        && !verify_store(last, watched_cluster, &params, state).await?
    {
        return Ok(ended_stream("this node has no leader, and has not reached the position", last));
    }
    let cluster_id = if origin.is_none() { cluster_id(position, state).await } else { None };
    let is_opaque =
        is_event_source(request) || last_position.is_some_and(|last| last.origin.is_some());
    let positions = Positions::new(origin, is_opaque, state);
    let events = EventStream::new(watching, positions, range, permit, state);
    Ok(stream_reply(events, revision, cluster_id))
}

fn stream_reply(events: EventStream, revision: Revision, cluster_id: Option<HeaderValue>) -> Reply {
    let (name, value) = UNBUFFERED;
    let reply =
        Reply::stream(MEDIA_TYPE, BoxBody::new(events)).header(name, value).revision(revision);
    match cluster_id {
        Some(id) => reply.header(CLUSTER_ID, id),
        None => reply,
    }
}

/// Turns the refusal of a resumed watch into a stream that ends at once, if the node has no leader (see [`outage`]). It
/// needs one to reject an expired token, and the client needs one to get a new token.
pub(crate) fn postpone(problem: Problem, request: &HttpRequest) -> HandlerResult {
    let needs_leader = problem.is(Code::NoLeader) || problem.is(Code::Timeout);
    match parse_last_event_id(request) {
        Ok(Some(last)) if needs_leader => {
            Ok(ended_stream("this node cannot verify the credentials without a leader", last))
        }
        _ => Err(problem),
    }
}

fn ended_stream(cause: &str, position: Position) -> Reply {
    let problem = outage::problem(cause);
    Reply::new(
        StatusCode::OK,
        MEDIA_TYPE,
        [wire::preamble(position), wire::error(problem, position)].concat(),
    )
}

/// Returns the ID of the cluster if it has reached `position`. A client that sends the ID back thereby says so.
async fn cluster_id(position: Revision, state: &State) -> Option<HeaderValue> {
    let is_reached = has_reached(position, state).await?;
    let id = (state.gateway.state)().cluster_id;
    HeaderValue::try_from(id.to_string()).ok().filter(|_| is_reached && id.is_some())
}

/// Returns whether the cluster has reached `revision`, or `None` if this node would need a leader to tell.
async fn has_reached(revision: Revision, state: &State) -> Option<bool> {
    let node = (state.gateway.state)();
    let is_certain =
        node.revision >= revision || (node.has_leader && node::catch_up(state).await.is_ok());
    is_certain.then(|| (state.gateway.state)().revision >= revision)
}

/// Fails if the position `last` is from a store that this one has replaced. Returns false if the node cannot tell yet.
async fn verify_store(
    position: Position,
    watched_cluster: Option<ClusterId>,
    params: &Params,
    state: &State,
) -> Result<bool, Problem> {
    let (node, last) = ((state.gateway.state)(), position.revision);
    // All stores are empty at revision 1.
    if last <= 1 || !node.cluster_id.is_some() {
        return Ok(node.cluster_id.is_some());
    }
    let is_other_cluster = watched_cluster.is_some_and(|id| id != node.cluster_id);
    // Browsers do not send the ID, and a data directory that was rolled back keeps it. But only `from_revision` can
    // put a position ahead of its cluster.
    let was_reached = position.origin.is_some()
        || watched_cluster.is_some()
        || start_revision(None, params)?.is_none_or(|from| from <= last);
    let is_same = if is_other_cluster || !was_reached {
        Some(!is_other_cluster)
    } else {
        has_reached(last, state).await
    };
    let is_same = match is_same {
        // A leadership that has begun at the position may not have arrived here yet.
        Some(true) if !is_in_local_history(position, None, state)? => {
            let is_current = node.has_leader && node::catch_up(state).await.is_ok();
            is_current.then_some(is_in_local_history(position, None, state)?)
        }
        is_same => is_same,
    };
    if is_same == Some(false) {
        let detail = "Last-Event-ID: this position is from another store; the one at this address was recreated or \
            restored, or has gone back to an older state. Read the keys again, and watch from the revision after that read";
        return Err(Problem::new(Code::RevisionTrimmed, detail));
    }
    Ok(is_same.is_some())
}

/// Parses the watched key, or a range specified as in a scan.
fn parse_range(params: &Params) -> Result<KeyRange, Problem> {
    let has_range = ["prefix", "start", "end"].iter().any(|name| params.has(name));
    let range = match params.bytes("key") {
        Some(_) if has_range => {
            return Err(Problem::parameter("key", "cannot be combined with prefix, start or end"));
        }
        Some(key) => {
            let key = Key::new(key)?.into_bytes();
            let end = key.iter().copied().chain([0]).collect::<Vec<u8>>();
            KeyRange { start: key, end: Some(end.into()) }
        }
        None if has_range => scan::parse_range(params)?,
        None => return Err(Problem::missing_key()),
    };
    match range.is_empty() {
        true => {
            Err(Problem::parameter("end", "must be greater than the start; the range is empty"))
        }
        false => Ok(range),
    }
}

/// Returns whether the client is a browser's `EventSource` or a library, which send an ID back as it is.
fn is_event_source(request: &HttpRequest) -> bool {
    let mut accepted = request.headers().get_all(ACCEPT).filter_map(|value| value.to_str().ok());
    accepted.any(|types| types.contains(MEDIA_TYPE))
}

/// Parses `Last-Event-ID`, the last position that the client saw.
fn parse_last_event_id(request: &HttpRequest) -> Result<Option<Position>, Problem> {
    let Some(last) = request.headers().get(LAST_EVENT_ID).filter(|last| !last.is_empty()) else {
        return Ok(None);
    };
    let last = last.to_str().ok().and_then(|last| last.parse::<Position>().ok());
    last.filter(|last| last.revision < Revision::MAX).map(Some).ok_or_else(|| {
        let detail = "Last-Event-ID: must be the id of an event from this stream, or a revision";
        Problem::new(Code::BadParameter, detail)
    })
}

fn parse_cluster_id(request: &HttpRequest) -> Result<Option<ClusterId>, Problem> {
    let Some(id) = request.headers().get(CLUSTER_ID) else { return Ok(None) };
    let id = id
        .to_str()
        .ok()
        .filter(|id| id.len() == 32)
        .and_then(|id| u128::from_str_radix(id, 16).ok());
    let invalid = || {
        Problem::parameter(
            "X-Conure-Cluster-Id",
            "must be the value from the response to this watch",
        )
    };
    id.map(|id| Some(ClusterId(id))).ok_or_else(invalid)
}

/// Returns the first revision to deliver. `Last-Event-ID` takes precedence over `from_revision`, because a browser
/// reconnects with the same URL.
fn start_revision(
    last_position: Option<Position>,
    params: &Params,
) -> Result<Option<Revision>, Problem> {
    let from = params.count("from_revision")?.map(|from| from as Revision);
    Ok(last_position.map(|last| last.revision + 1).or(from))
}

/// Returns whether a position belongs to the history of this node, as far as it says which that is. `origins` are those of an
/// eventually consistent node.
fn is_in_local_history(
    last: Position,
    origins: Option<&OriginHistory>,
    state: &State,
) -> Result<bool, Problem> {
    let Some(origin) = last.origin else { return Ok(origins.is_none()) };
    if let Some(origins) = origins {
        return Ok(origins.has(Origin::from_number(origin), last.revision));
    }
    let (terms, _) = state.gateway.diagnostics.terms().map_err(Problem::without_request)?;
    Ok(terms.includes(LeadershipId(origin), last.revision))
}

/// Returns the node's current origin (the ID of this run of a KVS node), or `None` on a Raft node. Fails if
/// `last_position` does not belong to the history of a KVS node.
async fn current_origin(
    last_position: Option<Position>,
    request: &HttpRequest,
    state: &State,
) -> Result<Option<Origin>, Problem> {
    let origins = node::origins(state).await;
    let origins = origins.map_err(|error| Problem::from_node(error, request))?;
    let Some(origins) = origins else {
        state.gateway.diagnostics.check_not_diverged().map_err(Problem::without_request)?;
        return Ok(None);
    };
    match last_position.map_or(Ok(true), |last| is_in_local_history(last, Some(&origins), state))? {
        true => Ok(Some(origins.present)),
        false => Err(Problem::new(
            Code::RevisionTrimmed,
            "Last-Event-ID: this position is not from this node's history. Each node of an eventually \
             consistent store has its own revisions: read the keys again, and watch from the revision after \
             that read",
        )),
    }
}
