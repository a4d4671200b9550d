//! The watches of one stream: handles requests and decides which response goes next.
//!
//! Invariants:
//! * The fragments of a response are contiguous. The Go client has one reassembly buffer per stream.
//! * `created` is sent once the node has registered the watch, and before any of its events.
//! * A progress response never names a revision below that of an earlier response, or a revision whose events
//!   have not all been sent.
//! * Permissions are checked after events were read and before they are sent.
//!
//! A progress request is served in two phases. First every watch catches up with the revision at the time of the
//! request, while events keep flowing. Then the current revision becomes a *barrier*: later events are postponed until
//! all watches have reached it. Without the barrier, busy watches might never be at the same revision.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Sleep, sleep};
use tonic::Status;

use super::events::revision_of;
use super::ready_set::ReadySet;
use super::watcher::{Response, Watcher, Window};
use crate::etcd::error::{EtcdError, from_node_error, from_refusal};
use crate::etcd::proto::{ResponseHeader, WatchCreateRequest, WatchRequest, WatchResponse};
use crate::etcd::rpc::call::Call;
use crate::frontend::access_control::{StreamAuth, extensions};
use crate::frontend::admission::MemoryHold;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{KeyRange, MAX_KEY_BYTES, Revision};

/// The watch ID of a response that belongs to no watch, or to all.
pub(crate) const NO_ID: i64 = -1;

/// The maximum number of queued replies, at which the stream stops reading requests.
const MAX_QUEUED_REPLIES: usize = 256;

/// The time for which progress responses are withheld after the node has canceled a watch for a reason other than
/// compaction (etcd cancels a watch only for compaction). The Go client panics if it has to broadcast a progress
/// response before it has finished closing that watch.
const PROGRESS_DELAY: Duration = Duration::from_secs(1);

/// The reply to a create or cancel request.
enum Reply {
    /// `created`, which waits until the node has registered the watch.
    Created(i64),
    Ready(i64, Box<Response>),
}

#[derive(Clone, Copy)]
enum Progress {
    NotRequested,
    /// Waits until all watches have reached this revision.
    CatchingUp(Revision),
    /// Also postpones events above this revision.
    Barrier(Revision),
}

/// The state of one watch stream.
pub(crate) struct Watches {
    call: Arc<Call>,
    watchers: BTreeMap<i64, Box<Watcher>>,
    /// Watches whose `created` response has not been sent.
    unconfirmed: BTreeSet<i64>,
    /// Replies in the order of their requests.
    replies: VecDeque<Reply>,
    /// The first ID to try when allocating one.
    next_id: i64,
    ready: Arc<ReadySet>,
    /// The ready watches of the current round-robin pass. Each is polled once before any is polled again.
    round: BTreeSet<i64>,
    /// The header that the responses of that pass share, apart from its revision.
    header: Option<ResponseHeader>,
    /// The watch that is buffering a revision or sending fragments. No other watch is polled meanwhile.
    current: Option<i64>,
    /// The memory charged for the buffer of `current`.
    hold: MemoryHold,
    /// The highest revision in any response so far.
    highest_sent: Revision,
    progress: Progress,
    /// Whether another progress request arrived after the barrier was set.
    is_requested_again: bool,
    /// The watch that last delayed a progress response.
    lagging_id: i64,
    /// Watches to poll again when the barrier is lifted.
    postponed: BTreeSet<i64>,
    /// The timer of [`PROGRESS_DELAY`], while progress responses are withheld.
    progress_delay: Option<Pin<Box<Sleep>>>,
}

impl Watches {
    pub(crate) fn new(call: Arc<Call>) -> Watches {
        Watches {
            hold: call.frontend().admission.hold(),
            call,
            watchers: BTreeMap::new(),
            unconfirmed: BTreeSet::new(),
            replies: VecDeque::new(),
            next_id: 0,
            ready: Arc::default(),
            round: BTreeSet::new(),
            header: None,
            current: None,
            highest_sent: 0,
            progress: Progress::NotRequested,
            is_requested_again: false,
            lagging_id: 0,
            postponed: BTreeSet::new(),
            progress_delay: None,
        }
    }

    /// Returns whether [`Watches::handle`] may be called. Only a response changes this from `false` to `true`.
    pub(crate) fn accepts_requests(&self) -> bool {
        self.replies.len() < MAX_QUEUED_REPLIES
            && !self.current.is_some_and(|id| self.is_fragmenting(id))
    }

