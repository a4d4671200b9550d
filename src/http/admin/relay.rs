//! The parameter `node`, which sends a request about one node to another member over the peer connection.
//!
//! The node that received the request authorizes and logs it. The other member renders the same document as for its own
//! clients.

use std::sync::{Arc, Weak};

use actix::{Actor, Context, Handler, ResponseFuture};

use super::{cluster, compact, health, log_level};
use crate::frontend::{Frontend, top};
use crate::http::error::{Code, HandlerResult, Problem};
use crate::http::protocol::reply::Reply;
use crate::http::protocol::target::Params;
use crate::http::{State, kvs, trace};
use conure_node::actors::messages::RequestError;
use conure_node::actors::messages::relay::{NodeRequest, RelayError};

/// Executes `request` on the node that `params` name, by default this one, and returns its document.
pub(crate) async fn execute(
    request: NodeRequest,
    params: &Params,
    state: &State,
) -> Result<String, Problem> {
    let Some(name) = params.bytes("node").filter(|name| *name != state.options.node_name) else {
        let document = execute_here(request, state).await;
        return document.map_err(Problem::without_request);
    };
    let name = String::from_utf8_lossy(&name);
    trace::record_subject(&name);
    let is_change = matches!(request, NodeRequest::Compact | NodeRequest::SetLogFilter(_));
    state.gateway.relay.send(&name, request).await.map_err(|error| match error {
        RelayError::Failed(error) => Problem::without_request(error),
        RelayError::Unreachable { reason, was_sent } => {
            let detail = format!("{} cannot query {name}: {reason}", state.options.node_name);
            let problem = Problem::new(Code::NodeUnreachable, detail);
            if was_sent && is_change { problem.outcome_unknown() } else { problem }
        }
    })
}

/// Responds with the JSON document of `request`.
pub(crate) async fn json(request: NodeRequest, params: Params, state: &State) -> HandlerResult {
    Ok(Reply::encoded_json(execute(request, &params, state).await?.into_bytes()))
}

/// Starts the actor that answers other members, in the current actix system.
pub(crate) fn start_handler(frontend: &Arc<Frontend>) {
    let actor = RelayActor { frontend: Arc::downgrade(frontend) };
    frontend.gateway.relay.set_handler(actor.start().recipient().into());
}

async fn execute_here(request: NodeRequest, state: &Frontend) -> Result<String, RequestError> {
    Ok(match request {
        NodeRequest::Status => cluster::status(state).await?.to_string(),
        NodeRequest::Stats => cluster::stats(state).await?.to_string(),
        NodeRequest::Health => match &state.gateway.replica {
            Some(replicas) => kvs::health(replicas, state).await?,
            None => health::health(state).await?.to_string(),
        },
        // Writing to a string cannot fail.
        NodeRequest::Metrics => {
            state.metrics.encode_with(Some(state.tenant_series())).unwrap_or_default()
        }
        NodeRequest::Compact => compact::start(state).await?.to_string(),
        NodeRequest::Top { by, duration } => {
            serde_json::json!(top::of_node(top::Query { by, duration }, state).await?).to_string()
        }
        NodeRequest::LogFilter => state.options.log.filter(),
        NodeRequest::SetLogFilter(filter) => log_level::set(&filter, state)?,
    })
}

/// Keeps the rendering of documents off the consensus thread. The reference is weak because the front end owns the node,
/// which owns this actor's address.
struct RelayActor {
    frontend: Weak<Frontend>,
}

impl Actor for RelayActor {
    type Context = Context<Self>;
}

impl Handler<NodeRequest> for RelayActor {
    type Result = ResponseFuture<Result<String, RequestError>>;

    fn handle(&mut self, request: NodeRequest, _: &mut Self::Context) -> Self::Result {
        let frontend = self.frontend.upgrade().ok_or_else(RequestError::closing);
        Box::pin(async move { execute_here(request, &*frontend?).await })
    }
}
