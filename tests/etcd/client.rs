//! A gRPC client on a single connection.

use std::pin::Pin;
use std::task::{Context, Poll};

use conure_harness::DEFAULT_TIMEOUT;
use conuredb::etcd::proto::*;
use futures_util::stream;
use http::uri::PathAndQuery;
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::{Code, Status, Streaming};
use tonic_prost::ProstCodec;
use tower_service::Service;

#[derive(Clone)]
struct Connection(SendRequest<Body>);

impl Service<Request<Body>> for Connection {
    type Response = Response<Incoming>;
    type Error = hyper::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Response<Incoming>, hyper::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        Box::pin(self.0.send_request(request))
    }
}

/// A gRPC client. Clones share the connection.
#[derive(Clone)]
pub struct Client {
    grpc: Grpc<Connection>,
    /// Metadata sent with each call.
    pub metadata: Vec<(&'static str, String)>,
}

impl Client {
    pub async fn connect(address: &str) -> Client {
        Client::connect_with_task(address).await.0
    }

    /// Connects, and also returns a task that resolves to the connection's result when it closes.
    pub async fn connect_with_task(address: &str) -> (Client, JoinHandle<hyper::Result<()>>) {
        let stream = TcpStream::connect(address).await.unwrap();
        Client::from_tcp(address, stream).await.unwrap()
    }

    /// Connects, or returns `None` if the server is unreachable.
    pub async fn try_connect(address: &str) -> Option<Client> {
        let stream = TcpStream::connect(address).await.ok()?;
        Some(Client::from_tcp(address, stream).await.ok()?.0)
    }

    async fn from_tcp(
        address: &str,
        stream: TcpStream,
    ) -> hyper::Result<(Client, JoinHandle<hyper::Result<()>>)> {
        stream.set_nodelay(true).unwrap();
        Client::from_stream(address, stream).await
    }

    /// Runs HTTP/2 over any stream, such as a TLS stream.
    pub async fn from_stream(
        address: &str,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    ) -> hyper::Result<(Client, JoinHandle<hyper::Result<()>>)> {
        let handshake_result = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (requests, connection) = handshake_result?;
        let origin: Uri = format!("http://{address}").parse().unwrap();
        let grpc = Grpc::with_origin(Connection(requests), origin);
        let grpc = grpc.max_decoding_message_size(usize::MAX);
        Ok((Client { grpc, metadata: Vec::new() }, tokio::spawn(connection)))
    }

    /// Returns whether the connection accepts new calls, which it does not after GOAWAY.
    pub async fn is_open(&mut self) -> bool {
        let request = tonic::Request::new(HealthCheckRequest::default());
        let path = PathAndQuery::from_static("/grpc.health.v1.Health/Check");
        let codec = ProstCodec::<_, HealthCheckResponse>::default();
        self.grpc.ready().await.is_ok() && self.grpc.unary(request, path, codec).await.is_ok()
    }

    pub async fn unary<Req, Resp>(
        &mut self,
        path: &'static str,
        message: Req,
    ) -> Result<Resp, Status>
    where
        Req: Message + Default + 'static,
        Resp: Message + Default + 'static,
    {
        self.unary_with_metadata(path, message).await.map(tonic::Response::into_inner)
    }

    /// Makes a unary call and returns the response with its metadata.
    pub async fn unary_with_metadata<Req, Resp>(
        &mut self,
        path: &'static str,
        message: Req,
    ) -> Result<tonic::Response<Resp>, Status>
    where
        Req: Message + Default + 'static,
        Resp: Message + Default + 'static,
    {
        self.grpc.ready().await.unwrap();
        let codec = ProstCodec::<Req, Resp>::default();
        let request = self.request(message);
        self.grpc.unary(request, PathAndQuery::from_static(path), codec).await
    }

    fn request<T>(&self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        for (name, value) in &self.metadata {
            request.metadata_mut().insert(*name, value.parse().expect("visible ASCII"));
        }
        request
    }

