//! `POST /compact`: shrinks the database file of the node that receives the request.
//!
//! Each node compacts its own file, with no effect that other nodes can observe, so the request is not forwarded. The
//! response is sent once the compaction has started. `GET /status` on the same node reports when it has finished, and
//! the new file size.

use actix_web::HttpRequest;

use crate::actors::messages::{Compact, Compacting};
use crate::api::cluster as api;
use crate::http::error::{HandlerResult, Problem};
use crate::http::node::{self, outcome_unknown};
use crate::http::protocol::reply::Reply;
use crate::http::{State, trace};

pub async fn post(request: &HttpRequest, state: &State) -> HandlerResult {
    let permit = state.admission.admin()?;
    let timeout = state.options.timeouts.write;
    let response = node::call(
        &state.gateway.compact,
        Compact { trace: trace::id() },
        timeout,
        permit,
        // If the node does not respond, the outcome is reported as unknown.
        outcome_unknown,
    )
    .await;
    let (compacting, _) = response.map_err(|error| Problem::from_node(error, request))?;
    let Compacting { begun, file_bytes, live_bytes, free_bytes } = compacting;
    Ok(Reply::sorted_json(&api::Compacting {
        begun,
        node_id: state.options.node_name.clone(),
        db_bytes: file_bytes,
        db_bytes_live: live_bytes,
        db_bytes_free: free_bytes,
    })
    .accepted())
}
