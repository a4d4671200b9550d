//! An HTTP/2 connection, driven with the h2 crate.
//!
//! All requests of a connection are served by the task that reads and writes it. With a task for each, every response
//! would wake a thread and need a system call of its own; here the responses that are ready together are written
//! together.
//!
//! hyper's server cannot be used. h2 keeps each unread DATA frame in a slot of about 256 bytes, and by default
//! closes the connection when there are too many, so frames must be taken out of h2 promptly. But when hyper takes a
//! frame, it also enlarges the client's flow-control window, which removes the backpressure. Here every frame moves
//! into a compact [`Inbox`] at once, and the window is enlarged only when the handler reads the frame, so a stalled
//! handler slows its client. What stays unread counts as the memory of waiting requests. If that is exhausted, the call fails.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use h2::server::{Builder, SendResponse};
use h2::{Ping, PingPong, Reason};
use http::header::{CONTENT_LENGTH, CONTENT_TYPE};
use http::{Request, Response};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::unconstrained;
use tokio::time::{Instant, sleep, timeout};
use tonic::body::Body;

use super::body::RequestBody;
use super::inbox::{FrameForwarder, Inbox};
use super::socket::Socket;
use super::throttle::Throttle;
use crate::etcd::Etcd;
use crate::etcd::coalescing::CoalescingWriter;
use crate::etcd::rpc::route::{self, Client};
use crate::frontend::Frontend;
use crate::frontend::admission::WaitingRoom;
use crate::frontend::options::Options;
use crate::frontend::stall_timeout::StallTimeout;
use crate::metrics::{GrpcMetrics, Limit};

/// The maximum number of concurrent streams of a connection. A Go client puts all its calls and watches on one
/// connection, and other clients open a stream for each watch or lease.
const MAX_STREAMS: u32 = 100_000;

/// The maximum number of streams that a client may open and reset before they are accepted. Clients may cancel many calls at a
/// time, so it exceeds what fits into one round of reading, after which all streams are accepted.
const MAX_PENDING_RESETS: usize = READ_BYTES_PER_ROUND / 8;

/// The number of streams that h2 remembers for a second after it has reset them. It ignores their frames, instead of answering each
/// with another reset.
const MAX_REMEMBERED_RESETS: usize = 1_024;

/// The bounds of a stream's flow-control window, the most that it may have unread.
const MIN_STREAM_WINDOW_BYTES: usize = 64 << 10;
const MAX_STREAM_WINDOW_BYTES: usize = 1 << 20;

/// The number of full windows that fit into the memory for waiting requests, unless a window has its minimum size.
const WAITING_STREAMS: usize = 128;

/// The maximum bytes read from the socket before the frames move to their inboxes. This bounds the frames in h2.
const READ_BYTES_PER_ROUND: usize = 64 * 1024;

/// The time for which the rest of a request is discarded after its response.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Serves a connection until it ends. Requests that are in progress then are dropped.
///
/// When `closing` resolves, the connection accepts no new requests and ends after the last one.
pub(crate) async fn serve<S>(
    socket: Socket<S>,
    client: &Arc<Client>,
    etcd: &Arc<Etcd>,
    closing: impl Future<Output = ()>,
) where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let options = &etcd.frontend.options;
    let read_budget = socket.read_budget();
    let socket = Throttle::new(CoalescingWriter::new(socket));
    let backlog = socket.backlog();
    let handshake = builder(&etcd.frontend).handshake::<_, Bytes>(socket);
    let Ok(Ok(mut connection)) = timeout(options.timeouts.request, handshake).await else { return };
    let pings = connection.ping_pong().expect("the ping handle is taken only once");
    let mut closing = pin!(closing.fuse());
    let output = Output { client, frames: AtomicU64::new(0) };
    let mut in_flight = FuturesUnordered::new();
    let driving = poll_fn(|cx| {
        if closing.as_mut().poll(cx).is_ready() {
            connection.graceful_shutdown();
        }
        read_budget.set(READ_BYTES_PER_ROUND);
        while let Poll::Ready(accepted) = connection.poll_accept(cx) {
            let Some(Ok((request, reply))) = accepted else { return Poll::Ready(()) };
            let (parts, frames) = request.into_parts();
            let media_type = parts.headers.get(CONTENT_TYPE);
            let is_grpc =
                media_type.is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"));
            let metrics = is_grpc.then_some(&etcd.grpc_metrics);
            let (inbox, forwarder) = Inbox::new(frames);
            let request = Request::from_parts(parts, RequestBody::Http2(inbox));
            // Boxed, so that the future is freed when the response begins. A response may last for days.
            let handler =
                Box::pin(route::serve(request, Instant::now(), client.clone(), etcd.clone()));
            // `unconstrained` keeps the requests from using up tokio's cooperative budget, which is needed for reading
            // the connection. With many requests, the budget would run out before all of them were polled.
            in_flight.push(unconstrained(serve_request(
                handler,
                forwarder,
                reply,
                metrics,
                &output,
                &etcd.frontend.admission.waiting,
            )));
            if in_flight.len() >= MAX_STREAMS as usize {
                etcd.frontend.metrics.limit_reached(Limit::Streams);
            }
        }
        backlog.end_round();
        // If a request sends data here, h2 wakes this task, and the next poll writes the data.
        while let Poll::Ready(Some(())) = in_flight.poll_next_unpin(cx) {}
        Poll::Pending
    });
    tokio::select! {
        biased;
        () = driving => {}
        () = until_unresponsive(pings, options) => {}
    }
}

/// What the responses of a connection share.
struct Output<'a> {
    client: &'a Client,
    /// The number of frames that they have sent.
    frames: AtomicU64,
}

