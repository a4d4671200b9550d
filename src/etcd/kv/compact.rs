//! `Compact`: discards the history before a revision.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tonic::Status;

use crate::etcd::error::{EtcdError, from_rejected_write};
use crate::etcd::proto::{CompactionRequest, CompactionResponse};
use crate::etcd::rpc::call::Call;
use crate::types::{Operation, Outcome, Revision};

/// The interval at which a request with `physical` set checks whether the history has been removed. The removal takes
/// about a second.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) async fn compact(
    request: CompactionRequest,
    call: Arc<Call>,
) -> Result<CompactionResponse, Status> {
    let oldest = u64::try_from(request.revision).map_err(|_| EtcdError::Compacted)?;
    let revision = match call.write(Operation::Compact { revision: oldest }).await? {
        Outcome::Compacted { revision } => revision,
        outcome => return Err(from_rejected_write(outcome)),
    };
    // The compaction is committed, so from here on the call can only time out, which clients read as an unknown
    // outcome.
    while request.physical && !is_removed(oldest, &call).await {
        sleep(POLL_INTERVAL).await;
    }
    Ok(CompactionResponse { header: call.header(revision) })
}

/// Returns whether this member has removed the history before `oldest` from its store.
async fn is_removed(oldest: Revision, call: &Call) -> bool {
    let read = call.read_local().await;
    read.is_ok_and(|(state, _)| state.view.oldest_revision() >= oldest)
        && !call.state().has_leftover
}
