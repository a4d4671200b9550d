//! The events of one watcher: history from the change index, then its mailbox, as one stream.
//!
//! A feed passes through these stages:
//!
//! 1. `History`: it reads history until it has nearly caught up.
//! 2. `Attaching`: it waits for the watch actor to attach it and report the fan-out's position `p`.
//! 3. `Joining`: it reads the remaining history up to `p`.
//! 4. `Live`: it reads its mailbox.
//!
//! All events after `p` arrive in the mailbox. Those that the feed has already read from a state newer than `p` are
//! skipped. A watch that starts after the current revision is live from the start, and skips earlier revisions by the
//! same rule.

use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use actix::Addr;
use futures_util::{FutureExt, Stream};
use tokio::sync::oneshot;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use super::budget::{EventBudget, Grant, Share};
use super::mailbox::{Item, Mailbox, Span};
use super::{Attach, Detach, WatchActor, WatcherId, history_error, store_reset_error};
use crate::actors::messages::{Batch, Event, RequestError, Watch, WatchStream};
use crate::actors::storage::ClockOffset;
use crate::metrics::{Limit, Metrics};
use crate::storage::error::StorageError;
use crate::storage::kv::{ChangeId, ChangeStep, KvReader, KvSnapshot};
use crate::types::Revision;

/// Events, and bytes of events, that a feed reads from history at a time. They are not shared with other watchers. The encoding of a
/// chunk stays below 64 KiB if it can, because a small node gives each larger allocation a mapping of its own.
const CHUNK_EVENTS: usize = 256;
const CHUNK_BYTES: usize = 60 * 1024;

/// A feed that is at most this many revisions behind requests attachment. Newer events wait in its mailbox while it
/// catches up.
const MAX_ATTACH_LAG: u64 = 1_024;

/// The arguments of [`WatcherFeed::new`].
pub(crate) struct FeedParams {
    pub id: WatcherId,
    pub actor: Addr<WatchActor>,
    pub mailbox: Arc<Mailbox>,
    pub reader: KvReader,
    /// The generation of the store in which the watch began.
    pub generation: u64,
    pub metrics: Arc<Metrics>,
    pub memory: EventBudget,
    pub request: Watch,
    /// The first revision to deliver.
    pub next: Revision,
    /// The oldest readable revision when the watch began.
    pub oldest: Revision,
    /// Whether the mailbox already receives all events from `next` on.
    pub is_attached: bool,
}

/// The feed of one watcher.
pub(crate) struct WatcherFeed {
    params: FeedParams,
    stage: Stage,
    /// The next change to read from history.
    next_change: ChangeId,
    /// All events up to this revision were delivered.
    through: Revision,
    /// The revision of the last event. It is above `through` while that revision is incomplete.
    last_event_revision: Revision,
    idle_timer: Option<Pin<Box<Sleep>>>,
    /// Whether to look for the changes by key. An attempt that fails is not repeated until the scan has caught up.
    may_be_narrow: bool,
    /// The number of changes that the next chunk will probably look at.
    expected_changes: usize,
    /// The wait for the memory of a chunk, which is read again afterwards.
    memory_wait: Option<oneshot::Receiver<Grant>>,
    is_finished: bool,
}

#[derive(Clone, Copy)]
enum Stage {
    History,
    Attaching,
    Joining(Revision),
    Live,
}

impl WatcherFeed {
    pub(crate) fn new(params: FeedParams) -> WatcherFeed {
        WatcherFeed {
            stage: if params.is_attached { Stage::Live } else { Stage::History },
            next_change: ChangeId { revision: params.next, ordinal: 0 },
            through: params.next - 1,
            last_event_revision: 0,
            idle_timer: None,
            may_be_narrow: true,
            expected_changes: CHUNK_EVENTS,
            memory_wait: None,
            is_finished: false,
            params,
        }
    }

    fn poll_batch(&mut self, cx: &mut Context<'_>) -> Poll<Result<Arc<Batch>, RequestError>> {
        loop {
            match self.stage {
                Stage::Live => return self.poll_live(cx),
                Stage::Attaching => {
                    self.stage = Stage::Joining(ready!(self.params.mailbox.poll_attached(cx))?);
                }
                Stage::Joining(position)
                    if self.through >= position && self.is_complete(self.through) =>
                {
                    self.stage = Stage::Live;
                }
                Stage::History | Stage::Joining(_) => {
                    let (chunk, lag) = ready!(self.poll_history(cx))?;
                    if matches!(self.stage, Stage::History) && lag <= MAX_ATTACH_LAG {
                        self.params.actor.do_send(Attach(self.params.id));
                        self.stage = Stage::Attaching;
                    }
                    if let Some(chunk) = self.skip_if_empty(chunk) {
                        return Poll::Ready(Ok(chunk));
                    }
                    if lag > MAX_ATTACH_LAG {
                        return yield_to_runtime(cx);
                    }
                }
            }
        }
    }

