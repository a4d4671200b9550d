//! Calls that are conversations: messages go both ways until one side ends them.
//!
//! Each is a task, which goes on as a part of its request: it is judged by who asked. It ends when the client has left, with the
//! server, and, where the client wants to hear of a leader, some time after there was one.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderMap, Request, Response};
use hyper::body::Incoming;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec};
use tonic::server::Grpc;
use tonic_prost::{ProstCodec, ProstDecoder, ProstEncoder};
use tower_service::Service;

use super::Etcd;
use super::body::Held;
use super::call::Call;
use super::error::EtcdError;
use super::gateway;
use super::json::Json;
use crate::frontend::trace;

/// Longest message that a client may say in a conversation: it names keys and has no values.
const MAX_SAID_BYTES: usize = 16 * 1024;

/// Answers that wait for the connection. What says more waits, too, and knows then that the one before has left.
const WAITING_ANSWERS: usize = 1;

/// What a stream keeps for messages each way. It grows with them.
const BUFFER_BYTES: usize = 512;

/// Messages are sent together up to this size.
const YIELD_BYTES: usize = 32 * 1024;

/// Election timeouts without a leader after which streams end that want one.
const MISSED_ELECTIONS: u32 = 3;

/// How often a call that waits for a leader looks for one.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// What the client says. When it ends, the client may still listen.
pub type Said<Q> = Pin<Box<dyn Stream<Item = Result<Q, Status>> + Send>>;

/// What the client is told.
pub type Told<A> = Pin<Box<dyn Stream<Item = Result<A, Status>> + Send>>;

/// Where answers go; it refuses them when the client has left.
pub type Answers<A> = mpsc::Sender<Result<A, Status>>;

/// Has `converse` talk with the client until it ends, and says why if it fails.
pub fn conversation<Q, A, F>(
    request: Request<Incoming>,
    call: Arc<Call>,
    converse: fn(Said<Q>, Answers<A>, Arc<Call>) -> F,
) -> BoxFuture<'static, Response<Body>>
where
    Q: Message + Json + Default + 'static,
    A: Message + Json + Default + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    Box::pin(async move {
        let hold = call.frontend().admission.hold();
        let wants_leader = wants_leader(request.headers());
        let conversation = Conversation { call, wants_leader, converse };
        let response = match gateway::is_asked(&request) {
            true => {
                let said = gateway::read(request, MAX_SAID_BYTES, &conversation.call).await;
                let told = conversation.begin(stream::iter([said]).boxed());
                gateway::lines(told).await.unwrap_or_else(Status::into_http)
            }
            false => {
                let mut grpc =
                    Grpc::new(SmallBuffers(PhantomData)).max_decoding_message_size(MAX_SAID_BYTES);
                grpc.streaming(conversation, request).await
            }
        };
        response.map(|body| Body::new(Held::new(body, hold)))
    })
}

/// The codec of all calls, with buffers for streams: a client may have thousands that say little.
struct SmallBuffers<A, Q>(PhantomData<(A, Q)>);

impl<A, Q> SmallBuffers<A, Q> {
    fn settings() -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

impl<A, Q> Codec for SmallBuffers<A, Q>
where
    A: Message + 'static,
    Q: Message + Default + 'static,
{
    type Encode = A;
    type Decode = Q;
    type Encoder = ProstEncoder<A>;
    type Decoder = ProstDecoder<Q>;

    fn encoder(&mut self) -> Self::Encoder {
        ProstCodec::<A, Q>::raw_encoder(Self::settings())
    }

    fn decoder(&mut self) -> Self::Decoder {
        ProstCodec::<A, Q>::raw_decoder(Self::settings())
    }
}

/// Whether a request is to fail where there is no leader.
pub fn wants_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|it| it == "true")
}

/// Waits until there is a leader, unless there has been none for long; says whether there is one.
///
/// Followers know at once that their leader is gone, while those of etcd believe in it until the election. A client that comes from
/// the former leader would be refused in that moment, and `etcdctl watch` gives up then.
pub async fn finds_leader(call: &Call) -> bool {
    // The refusal has to come before the call's time is up.
    let until = Instant::now() + call.left() / 2;
    while !call.state().has_leader {
        if *call.etcd.is_leaderless.borrow() || Instant::now() >= until {
            return false;
        }
        sleep(LOOK_EVERY).await;
    }
    true
}

/// Notes when there has been no leader for long. One timer does for all streams.
pub async fn miss_leader(etcd: &Etcd) {
    let mut missed = 0;
    loop {
        sleep(etcd.options.election_timeout).await;
        let has_leader = (etcd.frontend.gateway.state)().has_leader;
        missed = if has_leader { 0 } else { MISSED_ELECTIONS.min(missed + 1) };
        let is_leaderless = missed == MISSED_ELECTIONS;
        etcd.is_leaderless
            .send_if_modified(|it| std::mem::replace(it, is_leaderless) != is_leaderless);
    }
}

struct Conversation<Q, A, F> {
    call: Arc<Call>,
    wants_leader: bool,
    converse: fn(Said<Q>, Answers<A>, Arc<Call>) -> F,
}

impl<Q, A, F> Conversation<Q, A, F>
where
    A: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    fn begin(&self, said: Said<Q>) -> Told<A> {
        let (answers, mut told) = mpsc::channel(WAITING_ANSWERS);
        let mut closing = self.call.etcd.closing.subscribe();
        let mut is_leaderless = self.call.etcd.is_leaderless.subscribe();
        let wants_leader = self.wants_leader;
        let conversing = (self.converse)(said, answers.clone(), self.call.clone());
        tokio::spawn(trace::carried(async move {
            let failure = tokio::select! {
                () = answers.closed() => return,
                _ = closing.wait_for(|is_closing| *is_closing) => EtcdError::Stopped.into(),
                _ = is_leaderless.wait_for(|it| *it), if wants_leader => EtcdError::NoLeader.into(),
                ended = conversing => match ended {
                    Ok(()) => return,
                    Err(status) => status,
                },
            };
            let _ = answers.send(Err(failure)).await;
        }));
        stream::poll_fn(move |cx| told.poll_recv(cx)).boxed()
    }
}

impl<Q, A, F> Service<tonic::Request<tonic::Streaming<Q>>> for Conversation<Q, A, F>
where
    Q: Send + 'static,
    A: Send + 'static,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    type Response = tonic::Response<Told<A>>;
    type Error = Status;
    type Future = std::future::Ready<Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: tonic::Request<tonic::Streaming<Q>>) -> Self::Future {
        std::future::ready(Ok(tonic::Response::new(self.begin(request.into_inner().boxed()))))
    }
}
