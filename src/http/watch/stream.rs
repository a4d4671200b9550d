//! The response body of a watch. It pulls batches from the watch's feed (its stream of event batches) as fast as the
//! socket accepts them.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use actix_web::body::{BodySize, MessageBody};
use bytes::Bytes;
use futures_util::future::LocalBoxFuture;

use super::super::admission::{
    MAX_UNMONITORED_BYTES, MemoryHold, ResponseMemory, TooSlow, Unsent, WatchPermit,
};
use super::super::error::Problem;
use super::super::protocol::reply::SLICE_BYTES;
use super::position::{Position, Positions};
use super::wire;
use crate::frontend::access_control::{self, StreamAuth};
use crate::frontend::{Frontend, trace};
use crate::http::State;
use crate::http::scan::ndjson::NdjsonStream;
use crate::metrics::Gauge;
use crate::types::{KeyRange, Revision};
use conure_node::actors::messages::{Batch, Feed, RequestError, Watching};

/// The server-sent event stream of one watch.
pub(crate) struct EventStream {
    feed: Feed,
    /// The encoded parts that have not been sent yet. Until they are sent, the batch from which they were encoded is
    /// kept in `batch`, so that it still counts against the memory limits.
    parts: VecDeque<Bytes>,
    batch: Option<Arc<Batch>>,
    /// Takes the place of both for a large batch.
    unsent: Option<Unsent>,
    frontend: Arc<Frontend>,
    /// The revision up to which all events have been delivered.
    delivered: Revision,
    positions: Positions,
    is_finished: bool,
    /// The initial keys that have not been sent yet, and their revision or 0.
    keys: Option<NdjsonStream>,
    keys_revision: Revision,
    /// The revision at which a `synced` event is due.
    sync_revision: Option<Revision>,
    /// Whether the last event belongs to an incomplete revision. No marker may follow it.
    is_mid_revision: bool,
    auth: StreamAuth,
    range: KeyRange,
    /// Resolves when the permission is revoked, which closes an idle watch.
    revoked: LocalBoxFuture<'static, RequestError>,
    outage: LocalBoxFuture<'static, Problem>,
    /// The byte budget reserved for a batch that the budget for watchers does not cover, such as one from an embedder's feed.
    hold: MemoryHold,
    _permit: WatchPermit,
}

/// The memory that a large batch holds until it is sent.
struct BatchMemory {
    _batch: Arc<Batch>,
    _hold: MemoryHold,
    waiters: Gauge,
}

impl ResponseMemory for BatchMemory {
    fn waiters(&self) -> usize {
        self.waiters.get() as usize
    }
}

impl EventStream {
    pub(crate) fn new(
        watching: Watching,
        positions: Positions,
        range: KeyRange,
        permit: WatchPermit,
        state: &State,
    ) -> EventStream {
        let position = positions.current()(watching.next - 1);
        EventStream {
            feed: watching.feed,
            parts: [wire::preamble(position)].into(),
            batch: None,
            unsent: None,
            frontend: state.frontend.clone(),
            delivered: position.revision,
            positions,
            is_finished: false,
            keys: None,
            keys_revision: 0,
            sync_revision: None,
            is_mid_revision: false,
            auth: StreamAuth::capture(state),
            revoked: Box::pin(access_control::revocation(state, range.clone())),
            range,
            outage: Box::pin(
                state.outages.clone().next(state.frontend.clone(), trace::requires_member()),
            ),
            hold: state.admission.hold(),
            _permit: permit,
        }
    }

    /// Sends a `synced` event once the stream has reached `revision`.
    pub(crate) fn synced_at(self, revision: Revision) -> EventStream {
        EventStream { sync_revision: Some(revision), ..self }
    }

    /// Begins with the keys as of `revision`, and skips the changes that they include.
    pub(crate) fn after_keys(
        mut self,
        keys: NdjsonStream,
        revision: Revision,
        is_reload: bool,
    ) -> EventStream {
        self.parts = [wire::preamble(Position::LOADING)].into();
        self.parts.extend(is_reload.then(|| wire::marker("reset", revision, Position::LOADING)));
        (self.keys, self.keys_revision, self.delivered) = (Some(keys), revision, revision);
        self
    }

    fn position(&self) -> Position {
        self.positions.current()(self.delivered)
    }

    /// Queues the `synced` event if it is due, and returns whether it was.
    fn report_sync(&mut self) -> bool {
        let Some(due) = self.sync_revision.filter(|_| !self.is_mid_revision) else { return false };
        let revision = self.delivered.max(self.feed.position());
        if revision >= due {
            (self.sync_revision, self.delivered) = (None, revision);
            self.parts.push_back(wire::marker("synced", revision, self.position()));
        }
        revision >= due
    }