    /// Reads the next chunk from the newest state. Also returns how many revisions are left.
    fn poll_history(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Batch, u64), RequestError>> {
        if let Some(reason) = self.params.mailbox.end_reason() {
            return Poll::Ready(Err(reason));
        }
        let (generation, state) = self.params.reader.snapshot_with_generation();
        if generation != self.params.generation {
            return Poll::Ready(Err(store_reset_error()));
        }
        let chunk = ready!(self.poll_chunk(&state, cx))?;
        let lag = state.revision().saturating_sub(chunk.through);
        Poll::Ready(Ok((chunk, lag)))
    }

    /// Reads a chunk within the budget. Its size is known only afterwards, so one that does not fit is dropped, and read again
    /// when its memory is free.
    fn poll_chunk(
        &mut self,
        state: &KvSnapshot,
        cx: &mut Context<'_>,
    ) -> Poll<Result<Batch, RequestError>> {
        loop {
            let grant = match &mut self.memory_wait {
                Some(wait) => ready!(wait.poll_unpin(cx)).ok().filter(Grant::is_valid),
                None => None,
            };
            self.memory_wait = None;
            let start = (self.next_change, self.may_be_narrow);
            let chunk = self.read_chunk(state)?;
            let (len_bytes, EventBudget { pool, small_bytes }) =
                (chunk.len_bytes(), &self.params.memory);
            // A newer state may have a larger chunk than the grant was for, which must not wait again.
            let charge = if grant.is_some() || len_bytes <= *small_bytes {
                Some(pool.charge(len_bytes))
            } else {
                pool.try_take(len_bytes)
            };
            if let Some(charge) = charge {
                return Poll::Ready(Ok(chunk.with_share(Share(charge))));
            }
            self.params.metrics.limit_reached(Limit::BodyBytes);
            self.memory_wait =
                Some(self.params.memory.request(len_bytes, self.params.metrics.clone()));
            (self.next_change, self.may_be_narrow) = start;
        }
    }

    /// Reads the events that `state` has from `self.next_change` on, up to the size of a chunk.
    fn read_chunk(&mut self, state: &KvSnapshot) -> Result<Batch, RequestError> {
        let Watch { range, previous, .. } = &self.params.request;
        if self.next_change.revision > state.revision() {
            return Ok(Batch::new(Vec::new(), self.through, *previous, true));
        }
        let storage_error =
            |error: StorageError| RequestError::Storage { detail: error.to_string() };
        let clock_offset = ClockOffset::of(state).map_err(storage_error)?;
        let changes = if self.may_be_narrow {
            state.changes_of(range, self.next_change, *previous)
        } else {
            state.changes_from(self.next_change, *previous)
        };
        let changes = changes.map_err(|error| history_error(error, state.revision()))?;
        let mut changes = changes.expecting(self.expected_changes);
        let wanted = |key: &[u8]| range.contains(key);
        let (mut events, mut len_bytes, mut is_full) = (Vec::new(), 0, false);
        while events.len() < CHUNK_EVENTS
            && !is_full
            && let ChangeStep::Change(change) =
                changes.next_wanted(wanted).map_err(storage_error)?
        {
            let event = Event::new(clock_offset.change(change));
            len_bytes += event.len_bytes();
            // The next event is probably of the same size.
            is_full = len_bytes + event.len_bytes() > CHUNK_BYTES;
            events.push(Arc::new(event));
        }
        // One more tells whether the last revision is complete.
        self.expected_changes = if is_full { events.len() + 1 } else { CHUNK_EVENTS };
        let through = changes.through(wanted).map_err(storage_error)?;
        self.next_change = changes.at();
        self.may_be_narrow = changes.has_scanned_all();
        // End between revisions if possible, so that the consumer need not buffer an incomplete one.
        let complete = events.partition_point(|event| event.revision <= through);
        if complete > 0 && complete < events.len() {
            events.truncate(complete);
            self.next_change = ChangeId::after_revision(through);
        }
        Ok(Batch::new(events, through, *previous, true))
    }