    /// Executes a request. Its reply comes from [`Watches::poll_next`].
    pub(crate) fn handle(&mut self, request: WatchRequest, auth: &StreamAuth) {
        if let Some(create) = request.create_request {
            let reply = self
                .create(&create, auth)
                .map_or_else(|reason| self.refusal(reason), Reply::Created);
            self.replies.push_back(reply);
        } else if let Some(cancel) = request.cancel_request {
            self.cancel(cancel.watch_id);
        } else if request.progress_request.is_some() {
            // One response covers all requests that arrived before its barrier was set.
            match self.progress {
                Progress::NotRequested => self.request_progress(),
                Progress::CatchingUp(_) => {}
                Progress::Barrier(_) => self.is_requested_again = true,
            }
        }
    }

    /// Cancels the watches whose range the client may no longer read.
    pub(crate) fn authorize(&mut self, auth: &StreamAuth) {
        for watcher in self.watchers.values_mut().filter(|watcher| !watcher.is_fragmenting()) {
            if let Err(refusal) = auth.check_read(watcher.range()) {
                watcher.cancel(from_node_error(refusal));
            }
        }
    }

    /// Returns the next response.
    ///
    /// # Errors
    /// Fails if the node cannot serve watches. The error ends the stream.
    pub(crate) fn poll_next(
        &mut self,
        auth: &StreamAuth,
        cx: &mut Context<'_>,
    ) -> Poll<Result<WatchResponse, Status>> {
        self.progress_delay.take_if(|delay| delay.as_mut().poll(cx).is_ready());
        // The task must not spin on other ready watches while it waits for the current one.
        if self.current.is_some() || self.round.is_empty() {
            self.round.append(&mut self.ready.take());
            self.header = None;
        }
        let Poll::Ready(polled) = self.poll_response(auth) else {
            self.ready.wait(cx);
            return Poll::Pending;
        };
        let (watch_id, Response { revision, message }) = polled?;
        // A canceled watch may have been waiting for a future revision, which must not appear in the header.
        let newest = if message.canceled { self.call.state().revision } else { revision };
        let revision = revision.min(newest);
        self.highest_sent = self.highest_sent.max(revision);
        self.header = self.header.take().or_else(|| self.call.header(0));
        let header =
            self.header.clone().map(|it| ResponseHeader { revision: revision as i64, ..it });
        Poll::Ready(Ok(WatchResponse { header, watch_id, ..message }))
    }

    /// Returns the progress notifications to send before the stream ends with an error. Only watches that could not
    /// resume without one get it, because their clients have not asked for it.
    pub(crate) fn final_progress(&self, auth: &StreamAuth) -> Vec<WatchResponse> {
        if self.current.is_some_and(|id| self.is_fragmenting(id)) {
            return Vec::new();
        }
        let oldest = self.call.frontend().gateway.diagnostics.storage().oldest_revision;
        let allowed = self.highest_sent..=self.call.state().revision;
        let confirmed = self.watchers.iter().filter(|(id, _)| !self.unconfirmed.contains(id));
        let due = confirmed.filter(|(_, watcher)| {
            watcher.needs_progress_to_resume(oldest)
                && allowed.contains(&watcher.position())
                && auth.check_read(watcher.range()).is_ok()
        });
        let mut due: Vec<_> = due.map(|(id, watcher)| (watcher.position(), *id)).collect();
        due.sort_unstable();
        let progress = |(revision, watch_id)| WatchResponse {
            header: self.call.header(revision),
            watch_id,
            ..WatchResponse::default()
        };
        due.into_iter().map(progress).collect()
    }

    fn poll_response(&mut self, auth: &StreamAuth) -> Poll<Result<(i64, Response), Status>> {
        if let Some(id) = self.current {
            let polled = self.poll_watcher(id, auth);
            if polled.is_ready() || self.current.is_some() {
                return polled;
            }
        }
        if self.hold.held_bytes() > 0 {
            self.hold.release();
        }
        if let Poll::Ready(reply) = self.poll_reply() {
            return Poll::Ready(reply);
        }
        // Check progress before polling for events, so that a stream that always has events still reports progress.
        if let Some(revision) = self.poll_progress() {
            return Poll::Ready(Ok((NO_ID, Response::progress(revision))));
        }
        while let Some(id) = self.round.pop_first() {
            let polled = self.poll_watcher(id, auth);
            if polled.is_ready() || self.current.is_some() {
                return polled;
            }
        }
        let progress = self.poll_progress();
        progress.map_or(Poll::Pending, |revision| {
            Poll::Ready(Ok((NO_ID, Response::progress(revision))))
        })
    }

