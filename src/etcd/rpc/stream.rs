//! Streaming calls: messages flow in both directions until one side ends the call.
//!
//! Each call is a task that carries the context of its request ([`trace`]). It ends when the client disconnects, when
//! the server stops, and, if the client requires a leader, after several election timeouts without one.

mod load;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{Stream, StreamExt, stream};
use http::{HeaderMap, Request, Response};
use http_body_util::StreamBody;
use hyper::body::Frame;
use prost::Message;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tonic::body::Body;
use tonic::{Code, Status};

use self::load::StreamResponse;
use super::call::Call;
use super::endpoint::Endpoint;
use super::gateway;
use crate::etcd::Etcd;
use crate::etcd::encoding::decode::{Decoder, Reader};
use crate::etcd::encoding::encode::{self, Format};
use crate::etcd::encoding::json::Json;
use crate::etcd::error::{self, EtcdError};
use crate::etcd::transport::body::RequestBody;
use crate::frontend::admission::StreamPermit;
use crate::frontend::admission::Subscription;
use crate::frontend::stall_timeout::StallTimeout;
use crate::frontend::trace;

/// The largest request message of a stream, as in etcd. A larger one ends the stream with all its watches.
const MAX_REQUEST_BYTES: usize = 2 * 1024 * 1024;

/// The capacity of the response queue. It is one, so that a handler which has reserved the slot knows that the
/// connection has taken the previous response.
const RESPONSE_QUEUE_CAPACITY: usize = 1;

/// The capacity for a watch stream, which reserves all slots at once and fills them with small responses.
const WATCH_QUEUE_CAPACITY: usize = 128;

/// The number of election timeouts without a leader after which streams that require one are closed.
const MAX_MISSED_ELECTIONS: u32 = 3;

/// The polling interval of a call that waits for a leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The time that a watch stream has to end by itself when the server stops, after its final progress notifications.
const WATCH_SHUTDOWN_GRACE: Duration = Duration::from_millis(500);

/// The request stream. The client may half-close it and keep receiving responses.
pub(crate) type RequestStream<Q> = Pin<Box<dyn Stream<Item = Result<Q, Status>> + Send>>;

/// The response stream.
pub(crate) type ResponseStream<A> = Pin<Box<dyn Stream<Item = Result<A, Status>> + Send>>;

/// The sender for responses. Sending fails once the client has disconnected.
pub(crate) type ResponseSender<A> = mpsc::Sender<Result<A, Status>>;

/// Runs `handler` on the request messages, and sends its responses, followed by its error if it fails.
pub(crate) fn streaming<Q, A, F>(
    request: Request<RequestBody>,
    call: Arc<Call>,
    handler: impl FnOnce(RequestStream<Q>, ResponseSender<A>, Arc<Call>) -> F + Send + 'static,
) -> BoxFuture<'static, Response<Body>>
where
    Q: Message + Json + Default + 'static,
    A: StreamResponse,
    F: Future<Output = Result<(), Status>> + Send + 'static,
{
    Box::pin(async move {
        let is_json = gateway::is_gateway_request(&request);
        if is_json && let Err(status) = gateway::check_method(&request) {
            return status.into_http();
        }
        let requires_leader = requires_leader(request.headers());
        let is_watch =
            Endpoint::from_path(request.version(), request.uri().path()) == Endpoint::Watch;
        let frontend = call.frontend();
        let kind = if is_watch { Subscription::WatchStream } else { Subscription::OtherStream };
        let memory = match frontend.admission.stream(kind) {
            Ok(memory) => memory,
            Err(refusal) => return error::from_stream_refusal(refusal).into_http(),
        };
        let decoder = Decoder::for_stream(&request, MAX_REQUEST_BYTES, frontend.admission.hold());
        let max_wait = frontend.options.timeouts.request;
        let requests = Reader::new(request.into_body(), decoder, max_wait).into_stream();
        let streaming_call = StreamingCall { call: call.clone(), requires_leader, is_watch };
        let responses = load::counted(requests, &call, |requests| {
            streaming_call.spawn(handler, requests, memory)
        });
        if is_json {
            let lines = encode::messages(responses, Format::JsonLine, call);
            return gateway::streaming_response(lines).await.unwrap_or_else(Status::into_http);
        }
        let stall_timeout = is_watch.then(|| StallTimeout::new(frontend));
        let messages = encode::messages(responses, Format::Grpc, call);
        let mut response = encode::grpc_response(with_trailers(messages));
        if let Some(stall_timeout) = stall_timeout {
            response.extensions_mut().insert(stall_timeout);
        }
        response
    })
}

