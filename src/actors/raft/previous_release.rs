//! The receivers of the messages that only release 0.8 sends.
//!
//! That release chooses its messages by the level of its own store or checkpoint, which lags behind the cluster's while it catches up.

use super::batching::propose::RaftHandle;
use super::context::Context;
use super::replication::transfer;
use super::rpc::{Request, Response};
use super::serve::{log_snapshot_failure, request_timeout};
use super::tracker::ProposalTag;
use super::write::{self, Source};
use crate::actors::messages::internal::BeginReceive;
use crate::actors::messages::{ConnectionId, RequestError, Write};
use crate::actors::peer::handshake::PeerInfo;

/// Handles [`Request::Write`], [`Request::TrackedWrite`] and [`Request::SnapshotBegin`].
pub(super) async fn serve(
    context: &Context,
    sender: &PeerInfo,
    request: Request,
) -> Result<Response, RequestError> {
    let (operation, request_id, tag, timeout_ms, trace) = match request {
        Request::Write { operation, request_id, timeout_ms, trace } => {
            (operation, request_id, None, timeout_ms, trace)
        }
        Request::TrackedWrite { operation, id, term, timeout_ms, trace } => {
            (operation, None, Some(ProposalTag { id, term }), timeout_ms, trace)
        }
        _ => return begin_snapshot(context, sender).await,
    };
    let source = Source { connection: ConnectionId(sender.node_id), tag, ticket: None };
    let timeout = request_timeout(timeout_ms);
    let write = Write { operation, request_id, timeout, forward: false, trace };
    write::serve(context, source, write, &sender.name).await
}

/// Handles [`Response::CheckIn`], and returns its read index.
pub(super) fn accept_check_in(
    context: &Context,
    raft: &RaftHandle,
    response: Response,
) -> Option<u64> {
    let Response::CheckIn { index, full_members } = response else { return None };
    context.set_full_members(raft, full_members);
    Some(index)
}

async fn begin_snapshot(context: &Context, sender: &PeerInfo) -> Result<Response, RequestError> {
    // Refuse now if Raft is not running, rather than after the whole transfer.
    context.raft()?;
    let begun = context.storage.send(BeginReceive).await.map_err(|_| RequestError::closing())?;
    transfer::respond_to_begin(begun.map(|transfer| Response::SnapshotBegun { transfer }))
        .inspect_err(|error| log_snapshot_failure(sender, error))
}
