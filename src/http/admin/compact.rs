//! `POST /compact`: shrinks the database file of one node.
//!
//! Each node compacts its own file, with no effect that other nodes can observe, so the leader is not involved. The
//! response is sent once the compaction has started. `GET /status` on the same node reports when it has finished, and
//! the new file size.

use serde_json::{Value, json};

use super::relay;
use crate::api::cluster as api;
use crate::frontend::Frontend;
use crate::http::error::HandlerResult;
use crate::http::node::{self, outcome_unknown};
use crate::http::protocol::target::Params;
use crate::http::{State, trace};
use conure_node::actors::messages::relay::NodeRequest;
use conure_node::actors::messages::{Compact, Compacting, RequestError};

pub(crate) async fn post(params: Params, state: &State) -> HandlerResult {
    let _permit = state.admission.admin()?;
    Ok(relay::json(NodeRequest::Compact, params, state).await?.accepted())
}

/// Starts a compaction on this node, and returns the response document.
pub(crate) async fn start(state: &Frontend) -> Result<Value, RequestError> {
    let (message, timeout) = (Compact { trace: trace::id() }, state.options.timeouts.write);
    let (Compacting { begun, file_bytes, live_bytes, free_bytes }, ()) =
        node::call(&state.gateway.compact, message, timeout, (), outcome_unknown).await?;
    Ok(json!(api::Compacting {
        begun,
        node_id: state.options.node_name.clone(),
        db_bytes: file_bytes,
        db_bytes_live: live_bytes,
        db_bytes_free: free_bytes,
    }))
}