    /// Removes the events that the initial keys include.
    fn without_delivered(&self, batch: Arc<Batch>) -> Arc<Batch> {
        let delivered = self.keys_revision;
        let skipped = batch.events.partition_point(|event| event.revision <= delivered);
        if skipped == 0 && batch.through >= delivered {
            return batch;
        }
        Arc::new(batch.without_first(skipped, batch.through.max(delivered)))
    }

    fn enqueue(&mut self, batch: Arc<Batch>) {
        let batch = self.without_delivered(batch);
        // The permission is checked after the batch was read, so the access rules are at least as new as the batch's
        // events.
        if let Err(refusal) = self.auth.check_read(&self.range) {
            return self.fail(Problem::of_stream(refusal, &self.auth));
        }
        if !batch.is_counted() && !self.hold.try_grow(batch.len_bytes()) {
            return self.fail(self.hold.refusal().into());
        }
        self.delivered = batch.through;
        self.is_mid_revision =
            batch.events.last().is_some_and(|last| last.revision > batch.through);
        if batch.events.is_empty() {
            self.parts.push_back(wire::heartbeat(self.position()));
        } else {
            let is_plain = matches!(self.positions, Positions::Plain);
            let encode = |batch: &Batch| wire::encode_batch(batch, self.positions.current());
            self.parts.extend(batch.wire(is_plain, encode).iter().cloned());
        }
        if batch.len_bytes() <= MAX_UNMONITORED_BYTES {
            self.batch = Some(batch);
            return;
        }
        let Frontend { admission, metrics, .. } = &*self.frontend;
        let waiters = metrics.memory.waiters.clone();
        let memory = BatchMemory { _batch: batch, _hold: self.hold.take(), waiters };
        let (parts, slow) = (self.parts.drain(..), admission.clients.slow.clone());
        self.unsent = Some(Unsent::new(parts, memory, slow, metrics.clone(), || ()));
    }

    /// Sends the feed's position if it is ahead of the last event id. An idle watch then resumes from there, and not from
    /// a revision that may have been trimmed.
    fn report_progress(&mut self) {
        let revision = self.feed.position();
        if revision > self.delivered && self.positions.can_identify(revision) {
            self.delivered = revision;
            self.parts.push_back(wire::heartbeat(self.position()));
        }
    }

    fn fail(&mut self, problem: Problem) {
        self.is_finished = true;
        self.parts.push_back(wire::error(
            problem,
            if self.keys.is_some() { Position::LOADING } else { self.position() },
        ));
    }
}

impl MessageBody for EventStream {
    type Error = TooSlow;

    fn size(&self) -> BodySize {
        BodySize::Stream
    }

    fn poll_next(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Bytes, TooSlow>>> {
        let stream = self.get_mut();
        loop {
            if let Some(unsent) = &mut stream.unsent
                && let Some(slice) = unsent.next_slice(SLICE_BYTES).transpose()
            {
                return Poll::Ready(Some(slice));
            }
            while let Some(part) = stream.parts.front_mut() {
                let slice = part.split_to(SLICE_BYTES.min(part.len()));
                if part.is_empty() {
                    stream.parts.pop_front();
                }
                // An empty chunk would terminate the body.
                if !slice.is_empty() {
                    return Poll::Ready(Some(Ok(slice)));
                }
            }
            (stream.batch, stream.unsent) = (None, None);
            stream.hold.release();
            if stream.is_finished {
                return Poll::Ready(None);
            }
            if let Poll::Ready(refusal) = stream.revoked.as_mut().poll(cx) {
                stream.fail(Problem::of_stream(refusal, &stream.auth));
                continue;
            }
            if let Some(keys) = &mut stream.keys {
                match ready!(keys.poll_lines(cx)) {
                    Some(Ok(lines)) if keys.needs_monitor(&lines) => {
                        stream.unsent = Some(keys.with_memory(wire::initial_puts(&lines)));
                    }
                    Some(Ok(lines)) => stream.parts.push_back(wire::initial_puts(&lines)),
                    Some(Err(problem)) => stream.fail(problem),
                    None => stream.keys = None,
                }
                continue;
            }
            if stream.report_sync() {
                continue;
            }
            let next = match stream.feed.as_mut().poll_next(cx) {
                Poll::Ready(next) => next.map(|batch| batch.map_err(Problem::without_request)),
                Poll::Pending if stream.report_sync() => continue,
                Poll::Pending => Some(Err(ready!(stream.outage.as_mut().poll(cx)))),
            };
            match next {
                Some(Ok(batch)) => stream.enqueue(batch),
                Some(Err(problem)) => {
                    stream.report_progress();
                    stream.fail(problem);
                }
                None => stream.is_finished = true,
            }
        }
    }
}
