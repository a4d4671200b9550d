//! A single watch: turns its feed, the stream of event batches from the node, into responses.
//!
//! A response contains whole revisions, so events are buffered until their revision is complete. The exception is a
//! response that is sent in fragments, which starts as soon as its first fragment is full. That happens if the client
//! enabled fragments, and also if a revision is too large to buffer, or the memory for it is in use.
//!
//! Events count against a budget all the way. The batch from which they came stays alive until their response is encoded. While
//! they wait for the rest of their revision, the byte budget covers them instead, so that the feed is not waiting for its own
//! memory.

use std::collections::VecDeque;
use std::mem::take;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use tokio::time::Instant;
use tonic::Status;

use super::events::{DELETE, PUT, encode, framed_len, revision_of};
use crate::etcd::error::{EtcdError, from_node_error};
use crate::etcd::proto::{self, WatchCreateRequest, WatchResponse};
use crate::etcd::rpc::call::Call;
use crate::frontend::admission::{MemoryHold, WatchPermit};
use crate::types::{KeyRange, Revision};
use crate::{knobs, memory};
use conure_node::actors::messages::{
    Batch, ChangeKind, ConnectionId, Feed, RequestError, Watch, Watching,
};

/// Maximum bytes of events in a fragment. Clients that enable fragments accept messages below 2 MiB.
const FRAGMENT_BYTES: usize = 2 * 1024 * 1024 - 1024;

/// Maximum bytes that are buffered for one revision. gRPC messages are limited to 2 GiB.
const MAX_BUFFERED_BYTES: usize = 1024 * 1024 * 1024;

/// Batches that one poll consumes before it yields to other tasks.
const BATCHES_PER_POLL: usize = 16;

/// A response without its header and watch ID.
pub(crate) struct Response {
    /// The revision for the header.
    pub revision: Revision,
    pub message: WatchResponse,
}

impl Response {
    pub(crate) fn progress(revision: Revision) -> Response {
        Response { revision, message: WatchResponse::default() }
    }

    pub(crate) fn canceled(revision: Revision, reason: Status) -> Response {
        let cancel_reason = reason.message().to_owned();
        let message = WatchResponse { canceled: true, cancel_reason, ..WatchResponse::default() };
        Response { revision, message }
    }
}

/// The revisions that the next response of a watch may have, as set by the stream to which the watch belongs.
#[derive(Clone, Copy)]
pub(crate) struct Window {
    /// Progress notifications below this revision are postponed.
    pub min_progress: Revision,
    /// Events above this revision are postponed.
    pub max_event: Revision,
}

type Subscription = Pin<Box<dyn Future<Output = Result<Watching, RequestError>> + Send>>;

enum Source {
    Subscribing(Subscription),
    Feed(Feed),
    /// The watch is over. Holds its last response until that is sent.
    Canceled(Option<Box<Response>>),
}

/// The state of one watch.
pub(crate) struct Watcher {
    waker: Waker,
    request: Watch,
    omits_puts: bool,
    omits_deletes: bool,
    allows_fragments: bool,
    source: Source,
    /// The store's revision when the watch began. `None` until then.
    created_revision: Option<Revision>,
    /// The oldest revision in the history when the watch began.
    compacted_revision: Revision,
    /// The feed has delivered all events up to this revision.
    received_through: Revision,
    /// The revision after which the client would resume, not counting progress notifications.
    resumes_after: Revision,
    /// The revision of the last event from the feed, and how many events of that revision it delivered.
    last_event: (Revision, usize),
    /// The number of events to skip, because the feed that replaced a failed one delivers them a second time.
    duplicates: usize,
    buffer: VecDeque<proto::Event>,
    buffer_bytes: usize,
    /// The large batch whose events are about to be sent.
    batch: Option<Arc<Batch>>,
    /// While a response is being sent in fragments, the last revision that it covers.
    fragmenting_through: Option<Revision>,
    is_progress_due: bool,
    sent_at: Instant,
    _permit: WatchPermit,
}

