//! Calls of one message and one reply, which most are: read and written in one piece each.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::{Body, Frame, Incoming};
use prost::Message;
use tokio::sync::SemaphorePermit;
use tonic::Status;

use super::body::Counted;
use super::call::Call;
use super::error::EtcdError;
use super::gateway;
use super::json::Json;

/// What a message has beside a value: its key, numbers, and the frame.
const MESSAGE_ROOM_BYTES: usize = 512 * 1024;

/// Before each message: whether it is compressed, and its length.
const PREFIX_BYTES: usize = 5;

const GRPC: (HeaderName, HeaderValue) =
    (CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
const OK: (HeaderName, HeaderValue) =
    (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));

/// Reads a message, and answers with what `answer` makes of it.
pub fn unary<Q, A, F>(
    request: Request<Incoming>,
    call: Arc<Call>,
    answer: fn(Q, Arc<Call>) -> F,
) -> BoxFuture<'static, Response<tonic::body::Body>>
where
    Q: Message + Json + Default + 'static,
    A: Message + Json + 'static,
    F: Future<Output = Result<A, Status>> + Send + 'static,
{
    // A future keeps room for its arguments to its end. So that of gRPC gets the body alone, and none of the room of JSON.
    match gateway::is_asked(&request) {
        true => respond(by_json(request, call, answer)),
        false => respond(by_grpc(request.into_body(), call, answer)),
    }
}

fn respond(
    answering: impl Future<Output = Result<Response<tonic::body::Body>, Status>> + Send + 'static,
) -> BoxFuture<'static, Response<tonic::body::Body>> {
    Box::pin(answering.unwrap_or_else(Status::into_http))
}

/// A place among the calls under way, and the longest message that is read.
fn admit(call: &Call) -> Result<(SemaphorePermit<'_>, usize), Status> {
    let place = call.etcd.places.try_acquire().map_err(|_| EtcdError::TooManyRequests)?;
    Ok((place, call.frontend().options.limits.max_value_bytes + MESSAGE_ROOM_BYTES))
}

async fn by_grpc<Q: Message + Default, A: Message, F: Future<Output = Result<A, Status>>>(
    body: Incoming,
    call: Arc<Call>,
    answer: fn(Q, Arc<Call>) -> F,
) -> Result<Response<tonic::body::Body>, Status> {
    let (_place, limit) = admit(&call)?;
    let message = read(Counted::new(body, call.frontend().admission.hold()), limit).await?;
    Ok(whole(&answer(message, call.clone()).await?))
}

async fn by_json<Q: Json + Default, A: Message + Json, F: Future<Output = Result<A, Status>>>(
    request: Request<Incoming>,
    call: Arc<Call>,
    answer: fn(Q, Arc<Call>) -> F,
) -> Result<Response<tonic::body::Body>, Status> {
    let (_place, limit) = admit(&call)?;
    let message = gateway::read(request, limit, &call).await?;
    gateway::whole(answer(message, call.clone()).await?, &call)
}

async fn read<Q: Message + Default>(mut body: Counted, limit: usize) -> Result<Q, Status> {
    let mut received = BytesMut::new();
    let mut whole_bytes = PREFIX_BYTES;
    while let Some(frame) = body.frame().await {
        // Trailers of a request mean nothing.
        let Ok(data) = frame?.into_data() else { continue };
        if received.is_empty() {
            received.reserve(PREFIX_BYTES.max(data.len()));
        }
        received.extend_from_slice(&data);
        if let Some(mut prefix) = received.get(..PREFIX_BYTES) {
            if prefix.get_u8() != 0 {
                return Err(Status::unimplemented("a compressed message cannot be read here"));
            }
            let len_bytes = prefix.get_u32() as usize;
            if len_bytes > limit {
                let why = format!("a message of {len_bytes} bytes, where at most {limit} are read");
                return Err(Status::out_of_range(why));
            }
            whole_bytes = PREFIX_BYTES + len_bytes;
            received.reserve(whole_bytes.saturating_sub(received.len()));
        }
        if received.len() > whole_bytes {
            return Err(Status::internal("more than one message in a call that has one"));
        }
    }
    if received.len() < whole_bytes {
        return Err(Status::internal("a call that ends before its message does"));
    }
    received.advance(PREFIX_BYTES);
    let message = Q::decode(received.freeze());
    message.map_err(|error| Status::internal(error.to_string()))
}

fn whole(message: &impl Message) -> Response<tonic::body::Body> {
    let len_bytes = message.encoded_len();
    let mut bytes = BytesMut::with_capacity(PREFIX_BYTES + len_bytes);
    bytes.put_u8(0);
    bytes.put_u32(len_bytes as u32);
    message.encode_raw(&mut bytes);
    let reply = Reply { message: Some(bytes.freeze()), is_over: false };
    let mut response = Response::new(tonic::body::Body::new(reply));
    *response.headers_mut() = HeaderMap::from_iter([GRPC]);
    response
}

/// A message, and that all went well.
struct Reply {
    message: Option<Bytes>,
    is_over: bool,
}

impl Body for Reply {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = match self.message.take() {
            Some(message) => Frame::data(message),
            None if self.is_over => return Poll::Ready(None),
            None => {
                self.is_over = true;
                Frame::trailers(HeaderMap::from_iter([OK]))
            }
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        self.is_over
    }
}