impl Output<'_> {
    async fn disconnect_after(&self, stall_timeout: Option<StallTimeout>) {
        if let Some(stall_timeout) = stall_timeout {
            stall_timeout.elapsed(|| self.frames.load(Ordering::Relaxed)).await;
            self.client.disconnect.notify_one();
        }
    }
}

fn builder(frontend: &Frontend) -> Builder {
    let (options, waiting_room) = (&frontend.options, &frontend.admission.waiting);
    let waiting_bytes = frontend.gateway.memory.waiting_bytes();
    let stream_window =
        (waiting_bytes / WAITING_STREAMS).clamp(MIN_STREAM_WINDOW_BYTES, MAX_STREAM_WINDOW_BYTES);
    let mut builder = Builder::new();
    builder
        .initial_window_size(stream_window as u32)
        // Streams that wait for memory must never fill this window, or they would block those that have it.
        .initial_connection_window_size(
            (waiting_room.max_bytes() + 4 * MAX_STREAM_WINDOW_BYTES) as u32,
        )
        // Disable h2's limit on buffered DATA frames; the inboxes bound that memory instead. Any finite limit would
        // eventually be reached, because h2 never refunds frames that arrive for a reset stream.
        .data_frame_budget(usize::MAX)
        // This limit too is for the lifetime of the connection. `Throttle` takes its place.
        .max_local_error_reset_streams(None)
        .max_concurrent_reset_streams(MAX_REMEMBERED_RESETS)
        .max_concurrent_streams(MAX_STREAMS)
        .max_pending_accept_reset_streams(MAX_PENDING_RESETS)
        .max_header_list_size(u32::try_from(options.limits.max_header_bytes).unwrap_or(u32::MAX));
    builder
}

/// Pings the client periodically, and resolves when it does not respond in time.
async fn until_unresponsive(mut pings: PingPong, options: &Options) {
    loop {
        sleep(options.keep_alive).await;
        if !matches!(timeout(options.stall_timeout, pings.ping(Ping::opaque())).await, Ok(Ok(_))) {
            return;
        }
    }
}

/// Runs one request until its response is sent or the client resets the stream. Only gRPC has `metrics`.
async fn serve_request(
    handler: Pin<Box<impl Future<Output = Response<Body>>>>,
    mut forwarder: FrameForwarder,
    mut reply: SendResponse<Bytes>,
    metrics: Option<&GrpcMetrics>,
    output: &Output<'_>,
    waiting_room: &WaitingRoom,
) {
    let _busy = output.client.begin_request();
    let mut responding = pin!(async move {
        let response = tokio::select! {
            biased;
            response = handler => response,
            _ = poll_fn(|cx| reply.poll_reset(cx)) => return,
        };
        // Sending fails only if the stream or the connection is gone.
        let _ = send(response, reply, metrics, output).await;
    });
    poll_fn(|cx| {
        forwarder.poll(cx, metrics);
        let polled = responding.as_mut().poll(cx);
        if polled.is_pending() {
            forwarder.charge_unread(waiting_room);
        }
        polled
    })
    .await;
    // Dropping an unfinished request resets its stream. gRPC expects that, but curl then discards the response.
    if metrics.is_none() {
        let drained = poll_fn(|cx| {
            forwarder.poll(cx, None);
            if forwarder.is_finished() { Poll::Ready(()) } else { Poll::Pending }
        });
        let _ = Box::pin(timeout(DRAIN_TIMEOUT, drained)).await;
    }
}

async fn send(
    response: Response<Body>,
    mut reply: SendResponse<Bytes>,
    metrics: Option<&GrpcMetrics>,
    output: &Output<'_>,
) -> Result<(), h2::Error> {
    let (mut parts, mut body) = response.into_parts();
    let stall_timeout = parts.extensions.remove::<StallTimeout>();
    let mut is_finished = body.is_end_stream();
    if let Some(len_bytes) = body.size_hint().exact().filter(|_| !is_finished) {
        parts.headers.insert(CONTENT_LENGTH, len_bytes.into());
    }
    let mut stream = reply.send_response(Response::from_parts(parts, ()), is_finished)?;
    while !is_finished {
        let frame = tokio::select! {
            biased;
            frame = body.frame() => frame,
            reset = poll_fn(|cx| stream.poll_reset(cx)) => return reset.map(drop),
        };
        let data = match frame.map(|frame| frame.map(|frame| frame.into_data())) {
            Some(Ok(Ok(data))) => data,
            Some(Ok(Err(trailers))) => {
                return stream.send_trailers(trailers.into_trailers().unwrap_or_default());
            }
            Some(Err(_)) => {
                stream.send_reset(Reason::INTERNAL_ERROR);
                return Ok(());
            }
            None => return stream.send_data(Bytes::new(), true),
        };
        // Send capacity is reserved only when there is data to send, so that idle streams do not take it from the
        // others.
        stream.reserve_capacity(1);
        while stream.capacity() == 0 {
            let granted = tokio::select! {
                biased;
                granted = poll_fn(|cx| stream.poll_capacity(cx)) => granted,
                () = Box::pin(output.disconnect_after(stall_timeout.clone())), if stall_timeout.is_some() => None,
            };
            granted.ok_or(Reason::CANCEL)??;
        }
        output.frames.fetch_add(1, Ordering::Relaxed);
        is_finished = body.is_end_stream();
        if let Some(metrics) = metrics {
            metrics.sent_bytes.inc_by(data.len() as u64);
        }
        stream.send_data(data, is_finished)?;
    }
    Ok(())
}