impl Watcher {
    /// Creates a watch that starts at `from`, or after the current revision.
    pub(crate) fn new(
        call: &Call,
        range: KeyRange,
        from: Option<Revision>,
        create: &WatchCreateRequest,
        permit: WatchPermit,
        waker: Waker,
    ) -> Watcher {
        let progress_every =
            create.progress_notify.then_some(call.etcd.options.policy.progress_interval);
        let request = Watch { range, from, previous: create.prev_kv, progress_every };
        Watcher {
            waker,
            source: subscribe(&request, call),
            request,
            omits_puts: create.filters.contains(&PUT),
            omits_deletes: create.filters.contains(&DELETE),
            allows_fragments: create.fragment,
            created_revision: None,
            compacted_revision: 0,
            received_through: from.map_or(0, |from| from - 1),
            resumes_after: 0,
            last_event: (0, 0),
            duplicates: 0,
            buffer: VecDeque::new(),
            buffer_bytes: 0,
            batch: None,
            fragmenting_through: None,
            is_progress_due: false,
            sent_at: Instant::now(),
            _permit: permit,
        }
    }

    pub(crate) fn range(&self) -> &KeyRange {
        &self.request.range
    }

    /// Schedules the watch to be polled.
    pub(crate) fn wake(&self) {
        self.waker.wake_by_ref();
    }

    /// Returns the revision up to which all events have been sent.
    pub(crate) fn position(&self) -> Revision {
        let sent = match (&self.source, self.buffer.front()) {
            (_, Some(next)) => self.received_through.min(revision_of(next) - 1),
            (Source::Feed(feed), None) => self.received_through.max(feed.position()),
            (_, None) => self.received_through,
        };
        self.fragmenting_through.map_or(sent, |incomplete| sent.min(incomplete - 1))
    }

    /// Returns [`Watcher::position`], and wakes the watch when the node applies further writes.
    pub(crate) fn poll_position(&self) -> Revision {
        if let Source::Feed(feed) = &self.source {
            // Called to register the waker. The position that it returns is read again below.
            feed.through(&mut Context::from_waker(&self.waker));
        }
        self.position()
    }

    /// Returns whether the client would fail to resume because history before `oldest` is trimmed, although it has missed
    /// nothing.
    pub(crate) fn needs_progress_to_resume(&self, oldest: Revision) -> bool {
        self.resumes_after < oldest && oldest <= self.position()
    }

    /// Returns whether some fragments of a response have been sent, but not the last one.
    pub(crate) fn is_fragmenting(&self) -> bool {
        self.fragmenting_through.is_some()
    }

    /// Returns whether the watch has begun a response: it has sent a fragment, or buffered events that `window` does not postpone.
    pub(crate) fn is_buffering(&self, window: Window) -> bool {
        self.is_fragmenting()
            || self.buffer.front().is_some_and(|next| revision_of(next) <= window.max_event)
    }

    /// Cancels the watch. It must not be in the middle of a fragmented response.
    pub(crate) fn cancel(&mut self, reason: Status) {
        self.finish(Response::canceled(self.position(), reason));
    }

    /// Waits until the node has registered the watch, and returns the store's revision at that time.
    ///
    /// # Errors
    /// Fails if the node cannot serve watches. The error ends the stream.
    pub(crate) fn poll_created(&mut self, call: &Call) -> Poll<Result<Revision, Status>> {
        if self.created_revision.is_none() {
            ready!(self.poll_subscription(call))?;
        }
        Poll::Ready(Ok(*self.created_revision.get_or_insert_with(|| call.state().revision)))
    }

    /// Returns the next response. `hold` is charged for a revision that is being buffered.
    ///
    /// # Errors
    /// Fails if the node cannot serve watches. The error ends the stream.
    pub(crate) fn poll_next(
        &mut self,
        call: &Call,
        window: Window,
        hold: &mut MemoryHold,
    ) -> Poll<Result<Response, Status>> {
        // Small batches are collected until the feed is empty. A watch that has fallen behind thus sends them in one response.
        let mut is_collecting = false;
        for polled_batches in 0.. {
            let was_collecting = take(&mut is_collecting) && polled_batches < BATCHES_PER_POLL;
            if !was_collecting && let Some(response) = self.take_events(window, hold) {
                self.wake();
                return Poll::Ready(Ok(response));
            }
            self.batch = None;
            if !self.buffer.is_empty() && !self.is_buffering(window) {
                return Poll::Pending;
            }
            if polled_batches >= BATCHES_PER_POLL {
                break;
            }
            let feed = match &mut self.source {
                Source::Feed(feed) => feed,
                Source::Canceled(last) => {
                    return last.take().map_or(Poll::Pending, |last| Poll::Ready(Ok(*last)));
                }
                Source::Subscribing(_) => {
                    ready!(self.poll_subscription(call))?;
                    continue;
                }
            };
            match feed.as_mut().poll_next(&mut Context::from_waker(&self.waker)) {
                Poll::Pending => {
                    let collected = was_collecting.then(|| self.take_events(window, hold));
                    let Some(response) = collected.flatten() else {
                        return self.poll_progress(call, window).map(Ok);
                    };
                    // The feed wakes the watch for its next batch.
                    if !self.buffer.is_empty() || self.is_fragmenting() {
                        self.wake();
                    }
                    return Poll::Ready(Ok(response));
                }
                Poll::Ready(Some(Ok(batch))) => {
                    self.buffer_events(&batch);
                    let small_bytes = call.frontend().gateway.memory.small_batch_bytes();
                    self.batch = Some(batch).filter(|batch| batch.len_bytes() > small_bytes);
                    is_collecting = self.batch.is_none() && self.buffer_bytes < small_bytes / 2;
                }
                Poll::Ready(
                    Some(Err(RequestError::SlowWatcher | RequestError::NotReady { .. })) | None,
                ) => {
                    self.received_through = self.received_through.max(feed.position());
                    self.duplicates = if self.last_event.0 > self.received_through {
                        self.last_event.1
                    } else {
                        0
                    };
                    self.request.from = Some(self.received_through + 1);
                    self.source = subscribe(&self.request, call);
                }
                Poll::Ready(Some(Err(error))) => self.fail(error)?,
            }
        }
        self.wake();
        Poll::Pending
    }

