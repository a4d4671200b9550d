//! The bounded queue between the fan-out and the feed of one watcher.
//!
//! The fan-out never waits. Small writes are queued as batches, and a watcher whose queue overflows with them is slow:
//! its queue is dropped and its feed ends. A large write could overflow any queue, so the part that does not fit is
//! queued as a [`Span`], from which the feed reads the events itself, at the pace of its client.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use tokio::time::Instant;

use super::WatcherId;
use super::budget::Share;
use super::position::Position;
use crate::actors::messages::{Batch, RequestError};
use crate::storage::kv::{ChangeId, KvSnapshot};
use crate::sync::Mutex;
use crate::types::Revision;

/// Maximum events in a mailbox: about as many as a busy store produces in a second.
pub(crate) const MAX_EVENTS: usize = 16_384;

/// Maximum bytes of events in a mailbox. Events are shared between watchers, and their total has a limit of its own.
pub(crate) const MAX_BYTES: usize = 8 * 1024 * 1024;

/// The longest time for which a watcher with a span may read nothing. A span keeps the pages of its state from being
/// reused.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// The maximum lifetime of a span.
const MAX_SPAN_AGE: Duration = Duration::from_mins(10);

/// Queue capacity that an empty mailbox keeps.
const IDLE_CAPACITY: usize = 4;

/// The changes of a pinned state, starting at `from`. The pin keeps them readable even if history is trimmed.
#[derive(Clone)]
pub(crate) struct Span {
    pub state: KvSnapshot,
    pub from: ChangeId,
}

/// The next entry of a mailbox.
pub(crate) enum Item {
    Batch(Arc<Batch>),
    /// Stays in the mailbox until [`Mailbox::advance_span`] reaches its end.
    Span(Span),
}

enum Queued {
    /// A batch of events. `_share` charges the memory of its queue slot to the watchers' budget.
    Batch {
        batch: Arc<Batch>,
        _share: Share,
    },
    Span {
        span: Box<Span>,
        queued_at: Instant,
    },
}

/// The queue of one watcher.
pub(crate) struct Mailbox {
    position: Arc<Position>,
    /// The ID of the connection that the watcher shares with others, or 0.
    connection: AtomicU64,
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    queue: VecDeque<Queued>,
    events: usize,
    len_bytes: usize,
    spans: usize,
    /// When the feed last made progress, while there are spans.
    read_at: Option<Instant>,
    attached_at: Option<Revision>,
    end: Option<Termination>,
    waker: Option<Waker>,
}

struct Termination {
    reason: RequestError,
    /// All events up to this revision were delivered.
    delivered: Revision,
}

/// The queue is full.
#[derive(Debug)]
pub(crate) struct Overflow;

impl Mailbox {
    pub(crate) fn new(position: Arc<Position>) -> Mailbox {
        Mailbox { position, connection: AtomicU64::new(0), inner: Mutex::default() }
    }

