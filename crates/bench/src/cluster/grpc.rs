//! A low-overhead client for the etcd API: gRPC over the `h2` crate, with the message types of ConureDB's server.
//!
//! A generated client would cost more per call. Clients share connections, as in etcd's own load generator, because the
//! streams of one connection share system calls.

use std::io;
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use conuredb::etcd::coalescing::CoalescingWriter;
use conuredb::etcd::proto::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, StatusRequest, StatusResponse,
    TxnRequest, TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse,
};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::header::{CONTENT_TYPE, HeaderValue, TE};
use http::uri::{Authority, PathAndQuery, Scheme, Uri};
use prost::Message;
use tokio::net::TcpStream;

use super::client::Pair;
use super::error::ClientError;

/// The prefix that marks an address as gRPC.
pub const SCHEME: &str = "grpc://";

/// The number of clients that share a connection.
pub const CLIENTS_PER_CONNECTION: usize = 16;

/// The `range_end` of an unbounded range.
pub const NO_END: &[u8] = &[0];

/// The size of the gRPC message prefix: a compression flag and the length.
const PREFIX_BYTES: usize = 5;

/// The flow-control windows of a call and of a connection. They fit a page of large values, and match what Go clients
/// reach by dynamic window sizing.
const CALL_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// A connection that several clients may share.
#[derive(Clone)]
pub struct Connection {
    address: Arc<str>,
    authority: Authority,
    token: Option<HeaderValue>,
    sender: SendRequest<Bytes>,
}

impl Connection {
    /// Connects to `host:port`, with or without the scheme and the prefix `token@`.
    pub async fn open(address: &str) -> Result<Connection, ClientError> {
        let address = address.trim_prefix(SCHEME);
        let (token, address) = address.split_once('@').unwrap_or(("", address));
        let token = HeaderValue::from_str(token).ok().filter(|token| !token.is_empty());
        let failed = |source| ClientError::Io { address: address.to_owned(), source };
        let stream = TcpStream::connect(address).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let handshake = h2::client::Builder::new()
            .initial_window_size(CALL_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(CoalescingWriter::new(stream))
            .await;
        let (sender, connection) = handshake
            .map_err(|source| ClientError::Http2 { address: address.to_owned(), source })?;
        // Connection errors are reported through the requests.
        tokio::spawn(async move { drop(connection.await) });
        let authority = address.parse().map_err(|error| failed(io::Error::other(error)))?;
        Ok(Connection { address: address.into(), authority, token, sender })
    }

    pub async fn put(&self, key: &str, value: Bytes) -> Result<(), ClientError> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let request = PutRequest { key, value, ..Default::default() };
        let _: PutResponse = self.call("/etcdserverpb.KV/Put", &request).await?;
        Ok(())
    }

    /// Puts all pairs in one transaction.
    pub async fn put_all(&self, pairs: Vec<Pair>) -> Result<TxnResponse, ClientError> {
        let put = |(key, value)| RequestOp {
            request_put: Some(PutRequest { key, value, ..Default::default() }),
            ..Default::default()
        };
        let success = pairs.into_iter().map(put).collect();
        self.txn(&TxnRequest { success, ..Default::default() }).await
    }

    pub async fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, ClientError> {
        self.call("/etcdserverpb.KV/Txn", request).await
    }

