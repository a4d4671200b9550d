//! The membership endpoints of an eventually consistent store, `/members…`, and `/health`.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use actix_web::HttpRequest;
use actix_web::http::{Method, StatusCode};
use serde::de::IgnoredAny;
use serde::{Deserialize, Serialize};

use crate::codec::MAX_ENCODED_BYTES;
use crate::frontend::Frontend;
use crate::frontend::access_control::startup;
use crate::http::admin::cluster::{parse_address, parse_json, read_body, read_json};
use crate::http::admin::relay;
use crate::http::contract::parameters::{KVS_LEAVE, NODE};
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::node::{self, outcome_unknown};
use crate::http::protocol::body::{RequestBody, SizeLimit};
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::route::method_not_allowed;
use crate::http::{State, access_control, client_certificate};
use crate::{protections, text};
use conure_node::actors::messages::relay::NodeRequest;
use conure_node::actors::messages::replica::service::Restriction;
use conure_node::actors::messages::replica::{
    DeclareStandalone, Exchange, ForceLeave, GetDigest, GetReplicas, JoinReplica, Leave,
    ReplicaMember, Replicas,
};
use conure_node::actors::messages::{GetMembers, RequestError};

/// A member, in the JSON format of KVS, the Go store whose HTTP API this mode implements (docs/KVS.md).
#[derive(Debug, Serialize, Deserialize)]
struct Member {
    id: String,
    address: String,
    #[serde(default)]
    last_seen: u64,
    #[serde(default)]
    joined_timestamp: u64,
}

#[derive(Deserialize)]
struct LeaveRequest {
    id: Option<String>,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl LeaveRequest {
    /// Returns the name of the node that should leave, or `None` for this node. A body that has other fields but no
    /// `id` is an error, so that a misspelled `id` cannot make this node leave.
    fn name(self) -> Result<Option<String>, Problem> {
        match (self.id, self.others.into_keys().next()) {
            (None, Some(field)) => Err(Problem::new(
                Code::BadBody,
                format!(
                    r#"the body has the field {field:?} but no "id"; specify the node as in {LEAVE_EXAMPLE}, or send no body to remove this node"#
                ),
            )),
            (id, _) => Ok(id),
        }
    }
}

const LEAVE_EXAMPLE: &str = r#"{"id":"node2"}"#;

#[derive(Serialize)]
struct Health<'a> {
    status: &'a str,
    mode: &'a str,
    member_count: usize,
    node_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
}

#[derive(Serialize)]
struct Digest {
    keys: u64,
    digest: String,
    vector: String,
}

