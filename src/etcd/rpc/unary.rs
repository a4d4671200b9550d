//! Unary calls: one request message and one response message.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use hyper::body::{Frame, SizeHint};
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::call::Call;
use super::gateway;
use super::slots::{Queue, Slot};
use crate::etcd::encoding::decode::{Decoder, Framing, Reader};
use crate::etcd::encoding::encode::{self, Format};
use crate::etcd::encoding::json::Json;
use crate::etcd::encoding::outline::Outline;
use crate::etcd::encoding::piecewise;
use crate::etcd::maintenance::http_endpoints;
use crate::etcd::transport::body::{RequestBody, Slices};
use crate::frontend::trace;

/// The allowance in a message beyond the largest value, for keys, numbers and framing.
const MESSAGE_OVERHEAD_BYTES: usize = 512 * 1024;

/// Reads the request message, and responds with the result of `handler`.
pub(crate) fn unary<Q, A, F>(
    request: Request<RequestBody>,
    call: Arc<Call>,
    handler: fn(Q, Arc<Call>) -> F,
) -> BoxFuture<'static, Response<Body>>
where
    Q: Message + Json + Default + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    serve(request, call, Queue::Node, handler)
}

/// Like [`unary`], for a call that waits for other clients.
pub(crate) fn waiting<Q, A, F>(
    request: Request<RequestBody>,
    call: Arc<Call>,
    handler: fn(Q, Arc<Call>) -> F,
) -> BoxFuture<'static, Response<Body>>
where
    Q: Message + Json + Default + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    serve(request, call, Queue::OtherClients, handler)
}

fn serve<Q, A, F>(
    request: Request<RequestBody>,
    call: Arc<Call>,
    queue: Queue,
    handler: fn(Q, Arc<Call>) -> F,
) -> BoxFuture<'static, Response<Body>>
where
    Q: Message + Json + Default + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    // A future keeps space for its arguments until it completes, so `serve_grpc` gets only the body and not the whole
    // request.
    if gateway::is_gateway_request(&request) {
        return respond(serve_json(request, call, queue, handler));
    }
    respond(serve_grpc(Framing::grpc(request.headers()), request.into_body(), call, queue, handler))
}

fn respond(
    handling: impl Future<Output = Result<Response<Body>, Status>> + Send + 'static,
) -> BoxFuture<'static, Response<Body>> {
    Box::pin(handling.unwrap_or_else(Status::into_http))
}

fn reader(framing: Framing, body: RequestBody, call: &Call) -> Reader {
    let limit = call.frontend().options.limits.max_value_bytes + MESSAGE_OVERHEAD_BYTES;
    let decoder = Decoder::new(framing, limit, call.frontend().admission.hold());
    // A wait must end before the deadline, whose error would leave the outcome of a write open.
    Reader::new(body, decoder, call.deadline().saturating_duration_since(call.arrived) * 9 / 10)
}

async fn serve_grpc<Q, A, F>(
    framing: Framing,
    body: RequestBody,
    call: Arc<Call>,
    queue: Queue,
    handler: fn(Q, Arc<Call>) -> F,
) -> Result<Response<Body>, Status>
where
    Q: Message + Json + Default + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Status>>,
{
    let slot = call.etcd.slots.take(&call, queue)?;
    let (message, hold) = reader(framing, body, &call).read_unary(|| call.note_progress()).await?;
    call.keep_request_hold(hold);
    trace::record_bytes(Message::encoded_len(&message));
    let response = handler(message, call.clone()).await?;
    Ok(encode::grpc_response(body_of(response, Format::Grpc, slot, &call).await?))
}

async fn serve_json<Q, A, F>(
    request: Request<RequestBody>,
    call: Arc<Call>,
    queue: Queue,
    handler: fn(Q, Arc<Call>) -> F,
) -> Result<Response<Body>, Status>
where
    Q: Message + Json + Default + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Status>>,
{
    let slot = call.etcd.slots.take(&call, queue)?;
    gateway::check_method(&request)?;
    let mut reader = reader(Framing::JsonDocument, request.into_body(), &call);
    let (message, hold) =
        match trace::time_body_read(reader.read_unary(|| call.note_progress())).await {
            Ok(read) => read,
            Err(status) => {
                trace::time_body_read(reader.discard()).await;
                return Err(status);
            }
        };
    call.keep_request_hold(hold);
    trace::record_bytes(Message::encoded_len(&message));
    let response = handler(message, call.clone()).await?;
    let body = body_of(response, Format::Json, slot, &call).await?;
    Ok(http_endpoints::reply(StatusCode::OK, http_endpoints::JSON, body))
}

/// Encodes a response. It keeps the `slot` of its call until it is sent, or a client that reads none could queue any number.
async fn body_of<A>(
    response: A,
    format: Format,
    slot: Slot,
    call: &Arc<Call>,
) -> Result<Body, Status>
where
    A: Message + Json + 'static,
{
    let listings = call.take_listings();
    if !listings.is_empty() {
        let outline = Outline::of(response, listings, format);
        return Ok(piecewise::body(outline, format, slot, call.clone()));
    }
    if let Some(keys) = call.take_lease_keys() {
        let outline = Outline::with_lease_keys(&response, keys, format);
        return Ok(piecewise::body(outline, format, slot, call.clone()));
    }
    let slices = encode::message(response, format, call).await?;
    Ok(Body::new(UnaryBody { slices, has_trailers: format == Format::Grpc, _slot: slot }))
}

/// The body of a successful response.
struct UnaryBody {
    slices: Slices,
    /// Whether gRPC's trailers are still to be sent.
    has_trailers: bool,
    _slot: Slot,
}

impl hyper::body::Body for UnaryBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = self.slices.next().map(|slice| slice.map(Frame::data));
        let trailers = || Ok(Frame::trailers(encode::trailers(None)));
        Poll::Ready(frame.or_else(|| std::mem::take(&mut self.has_trailers).then(trailers)))
    }

    fn is_end_stream(&self) -> bool {
        self.slices.len_bytes() == 0 && !self.has_trailers
    }

    fn size_hint(&self) -> SizeHint {
        if self.has_trailers {
            SizeHint::default()
        } else {
            SizeHint::with_exact(self.slices.len_bytes() as u64)
        }
    }
}