    pub(crate) fn connection(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.connection.load(Ordering::Relaxed))
    }

    pub(crate) fn set_connection(&self, id: u64) {
        self.connection.store(id, Ordering::Relaxed);
    }

    /// Returns whether the mailbox is empty, or at most half full with `batch`. The other half is reserved for small writes.
    pub(crate) fn has_spare_capacity(&self, batch: &Batch) -> bool {
        let inner = self.inner.lock();
        inner.queue.is_empty()
            || inner.events + batch.events.len() <= MAX_EVENTS / 2
                && inner.len_bytes + batch.len_bytes() <= MAX_BYTES / 2
    }

    /// Appends a batch.
    pub(crate) fn push(&self, batch: &Arc<Batch>, share: Share) -> Result<(), Overflow> {
        let mut inner = self.inner.lock();
        if inner.end.is_some() {
            return Ok(());
        }
        let (events, len_bytes) = weight(batch);
        if inner.events + events > MAX_EVENTS || inner.len_bytes + len_bytes > MAX_BYTES {
            return Err(Overflow);
        }
        inner.events += events;
        inner.len_bytes += len_bytes;
        inner.queue.push_back(Queued::Batch { batch: batch.clone(), _share: share });
        wake(inner);
        Ok(())
    }

    /// Appends a span, unless the mailbox has `max_spans`.
    pub(crate) fn push_span(&self, span: Span, max_spans: usize) -> Result<(), Overflow> {
        let mut inner = self.inner.lock();
        if inner.end.is_some() {
            return Ok(());
        }
        if inner.spans >= max_spans {
            return Err(Overflow);
        }
        let queued_at = Instant::now();
        inner.spans += 1;
        inner.read_at.get_or_insert(queued_at);
        inner.queue.push_back(Queued::Span { span: Box::new(span), queued_at });
        wake(inner);
        Ok(())
    }

    /// Records that the feed has read the first span up to `next`, and removes the span if that is its end.
    pub(crate) fn advance_span(&self, next: ChangeId) {
        let mut inner = self.inner.lock();
        let Some(Queued::Span { span, .. }) = inner.queue.front_mut() else { return };
        span.from = next;
        if next.revision > span.state.revision() {
            inner.spans -= 1;
            inner.pop();
        }
        inner.note_read();
    }

    /// Returns whether the watcher has kept a span for too long, or `None` if it has no span.
    pub(crate) fn is_stalled(&self) -> Option<bool> {
        let inner = self.inner.lock();
        let is_expired = |queued: &Queued| matches!(queued, Queued::Span { queued_at, .. } if queued_at.elapsed() >= MAX_SPAN_AGE);
        Some(inner.read_at?.elapsed() >= STALL_TIMEOUT || inner.queue.iter().any(is_expired))
    }

    /// Ends the feed and drops the queue.
    pub(crate) fn end(&self, reason: RequestError) {
        let position = self.position.get();
        let mut inner = self.inner.lock();
        let delivered = inner.delivered(position);
        inner.queue = VecDeque::new();
        (inner.events, inner.len_bytes, inner.spans, inner.read_at) = (0, 0, 0, None);
        inner.end.get_or_insert(Termination { reason, delivered });
        wake(inner);
    }

    /// Announces that all events after `position` will be queued here.
    pub(crate) fn attach(&self, position: Revision) {
        let mut inner = self.inner.lock();
        inner.attached_at = Some(position);
        wake(inner);
    }

    /// Returns the bytes of the queued events.
    pub(crate) fn len_bytes(&self) -> usize {
        self.inner.lock().len_bytes
    }

    /// Returns the revision up to which all events have left the queue. The mailbox must be attached.
    pub(crate) fn delivered(&self) -> Revision {
        // Read the position before the queue: any event up to it is then either still queued or already delivered.
        let position = self.position.get();
        self.inner.lock().delivered(position)
    }

    /// Wakes the task when [`Mailbox::delivered`] may have advanced without a batch.
    pub(crate) fn wake_on_progress(&self, id: WatcherId, cx: &mut Context<'_>) {
        self.position.register_waker(id, cx);
    }

    /// Returns why the feed must end, if it must.
    pub(crate) fn end_reason(&self) -> Option<RequestError> {
        self.inner.lock().end.as_ref().map(|end| end.reason.clone())
    }

    /// Waits for [`Mailbox::attach`] or [`Mailbox::end`].
    pub(crate) fn poll_attached(
        &self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Revision, RequestError>> {
        let mut inner = self.inner.lock();
        match (&inner.end, inner.attached_at) {
            (Some(end), _) => Poll::Ready(Err(end.reason.clone())),
            (None, Some(position)) => Poll::Ready(Ok(position)),
            (None, None) => wait(&mut inner, cx),
        }
    }

    /// Returns the next item, or why there are no more.
    pub(crate) fn poll_next(&self, cx: &mut Context<'_>) -> Poll<Result<Item, RequestError>> {
        let mut inner = self.inner.lock();
        if let Some(end) = &inner.end {
            return Poll::Ready(Err(end.reason.clone()));
        }
        let batch = match inner.queue.front() {
            None => return wait(&mut inner, cx),
            Some(Queued::Span { span, .. }) => {
                return Poll::Ready(Ok(Item::Span((**span).clone())));
            }
            Some(Queued::Batch { batch, .. }) => batch.clone(),
        };
        let (events, len_bytes) = weight(&batch);
        inner.events -= events;
        inner.len_bytes -= len_bytes;
        inner.pop();
        inner.note_read();
        Poll::Ready(Ok(Item::Batch(batch)))
    }
}

impl Inner {
    /// See [`Mailbox::delivered`]. `position` is the fan-out's current position or an earlier one.
    fn delivered(&self, position: Revision) -> Revision {
        match (&self.end, self.queue.front()) {
            (Some(end), _) => end.delivered,
            (None, Some(Queued::Span { span, .. })) => span.from.revision - 1,
            (None, Some(Queued::Batch { batch, .. })) => {
                batch.events.first().map_or(batch.through, |event| event.revision - 1)
            }
            (None, None) => position,
        }
    }

    fn pop(&mut self) {
        self.queue.pop_front();
        if self.queue.is_empty() {
            self.queue.shrink_to(IDLE_CAPACITY);
        }
    }

    fn note_read(&mut self) {
        self.read_at = (self.spans > 0).then(Instant::now);
    }
}

/// Returns the events and bytes that a batch counts for against a mailbox's limits. The bytes are capped at half of the
/// limit, so that a single large batch cannot overflow a mailbox.
fn weight(batch: &Batch) -> (usize, usize) {
    (batch.events.len(), batch.len_bytes().min(MAX_BYTES / 2))
}

fn wait<T>(inner: &mut Inner, cx: &mut Context<'_>) -> Poll<T> {
    match &mut inner.waker {
        Some(waker) => waker.clone_from(cx.waker()),
        none => *none = Some(cx.waker().clone()),
    }
    Poll::Pending
}

/// Releases the lock, then wakes the reader.
fn wake(mut inner: MutexGuard<'_, Inner>) {
    let waker = inner.waker.take();
    drop(inner);
    if let Some(waker) = waker {
        waker.wake();
    }
}
