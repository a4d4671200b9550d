//! `RangeStream`: a range whose response is streamed in chunks, so that neither side needs memory for all of it.
//!
//! All chunks come from one root, which stays pinned until the last is sent. The store cannot reuse the root's
//! pages meanwhile, so a client that stops reading is timed out. Clients merge the chunks into the response that
//! `Range` would give: each chunk has keys, and the last also has the header, `count` and `more`.

use std::sync::Arc;

use futures_util::StreamExt;
use prost::Message;
use tokio::sync::mpsc::Permit;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::page_counts::StateId;
use super::scan::{self, RangeQuery};
use crate::etcd::concurrency::queue::stored_key;
use crate::etcd::error::{
    client_stalled, from_history_error, from_node_error, from_stream_refusal,
};
use crate::etcd::proto::{KeyValue, RangeRequest, RangeResponse, RangeStreamResponse};
use crate::etcd::rpc::call::Call;
use crate::etcd::rpc::stream::{RequestStream, ResponseSender};
use crate::frontend::{access_control, trace};
use crate::memory;
use conure_node::actors::messages::{ReadView, View};

/// The lowest read rate of a client: it gets one more stall timeout for each such number of bytes in a chunk.
const MIN_BYTES_PER_STALL_TIMEOUT: usize = 1024 * 1024;

pub(crate) async fn range_stream(
    mut requests: RequestStream<RangeRequest>,
    responses: ResponseSender<RangeStreamResponse>,
    call: Arc<Call>,
) -> Result<(), Status> {
    let Some(request) = requests.next().await.transpose()? else { return Ok(()) };
    trace::record_key(&request.key);
    let query = RangeQuery::from_request(&request)?;
    if !query.is_unfiltered_ascending() {
        // etcd accepts a sort target that has no sort order.
        if request.sort_order == 0 && !query.is_filtered() {
            return send_sorted(request, &responses, &call).await;
        }
        let message = "RangeStream supports only ascending key order without filters; use Range to sort or filter";
        return Err(Status::unimplemented(format!("etcdserver: {message}")));
    }
    let revoked = access_control::revocation(call.frontend(), query.range.clone());
    tokio::select! {
        result = send_chunks(&request, query, &responses, &call) => result,
        error = revoked => Err(from_node_error(error)),
    }
}

/// Sends a sorted result, which is one chunk unless it is large.
async fn send_sorted(
    request: RangeRequest,
    responses: &ResponseSender<RangeStreamResponse>,
    call: &Arc<Call>,
) -> Result<(), Status> {
    let (mut last, mut sent_bytes) = (super::range(request, call.clone()).await?, 0);
    if let Some(listing) = call.take_listings().pop() {
        last.kvs.clear();
        let mut reader = listing.reader(call);
        while let Some(slot) = reserve_slot(responses, sent_bytes, call).await? {
            let chunk =
                RangeResponse { kvs: reader.next_batch().await?, ..RangeResponse::default() };
            if chunk.kvs.is_empty() {
                break;
            }
            sent_bytes = chunk.encoded_len();
            slot.send(Ok(RangeStreamResponse { range_response: Some(chunk) }));
        }
    }
    let _ = responses.send(Ok(RangeStreamResponse { range_response: Some(last) })).await;
    Ok(())
}