pub(crate) async fn handle(
    subpath: &str,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let allowed = if subpath == "leave" { KVS_LEAVE } else { &[] };
    let params = Params::parse(request.uri().query(), &[allowed])?;
    let is_get = [Method::GET, Method::HEAD].contains(request.method());
    match (subpath, is_get, request.method() == Method::POST) {
        ("", true, _) => list_members(replicas).await,
        ("digest", true, _) => digest(replicas, request, state).await,
        ("join", _, true) => {
            let member: Member =
                read_json(body, state, r#"{"id":"node2","address":"127.0.0.1:8082"}"#).await?;
            add(&member, true, replicas, request, state).await?;
            list_members(replicas).await
        }
        ("leave", _, true) => leave(&params, replicas, request, body, state).await,
        ("standalone", _, true) => declare_standalone(replicas, request, body, state).await,
        ("gossip", _, true) => {
            let gossiped: Vec<Member> =
                read_json(body, state, r#"[{"id":"node2","address":"127.0.0.1:8082"}]"#).await?;
            let known = members(replicas).await?;
            for member in
                gossiped.iter().filter(|member| !known.iter().any(|known| known.name == member.id))
            {
                // A node that does not respond, or belongs to another store, is skipped.
                let _ = add(member, false, replicas, request, state).await;
            }
            list_members(replicas).await
        }
        ("sync", _, true) => handle_sync(replicas, request, body, state).await,
        ("" | "digest", ..) => Err(method_not_allowed("GET, HEAD")),
        ("join" | "leave" | "standalone" | "gossip" | "sync", ..) => {
            Err(method_not_allowed("POST"))
        }
        _ => Err(Problem::new(
            Code::NotFound,
            "unknown path; valid paths are /members/, /members/join, /members/leave, /members/standalone, /members/gossip and /members/digest",
        )),
    }
}

fn shutting_down() -> Problem {
    Problem::new(Code::NotReady, "the node is shutting down")
}

async fn members(replicas: &Replicas) -> Result<Vec<ReplicaMember>, Problem> {
    let all = replicas.members.send(GetReplicas).await.map_err(|_| shutting_down())?;
    Ok(all.into_iter().filter(|member| !member.is_missing).collect())
}

async fn list_members(replicas: &Replicas) -> HandlerResult {
    let members = members(replicas).await?.into_iter().map(|member| Member {
        id: member.name,
        address: member.address,
        last_seen: member.last_seen_ms,
        joined_timestamp: member.joined_ms,
    });
    Ok(Reply::json(&members.collect::<Vec<_>>()))
}

pub(crate) fn mode_name(replicas: &Replicas, state: &Frontend) -> &'static str {
    match (replicas.local.is_syncing(), state.options.is_read_only) {
        (true, _) => "syncing",
        (false, true) => "read-only",
        (false, false) => "normal",
    }
}

/// `GET /health`. As in KVS, unknown parameters are ignored.
pub(crate) async fn get_health(request: &HttpRequest, state: &State) -> HandlerResult {
    let node = request.query_string().split('&').find(|pair| pair.starts_with("node="));
    relay::json(NodeRequest::Health, Params::parse(node, &[NODE])?, state).await
}

/// Returns the document of `GET /health`.
pub(crate) async fn health(replicas: &Replicas, state: &Frontend) -> Result<String, RequestError> {
    let mode = mode_name(replicas, state);
    let member_count = members(replicas).await.map_err(|_| RequestError::closing())?.len().max(1);
    let node_id = &state.options.node_name;
    let (status, cause) = match Restriction::of(replicas.local.state())
        .filter(|it| it.status != "ok")
    {
        Some(restriction) => (restriction.status, Some(restriction.cause)),
        None if replicas.local.is_behind.load(Ordering::Acquire) => (
            "behind",
            Some(
                "is missing writes of other members because its disk was full; it catches up once it has space",
            ),
        ),
        None => ("ok", None),
    };
    let reason = cause.map(|cause| format!("this node {cause}"));
    Ok(serde_json::to_string(&Health { status, mode, member_count, node_id, reason })
        .unwrap_or_default())
}

async fn add(
    member: &Member,
    merges_stores: bool,
    replicas: &Replicas,
    request: &HttpRequest,
    state: &State,
) -> Result<(), Problem> {
    let address = match member.address.strip_prefix("https://") {
        Some(address) => format!("https://{}", parse_address("address", address)?),
        None => parse_address("address", &member.address)?,
    };
    let (timeout, permit) = (state.options.join_timeout, state.admission.admin()?);
    let join = JoinReplica { name: member.id.clone(), address, merges_stores };
    let added = node::call(&replicas.join, join, timeout, permit, outcome_unknown).await;
    added.map(drop).map_err(|error| Problem::from_node(error, request))
}

async fn leave(
    params: &Params,
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    let bytes = read_body(body, state).await?;
    let name = match text::strip_bom(&bytes) {
        [] => None,
        bytes => parse_json::<Option<LeaveRequest>>(bytes, LEAVE_EXAMPLE)?
            .map_or(Ok(None), LeaveRequest::name)?,
    };
    check_not_in_cluster(name.as_ref().unwrap_or(&state.options.node_name), state).await?;
    let is_forced = params.flag("force")?;
    // The request to another member alone may take as long as a join.
    let (timeout, permit) = (2 * state.options.join_timeout, state.admission.admin()?);
    let leave = Leave { name };
    let result = if is_forced {
        node::call(&replicas.force_leave, ForceLeave(leave), timeout, permit, outcome_unknown).await
    } else {
        node::call(&replicas.leave, leave, timeout, permit, outcome_unknown).await
    };
    result.map(|_| Reply::no_content()).map_err(|error| Problem::from_node(error, request))
}

/// `POST /members/standalone`. The body names the node, so that a failover or a load balancer cannot select another one.
async fn declare_standalone(
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    #[derive(Deserialize)]
    struct Declaration {
        id: String,
    }
    let (Declaration { id }, name) =
        (read_json(body, state, LEAVE_EXAMPLE).await?, &state.options.node_name);
    if id != *name {
        let detail =
            format!("this node is {name}, not {id:?}; send the request to that node alone");
        return Err(Problem::new(Code::Refused, detail));
    }
    let (timeout, permit) = (state.options.join_timeout, state.admission.admin()?);
    let result =
        node::call(&replicas.standalone, DeclareStandalone, timeout, permit, outcome_unknown).await;
    result.map(|_| Reply::no_content()).map_err(|error| Problem::from_node(error, request))
}

/// Refuses the leave of a member of the Raft cluster, which would be added again at once.
async fn check_not_in_cluster(name: &str, state: &State) -> Result<(), Problem> {
    let Some(cluster) = state.cluster() else { return Ok(()) };
    let members = cluster.members.send(GetMembers).await.map_err(|_| shutting_down())?.members;
    if members.iter().any(|member| member.name == name) {
        let detail = format!(
            "this store has the members of its Raft cluster; remove {name} from that first"
        );
        return Err(Problem::new(Code::Refused, detail));
    }
    Ok(())
}

async fn digest(replicas: &Replicas, request: &HttpRequest, state: &State) -> HandlerResult {
    let (timeout, permit) = (state.options.join_timeout, state.admission.admin()?);
    let digest = node::call(&replicas.digest, GetDigest, timeout, permit, outcome_unknown).await;
    let (digest, _) = digest.map_err(|error| Problem::from_node(error, request))?;
    Ok(Reply::json(&Digest { keys: digest.keys, digest: digest.digest, vector: digest.vector }))
}

/// `POST /members/sync`: handles a replication message from another node.
async fn handle_sync(
    replicas: &Replicas,
    request: &HttpRequest,
    body: &mut RequestBody,
    state: &State,
) -> HandlerResult {
    // Only the users of a Raft cluster can be missing. An empty node must hear the call of its store at once.
    if !state.options.requires_secret() && state.cluster().is_some_and(|it| !it.has_access_rules())
    {
        let caught_up = startup::wait_for_backlog(state.options.barrier_timeout, state).await;
        caught_up.map_err(Problem::without_request)?;
    }
    // These messages are authenticated with the cluster secret. Without one, any client could forge them.
    let is_node =
        state.options.client_cert_auth && client_certificate(request).is_some_and(|it| it.is_node);
    if !state.options.requires_secret() && !is_node && !access_control::is_auth_disabled(state) {
        return Err(Problem::new(
            Code::Forbidden,
            "replication refused: authentication is enabled, but this node has no cluster secret; set the \
             same cluster_secret_file on all nodes",
        ));
    }
    let mut hold = state.admission.member_hold();
    let timeout = state.options.timeouts.request;
    let payload = body.read(SizeLimit::fixed(MAX_ENCODED_BYTES), timeout, &mut hold).await?;
    let from = request.peer_addr().map(|address| address.ip());
    let protections = request.headers().get(protections::HEADER);
    let protections = protections.and_then(|it| serde_json::from_slice(it.as_bytes()).ok());
    let message = Exchange { question: payload, from, protections };
    let no_response = |reason| RequestError::NotReady { reason };
    let response = node::call(&replicas.exchange, message, timeout, hold, no_response).await;
    let (response, hold) = response.map_err(|error| Problem::from_node(error, request))?;
    Ok(Reply::new(StatusCode::OK, "application/octet-stream", response).holding(hold))
}
