//! Encoding of responses, within the node's response budget.
//!
//! Memory is reserved before a response is encoded and released when its last byte has been written. If the budget is
//! exhausted, the response waits instead of being refused, because the write that it reports may already be applied.

use std::sync::Arc;

use bytes::{BufMut, Bytes};
use futures_util::stream::Fuse;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use http::Response;
use http::header::{CONTENT_TYPE, HeaderMap, HeaderName, HeaderValue};
use prost::Message;
use tokio::task::spawn_blocking;
use tonic::Status;
use tonic::body::Body;

use super::decode::{PREFIX_BYTES, base64_len};
use super::json::Json;
use crate::etcd::error::EtcdError;
use crate::etcd::rpc::call::Call;
use crate::etcd::rpc::stream::ResponseStream;
use crate::etcd::transport::body::Slices;
use crate::frontend::admission::{MAX_UNMONITORED_BYTES, UNCOUNTED_BYTES, Unsent};
use crate::frontend::responses::Reservation;
use crate::frontend::{Frontend, trace};

/// Larger responses are encoded on another thread, so that the worker keeps serving its other connections.
const MAX_INLINE_BYTES: usize = 8 * 1024 * 1024;

/// Spare capacity for the field names of a JSON response.
const JSON_NAMES_BYTES: usize = 512;

/// The wire format of a response message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc,
    Json,
    /// One line of a JSON stream.
    JsonLine,
}

