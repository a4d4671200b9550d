//! Entries on their way to a peer: several requests on the connection, answered in their order.
//!
//! openraft makes requests as there are entries, and by itself sends one when the one before was answered. A connection
//! keeps order and the peer answers in order, so that here a request leaves while others are under way, up to a
//! bound in number and in bytes. The peer makes durable at once what came meanwhile.
//!
//! A request without entries tells the peer the commit index. It leaves when nothing has been in flight for [`PATIENCE`]; otherwise
//! the next entries carry the index. It does not wait while followers read, which need the commit index, nor while
//! openraft asks a quorum, which it does by such requests.
//!
//! None leaves while a request that ends at the same log id is in flight. openraft counts one answer for all such requests, and
//! takes it as proof that the peer still followed when the newest of them was made. Leases and reads rely on that time.
//! If it happens all the same, the earlier answers are held back and the answer to the newest stands for them.
//!
//! The first answer that is not a plain success ends the stream. What was sent behind it may still arrive:
//! Raft bears that from any network.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, FuturesOrdered, Stream, StreamExt};
use openraft::base::BoxStream;
use openraft::errors::RPCError;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use crate::actors::raft::batching::propose::Turns;
use crate::actors::raft::types::{RaftLogId, TypeConfig, expected_bytes};

type Request = AppendEntriesRequest<TypeConfig>;
type Answer = std::result::Result<AppendEntriesResponse<TypeConfig>, RPCError<TypeConfig>>;

/// What openraft is told of a request.
pub type Result = std::result::Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Requests under way to one peer, at most.
const REQUESTS: usize = 32;

/// Bytes of entries under way to one peer from which on the next request waits: what a peer that hangs can hold.
const BYTES: usize = 8 * 1024 * 1024;

/// Time for the next entries to tell a peer what is committed, before a request of its own does: one client that writes
/// without a pause sends its next put sooner. A peer applies that much later, and promises nobody to be sooner.
pub const PATIENCE: Duration = Duration::from_millis(1);

/// Many clients take longer to come back than one. So each so many commands of the last entry add that time again, up to a bound.
const COMMANDS_PER_PATIENCE: usize = 8;
const MOST_PATIENCES: usize = 8;

/// What a request is about: the entry before its own, its last one, and the bytes of all.
#[derive(Clone, Copy)]
struct About {
    before: Option<RaftLogId>,
    last: Option<RaftLogId>,
    len_bytes: usize,
}

impl About {
    fn of(request: &Request) -> About {
        About {
            before: request.prev_log_id,
            last: request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id),
            len_bytes: expected_bytes(&request.entries),
        }
    }

    /// What openraft wants to know of an answer, and whether there can be more behind it.
    fn result(self, answer: Answer) -> (Result, bool) {
        let response = match answer {
            Ok(response) => response,
            Err(error) => return (Err(error), false),
        };
        let stops_short = matches!(
            &response,
            AppendEntriesResponse::PartialSuccess(upto) if *upto != self.last
        );
        let result = response.into_stream_result(self.before, self.last);
        let goes_on = result.is_ok() && !stops_short;
        (Ok(result), goes_on)
    }
}

struct Pipeline<S, F, A>
where
    A: Future,
{
    requests: Pin<Box<S>>,
    /// Whether there may be more of them.
    goes_on: bool,
    send: F,
    signals: Signals,
    patience: Duration,
    /// The index behind the last entry of the last request.
    requested_end: u64,
    /// When a request without entries may leave.
    tells_at: Instant,
    under_way: FuturesOrdered<A>,
    bytes_under_way: usize,
    /// So many answers are kept back.
    kept_back: usize,
}

/// What requests depend on besides openraft.
#[derive(Clone)]
pub struct Signals {
    /// The index behind the last entry of the log that the requests are made from.
    pub log_end: watch::Receiver<u64>,
    /// Until then requests without entries leave at once: reads go by their answers.
    pub hurry_until: watch::Receiver<Instant>,
    /// What was proposed.
    pub turns: Arc<Turns>,
}

/// Sends `requests` by `send`, those without entries with so much `patience`, and gives what openraft wants to know of the answers.
pub fn run<'a, S, F, A>(
    requests: S,
    signals: Signals,
    patience: Duration,
    send: F,
) -> BoxStream<'a, Result>
where
    S: Stream<Item = Request> + Send + 'a,
    F: Fn(Request) -> A + Send + 'a,
    A: Future<Output = Answer> + Send + 'a,
{
    let send = move |about: About, request| {
        let answer = send(request);
        async move { (about, answer.await) }
    };
    let pipeline = Pipeline {
        requests: Box::pin(requests),
        goes_on: true,
        send,
        signals,
        patience,
        requested_end: 0,
        tells_at: Instant::now(),
        under_way: FuturesOrdered::new(),
        bytes_under_way: 0,
        kept_back: 0,
    };
    Box::pin(stream::unfold(Some(pipeline), async |pipeline| {
        let mut pipeline = pipeline?;
        let (result, goes_on) = pipeline.next_result().await?;
        Some((result, goes_on.then_some(pipeline)))
    }))
}

impl<S, F, A> Pipeline<S, F, A>
where
    S: Stream<Item = Request>,
    F: Fn(About, Request) -> A,
    A: Future<Output = (About, Answer)>,
{
    /// What the next answer amounts to, while requests leave; `None` after the last.
    async fn next_result(&mut self) -> Option<(Result, bool)> {
        loop {
            let is_idle = self.under_way.is_empty();
            let has_room = self.under_way.len() < REQUESTS && self.bytes_under_way < BYTES;
            let is_due = self.is_due();
            tokio::select! {
                biased;
                Some((about, answer)) = self.under_way.next() => {
                    self.bytes_under_way -= about.len_bytes;
                    let times = 1 + self.signals.turns.commands() / COMMANDS_PER_PATIENCE;
                    self.tells_at = Instant::now() + self.patience * times.min(MOST_PATIENCES) as u32;
                    let (result, goes_on) = about.result(answer);
                    let is_kept_back = self.kept_back > 0 && goes_on;
                    self.kept_back = self.kept_back.saturating_sub(1);
                    if !is_kept_back {
                        return Some((result, goes_on));
                    }
                }
                request = self.requests.next(), if self.goes_on && has_room && is_due => {
                    match request {
                        Some(request) => self.begin(request),
                        None => self.goes_on = false,
                    }
                }
                Ok(()) = self.signals.log_end.changed(), if self.goes_on && !is_due => {}
                Ok(()) = self.signals.hurry_until.changed(), if self.goes_on && !is_due && is_idle => {}
                () = sleep_until(self.tells_at), if self.goes_on && !is_due && is_idle => {}
                else => return None,
            }
        }
    }

    /// Whether openraft's next request may leave, by what it can be.
    fn is_due(&mut self) -> bool {
        let has_entries = *self.signals.log_end.borrow_and_update() > self.requested_end;
        let mut may_tell = || {
            let now = Instant::now();
            now >= self.tells_at || now < *self.signals.hurry_until.borrow_and_update()
        };
        has_entries || self.under_way.is_empty() && may_tell()
    }

    fn begin(&mut self, request: Request) {
        let about = About::of(&request);
        if request.entries.is_empty() {
            self.kept_back = self.under_way.len();
        }
        self.requested_end = about.last.map_or(0, |id| id.index + 1);
        self.bytes_under_way += about.len_bytes;
        self.under_way.push_back((self.send)(about, request));
    }
}

#[cfg(test)]
mod tests;