async fn send_chunks(
    request: &RangeRequest,
    mut query: RangeQuery,
    responses: &ResponseSender<RangeStreamResponse>,
    call: &Call,
) -> Result<(), Status> {
    // Release the read permit: from here on, the call mostly waits for the client.
    let (ReadView { view: newest, life: generation, .. }, _) =
        call.read(request.serializable).await?;
    let revision = newest.revision();
    let view = match u64::try_from(request.revision) {
        Ok(requested @ 1..) => newest.at(requested).map_err(from_history_error)?,
        _ => newest,
    };
    let (page_counts, state) =
        (&call.etcd.page_counts, StateId { generation, revision: view.revision() });
    if query.is_page() {
        query.count = page_counts.count(state, &query.range);
    }
    if query.count_only {
        query.limit = 0;
    }
    let (mut count, mut sent_bytes) = (0, 0);
    while let Some(slot) = reserve_slot(responses, sent_bytes, call).await? {
        let (kvs, has_more) = next_chunk(&view, &mut query, call).await?;
        count += kvs.len() as u64;
        let mut chunk = RangeResponse { kvs, ..RangeResponse::default() };
        if !has_more {
            let remaining = match (query.limit, query.count) {
                (0, Some(total)) => total - count,
                (0, None) => scan::count(&view, query.range.clone(), call).await?,
                _ => 0,
            };
            page_counts.insert(state, &query.range, remaining);
            chunk.header = call.header(revision);
            chunk.more = remaining > 0 && !query.count_only;
            chunk.count = (count + remaining) as i64;
        }
        sent_bytes = chunk.encoded_len();
        slot.send(Ok(RangeStreamResponse { range_response: Some(chunk) }));
        if !has_more {
            break;
        }
    }
    Ok(())
}

/// Waits for a slot in the response queue, with a timeout that grows with `sent_bytes`, the size of the previous chunk.
/// Returns `None` if the client has disconnected.
async fn reserve_slot<'a>(
    responses: &'a ResponseSender<RangeStreamResponse>,
    sent_bytes: usize,
    call: &Call,
) -> Result<Option<Permit<'a, Result<RangeStreamResponse, Status>>>, Status> {
    call.check_deadline()?;
    let stall_timeout = call.frontend().options.stall_timeout;
    let max_wait = stall_timeout * (1 + sent_bytes / MIN_BYTES_PER_STALL_TIMEOUT) as u32;
    let reserving = async {
        let slot = responses.reserve().await.ok()?;
        tokio::select! {
            biased;
            () = call.large_message.until_sent() => Some(slot),
            () = responses.closed() => None,
        }
    };
    match timeout(max_wait.min(call.time_left()), reserving).await {
        Ok(slot) => Ok(slot),
        Err(_) => Err(client_stalled()),
    }
}

/// Reads the next chunk, which keeps its memory charged until it is encoded, and advances `query`. Also returns whether another
/// chunk may follow.
async fn next_chunk(
    view: &Arc<dyn View>,
    query: &mut RangeQuery,
    call: &Call,
) -> Result<(Vec<KeyValue>, bool), Status> {
    let mut hold = call.frontend().admission.hold();
    let (mut kvs, has_more) = loop {
        let (kvs, has_more) = read_chunk(view, query, call).await?;
        let len_bytes = kvs.iter().map(Message::encoded_len).sum();
        if hold.try_grow(len_bytes) {
            break (kvs, has_more);
        }
        drop(kvs);
        let deadline = Instant::now() + call.time_left();
        hold.wait_for(len_bytes, deadline).await.map_err(from_stream_refusal)?;
    };
    query.limit -= kvs.len();
    if let Some(last) = kvs.last_mut() {
        query.range.advance_past(&stored_key(last), false);
        last.key = memory::keeping(std::mem::take(&mut last.key), hold);
    }
    Ok((kvs, has_more && query.limit > 0))
}

/// Reads one batch of a scan. Also returns whether the range may have more keys.
async fn read_chunk(
    view: &Arc<dyn View>,
    query: &RangeQuery,
    call: &Call,
) -> Result<(Vec<KeyValue>, bool), Status> {
    let (reads, mut kvs) = (&call.frontend().reads, Vec::new());
    let mut entries = reads.scan(view, &query.range, false, !query.with_values, query.limit);
    while kvs.len() < query.limit && (kvs.is_empty() || !entries.is_between_batches()) {
        let Some(entry) = entries.next().await else { return Ok((kvs, false)) };
        let (key, record) = entry.map_err(from_node_error)?;
        kvs.push(KeyValue::of(key.into_bytes(), record));
    }
    Ok((kvs, true))
}