/// Creates a gRPC body that ends with the first error of `messages` as its trailers, or else with success.
fn with_trailers(messages: impl Stream<Item = Result<Bytes, Status>> + Send + 'static) -> Body {
    let frames = stream::unfold(Some(messages.boxed()), |messages| async move {
        let mut messages = messages?;
        let (frame, rest) = match messages.next().await.transpose() {
            Ok(Some(bytes)) => (Frame::data(bytes), Some(messages)),
            end => (Frame::trailers(encode::trailers(end.err().as_ref())), None),
        };
        Some((Ok::<_, Infallible>(frame), rest))
    });
    Body::new(StreamBody::new(frames))
}

/// Returns whether the request must fail if there is no leader (etcd's `WithRequireLeader`).
pub(crate) fn requires_leader(headers: &HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// Waits for a leader and returns whether there is one. Does not wait if there has been no leader for several election
/// timeouts.
///
/// ConureDB's followers detect the loss of their leader at once, whereas etcd's followers keep reporting the old leader
/// until the election. Without this wait, a client that reconnects here after the leader has failed would get `no
/// leader` where etcd would accept it, and `etcdctl watch` would exit.
pub(crate) async fn wait_for_leader(call: &Call) -> bool {
    // The refusal must arrive before the call's deadline.
    let deadline = Instant::now() + call.time_left() / 2;
    while !call.state().has_leader {
        if *call.etcd.is_leaderless.borrow() || Instant::now() >= deadline {
            return false;
        }
        sleep(LEADER_POLL_INTERVAL).await;
    }
    true
}

/// Keeps `is_leaderless` and `tenure` up to date. One timer serves all streams.
pub(crate) async fn monitor_leader(etcd: &Etcd) {
    let observe = || etcd.tenure.observe(&(etcd.frontend.gateway.state)());
    observe();
    let mut missed = 0;
    loop {
        sleep(etcd.options.election_timeout).await;
        let has_leader = observe().is_some();
        missed = if has_leader { 0 } else { MAX_MISSED_ELECTIONS.min(missed + 1) };
        let is_leaderless = missed == MAX_MISSED_ELECTIONS;
        etcd.is_leaderless
            .send_if_modified(|value| std::mem::replace(value, is_leaderless) != is_leaderless);
    }
}

struct StreamingCall {
    call: Arc<Call>,
    requires_leader: bool,
    is_watch: bool,
}

impl StreamingCall {
    /// Starts the handler. `memory` stays charged as long as its responses are being sent.
    fn spawn<Q, A, F>(
        &self,
        handler: impl FnOnce(RequestStream<Q>, ResponseSender<A>, Arc<Call>) -> F,
        requests: RequestStream<Q>,
        memory: StreamPermit,
    ) -> ResponseStream<A>
    where
        A: Send + 'static,
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        let capacity = if self.is_watch { WATCH_QUEUE_CAPACITY } else { RESPONSE_QUEUE_CAPACITY };
        let (sender, mut receiver) = mpsc::channel(capacity);
        let mut closing = self.call.etcd.closing.subscribe();
        let mut is_leaderless = self.call.etcd.is_leaderless.subscribe();
        let (requires_leader, is_watch) = (self.requires_leader, self.is_watch);
        let stopped = async move {
            drop(closing.wait_for(|is_closing| *is_closing).await);
            if is_watch {
                sleep(WATCH_SHUTDOWN_GRACE).await;
            }
        };
        let handling = handler(requests, sender.clone(), self.call.clone());
        let call = self.call.clone();
        tokio::spawn(trace::with_current_context(async move {
            let result = tokio::select! {
                () = sender.closed() => return,
                () = stopped => Err(EtcdError::Stopped.into()),
                _ = is_leaderless.wait_for(|value| *value), if requires_leader => Err(EtcdError::NoLeader.into()),
                result = handling => result.map_err(|status| call.corrected(&status).unwrap_or(status)),
            };
            if let Some(observation) = call.observation.get().filter(|_| !sender.is_closed()) {
                observation.finish(result.as_ref().err().map_or(Code::Ok, Status::code) as usize);
            }
            if let Err(failure) = &result {
                error::report_limit(failure, &call.frontend().metrics);
            }
            drop(call);
            if let Err(failure) = result {
                let _ = sender.send(Err(failure)).await;
            }
        }));
        let responses = stream::poll_fn(move |cx| {
            let _memory = &memory;
            receiver.poll_recv(cx)
        });
        responses.boxed()
    }
}