    pub async fn get(&self, key: &str, stale: bool) -> Result<Option<Bytes>, ClientError> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let request = RangeRequest { key, serializable: stale, ..Default::default() };
        let found = self.range(&request).await?;
        Ok(found.kvs.into_iter().next().map(|record| record.value))
    }

    pub async fn scan(&self, start: &str, limit: usize) -> Result<Vec<Pair>, ClientError> {
        let request = RangeRequest {
            key: Bytes::copy_from_slice(start.as_bytes()),
            range_end: Bytes::from_static(NO_END),
            limit: limit as i64,
            ..Default::default()
        };
        let found = self.range(&request).await?;
        Ok(found.kvs.into_iter().map(|record| (record.key, record.value)).collect())
    }

    pub async fn range(&self, request: &RangeRequest) -> Result<RangeResponse, ClientError> {
        self.call("/etcdserverpb.KV/Range", request).await
    }

    pub async fn status(&self) -> Result<StatusResponse, ClientError> {
        self.call("/etcdserverpb.Maintenance/Status", &StatusRequest {}).await
    }

    /// Starts a watch on a new stream, and waits until the server has created it.
    pub async fn watch(&self, create: WatchCreateRequest) -> Result<Watcher, ClientError> {
        let request = WatchRequest { create_request: Some(create), ..Default::default() };
        let mut watcher = self.stream("/etcdserverpb.Watch/Watch", &request).await?;
        watcher.wait_until_created().await?;
        Ok(watcher)
    }

    /// Starts a bidirectional call with its first request.
    pub async fn stream<A>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> Result<Stream<A>, ClientError> {
        let (response, requests) = self.send(method, request, false).await?;
        let (parts, body) = response.await.map_err(|error| self.http2_error(error))?.into_parts();
        if parts.headers.contains_key("grpc-status") {
            self.check_status(&parts.headers)?;
        }
        Ok(Stream {
            connection: self.clone(),
            body,
            received: BytesMut::new(),
            requests,
            response: PhantomData,
        })
    }

    fn http2_error(&self, source: h2::Error) -> ClientError {
        ClientError::Http2 { address: self.address.to_string(), source }
    }

    pub fn protocol_error(&self, reason: impl ToString) -> ClientError {
        ClientError::InvalidGrpc { address: self.address.to_string(), reason: reason.to_string() }
    }

    /// Starts a call and sends its first message. `is_last` half-closes the stream.
    async fn send(
        &self,
        method: &'static str,
        message: &impl Message,
        is_last: bool,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), ClientError> {
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone());
        let uri = uri.path_and_query(PathAndQuery::from_static(method)).build();
        let mut request = http::Request::post(uri.map_err(|error| self.protocol_error(error))?)
            .header(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") })
            .header(TE, const { HeaderValue::from_static("trailers") })
            .body(())
            .map_err(|error| self.protocol_error(error))?;
        if let Some(token) = &self.token {
            request.headers_mut().insert("token", token.clone());
        }
        let mut sender =
            self.sender.clone().ready().await.map_err(|error| self.http2_error(error))?;
        let (response, mut stream) =
            sender.send_request(request, false).map_err(|error| self.http2_error(error))?;
        stream.send_data(frame(message), is_last).map_err(|error| self.http2_error(error))?;
        Ok((response, stream))
    }

    /// Performs a unary call.
    pub async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        message: &impl Message,
    ) -> Result<A, ClientError> {
        let (response, _) = self.send(method, message, true).await?;
        let (parts, mut body) =
            response.await.map_err(|error| self.http2_error(error))?.into_parts();
        let mut received = BytesMut::new();
        while self.receive(&mut body, &mut received).await? {}
        let trailers = body.trailers().await.map_err(|error| self.http2_error(error))?;
        // A call that fails immediately has its status in the headers instead of the trailers.
        self.check_status(trailers.as_ref().unwrap_or(&parts.headers))?;
        if received.len() < PREFIX_BYTES {
            return Err(self.protocol_error("the response has no message"));
        }
        A::decode(received.split_off(PREFIX_BYTES)).map_err(|error| self.protocol_error(error))
    }

    /// Appends the next chunk of `body` to `received`. Returns false at the end of the body.
    async fn receive(
        &self,
        body: &mut RecvStream,
        received: &mut BytesMut,
    ) -> Result<bool, ClientError> {
        let Some(chunk) = body.data().await else { return Ok(false) };
        let chunk = chunk.map_err(|error| self.http2_error(error))?;
        // Return the chunk's capacity to the flow-control window.
        let released = body.flow_control().release_capacity(chunk.len());
        released.map_err(|error| self.http2_error(error))?;
        received.extend_from_slice(&chunk);
        Ok(true)
    }

    fn check_status(&self, fields: &http::HeaderMap) -> Result<(), ClientError> {
        let text = |name| fields.get(name).and_then(|value| value.to_str().ok()).unwrap_or("none");
        match text("grpc-status") {
            "0" => Ok(()),
            status => Err(ClientError::GrpcStatus {
                address: self.address.to_string(),
                status: status.to_owned(),
                message: text("grpc-message").to_owned(),
            }),
        }
    }
}

fn frame(message: &impl Message) -> Bytes {
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
    frame.put_u8(0);
    frame.put_u32(message.encoded_len() as u32);
    message.encode_raw(&mut frame);
    frame.freeze()
}

/// A stream of watches.
pub type Watcher = Stream<WatchResponse>;

/// A bidirectional call.
pub struct Stream<A> {
    connection: Connection,
    body: RecvStream,
    received: BytesMut,
    requests: SendStream<Bytes>,
    response: PhantomData<A>,
}

impl Watcher {
    pub async fn wait_until_created(&mut self) -> Result<(), ClientError> {
        match self.next().await? {
            WatchResponse { created: true, canceled: false, .. } => Ok(()),
            refused => Err(self
                .connection
                .protocol_error(format!("the watch was not created: {refused:?}"))),
        }
    }
}

impl<A: Message + Default> Stream<A> {
    pub fn send(&mut self, request: &impl Message) -> Result<(), ClientError> {
        self.requests
            .send_data(frame(request), false)
            .map_err(|error| self.connection.http2_error(error))
    }

    /// Half-closes the stream.
    pub fn end_requests(&mut self) -> Result<(), ClientError> {
        let sent = self.requests.send_data(Bytes::new(), true);
        sent.map_err(|error| self.connection.http2_error(error))
    }

    /// Waits for the next response. The end of the stream is an error.
    pub async fn next(&mut self) -> Result<A, ClientError> {
        loop {
            if let Some(mut prefix) = self.received.get(1..PREFIX_BYTES)
                && let len_bytes = prefix.get_u32() as usize
                && self.received.len() >= PREFIX_BYTES + len_bytes
            {
                self.received.advance(PREFIX_BYTES);
                let message = self.received.split_to(len_bytes);
                return A::decode(message).map_err(|error| self.connection.protocol_error(error));
            }
            if !self.connection.receive(&mut self.body, &mut self.received).await? {
                let trailers = self.body.trailers().await;
                let trailers = trailers.map_err(|error| self.connection.http2_error(error))?;
                self.connection.check_status(&trailers.unwrap_or_default())?;
                return Err(self.connection.protocol_error("the stream ended"));
            }
        }
    }
}
