//! The cluster endpoints: status, membership and leadership.
//!
//! A node reports its own state from memory and never waits for a quorum. Any node accepts a change, forwards it to the
//! leader, and responds when it is complete.
//!
//! Clients and deployment charts rely on the field names of the JSON responses, which [`crate::api::cluster`] defines.

use std::time::Duration;

use actix::prelude::{Message, Recipient};
use actix_web::HttpRequest;
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::api::cluster as api;
use crate::frontend::Frontend;
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::node::{self, outcome_unknown};
use crate::http::protocol::body::{RequestBody, SizeLimit};
use crate::http::protocol::reply::Reply;
use crate::http::{State, access_control, trace};
use crate::text;
use conure_node::actors::messages::replica::GetStoreId;
use conure_node::actors::messages::{
    Join, Member, PeerProgress, Remove, RequestError, Role, Status, Transfer,
};

/// The longest time that a client may give a removal.
const MAX_REMOVAL_TIME: Duration = Duration::from_hours(1);

/// The maximum body size of a cluster request, ample for a name and two addresses.
pub(crate) const MAX_BODY_BYTES: usize = 64 * 1024;

/// The maximum length of a name or address, in bytes. A DNS name has at most 253.
const MAX_NAME_BYTES: usize = 256;

/// Returns the document of `GET /status`.
pub(crate) async fn status(state: &Frontend) -> Result<Value, RequestError> {
    let status = node::status(state).await?;
    let (role, leader) = role_and_leader(&status, state);
    let leader_field = |field: fn(&Member) -> &String| leader.as_ref().map(field).cloned();
    let cluster_id = match &state.gateway.replica {
        Some(replicas) => {
            replicas.store_id.send(GetStoreId).await.ok().flatten().map(|id| id.to_string())
        }
        None => status.cluster_id.is_some().then(|| status.cluster_id.to_string()),
    };
    let storage = state.gateway.diagnostics.storage();
    let mut full_members = Vec::from_iter(storage.full_peers.into_values());
    full_members.extend(storage.is_full.then(|| status.node_name.clone()));
    full_members.sort();
    let mut document = json!(api::Status {
        is_leader: role == Role::Leader.name(),
        leader: leader_field(|leader| &leader.raft_addr).unwrap_or_default(),
        leader_id: Some(leader_field(|leader| &leader.name).unwrap_or_default()),
        leader_http: Some(leader_field(|leader| &leader.http_addr).unwrap_or_default()),
        node_id: status.node_name,
        role: role.to_owned(),
        term: status.term,
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        revision: status.revision,
        cluster_id: Some(cluster_id.unwrap_or_default()),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        db_bytes: status.db_file_bytes,
        db_bytes_live: status.db_live_bytes,
        compacting: status.compacting,
        compactions: status.compactions,
        oldest_revision: status.oldest_revision,
        protocol_level: status.level,
        open: state.options.has_open_port && access_control::is_auth_disabled(state),
    });
    if !status.cluster_id.is_some() {
        document["raft_address"] = json!(status.raft_addr);
    }
    if !full_members.is_empty() {
        document["full_members"] = json!(full_members);
    }
    if let Some(replicas) = &state.gateway.replica {
        let (name, waiting_for) = replicas.local.visible_state();
        document["state"] = json!(name);
        document["waiting_for"] = json!(waiting_for);
    }
    if let Some(backup) = storage.backup {
        document["backup"] = json!(backup);
    }
    if let Some(compression) = storage.compression {
        document["compression"] = json!(compression);
    }
    if let Some(key_id) = storage.key_id {
        document["encryption"] = json!({ "key_id": key_id });
    }
    Ok(document)
}

/// Returns the role and the leader that clients see. That a replica leads a Raft cluster of one is internal.
pub(crate) fn role_and_leader(status: &Status, state: &Frontend) -> (&'static str, Option<Member>) {
    match state.gateway.replica {
        Some(_) => (api::REPLICA_ROLE, None),
        None => (status.role.name(), status.leader.clone()),
    }
}

