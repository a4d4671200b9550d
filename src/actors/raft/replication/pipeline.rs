//! Pipelined appends: several requests in flight on one connection, with responses processed in order.
//!
//! By default openraft sends a request only after the previous response. The connection preserves order and the peer
//! responds in order, so requests can be pipelined, up to a limit on their number and size. The peer flushes everything
//! that has arrived in the meantime together.
//!
//! An empty request carries the commit index. It is sent once nothing has been in flight for [`EMPTY_REQUEST_DELAY`], unless new
//! entries carry the index first. The delay is skipped while follower reads wait for the commit index.
//!
//! The first response that is not a success ends the stream. Requests sent after it may still arrive, which
//! Raft tolerates on any network.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt};
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendResult};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::actors::raft::batching::propose::BatchSequence;
use crate::actors::raft::types::{TypeConfig, expected_bytes};

type Request = AppendEntriesRequest<TypeConfig>;

/// The result of a request as reported to openraft.
pub(crate) type Result = std::result::Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// The maximum number of requests in flight to one peer.
const MAX_IN_FLIGHT_REQUESTS: usize = 32;

/// The bytes in flight to one peer at which the next request waits. It bounds the memory that a hung peer can tie up.
const MAX_IN_FLIGHT_BYTES: usize = 8 * 1024 * 1024;

/// The time to wait for new entries to carry the commit index before sending an empty request. A single client that
/// writes continuously sends its next put within this time. The peer applies committed entries up to this much later,
/// which breaks no guarantee.
pub(crate) const EMPTY_REQUEST_DELAY: Duration = Duration::from_millis(1);

/// A large group of clients takes longer to send its next writes than a single client. The delay therefore grows by
/// `EMPTY_REQUEST_DELAY` for every `COMMANDS_PER_DELAY_STEP` commands in the last entry, up to a total of
/// `MAX_DELAY_STEPS` times that delay.
const COMMANDS_PER_DELAY_STEP: usize = 8;
const MAX_DELAY_STEPS: usize = 8;

struct Pipeline<S, F, A>
where
    A: Future,
{
    requests: Pin<Box<S>>,
    /// Whether `requests` may yield more.
    has_more_requests: bool,
    send: F,
    signals: Signals,
    empty_request_delay: Duration,
    /// The index after the last entry of the last request.
    requested_end: u64,
    /// The earliest time at which an empty request may be sent.
    empty_request_at: Instant,
    in_flight: FuturesOrdered<A>,
    bytes_in_flight: usize,
}

/// The inputs from outside openraft that determine when requests are sent.
#[derive(Clone)]
pub(crate) struct Signals {
    /// The index after the last entry of the local log.
    pub log_end: watch::Receiver<u64>,
    /// The time until which empty requests are sent without delay, because reads depend on them.
    pub hurry_until: watch::Receiver<Instant>,
    /// The proposer's progress, which provides the size of the last entry.
    pub turns: Arc<BatchSequence>,
}

/// Pipelines `requests` through `send`, delaying empty ones by `empty_request_delay`. Returns the stream of results for openraft.
pub(crate) fn run<'a, S, F, A>(
    requests: S,
    signals: Signals,
    empty_request_delay: Duration,
    send: F,
) -> BoxStream<'a, Result>
where
    S: Stream<Item = Request> + Send + 'a,
    F: Fn(Request) -> A + Send + 'a,
    A: Future<Output = Result> + Send + 'a,
{
    let send = move |len_bytes: usize, request| {
        let result = send(request);
        async move { (len_bytes, result.await) }
    };
    let pipeline = Pipeline {
        requests: Box::pin(requests),
        has_more_requests: true,
        send,
        signals,
        empty_request_delay,
        requested_end: 0,
        empty_request_at: Instant::now(),
        in_flight: FuturesOrdered::new(),
        bytes_in_flight: 0,
    };
    Box::pin(stream::unfold(Some(pipeline), async |pipeline| {
        let mut pipeline = pipeline?;
        let result = pipeline.next_result().await?;
        let may_continue = matches!(result, Ok(Ok(_)));
        Some((result, may_continue.then_some(pipeline)))
    }))
}

impl<S, F, A> Pipeline<S, F, A>
where
    S: Stream<Item = Request>,
    F: Fn(usize, Request) -> A,
    A: Future<Output = (usize, Result)>,
{
    /// Sends due requests while waiting for the next result. Returns `None` after the last one.
    async fn next_result(&mut self) -> Option<Result> {
        loop {
            let is_idle = self.in_flight.is_empty();
            assert!(!is_idle || self.bytes_in_flight == 0, "each response releases its bytes");
            let has_capacity = self.in_flight.len() < MAX_IN_FLIGHT_REQUESTS
                && self.bytes_in_flight < MAX_IN_FLIGHT_BYTES;
            let is_due = self.is_due();
            tokio::select! {
                biased;
                Some((len_bytes, result)) = self.in_flight.next() => {
                    self.bytes_in_flight -= len_bytes;
                    let steps = 1 + self.signals.turns.commands() / COMMANDS_PER_DELAY_STEP;
                    self.empty_request_at = Instant::now() + self.empty_request_delay * steps.min(MAX_DELAY_STEPS) as u32;
                    return Some(result);
                }
                request = self.requests.next(), if self.has_more_requests && has_capacity && is_due => {
                    match request {
                        Some(request) => self.send_request(request),
                        None => self.has_more_requests = false,
                    }
                }
                Ok(()) = self.signals.log_end.changed(), if self.has_more_requests && !is_due => {}
                Ok(()) = self.signals.hurry_until.changed(), if self.has_more_requests && !is_due && is_idle => {}
                () = sleep_until(self.empty_request_at), if self.has_more_requests && !is_due && is_idle => {}
                else => return None,
            }
        }
    }

    /// Returns whether to pull openraft's next request: there are new entries, or an empty request may be sent.
    fn is_due(&mut self) -> bool {
        let has_entries = *self.signals.log_end.borrow_and_update() > self.requested_end;
        let mut may_send_empty = || {
            let now = Instant::now();
            now >= self.empty_request_at || now < *self.signals.hurry_until.borrow_and_update()
        };
        has_entries || self.in_flight.is_empty() && may_send_empty()
    }

    fn send_request(&mut self, request: Request) {
        let len_bytes = expected_bytes(&request.entries);
        assert!(self.in_flight.len() < MAX_IN_FLIGHT_REQUESTS, "the pipeline is bounded");
        self.requested_end = request.last_log_id().map_or(0, |id| id.index + 1);
        self.bytes_in_flight += len_bytes;
        self.in_flight.push_back((self.send)(len_bytes, request));
    }
}

#[cfg(test)]
mod tests;
