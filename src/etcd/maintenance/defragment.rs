//! `Defragment`: runs the file compaction of the HTTP API's `POST /compact`, and responds when it has finished.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tonic::Status;

use crate::etcd::error;
use crate::etcd::proto::{DefragmentRequest, DefragmentResponse};
use crate::etcd::rpc::call::Call;
use crate::frontend::node::{self, outcome_unknown};
use crate::frontend::trace;
use conure_node::actors::messages::{Compact, RequestError};

/// The interval for checking whether the compaction has finished.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Compacts this node's file. The compaction continues if the client disconnects.
pub(crate) async fn defragment(
    _: DefragmentRequest,
    call: Arc<Call>,
) -> Result<DefragmentResponse, Status> {
    let frontend = call.frontend();
    let permit = frontend.admission.admin().map_err(error::from_refusal)?;
    let (recipient, compact) = (&frontend.gateway.compact, Compact { trace: trace::id() });
    let started =
        node::call(recipient, compact, frontend.options.timeouts.write, permit, outcome_unknown)
            .await;
    started.map(drop).map_err(error::from_node_error)?;
    while node::status(frontend).await.map_err(error::from_node_error)?.compacting {
        call.check_deadline()?;
        sleep(POLL_INTERVAL).await;
    }
    if let Some(cause) =
        frontend.gateway.diagnostics.storage().compression.as_ref().and_then(|it| it.failure())
    {
        let detail = format!("the compaction left some values as they were: {cause}");
        return Err(error::from_node_error(RequestError::Refused { detail }));
    }
    Ok(DefragmentResponse {})
}
