//! A client of gRPC on one connection.

use std::pin::Pin;
use std::task::{Context, Poll};

use conure_harness::PATIENCE;
use conuredb::etcd::proto::*;
use futures_util::stream;
use http::uri::PathAndQuery;
use http::{Request, Response, Uri};
use hyper::body::Incoming;
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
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

/// Clones share a connection.
#[derive(Clone)]
pub struct Client {
    grpc: Grpc<Connection>,
    /// Sent with each call.
    pub metadata: Vec<(&'static str, String)>,
}

impl Client {
    pub async fn connect(address: &str) -> Client {
        Client::connected(address).await.0
    }

    /// With what resolves when the connection has ended, and says how.
    pub async fn connected(address: &str) -> (Client, JoinHandle<hyper::Result<()>>) {
        let stream = TcpStream::connect(address).await.expect("a server");
        Client::on(address, stream).await.expect("HTTP/2")
    }

    /// `None` where nobody listens.
    pub async fn try_connect(address: &str) -> Option<Client> {
        let stream = TcpStream::connect(address).await.ok()?;
        Some(Client::on(address, stream).await.ok()?.0)
    }

    async fn on(
        address: &str,
        stream: TcpStream,
    ) -> hyper::Result<(Client, JoinHandle<hyper::Result<()>>)> {
        stream.set_nodelay(true).expect("a socket");
        let connected = handshake(TokioExecutor::new(), TokioIo::new(stream)).await;
        let (requests, connection) = connected?;
        let origin: Uri = format!("http://{address}").parse().expect("an address");
        let grpc = Grpc::with_origin(Connection(requests), origin);
        let grpc = grpc.max_decoding_message_size(usize::MAX);
        Ok((Client { grpc, metadata: Vec::new() }, tokio::spawn(connection)))
    }

    pub async fn ask<Q, A>(&mut self, path: &'static str, message: Q) -> Result<A, Status>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        self.call(path, message).await.map(tonic::Response::into_inner)
    }

    /// The same, with the metadata of the answer.
    pub async fn call<Q, A>(
        &mut self,
        path: &'static str,
        message: Q,
    ) -> Result<tonic::Response<A>, Status>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        self.grpc.ready().await.expect("an open connection");
        let codec = ProstCodec::<Q, A>::default();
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

    /// Begins a conversation. Servers may say nothing at all before they are asked something.
    pub async fn converse<Q, A>(
        &mut self,
        path: &'static str,
        first: Q,
    ) -> Result<Conversation<Q, A>, Status>
    where
        Q: Message + Default + 'static,
        A: Message + Default + 'static,
    {
        self.grpc.ready().await.expect("an open connection");
        let codec = ProstCodec::<Q, A>::default();
        let (asking, mut asked) = mpsc::unbounded_channel();
        let _ = asking.send(first);
        let request = self.request(stream::poll_fn(move |cx| asked.poll_recv(cx)));
        let answer = self.grpc.streaming(request, PathAndQuery::from_static(path), codec).await;
        Ok(Conversation { asking: Some(asking), answers: answer?.into_inner() })
    }

    pub async fn try_range(&mut self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.ask("/etcdserverpb.KV/Range", request).await
    }

    pub async fn try_put(&mut self, request: PutRequest) -> Result<PutResponse, Status> {
        self.ask("/etcdserverpb.KV/Put", request).await
    }

    pub async fn try_delete(
        &mut self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Status> {
        self.ask("/etcdserverpb.KV/DeleteRange", request).await
    }

    pub async fn try_txn(&mut self, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.ask("/etcdserverpb.KV/Txn", request).await
    }

    pub async fn range(&mut self, request: RangeRequest) -> RangeResponse {
        self.try_range(request).await.expect("a range")
    }

    pub async fn put(&mut self, request: PutRequest) -> PutResponse {
        self.try_put(request).await.expect("a put")
    }

    pub async fn delete(&mut self, request: DeleteRangeRequest) -> DeleteRangeResponse {
        self.try_delete(request).await.expect("a delete")
    }

    pub async fn txn(&mut self, request: TxnRequest) -> TxnResponse {
        self.try_txn(request).await.expect("a transaction")
    }

    /// The record of a key, if there is one.
    pub async fn get(&mut self, key: &'static str) -> Option<KeyValue> {
        self.range(get(key)).await.kvs.pop()
    }
}

/// A call in which messages go both ways.
pub struct Conversation<Q, A> {
    asking: Option<mpsc::UnboundedSender<Q>>,
    answers: Streaming<A>,
}

impl<Q, A> Conversation<Q, A> {
    pub fn ask(&self, message: Q) {
        let asking = self.asking.as_ref().expect("it has not ended this half");
        asking.send(message).expect("an open connection");
    }

    /// Ends this side's half, and goes on listening.
    pub fn ask_no_more(&mut self) {
        self.asking = None;
    }

    /// What the server says next, or why it says nothing more.
    pub async fn try_next(&mut self) -> Result<A, Status> {
        self.next_or_end().await.map(|answer| answer.expect("no end without a reason"))
    }

    /// The same where the server may end it, and all is well.
    pub async fn next_or_end(&mut self) -> Result<Option<A>, Status> {
        timeout(PATIENCE, self.answers.message()).await.expect("an answer in time")
    }

    pub async fn next(&mut self) -> A {
        self.try_next().await.expect("an answer")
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
    header.as_ref().expect("a header").revision
}

/// What clients compare of an error.
pub fn told<T: std::fmt::Debug>(answer: Result<T, Status>) -> (Code, String) {
    let status = answer.expect_err("an error");
    (status.code(), status.message().to_owned())
}