    fn poll_watcher(
        &mut self,
        id: i64,
        auth: &StreamAuth,
    ) -> Poll<Result<(i64, Response), Status>> {
        self.current = None;
        let barrier =
            if let Progress::Barrier(revision) = self.progress { Some(revision) } else { None };
        let window =
            Window { min_progress: self.highest_sent, max_event: barrier.unwrap_or(Revision::MAX) };
        let Some(watcher) = self.watchers.get_mut(&id) else { return Poll::Pending };
        if self.unconfirmed.contains(&id) {
            return Poll::Pending;
        }
        let was_fragmenting = watcher.is_fragmenting();
        let Poll::Ready(response) = watcher.poll_next(&self.call, window, &mut self.hold) else {
            if watcher.is_buffering(window) {
                self.current = Some(id);
            } else if barrier.is_some() {
                self.postponed.insert(id);
            }
            return Poll::Pending;
        };
        let mut response = response?;
        // Permission is checked only for the first fragment. Later fragments contain no newer revision, so that check
        // covers them all.
        if !was_fragmenting
            && !response.message.canceled
            && let Err(refusal) = auth.check_read(watcher.range())
        {
            let withheld = response.message.events.first();
            let position = withheld.map_or(response.revision, |first| revision_of(first) - 1);
            response = Response::canceled(position, from_node_error(refusal));
        }
        if response.message.canceled {
            self.watchers.remove(&id);
            if response.message.compact_revision == 0 {
                self.progress_delay = Some(Box::pin(sleep(PROGRESS_DELAY)));
                self.lift_barrier();
            }
        } else if response.message.fragment && !planted(PlantedBug::FragmentsInterleaved) {
            self.current = Some(id);
        } else if was_fragmenting && let Err(refusal) = auth.check_read(watcher.range()) {
            // `authorize` skips a watch that is between fragments, so check again after the last fragment.
            watcher.cancel(from_node_error(refusal));
        }
        Poll::Ready(Ok((id, response)))
    }

    fn poll_reply(&mut self) -> Poll<Result<(i64, Response), Status>> {
        let reply = match self.replies.pop_front() {
            None => return Poll::Pending,
            Some(Reply::Ready(id, response)) => (id, *response),
            Some(Reply::Created(id)) => {
                let watcher = self
                    .watchers
                    .get_mut(&id)
                    .expect("`cancel` leaves no `Created` reply for a removed watch");
                let Poll::Ready(revision) = watcher.poll_created(&self.call) else {
                    self.replies.push_front(Reply::Created(id));
                    return Poll::Pending;
                };
                watcher.wake();
                self.unconfirmed.remove(&id);
                (id, created(revision?))
            }
        };
        // The reply may name a revision above the barrier, and a later progress response must not name a lower one.
        self.lift_barrier();
        Poll::Ready(Ok(reply))
    }

    /// Returns the revision for the response to a progress request, once all watches have reached it.
    fn poll_progress(&mut self) -> Option<Revision> {
        if !self.replies.is_empty() || self.progress_delay.is_some() {
            return None;
        }
        if let Progress::CatchingUp(requested) = self.progress {
            self.all_reached(requested).then_some(())?;
            self.progress = Progress::Barrier(self.call.state().revision);
        }
        let Progress::Barrier(revision) = self.progress else { return None };
        self.all_reached(revision).then_some(())?;
        self.lift_barrier();
        self.progress = Progress::NotRequested;
        if std::mem::take(&mut self.is_requested_again) {
            self.request_progress();
        }
        Some(revision)
    }

    fn request_progress(&mut self) {
        self.progress = Progress::CatchingUp(self.call.state().revision);
    }

    /// Returns whether all watches have sent their events up to `target`. If not, the first lagging watch is woken when
    /// the node applies further writes.
    fn all_reached(&mut self, target: Revision) -> bool {
        let mut newest = target;
        // The scan resumes at the watch that lagged last time, so a progress request costs one pass over the watches,
        // however many of them lag.
        for (id, watcher) in
            self.watchers.range(self.lagging_id..).chain(self.watchers.range(..self.lagging_id))
        {
            let mut has_reached = |position: Revision| {
                if position > newest {
                    newest = self.call.state().revision;
                }
                // A watch that starts at a future revision blocks the progress response too. After a reconnect the
                // client resumes every watch after the reported revision, which would be before that watch's start.
                (target..=newest).contains(&position)
                    || planted(PlantedBug::ProgressAheadOfEvents) && position < target
            };
            if !has_reached(watcher.position()) && !has_reached(watcher.poll_position()) {
                self.lagging_id = *id;
                return false;
            }
        }
        true
    }

