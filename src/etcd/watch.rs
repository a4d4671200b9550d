//! The `Watch` service: one bidirectional stream that multiplexes many watches.
//!
//! ```text
//!   client ── create, cancel, progress ──▶ Watches ──▶ responses, in batches
//!                                             ▲
//!   node ── feeds, one for each watch ────────┘
//! ```
//!
//! One task serves all watches of a stream. Each watch has a *feed*, the stream of event batches that the node delivers
//! to it. The task builds the next responses only when the connection has accepted the previous ones, so events that a
//! client does not read stay in the feeds, which are bounded. etcd clients do not expect a watch to be canceled for
//! being slow, so a feed that overflows is replaced by one that reads the missed events from history.
//!
//! [`watches`] handles requests and orders the responses, [`watcher`] is a single watch, and [`ready_set`] tracks which
//! watches are ready.

mod events;
mod ready_set;
mod watcher;
mod watches;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use futures_util::StreamExt;
use prost::Message;
use tokio::sync::mpsc::PermitIterator;
use tokio::time::timeout_at;
use tonic::Status;

use self::watches::{NO_ID, Watches, refusal_reason};
use super::proto::{WatchRequest, WatchResponse};
use super::rpc::call::Call;
use super::rpc::stream::{RequestStream, ResponseSender};
use crate::frontend::access_control::StreamAuth;

/// Serves the watches of one stream until the client disconnects.
pub(crate) async fn watch(
    mut requests: RequestStream<WatchRequest>,
    responses: ResponseSender<WatchResponse>,
    call: Arc<Call>,
) -> Result<(), Status> {
    let (auth, mut auth_changes) =
        (StreamAuth::capture(call.frontend()), StreamAuth::capture(call.frontend()));
    let max_batch_bytes = call.frontend().gateway.memory.small_batch_bytes();
    let mut watches = Watches::new(call.clone());
    let mut is_half_closed = false;
    loop {
        let Ok(slots) = responses.reserve_many(responses.max_capacity()).await else {
            return Ok(());
        };
        tokio::select! {
            biased;
            () = call.large_message.until_sent() => {}
            () = responses.closed() => return Ok(()),
        }
        let response = tokio::select! {
            request = requests.next(), if !is_half_closed && watches.accepts_requests() => {
                match request {
                    Some(request) => watches.handle(request?, &auth),
                    // The client may half-close the stream and keep receiving events.
                    None => is_half_closed = true,
                }
                continue;
            }
            response = poll_fn(|cx| watches.poll_next(&auth, cx)) => response,
            () = auth_changes.changed() => {
                watches.authorize(&auth);
                continue;
            }
        };
        if let Err(error) = send_batch(response, slots, max_batch_bytes, &mut watches, &auth).await
        {
            for progress in watches.final_progress(&auth) {
                let Ok(slot) = responses.reserve().await else { break };
                slot.send(Ok(progress));
            }
            return Err(error);
        }
    }
}

/// Serves the stream of a client that is not logged in. As in etcd, each of its watches is refused by a response, on which
/// the Java client logs in again. The stream ends after the timeout of a request.
pub(crate) async fn refuse_all(
    mut requests: RequestStream<WatchRequest>,
    responses: ResponseSender<WatchResponse>,
    call: Arc<Call>,
    refusal: Status,
) -> Result<(), Status> {
    let deadline = call.arrived + call.frontend().options.timeouts.request;
    while let Some(request) =
        timeout_at(deadline, requests.next()).await.map_err(|_| refusal.clone())?
    {
        let response = WatchResponse {
            header: call.current_header(),
            watch_id: NO_ID,
            created: true,
            canceled: true,
            cancel_reason: refusal_reason(&refusal),
            ..WatchResponse::default()
        };
        if request?.create_request.is_some() && responses.send(Ok(response)).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Queues `first` and the responses that are ready after it, until they reach `max_bytes`. They then share one write to the socket.
async fn send_batch(
    first: Result<WatchResponse, Status>,
    slots: PermitIterator<'_, Result<WatchResponse, Status>>,
    max_bytes: usize,
    watches: &mut Watches,
    auth: &StreamAuth,
) -> Result<(), Status> {
    let (mut first, mut bytes) = (Some(first), 0);
    for slot in slots {
        let polled = match first.take() {
            Some(first) => Poll::Ready(first),
            None => poll_fn(|cx| Poll::Ready(watches.poll_next(auth, cx))).await,
        };
        let Poll::Ready(response) = polled? else { break };
        bytes += response.encoded_len();
        slot.send(Ok(response));
        if bytes >= max_bytes {
            break;
        }
    }
    Ok(())
}
