//! A client for etcd's API that costs little: gRPC by the crate h2, with the messages that ConureDB's own server has.
//!
//! A generated client would cost more for each call. Clients share connections, which is how etcd's own load generator
//! gets the most out of it: streams of one connection share system calls.

use std::io;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use conuredb::etcd::gathered::Gathered;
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

/// What stands before an address that is asked so.
pub const SCHEME: &str = "grpc://";

/// Clients to a connection.
pub const CLIENTS_PER_CONNECTION: usize = 16;

/// The end of a range that has none.
pub const NO_END: &[u8] = &[0];

/// Before each gRPC message: a byte that says "not compressed", and its length.
const PREFIX_BYTES: usize = 5;

/// What a server may send before it is told to go on, in a call and on a connection: a page of long values, as clients in Go
/// come to allow by measuring.
const CALL_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;

/// A connection that several clients may share.
#[derive(Clone)]
pub struct Connection {
    address: Arc<str>,
    authority: Authority,
    sender: SendRequest<Bytes>,
}

impl Connection {
    /// Connects to `host:port`, with the scheme before it or without.
    pub async fn open(address: &str) -> Result<Connection, ClientError> {
        let address = address.strip_prefix(SCHEME).unwrap_or(address);
        let failed = |source| ClientError::Io { address: address.to_owned(), source };
        let stream = TcpStream::connect(address).await.map_err(failed)?;
        stream.set_nodelay(true).map_err(failed)?;
        let shaken = h2::client::Builder::new()
            .initial_window_size(CALL_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .handshake(Gathered::new(stream))
            .await;
        let (sender, connection) =
            shaken.map_err(|source| ClientError::Http2 { address: address.to_owned(), source })?;
        // How the connection ends, its requests are told.
        tokio::spawn(async move { drop(connection.await) });
        let authority = address.parse().map_err(|error| failed(io::Error::other(error)))?;
        Ok(Connection { address: address.into(), authority, sender })
    }

    pub async fn put(&self, key: &str, value: Bytes) -> Result<(), ClientError> {
        let key = Bytes::copy_from_slice(key.as_bytes());
        let request = PutRequest { key, value, ..Default::default() };
        let _: PutResponse = self.call("/etcdserverpb.KV/Put", &request).await?;
        Ok(())
    }

    /// Puts all of these in one transaction.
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

    /// Begins a watch, on a stream of its own, and waits until the server has taken it.
    pub async fn watch(&self, create: WatchCreateRequest) -> Result<Watcher, ClientError> {
        let request = WatchRequest { create_request: Some(create), ..Default::default() };
        let (answer, asking) = self.send("/etcdserverpb.Watch/Watch", &request, false).await?;
        let (head, body) = answer.await.map_err(|error| self.broken(error))?.into_parts();
        if head.headers.contains_key("grpc-status") {
            self.check(&head.headers)?;
        }
        let connection = self.clone();
        let mut watcher = Watcher { connection, body, received: BytesMut::new(), _asking: asking };
        match watcher.next().await? {
            WatchResponse { created: true, canceled: false, .. } => Ok(watcher),
            refused => Err(self.not_grpc(format!("no watch: {refused:?}"))),
        }
    }

    fn broken(&self, source: h2::Error) -> ClientError {
        ClientError::Http2 { address: self.address.to_string(), source }
    }

    fn not_grpc(&self, what: impl ToString) -> ClientError {
        ClientError::NotGrpc { address: self.address.to_string(), what: what.to_string() }
    }

    /// Begins a call with a message, which may be its last.
    async fn send(
        &self,
        method: &'static str,
        message: &impl Message,
        is_last: bool,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), ClientError> {
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES + message.encoded_len());
        frame.put_u8(0);
        frame.put_u32(message.encoded_len() as u32);
        message.encode(&mut frame).map_err(|error| self.not_grpc(error))?;
        let uri = Uri::builder().scheme(Scheme::HTTP).authority(self.authority.clone());
        let uri = uri.path_and_query(PathAndQuery::from_static(method)).build();
        let request = http::Request::post(uri.map_err(|error| self.not_grpc(error))?)
            .header(CONTENT_TYPE, const { HeaderValue::from_static("application/grpc") })
            .header(TE, const { HeaderValue::from_static("trailers") })
            .body(())
            .map_err(|error| self.not_grpc(error))?;
        let mut sender = self.sender.clone().ready().await.map_err(|error| self.broken(error))?;
        let (answer, mut stream) =
            sender.send_request(request, false).map_err(|error| self.broken(error))?;
        stream.send_data(frame.freeze(), is_last).map_err(|error| self.broken(error))?;
        Ok((answer, stream))
    }

    /// One unary call.
    async fn call<A: Message + Default>(
        &self,
        method: &'static str,
        message: &impl Message,
    ) -> Result<A, ClientError> {
        let (answer, _) = self.send(method, message, true).await?;
        let (head, mut body) = answer.await.map_err(|error| self.broken(error))?.into_parts();
        let mut received = BytesMut::new();
        while self.receive(&mut body, &mut received).await? {}
        let trailers = body.trailers().await.map_err(|error| self.broken(error))?;
        // A call that failed at once has its status in the head.
        self.check(trailers.as_ref().unwrap_or(&head.headers))?;
        if received.len() < PREFIX_BYTES {
            return Err(self.not_grpc("an answer without a message"));
        }
        A::decode(received.split_off(PREFIX_BYTES)).map_err(|error| self.not_grpc(error))
    }

    /// Waits for the next piece of a body; false at its end.
    async fn receive(
        &self,
        body: &mut RecvStream,
        received: &mut BytesMut,
    ) -> Result<bool, ClientError> {
        let Some(chunk) = body.data().await else { return Ok(false) };
        let chunk = chunk.map_err(|error| self.broken(error))?;
        // The window this chunk took is open again.
        let released = body.flow_control().release_capacity(chunk.len());
        released.map_err(|error| self.broken(error))?;
        received.extend_from_slice(&chunk);
        Ok(true)
    }

    fn check(&self, fields: &http::HeaderMap) -> Result<(), ClientError> {
        let text = |name| fields.get(name).and_then(|value| value.to_str().ok()).unwrap_or("none");
        match text("grpc-status") {
            "0" => Ok(()),
            status => Err(ClientError::GrpcStatus {
                address: self.address.to_string(),
                status: status.to_owned(),
                said: text("grpc-message").to_owned(),
            }),
        }
    }
}

/// A watch under way.
pub struct Watcher {
    connection: Connection,
    body: RecvStream,
    received: BytesMut,
    /// The watch ends when the client has said its last.
    _asking: SendStream<Bytes>,
}

impl Watcher {
    /// Waits for what comes next. A watch has no end of its own.
    pub async fn next(&mut self) -> Result<WatchResponse, ClientError> {
        loop {
            if let Some(mut prefix) = self.received.get(1..PREFIX_BYTES)
                && let len_bytes = prefix.get_u32() as usize
                && self.received.len() >= PREFIX_BYTES + len_bytes
            {
                self.received.advance(PREFIX_BYTES);
                let message = self.received.split_to(len_bytes);
                return WatchResponse::decode(message)
                    .map_err(|error| self.connection.not_grpc(error));
            }
            if !self.connection.receive(&mut self.body, &mut self.received).await? {
                let trailers = self.body.trailers().await;
                let trailers = trailers.map_err(|error| self.connection.broken(error))?;
                self.connection.check(&trailers.unwrap_or_default())?;
                return Err(self.connection.not_grpc("the end of a watch"));
            }
        }
    }
}