    /// Opens a bidirectional stream and sends `first`. A server may send nothing, not even headers, before the first
    /// request.
    pub async fn open_stream<Req, Resp>(
        &mut self,
        path: &'static str,
        first: Req,
    ) -> Result<BidiStream<Req, Resp>, Status>
    where
        Req: Message + Default + 'static,
        Resp: Message + Default + 'static,
    {
        self.grpc.ready().await.unwrap();
        let codec = ProstCodec::<Req, Resp>::default();
        let (requests, mut receiver) = mpsc::unbounded_channel();
        let _ = requests.send(first);
        let request = self.request(stream::poll_fn(move |cx| receiver.poll_recv(cx)));
        let response = self.grpc.streaming(request, PathAndQuery::from_static(path), codec).await;
        Ok(BidiStream { requests: Some(requests), responses: response?.into_inner() })
    }

    pub async fn try_range(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.unary("/etcdserverpb.KV/Range", request).await
    }

    pub async fn try_put(&mut self, request: PutRequest) -> Result<PutResponse, Status> {
        self.unary("/etcdserverpb.KV/Put", request).await
    }

    pub async fn try_delete(
        &mut self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        self.unary("/etcdserverpb.KV/DeleteRange", request).await
    }

    pub async fn try_txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.unary("/etcdserverpb.KV/Txn", request).await
    }

    pub async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        self.try_range(request).await.unwrap()
    }

    pub async fn put(&mut self, request: PutRequest) -> PutResponse {
        self.try_put(request).await.unwrap()
    }

    pub async fn delete(&mut self, request: DeleteRangeRequest) -> DeleteRangeResponse {
        self.try_delete(request).await.unwrap()
    }

    pub async fn txn(&mut self, request: TxnRequest) -> TxnResponse {
        self.try_txn(request).await.unwrap()
    }

    /// Returns the record of `key`, if it exists.
    pub async fn get(&mut self, key: &'static str) -> Option<KeyValue> {
        self.range(get(key)).await.kvs.pop()
    }
}

/// A bidirectional stream.
pub struct BidiStream<Req, Resp> {
    requests: Option<mpsc::UnboundedSender<Req>>,
    responses: Streaming<Resp>,
}

impl<Req, Resp> BidiStream<Req, Resp> {
    pub fn send(&self, message: Req) {
        let requests = self.requests.as_ref().expect("the stream is not half-closed");
        requests.send(message).unwrap();
    }

    /// Half-closes the stream. Responses can still be received.
    pub fn half_close(&mut self) {
        self.requests = None;
    }

    /// Returns the next response, or the error that terminated the stream.
    pub async fn try_next(&mut self) -> Result<Resp, Status> {
        self.next_or_end()
            .await
            .map(|response| response.expect("the stream is open or has an error status"))
    }

    /// Returns the next response like `try_next`, or `None` if the server closed the stream with an OK status.
    pub async fn next_or_end(&mut self) -> Result<Option<Resp>, Status> {
        timeout(DEFAULT_TIMEOUT, self.responses.message())
            .await
            .expect("a response before the timeout")
    }

    pub async fn next(&mut self) -> Resp {
        self.try_next().await.unwrap()
    }
}

pub fn get(key: &'static str) -> RangeRequest {
    RangeRequest { key: key.into(), ..RangeRequest::default() }
}

pub fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
}

pub fn delete(key: &'static str) -> DeleteRangeRequest {
    DeleteRangeRequest { key: key.into(), ..DeleteRangeRequest::default() }
}

pub fn revision(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().unwrap().revision
}

/// Returns the code and message of an error, which is what clients compare.
pub fn code_and_message<T: std::fmt::Debug>(result: Result<T, Status>) -> (Code, String) {
    let status = result.expect_err("an error");
    (status.code(), status.message().to_owned())
}
