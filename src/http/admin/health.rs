//! Liveness and readiness probes, and metrics.
//!
//! `/livez` and `/readyz` differ on purpose. A node without a quorum is alive, and restarting it would make things
//! worse. It is not ready, so clients should use another node.

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use serde_json::{Value, json};

use super::cluster::role_and_leader;
use super::relay;
use crate::api::cluster::Health;
use crate::frontend::Frontend;
use crate::http::contract::openapi;
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::{State, node};
use crate::metrics::Format;
use conure_node::actors::messages::RequestError;
use conure_node::actors::messages::diagnostics::Depth;
use conure_node::actors::messages::relay::NodeRequest;

/// `GET /livez`: contacts no actor, so it fails only if the HTTP workers do.
pub(crate) fn livez() -> Reply {
    Reply::ok()
}

/// `GET /readyz`: succeeds if a leader is known and this node has caught up. `?verbose` adds details.
pub(crate) async fn readyz(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    let verbose = params.flag("verbose")?;
    let status = node::status(state).await.map_err(|error| Problem::from_node(error, request))?;
    if !status.not_ready.is_empty() {
        let mut problem = Problem::new(Code::NotReady, status.not_ready.join("; "))
            .with("reasons", status.not_ready);
        // Members that have all moved find each other through this address.
        if status.leader.is_none()
            && let Some(address) = state.gateway.diagnostics.moved_to()
        {
            problem = problem.with("moved_to", address);
        }
        return Err(problem);
    }
    state.drain.note_probe();
    if !verbose {
        return Ok(Reply::ok());
    }
    let (role, leader) = role_and_leader(&status, state);
    Ok(Reply::json(&json!({
        "status": "ready",
        "role": role,
        "leader_id": leader.map_or(String::new(), |leader| leader.name),
        "term": status.term,
        "commit_index": status.commit_index,
        "applied_index": status.applied_index,
    })))
}

/// `GET /health`: reports the node's name, mode and member count, even if the node is not ready. In that case
/// `not_ready` lists the reasons.
pub(crate) async fn health(state: &Frontend) -> Result<Value, RequestError> {
    let status = node::status(state).await?;
    let mut health = json!(Health {
        status: "ok".to_owned(),
        mode: state.options.mode.clone(),
        member_count: status.member_count as u64,
        node_id: status.node_name,
    });
    if !status.not_ready.is_empty() {
        health["not_ready"] = json!(status.not_ready);
    }
    Ok(health)
}

/// `GET /cluster/health`: succeeds whatever the verdict is, so that no proxy replaces or retries the response.
pub(crate) async fn cluster(params: Params, state: &State) -> HandlerResult {
    let depth = if params.flag("restart")? { Depth::Restart } else { Depth::Current };
    Ok(Reply::json(&node::cluster_health_at(state, depth).await))
}

/// `GET /metrics`
pub(crate) async fn metrics(params: Params, request: &HttpRequest, state: &State) -> HandlerResult {
    let text = relay::execute(NodeRequest::Metrics, &params, state).await?;
    let accept = request.headers().get_all("accept").flat_map(|value| value.to_str());
    let format = Format::negotiate(accept, Format::OpenMetrics);
    Ok(Reply::new(StatusCode::OK, format.content_type(), format.convert(text)))
}

/// `GET /openapi.json`
pub(crate) fn openapi() -> Reply {
    Reply::new(StatusCode::OK, "application/json", openapi::DOCUMENT.clone())
}
