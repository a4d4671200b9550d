//! The messages of streaming calls, as `top` counts them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};
use prost::Message;

use super::{RequestStream, ResponseStream};
use crate::etcd::encoding::json::Json;
use crate::etcd::proto::SnapshotResponse;
use crate::etcd::proto::{
    HealthCheckResponse, LeaderResponse, LeaseKeepAliveResponse, RangeStreamResponse, WatchResponse,
};
use crate::etcd::rpc::call::Call;
use crate::frontend::top::{self, StreamKind};
use crate::frontend::trace;

/// A message of a response stream.
pub(crate) trait StreamResponse: Message + Json + Default + 'static {
    const KIND: StreamKind = StreamKind::Subscription;

    /// Returns the key for which the message counts, if the request does not name it.
    fn key(&self) -> Option<&Bytes> {
        None
    }
}

impl StreamResponse for RangeStreamResponse {
    const KIND: StreamKind = StreamKind::Transfer;
}

impl StreamResponse for SnapshotResponse {
    const KIND: StreamKind = StreamKind::Transfer;
}

impl StreamResponse for WatchResponse {
    fn key(&self) -> Option<&Bytes> {
        Some(&self.events.first()?.kv.as_ref()?.key)
    }
}

impl StreamResponse for LeaderResponse {
    fn key(&self) -> Option<&Bytes> {
        Some(&self.kv.as_ref()?.key)
    }
}

impl StreamResponse for LeaseKeepAliveResponse {}

impl StreamResponse for HealthCheckResponse {}

/// Passes the requests to `serve`, and counts the messages of both directions.
pub(super) fn counted<Q: Message + 'static, A: StreamResponse>(
    requests: RequestStream<Q>,
    call: &Call,
    serve: impl FnOnce(RequestStream<Q>) -> ResponseStream<A>,
) -> ResponseStream<A> {
    let load = Arc::new(top::count_stream(trace::current(), A::KIND, call.frontend()));
    let (request_load, mut is_first) = (load.clone(), true);
    let requests = requests.inspect_ok(move |request| {
        // The first message is the call itself, which has been counted.
        if !std::mem::take(&mut is_first) && request_load.is_counted() {
            request_load.add_request(request.encoded_len());
        }
    });
    let responses = serve(requests.boxed()).inspect_ok(move |response| {
        if load.is_counted() {
            load.add_response(response.encoded_len(), response.key());
        }
    });
    responses.boxed()
}