/// `GET /raft/config`
pub(crate) async fn config(request: &HttpRequest, state: &State) -> HandlerResult {
    let to_problem = |error| Problem::from_node(error, request);
    let members = node::members(state).await.map_err(to_problem)?;
    if members.members.is_empty() && (state.gateway.state)().cluster_id.is_some() {
        // An empty list would wrongly imply that the cluster has no members.
        let mut reasons = node::status(state).await.map_err(to_problem)?.not_ready.into_iter();
        let reason =
            reasons.next().unwrap_or_else(|| "this node is starting or shutting down".into());
        return Err(to_problem(RequestError::NotReady { reason }));
    }
    let server = |member: Member| api::Member {
        id: member.name,
        address: member.raft_addr,
        suffrage: if member.voter { "voter" } else { "nonvoter" }.to_owned(),
        http_address: member.http_addr,
    };
    Ok(Reply::sorted_json(&api::Members {
        leader: members.leader.map_or(String::new(), |leader| leader.raft_addr),
        servers: members.members.into_iter().map(server).collect(),
    }))
}

/// Returns the document of `GET /raft/stats`.
pub(crate) async fn stats(state: &Frontend) -> Result<Value, RequestError> {
    let status = node::status(state).await?;
    let peer = |(name, peer): (String, PeerProgress)| {
        (name, api::Peer { match_index: Some(peer.match_index), lag: Some(peer.lag) })
    };
    let last_contact = status.last_contact.map(|age| format!("{}ms", age.as_millis()));
    Ok(json!(api::RaftStats {
        state: status.role.name().to_owned(),
        term: status.term,
        last_log_term: status.last_log_term,
        commit_index: status.commit_index,
        applied_index: status.applied_index,
        last_snapshot_index: status.snapshot_index,
        last_snapshot_term: status.snapshot_term,
        first_log_index: status.first_log_index,
        last_contact: last_contact.unwrap_or_else(|| "never".to_owned()),
        num_peers: status.member_count.saturating_sub(1),
        stats: api::Stats {
            last_log_index: status.last_log_index,
            log_bytes: status.log_bytes,
            peers: status.peers.into_iter().map(peer).collect(),
        },
    }))
}