    fn poll_subscription(&mut self, call: &Call) -> Poll<Result<(), Status>> {
        let Source::Subscribing(subscription) = &mut self.source else {
            return Poll::Ready(Ok(()));
        };
        let subscribed = ready!(subscription.as_mut().poll(&mut Context::from_waker(&self.waker)));
        Poll::Ready(match subscribed {
            Ok(Watching { revision, next, feed }) => {
                if self.created_revision.is_none() {
                    (self.created_revision, self.compacted_revision) =
                        (Some(revision), feed.oldest_revision());
                    self.resumes_after = next - 1;
                }
                self.received_through = next - 1;
                feed.set_connection(ConnectionId::from(call.client.address).0);
                self.source = Source::Feed(feed);
                Ok(())
            }
            // The client resumes at another node.
            Err(RequestError::NotReady { .. }) => Err(EtcdError::Stopped.into()),
            Err(error) => self.fail(error),
        })
    }

    /// Cancels the watch if its revision has been trimmed from the history. Returns any other error, which ends the
    /// stream.
    fn fail(&mut self, error: RequestError) -> Result<(), Status> {
        let RequestError::RevisionTrimmed { oldest, .. } = error else {
            return Err(from_node_error(error));
        };
        if self.is_fragmenting() {
            return Err(Status::unavailable(
                "a fragmented watch response cannot be completed because its revision was compacted; reconnect",
            ));
        }
        let mut last = Response::canceled(self.position(), from_node_error(error));
        last.message.compact_revision = oldest as i64;
        self.finish(last);
        Ok(())
    }

    fn finish(&mut self, last: Response) {
        self.received_through = last.revision;
        (self.buffer, self.buffer_bytes, self.batch) = (VecDeque::new(), 0, None);
        self.source = Source::Canceled(Some(Box::new(last)));
        self.wake();
    }

    fn buffer_events(&mut self, batch: &Batch) {
        for event in &batch.events {
            if self.duplicates > 0 {
                self.duplicates -= 1;
                continue;
            }
            let earlier = if self.last_event.0 == event.revision { self.last_event.1 } else { 0 };
            self.last_event = (event.revision, earlier + 1);
            let is_put = event.kind == ChangeKind::Put;
            let is_omitted = if is_put { self.omits_puts } else { self.omits_deletes };
            if is_omitted {
                continue;
            }
            // Like etcd, omit the previous value of a put at or below the revision to which the history was compacted.
            // Kubernetes relies on that.
            let is_compacted = is_put && event.revision <= self.compacted_revision;
            let event = encode(event, self.request.previous && !is_compacted);
            self.buffer_bytes += framed_len(&event);
            self.buffer.push_back(event);
        }
        self.received_through = self.received_through.max(batch.through);
        // The feed sends an empty batch when it is idle. Filtered events do not count as activity.
        let is_idle = |interval| batch.events.is_empty() || self.sent_at.elapsed() >= interval;
        self.is_progress_due |= self.request.progress_every.is_some_and(is_idle);
    }