impl Format {
    /// Appends `message`, whose protobuf encoding has `len_bytes`.
    fn write(self, message: &(impl Message + Json), len_bytes: usize, out: &mut Vec<u8>) {
        match self {
            Format::Grpc => {
                out.reserve(PREFIX_BYTES + len_bytes);
                out.put_u8(0);
                out.put_u32(len_bytes as u32);
                message.encode_raw(out);
            }
            Format::Json => message.write("", out),
            Format::JsonLine => {
                out.extend_from_slice(br#"{"result":"#);
                message.write("", out);
                out.extend_from_slice(b"}\n");
            }
        }
    }

    fn allocate_buffer(self, len_bytes: usize) -> Vec<u8> {
        Vec::with_capacity(match self {
            Format::Grpc => PREFIX_BYTES + len_bytes,
            Format::Json | Format::JsonLine => base64_len(len_bytes) + JSON_NAMES_BYTES,
        })
    }
}

/// Encodes the response of a unary call.
///
/// # Errors
///
/// Fails if the response exceeds the largest that this node sends.
pub(crate) async fn message<A>(message: A, format: Format, call: &Call) -> Result<Slices, Status>
where
    A: Message + Json + 'static,
{
    let len_bytes = message.encoded_len();
    trace::record_bytes(len_bytes);
    if len_bytes > UNCOUNTED_BYTES {
        return Box::pin(encode_large(message, len_bytes, format, false, call)).await;
    }
    let mut out = format.allocate_buffer(len_bytes);
    format.write(&message, len_bytes, &mut out);
    Ok(Slices::new(out.into()))
}

/// Encodes the responses of a streaming call. The returned stream ends after the first error.
pub(crate) fn messages<A>(
    responses: ResponseStream<A>,
    format: Format,
    call: Arc<Call>,
) -> impl Stream<Item = Result<Bytes, Status>> + Send + 'static
where
    A: Message + Json + 'static,
{
    let (responses, slices) = (responses.fuse(), Slices::default());
    let encoder = StreamEncoder { responses, deferred: None, slices, format, call };
    stream::unfold(Some(encoder), |encoder| async move {
        let mut encoder = encoder?;
        let next = encoder.next().await?;
        let encoder = next.is_ok().then_some(encoder);
        Some((next, encoder))
    })
}

/// Creates a gRPC response. `body` must end with [`trailers`].
pub(crate) fn grpc_response(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

/// Creates the trailers that report success, or `error`.
pub(crate) fn trailers(error: Option<&Status>) -> HeaderMap {
    const OK: (HeaderName, HeaderValue) =
        (HeaderName::from_static("grpc-status"), HeaderValue::from_static("0"));
    let Some(error) = error else { return HeaderMap::from_iter([OK]) };
    let mut trailers = HeaderMap::new();
    // The error is ignored: only the status message can fail to encode, and the status code is added before it.
    let _ = error.add_header(&mut trailers);
    trailers
}

async fn encode_large<A: Message + Json + 'static>(
    message: A,
    len_bytes: usize,
    format: Format,
    is_streamed: bool,
    call: &Call,
) -> Result<Slices, Status> {
    // The size counted during a range scan includes an allowance per key, which JSON needs for its field names.
    let expected_bytes =
        if format == Format::Json { len_bytes.max(call.finished_bytes()) } else { len_bytes };
    let reservation = call.reserve_for_encoding(expected_bytes).await?;
    let encode = move || {
        let mut out = format.allocate_buffer(expected_bytes);
        format.write(&message, len_bytes, &mut out);
        drop(message);
        (out, reservation)
    };
    let (out, mut reservation) = if len_bytes <= MAX_INLINE_BYTES {
        encode()
    } else {
        spawn_blocking(encode).await.map_err(|_| EtcdError::Stopped)?
    };
    reservation.shrink(out.len());
    // The client of a stream, such as a watch, is allowed to stop reading indefinitely. The exception is when this
    // response holds memory that large responses may be waiting for: then a stalled client is disconnected.
    let may_stall = is_streamed && !reservation.is_large();
    let slices = slices_of(out, reservation, call);
    if may_stall {
        return Ok(slices);
    }
    Ok(slices.disconnect_on_stall(call.frontend().options.stall_timeout, call.client.clone()))
}

/// Ties a response to its memory. If it is dropped because its client is too slow, so is the connection, which would keep a slice.
fn slices_of(mut response: Vec<u8>, reservation: Reservation, call: &Call) -> Slices {
    if response.len() <= MAX_UNMONITORED_BYTES {
        return Slices::new(reservation.attach(response));
    }
    response.shrink_to_fit();
    let (Frontend { admission, metrics, .. }, client) = (call.frontend(), call.client.clone());
    let (slow, metrics) = (admission.clients.slow.clone(), metrics.clone());
    let disconnect = move || client.disconnect.notify_one();
    Slices::large(Unsent::new([response.into()], reservation, slow, metrics, disconnect))
}

struct StreamEncoder<A> {
    responses: Fuse<ResponseStream<A>>,
    /// A response that was received but did not fit into the previous batch.
    deferred: Option<Result<A, Status>>,
    slices: Slices,
    format: Format,
    call: Arc<Call>,
}

impl<A: Message + Json + 'static> StreamEncoder<A> {
    async fn next(&mut self) -> Option<Result<Bytes, Status>> {
        if let Some(slice) = self.slices.next() {
            return Some(slice);
        }
        self.call.large_message.set_being_sent(false);
        let response = match self.deferred.take() {
            Some(response) => response,
            None => self.responses.next().await?,
        };
        let message = match response {
            Ok(message) => message,
            Err(status) => return Some(Err(status)),
        };
        let len_bytes = message.encoded_len();
        if len_bytes <= UNCOUNTED_BYTES {
            return Some(Ok(self.batch(&message, len_bytes)));
        }
        self.call.large_message.set_being_sent(len_bytes > MAX_UNMONITORED_BYTES);
        match Box::pin(encode_large(message, len_bytes, self.format, true, &self.call)).await {
            Ok(slices) => self.slices = slices,
            Err(status) => return Some(Err(status)),
        }
        self.slices.next()
    }

    /// Encodes `first` together with the small responses that are ready after it.
    fn batch(&mut self, first: &A, len_bytes: usize) -> Bytes {
        let mut out = self.format.allocate_buffer(len_bytes);
        self.format.write(first, len_bytes, &mut out);
        let max_bytes = self.call.frontend().gateway.memory.buffer_bytes();
        while let Some(Some(response)) = self.responses.next().now_or_never() {
            let len_bytes = response.as_ref().map_or(0, Message::encoded_len);
            match response {
                Ok(message) if out.len() + len_bytes <= max_bytes => {
                    self.format.write(&message, len_bytes, &mut out);
                }
                other => {
                    self.deferred = Some(other);
                    break;
                }
            }
        }
        out.into()
    }
}