    /// Returns a chunk that has events or completes a revision. Otherwise only records the progress.
    fn skip_if_empty(&mut self, chunk: Batch) -> Option<Arc<Batch>> {
        let completes = !self.is_complete(self.through) && self.is_complete(chunk.through);
        if chunk.events.is_empty() && !completes {
            self.through = chunk.through;
            return None;
        }
        Some(Arc::new(chunk))
    }

    fn poll_live(&mut self, cx: &mut Context<'_>) -> Poll<Result<Arc<Batch>, RequestError>> {
        while let Poll::Ready(item) = self.params.mailbox.poll_next(cx) {
            match item? {
                Item::Batch(batch) => {
                    if let Some(batch) = self.without_delivered(batch) {
                        return Poll::Ready(Ok(batch));
                    }
                }
                Item::Span(Span { state, from }) => {
                    self.next_change = from.max(ChangeId::after_revision(self.through));
                    let chunk = ready!(self.poll_chunk(&state, cx))?;
                    self.params.mailbox.advance_span(self.next_change);
                    let chunk = self.skip_if_empty(chunk);
                    return chunk.map_or_else(|| yield_to_runtime(cx), |it| Poll::Ready(Ok(it)));
                }
            }
        }
        let Some(interval) = self.params.request.progress_every else { return Poll::Pending };
        ready!(self.idle_timer.get_or_insert_with(|| Box::pin(sleep(interval))).as_mut().poll(cx));
        let previous = self.params.request.previous;
        Poll::Ready(Ok(Arc::new(Batch::new(Vec::new(), self.position(), previous, false))))
    }

    /// Removes the events that the feed has already delivered. Returns `None` if nothing new is left.
    fn without_delivered(&mut self, batch: Arc<Batch>) -> Option<Arc<Batch>> {
        let is_new = |event: &Arc<Event>| event.revision > self.through;
        if batch.events.first().is_some_and(is_new) {
            return Some(batch);
        }
        let events: Vec<_> = batch.events.iter().filter(|event| is_new(event)).cloned().collect();
        let through = batch.through.max(self.through);
        self.skip_if_empty(Batch::new(events, through, batch.with_previous, false))
    }

    /// Returns whether the revision of the last delivered event is at most `through`, and thus complete.
    fn is_complete(&self, through: Revision) -> bool {
        self.last_event_revision <= through
    }

    fn note_delivered(&mut self, batch: &Batch) {
        self.through = batch.through;
        self.last_event_revision =
            batch.events.last().map_or(self.last_event_revision, |last| last.revision);
        self.params.metrics.watch_events.inc_by(batch.events.len() as u64);
        if let (Some(timer), Some(interval)) =
            (&mut self.idle_timer, self.params.request.progress_every)
        {
            timer.as_mut().reset(Instant::now() + interval);
        }
    }
}

/// Lets other tasks run. A task that merely wakes itself would keep the runtime from polling its sockets.
fn yield_to_runtime<T>(cx: &mut Context<'_>) -> Poll<T> {
    let _ = pin!(yield_now()).poll(cx);
    Poll::Pending
}

impl Stream for WatcherFeed {
    type Item = Result<Arc<Batch>, RequestError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let feed = self.get_mut();
        if feed.is_finished {
            return Poll::Ready(None);
        }
        let polled = feed.poll_batch(cx);
        match &polled {
            Poll::Ready(Ok(batch)) => feed.note_delivered(batch),
            Poll::Ready(Err(_)) => feed.is_finished = true,
            Poll::Pending => {}
        }
        polled.map(Some)
    }
}

impl WatchStream for WatcherFeed {
    fn through(&self, cx: &mut Context<'_>) -> Revision {
        self.params.mailbox.wake_on_progress(self.params.id, cx);
        self.position()
    }

    fn position(&self) -> Revision {
        match self.stage {
            Stage::Live => self.through.max(self.params.mailbox.delivered()),
            Stage::History | Stage::Attaching | Stage::Joining(_) => self.through,
        }
    }

    fn oldest_revision(&self) -> Revision {
        self.params.oldest
    }

    fn set_connection(&self, id: u64) {
        self.params.mailbox.set_connection(id);
    }
}

impl Drop for WatcherFeed {
    fn drop(&mut self) {
        self.params.actor.do_send(Detach(self.params.id));
    }
}