/// `POST /join`
pub(crate) async fn join(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let body: api::Join =
        read_json(body, state, r#"{"ID":"node2","RaftAddr":"host:7001"}"#).await?;
    check_name("ID", &body.id)?;
    trace::record_subject(&body.id);
    check_address("RaftAddr", &body.raft_addr)?;
    let http_addr = body.http_addr.unwrap_or_default();
    if !http_addr.is_empty() {
        let address = ["http://", "https://"].iter().find_map(|s| http_addr.strip_prefix(s));
        check_address("HttpAddr", address.unwrap_or(&http_addr))?;
    }
    let message = Join {
        name: body.id,
        raft_addr: body.raft_addr,
        http_addr: with_scheme(http_addr),
        voter: !body.nonvoter,
        asked_by: body.asked_by,
        timeout: state.options.join_timeout,
        trace: trace::id(),
    };
    submit_change(&state.gateway.join, message, state.options.join_timeout, request, state).await
}

/// `POST /remove`
pub(crate) async fn remove(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let name = read_member_name(body, state).await?;
    // The drain takes a sixth of this, and so half of the client's time. The rest of the removal may outlast the client.
    let timeout = preferred_wait(request).map_or(state.options.join_timeout, |wait| {
        3 * wait.clamp(Duration::from_secs(1), MAX_REMOVAL_TIME)
    });
    let message = Remove { name, timeout, trace: trace::id() };
    submit_change(&state.gateway.remove, message, timeout, request, state).await
}

/// Returns the time in `Prefer: wait=SECONDS` (RFC 7240). A preference that is not understood is ignored.
fn preferred_wait(request: &HttpRequest) -> Option<Duration> {
    let headers = request.headers().get_all("prefer").filter_map(|it| it.to_str().ok());
    let mut preferences = headers.flat_map(|header| header.split(','));
    let seconds = preferences.find_map(|it| it.trim().strip_prefix("wait=")?.parse().ok());
    seconds.map(Duration::from_secs)
}

/// `POST /transfer`
pub(crate) async fn transfer(
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let name = read_member_name(body, state).await?;
    let message = Transfer { name, timeout: state.options.join_timeout, trace: trace::id() };
    submit_change(&state.gateway.transfer, message, state.options.join_timeout, request, state)
        .await
}

/// Sends a membership or leadership change to the node and waits for the result.
async fn submit_change<M>(
    recipient: &Recipient<M>,
    message: M,
    timeout: Duration,
    request: &HttpRequest,
    state: &State,
) -> HandlerResult
where
    M: Message<Result = Result<(), RequestError>> + Send + 'static,
{
    let permit = state.admission.admin()?;
    let changed = node::call(recipient, message, timeout, permit, outcome_unknown);
    match changed.await {
        Ok(_) => Ok(Reply::ok()),
        Err(error) => Err(Problem::from_node(error, request)),
    }
}

async fn read_member_name(body: &mut RequestBody, state: &State) -> Result<String, Problem> {
    let body: api::MemberName = read_json(body, state, r#"{"ID":"node2"}"#).await?;
    check_name("ID", &body.id)?;
    trace::record_subject(&body.id);
    Ok(body.id)
}

/// Reads a body and parses it as JSON regardless of its media type, because `curl -d` labels everything as a form.
pub(crate) async fn read_json<T: DeserializeOwned>(
    body: &mut RequestBody,
    state: &State,
    example: &str,
) -> Result<T, Problem> {
    parse_json(&read_body(body, state).await?, example)
}

/// Reads a short body, and then authorizes the caller again, since the access rules may have changed while the body was
/// arriving.
pub(crate) async fn read_body(body: &mut RequestBody, state: &State) -> Result<Bytes, Problem> {
    let mut hold = state.admission.hold();
    let bytes = body
        .read(SizeLimit::fixed(MAX_BODY_BYTES), state.options.timeouts.request, &mut hold)
        .await?;
    // Only `Join` is rechecked: it is the weakest permission that any endpoint which calls this function requires.
    access_control::reauthorize(state, access_control::RequiredPermission::Join)
        .map_err(Problem::without_request)?;
    Ok(bytes)
}

pub(crate) fn parse_json<T: DeserializeOwned>(bytes: &[u8], example: &str) -> Result<T, Problem> {
    serde_json::from_slice(text::strip_bom(bytes))
        .map_err(|error| bad_body(format!("{error}; expected JSON such as {example}")))
}

fn bad_body(detail: String) -> Problem {
    Problem::new(Code::BadBody, detail)
}

fn check_name(field: &str, name: &str) -> Result<(), Problem> {
    let is_valid = (1..=MAX_NAME_BYTES).contains(&name.len())
        && !name.chars().any(|c| c.is_control() || c.is_whitespace());
    if is_valid {
        return Ok(());
    }
    Err(bad_body(format!(
        "{field} must be 1 to {MAX_NAME_BYTES} bytes long and contain no whitespace"
    )))
}

/// Checks for `host:port`, where the host may be a name, an IPv4 or a bracketed IPv6 address.
pub(crate) fn check_address(field: &str, address: &str) -> Result<(), Problem> {
    let parts = address.rsplit_once(':').map(|(host, port)| (host, port.parse::<u16>()));
    match parts {
        Some((host, Ok(1..))) if !host.contains('/') && check_name(field, host).is_ok() => Ok(()),
        _ => Err(bad_body(format!("{field} must be host:port, got {address:?}"))),
    }
}

/// Returns the `host:port` of a node, given in that form or as a URL.
pub(crate) fn parse_address(field: &str, url: &str) -> Result<String, Problem> {
    let address = url.trim_prefix("http://").trim_end_matches('/');
    check_address(field, address)?;
    Ok(address.to_owned())
}

/// Adds `http://` to an address without a scheme, since members are stored with one.
fn with_scheme(address: String) -> String {
    match address.is_empty() || address.contains("://") {
        true => address,
        false => format!("http://{address}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_must_be_host_and_port() {
        for good in ["127.0.0.1:7001", "node-1.cluster.local:7001", "[::1]:65535"] {
            assert!(check_address("RaftAddr", good).is_ok(), "{good}");
        }
        for bad in ["", "host", ":7001", "host:", "host:0", "host:65536", "http://host:1", "a b:1"]
        {
            assert!(check_address("RaftAddr", bad).is_err(), "{bad}");
        }
    }
}