    /// Removes the events of the next response or fragment from the buffer, if there are enough.
    fn take_events(&mut self, window: Window, hold: &mut MemoryHold) -> Option<Response> {
        let through = match self.fragmenting_through {
            Some(through) => through,
            None => {
                self.received_through.max(revision_of(self.buffer.front()?)).min(window.max_event)
            }
        };
        let available = self.buffer.partition_point(|event| revision_of(event) <= through);
        let is_complete = through <= self.received_through;
        let memory_bytes = self.buffer_bytes + self.buffer.len() * size_of::<proto::Event>();
        let must_send =
            !is_complete && (memory_bytes > MAX_BUFFERED_BYTES || !hold.try_exceed(memory_bytes));
        let may_split = self.allows_fragments || self.is_fragmenting() || must_send;
        let count = if may_split { self.fragment_len().min(available) } else { available };
        let fragment = count < available || must_send;
        // If all events have been sent when their revision turns out to be complete, the last fragment is empty.
        let is_last_fragment = self.is_fragmenting() && is_complete;
        if count == 0 && !is_last_fragment || !fragment && !is_complete {
            return None;
        }
        let mut events: Vec<_> = self.buffer.drain(..count).collect();
        let has_more_fragments = fragment && !self.buffer.is_empty();
        let batch = if has_more_fragments { self.batch.clone() } else { self.batch.take() };
        let hold = (!has_more_fragments && hold.held_bytes() > 0).then(|| hold.take());
        if (batch.is_some() || hold.is_some())
            && let Some(last) = events.last_mut().and_then(|event| event.kv.as_mut())
        {
            last.key = memory::keeping(take(&mut last.key), (batch, hold));
        }
        if self.buffer.is_empty() {
            // Thousands of idle watches must not each keep an allocation.
            (self.buffer, self.buffer_bytes) = (VecDeque::new(), 0);
        } else {
            self.buffer_bytes -= events.iter().map(framed_len).sum::<usize>();
        }
        self.fragmenting_through = fragment.then_some(through);
        if self.request.progress_every.is_some() {
            (self.sent_at, self.is_progress_due) = (Instant::now(), false);
        }
        self.resumes_after = events.last().map_or(self.resumes_after, revision_of);
        let message = WatchResponse { events, fragment, ..WatchResponse::default() };
        Some(Response { revision: through, message })
    }

    /// Returns how many buffered events fit into a fragment. An oversized event is a fragment of its own.
    fn fragment_len(&self) -> usize {
        let max_bytes = knobs::get().fragment_bytes.unwrap_or(FRAGMENT_BYTES);
        if self.buffer_bytes <= max_bytes {
            return self.buffer.len();
        }
        let mut len_bytes = 0;
        let fits = |event: &&proto::Event| {
            len_bytes += framed_len(event);
            len_bytes <= max_bytes
        };
        self.buffer.iter().take_while(fits).count().max(1)
    }

    /// Returns a progress notification if one is due and its revision is not below that of an earlier response of the
    /// stream.
    fn poll_progress(&mut self, call: &Call, window: Window) -> Poll<Response> {
        if !self.is_progress_due || !self.buffer.is_empty() || self.is_fragmenting() {
            return Poll::Pending;
        }
        if self.position() < window.min_progress && self.poll_position() < window.min_progress {
            return Poll::Pending;
        }
        self.is_progress_due = false;
        let position = self.position();
        // A watch that waits for a future revision has no progress to report.
        if position > call.state().revision {
            return Poll::Pending;
        }
        self.sent_at = Instant::now();
        Poll::Ready(Response::progress(position.min(window.max_event)))
    }
}

/// Requests a feed. There is no timeout: the watch actor may be busy with a large write, which must not end the stream.
fn subscribe(request: &Watch, call: &Call) -> Source {
    let closing = || RequestError::NotReady { reason: "the node is shutting down".to_owned() };
    // A watch without a start revision must begin after the writes that this member has acknowledged.
    if let Some(acknowledged) = call.unapplied_revision().filter(|_| request.from.is_none()) {
        let (request, call) = (request.clone(), call.for_next_request());
        return Source::Subscribing(Box::pin(async move {
            let applied = call.wait_for_revision(acknowledged).await;
            applied.map_err(|status| RequestError::NoLeader { reason: status.message().into() })?;
            call.frontend().gateway.watch.send(request).await.map_err(|_| closing())?
        }));
    }
    // actix applies a mailbox's limit per sender, so a fresh clone of the recipient queues the request at once.
    let response = call.frontend().gateway.watch.clone().send(request.clone());
    Source::Subscribing(Box::pin(async move { response.await.map_err(|_| closing())? }))
}