    fn lift_barrier(&mut self) {
        if let Progress::Barrier(revision) = self.progress {
            self.progress = Progress::CatchingUp(revision);
            self.round.append(&mut self.postponed);
        }
    }

    fn is_fragmenting(&self, id: i64) -> bool {
        self.watchers.get(&id).is_some_and(|watcher| watcher.is_fragmenting())
    }

    /// Creates a watch and returns its ID, or the reason why it is refused.
    fn create(&mut self, request: &WatchCreateRequest, auth: &StreamAuth) -> Result<i64, String> {
        let text = |status: Status| status.message().to_owned();
        let range = watched_range(&request.key, &request.range_end)
            .ok_or("mvcc: watcher range is empty")?;
        let key_bytes = request.key.len() + request.range_end.len();
        let is_in_use = |id| id == NO_ID || id != 0 && self.watchers.contains_key(&id);
        if is_in_use(request.watch_id) {
            return Err("mvcc: duplicate watch ID provided on the WatchStream".to_owned());
        }
        let from = Revision::try_from(request.start_revision);
        let from = from.map_err(|_| text(EtcdError::Compacted.into()))?;
        auth.check_read(&range).map_err(|error| {
            refusal_reason(&auth.lapse().map_or_else(|| from_node_error(error), from_refusal))
        })?;
        extensions::record_stream_use(self.call.frontend());
        let admission = &self.call.frontend().admission;
        let permit =
            admission.watcher_of(key_bytes).map_err(|refusal| text(from_refusal(refusal)))?;
        let id = if request.watch_id == 0 { self.allocate_id() } else { request.watch_id };
        let (from, waker) = ((from > 0).then_some(from), self.ready.waker(id));
        let watcher = Watcher::new(&self.call, range, from, request, permit, waker);
        self.watchers.insert(id, Box::new(watcher));
        self.unconfirmed.insert(id);
        Ok(id)
    }

    fn refusal(&self, cancel_reason: String) -> Reply {
        let mut response = created(self.call.state().revision);
        (response.message.canceled, response.message.cancel_reason) = (true, cancel_reason);
        Reply::Ready(NO_ID, Box::new(response))
    }

    fn cancel(&mut self, id: i64) {
        let Some(watcher) = self.watchers.remove(&id) else { return };
        let mut position = watcher.position();
        if self.unconfirmed.remove(&id) {
            position = self.call.state().revision;
            let is_pending_reply =
                |reply: &&mut Reply| matches!(reply, Reply::Created(reply_id) if *reply_id == id);
            if let Some(reply) = self.replies.iter_mut().find(is_pending_reply) {
                *reply = Reply::Ready(id, Box::new(created(position)));
            }
        }
        let canceled = Response::canceled(position, EtcdError::Canceled.into());
        self.replies.push_back(Reply::Ready(id, Box::new(canceled)));
    }

    fn allocate_id(&mut self) -> i64 {
        while self.watchers.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }
}

/// Formats a refusal as Go prints a status. etcd's clients compare the whole text.
pub(crate) fn refusal_reason(status: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", status.code(), status.message())
}

fn created(revision: Revision) -> Response {
    Response { revision, message: WatchResponse { created: true, ..WatchResponse::default() } }
}

/// Returns the range of a create request, or `None` if it is empty.
///
/// Bounds are truncated to one byte more than the longest key, which selects the same keys. They are also copied,
/// because a slice would keep the request's buffer alive.
fn watched_range(key: &[u8], range_end: &[u8]) -> Option<KeyRange> {
    let truncated =
        |bound: &[u8]| Bytes::copy_from_slice(&bound[..bound.len().min(MAX_KEY_BYTES + 1)]);
    // Unlike other requests, a watch accepts an empty key as the lowest one.
    let key = if key.is_empty() { &[0][..] } else { key };
    let start = truncated(key);
    let successor = Bytes::from([&start[..], &[0]].concat());
    let end = match range_end {
        [] => Some(successor),
        [0] => None,
        end if end <= key => return None,
        end => Some(truncated(end).max(successor)),
    };
    Some(KeyRange { start, end })
}
