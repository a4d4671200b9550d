//! A minimal gRPC client for the etcd API of simulated nodes.
//!
//! It speaks real HTTP/2 over an in-memory pipe, so a call passes through the node's transport, authentication and
//! handlers. Each call has its own connection: `h2` expires reset streams by the system clock, which must not affect a
//! later call.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::client::ResponseFuture;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, Request};
use prost::Message;
use tokio::task::JoinHandle;
use tokio::time::sleep;

use super::world::World;

/// The time that a node gets for a unary call. The client waits twice as long, because the node may be paused.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// The time in which a renewal must end. Its stream ignores the call's timeout, and begins new attempts for one write timeout and
/// four election timeouts.
const RENEWAL_LIMIT: Duration = Duration::from_secs(9);

/// The initial flow-control window of HTTP/2.
pub const DEFAULT_WINDOW_BYTES: u32 = 65_535;

/// A compression flag and a length precede each message.
const PREFIX_BYTES: usize = 5;

/// The gRPC status codes that the workload distinguishes.
pub mod code {
    pub const UNKNOWN: u8 = 2;
    pub const INVALID_ARGUMENT: u8 = 3;
    pub const NOT_FOUND: u8 = 5;
    pub const PERMISSION_DENIED: u8 = 7;
    pub const RESOURCE_EXHAUSTED: u8 = 8;
    pub const FAILED_PRECONDITION: u8 = 9;
    pub const OUT_OF_RANGE: u8 = 11;
    pub const INTERNAL: u8 = 13;
    pub const UNAVAILABLE: u8 = 14;
    pub const DATA_LOSS: u8 = 15;
    pub const UNAUTHENTICATED: u8 = 16;
}

/// The error of a call. A broken connection is `UNAVAILABLE`, as in other gRPC clients.
#[derive(Debug, Clone, thiserror::Error)]
#[error("code {code}: {message}")]
pub struct Status {
    pub code: u8,
    pub message: String,
}

impl Status {
    /// Returns whether the error promises that a write was not applied.
    pub fn is_refusal(&self) -> bool {
        match self.code {
            code::UNAVAILABLE => self.message.ends_with("no leader"),
            code::UNKNOWN | code::INTERNAL | code::DATA_LOSS => false,
            _ => true,
        }
    }

    fn unavailable(cause: impl ToString) -> Status {
        Status { code: code::UNAVAILABLE, message: cause.to_string() }
    }

    fn internal(cause: impl ToString) -> Status {
        Status { code: code::INTERNAL, message: cause.to_string() }
    }

    /// Reads the status from trailers, or from the headers of a response without a body.
    fn from_headers(headers: &HeaderMap) -> Option<Result<(), Status>> {
        let text = |name| headers.get(name)?.to_str().ok();
        let code = text("grpc-status")?.parse().ok()?;
        let message = text("grpc-message").unwrap_or_default().replace("%20", " ");
        Some(if code == 0 { Ok(()) } else { Err(Status { code, message }) })
    }
}

/// The sender of a call.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The value of the `authorization` header.
    pub authorization: String,
    /// The last byte of the address that the node sees. Nodes limit wrong passwords per address.
    pub host: u8,
}

/// A call in progress. Dropping it closes its connection.
pub struct Call {
    requests: SendStream<Bytes>,
    response: Response,
    buffer: BytesMut,
    connection: JoinHandle<Result<(), h2::Error>>,
}

enum Response {
    Pending(ResponseFuture),
    Body(RecvStream),
}

/// Makes a unary call. Sends the headers at once, and the message after `delay`.
pub async fn unary<A: Message + Default>(
    world: &World,
    node: &str,
    caller: &Caller,
    path: &str,
    request: &impl Message,
    delay: Duration,
) -> Result<A, Status> {
    let exchange = async {
        let mut call = Call::open(world, node, caller, path, DEFAULT_WINDOW_BYTES).await?;
        sleep(delay).await;
        call.send(request, true);
        let response = call.receive().await?;
        match (response, call.receive::<A>().await?) {
            (Some(response), None) => Ok(response),
            _ => Err(Status::internal("a unary call did not return exactly one message")),
        }
    };
    let limit = if path.ends_with("/LeaseKeepAlive") { RENEWAL_LIMIT } else { 2 * CALL_TIMEOUT };
    let result = world.within_deadline(node, path, limit, exchange).await;
    result.ok_or_else(|| Status::unavailable("no response"))?
}

impl Call {
    /// Connects and sends the request headers. `window_bytes` is the flow-control window: how much the node may send
    /// before the client reads.
    pub async fn open(
        world: &World,
        node: &str,
        caller: &Caller,
        path: &str,
        window_bytes: u32,
    ) -> Result<Call, Status> {
        let from = SocketAddr::from((Ipv4Addr::new(192, 0, 2, caller.host), 1));
        let pipe = world.connect_etcd(node, from);
        let pipe = pipe.ok_or_else(|| Status::unavailable("the node is down"))?;
        let handshake =
            h2::client::Builder::new().initial_window_size(window_bytes).handshake(pipe);
        let (mut sender, connection) = handshake.await.map_err(Status::unavailable)?;
        let request = Request::post(format!("http://{node}{path}"))
            .header("content-type", "application/grpc")
            .header("grpc-timeout", format!("{}m", CALL_TIMEOUT.as_millis()))
            .header("authorization", &caller.authorization)
            .body(())
            .expect("the headers are valid");
        let (response, requests) = sender.send_request(request, false).map_err(Status::internal)?;
        let (response, connection) = (Response::Pending(response), tokio::spawn(connection));
        Ok(Call { requests, response, buffer: BytesMut::new(), connection })
    }

    /// Queues a message. If the call has failed, [`Call::receive`] reports why.
    pub fn send(&mut self, message: &impl Message, is_last: bool) {
        let mut bytes = BytesMut::new();
        bytes.put_u8(0);
        bytes.put_u32(message.encoded_len() as u32);
        message.encode(&mut bytes).expect("a BytesMut grows as needed, so encoding cannot fail");
        let _ = self.requests.send_data(bytes.freeze(), is_last);
    }

    /// Returns the next message, or `None` when the call has ended successfully. Cancel safe.
    pub async fn receive<A: Message + Default>(&mut self) -> Result<Option<A>, Status> {
        loop {
            if let Some(message) = self.take_message() {
                return A::decode(message).map(Some).map_err(Status::internal);
            }
            match &mut self.response {
                Response::Pending(response) => {
                    let response = response.await.map_err(Status::unavailable)?;
                    if let Some(status) = Status::from_headers(response.headers()) {
                        return status.map(|()| None);
                    }
                    self.response = Response::Body(response.into_body());
                }
                Response::Body(body) => {
                    let Some(data) = body.data().await else {
                        let trailers = body.trailers().await.map_err(Status::unavailable)?;
                        let status = trailers.as_ref().and_then(Status::from_headers);
                        let status = status.ok_or_else(|| Status::internal("no gRPC status"))?;
                        return status.map(|()| None);
                    };
                    let data = data.map_err(Status::unavailable)?;
                    let _ = body.flow_control().release_capacity(data.len());
                    self.buffer.extend_from_slice(&data);
                }
            }
        }
    }

    fn take_message(&mut self) -> Option<Bytes> {
        let len_bytes = self.buffer.get(1..PREFIX_BYTES)?.get_u32() as usize;
        if self.buffer.len() < PREFIX_BYTES + len_bytes {
            return None;
        }
        self.buffer.advance(PREFIX_BYTES);
        Some(self.buffer.split_to(len_bytes).freeze())
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        self.connection.abort();
    }
}
