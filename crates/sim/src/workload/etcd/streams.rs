//! An etcd watch stream with several watches, consumed as etcd's Go client consumes it.
//!
//! The client reassembles fragments in one buffer per stream, and resumes each watch after its last event or progress
//! notification, on any node. It also requests progress, cancels and recreates watches, and reads slowly at times.
//!
//! Checked as responses arrive: the fragments of a response are contiguous, progress is never below a revision that the stream
//! has delivered, and no event follows a progress notification that covered it. Checked at the end: each watch received exactly
//! the history of its range.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::model::key_value;
use super::{WATCH, admin, kv, prefix_bounds};
use crate::client::issue_admin_token;
use crate::features::Feature;
use crate::group::Observer;
use crate::grpc::{Call, DEFAULT_WINDOW_BYTES, Status};
use crate::timeline::{KeyChange, Timeline};
use crate::workload::Workload;
use conuredb::etcd::proto::{
    Event, KeyValue, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use conuredb::types::Revision;

pub(super) const MAX_WATCHES: usize = 5;

/// The longest time before the client moves to another node.
const MAX_CONNECTION_MS: usize = 4_000;

/// A flow-control window that one large value fills.
const SMALL_WINDOW_BYTES: u32 = 2_048;

/// The watch ID of a progress notification for the whole stream, and of a refused watch.
const NO_WATCH: i64 = -1;

/// The value of `Event::type` for a deletion.
const DELETE: i32 = 1;

/// One watch, across all of its connections.
#[derive(Default)]
pub(super) struct Watch {
    prefix: String,
    prev_kv: bool,
    fragment: bool,
    /// The revision at which it started, or 0 before its first connection.
    first: Revision,
    /// The revision at which it resumes.
    next: Revision,
    /// The revisions at which its connections started.
    start_revisions: BTreeSet<Revision>,
    events: Vec<Event>,
    /// Whether history compaction canceled this watch. If so, a new watch has replaced it.
    is_compacted: bool,
}

/// The client's state of one connection.
struct Stream {
    call: Call,
    /// The watches by their ID on this stream.
    watches: BTreeMap<i64, Subscription>,
    last_id: i64,
    /// The fragments received so far of an incomplete response.
    partial: Option<WatchResponse>,
    /// The highest revision of an event or a progress notification on this stream.
    delivered: Revision,
}

struct Subscription {
    /// The index in `Observations::watches`.
    watch: usize,
    is_created: bool,
    is_canceling: bool,
}

impl Workload {
    pub(super) async fn run_watch_stream(&self) {
        for _ in 0..2 + self.below(MAX_WATCHES - 1) {
            let prefix = match self.below(4) {
                0 => String::new(),
                1 => self.random_group_keys().1.prefix,
                _ => kv::PREFIX.to_owned(),
            };
            let (prev_kv, fragment) = (self.below(3) > 0, self.below(3) > 0);
            let watch = Watch { prefix, prev_kv, fragment, ..Watch::default() };
            self.state.borrow_mut().etcd.watches.push(watch);
        }
        while !self.is_stopped() && !self.has_stream_failed() {
            let until = Instant::now() + self.duration_below(MAX_CONNECTION_MS);
            self.connect(|| self.is_stopped() || Instant::now() >= until).await;
        }
    }

    /// Requires that events and progress notifications bring every etcd watch up to `revision` within `time_limit`.
    pub async fn catch_up_etcd_watches(&self, revision: Revision, time_limit: Duration) {
        let deadline = Instant::now() + time_limit;
        let is_behind = || {
            let watches = &self.state.borrow().etcd.watches;
            watches.iter().any(|watch| !watch.is_compacted && watch.next <= revision)
        };
        while is_behind() && !self.has_stream_failed() {
            if Instant::now() >= deadline {
                let problem =
                    format!("etcd watches did not reach {revision} within {time_limit:?}");
                return self.violation(problem);
            }
            self.connect(|| !is_behind() || Instant::now() >= deadline).await;
        }
    }

    fn has_stream_failed(&self) -> bool {
        self.state.borrow().etcd.has_stream_failed
    }

    /// Runs one connection to any node, until it fails or `is_done`.
    async fn connect(&self, is_done: impl Fn() -> bool) {
        let node = self.random_node();
        let start_count = self.world.start_count(&node);
        if let Err(status) = self.listen(&node, is_done).await {
            self.check_error(&node, start_count, &admin(), WATCH, &status);
            self.recover(&status).await;
        }
        sleep(self.duration_below(50)).await;
    }

    async fn listen(&self, node: &str, is_done: impl Fn() -> bool) -> Result<(), Status> {
        let window = if self.below(2) == 0 { SMALL_WINDOW_BYTES } else { DEFAULT_WINDOW_BYTES };
        let call = Call::open(&self.world, node, &admin(), WATCH, window).await?;
        self.world.trace(format_args!("an etcd watch stream opens at {node}"));
        let mut stream =
            Stream { call, watches: BTreeMap::new(), last_id: 0, partial: None, delivered: 0 };
        for (index, watch) in self.state.borrow().etcd.watches.iter().enumerate() {
            if !watch.is_compacted {
                stream.create(index, watch);
            }
        }
        while !is_done() {
            if let Ok(received) = timeout(Duration::from_millis(50), stream.call.receive()).await {
                let response = received?.ok_or_else(|| "ended without an error".to_owned());
                match response.and_then(|response| self.receive(&mut stream, response)) {
                    Ok(ControlFlow::Continue(())) => {}
                    Ok(ControlFlow::Break(())) => {
                        issue_admin_token(&self.world, node).await;
                        break;
                    }
                    Err(problem) => {
                        self.violation(format!("an etcd watch stream at {node} {problem}"));
                        self.state.borrow_mut().etcd.has_stream_failed = true;
                        break;
                    }
                }
            }
            match self.below(100) {
                0..15 => stream.request_progress(),
                // The final catch-up has a deadline, which must measure the server and not this client's delays.
                _ if self.is_stopped() => {}
                15 | 16 => stream.cancel(self.below(stream.watches.len())),
                17..20 => {
                    // Stop reading, so that the progress request arrives while events are held back by the full
                    // flow-control window.
                    sleep(self.duration_below(600)).await;
                    stream.request_progress();
                }
                20..60 => sleep(self.duration_below(20)).await,
                _ => {}
            }
        }
        Ok(())
    }

    /// Processes one message. Breaks if the client has to log in and reconnect.
    fn receive(
        &self,
        stream: &mut Stream,
        message: WatchResponse,
    ) -> Result<ControlFlow<()>, String> {
        if message.fragment {
            self.findings.record_coverage("etcd_watch_fragment");
        }
        let Some(response) = stream.reassemble(message)? else {
            return Ok(ControlFlow::Continue(()));
        };
        let revision = response.header.as_ref().map_or(0, |header| header.revision as Revision);
        let (id, watches) = (response.watch_id, &mut self.state.borrow_mut().etcd.watches);
        if response.canceled && self.has(Feature::Users) && is_auth_error(&response.cancel_reason) {
            // The stream was opened before authentication was enabled, or without a valid token.
            return Ok(ControlFlow::Break(()));
        }
        if id == NO_WATCH && !response.canceled {
            self.findings.record_coverage("etcd_watch_progress");
            stream.apply_progress(revision, watches)?;
            return Ok(ControlFlow::Continue(()));
        }
        let subscription = stream.watches.get_mut(&id);
        let subscription =
            subscription.ok_or_else(|| format!("sent {response:?} for an unknown watch"))?;
        let mut index = subscription.watch;
        let watch = &mut watches[index];
        if response.canceled {
            let compacted = response.compact_revision as Revision;
            if self.options.trims_history && compacted >= watch.next.max(1) {
                watch.is_compacted = true;
                let Watch { prev_kv, fragment, .. } = *watch;
                let prefix = watch.prefix.clone();
                index = watches.len();
                watches.push(Watch { prefix, prev_kv, fragment, ..Watch::default() });
            } else if !subscription.is_canceling {
                return Err(format!("canceled a watch at revision {}: {response:?}", watch.next));
            }
            stream.watches.remove(&id);
            stream.create(index, &watches[index]);
        } else if response.created {
            subscription.is_created = true;
            if watch.first == 0 {
                (watch.first, watch.next) = (revision + 1, revision + 1);
            }
            watch.start_revisions.insert(watch.next);
        } else if let Some(last) = response.events.last() {
            let (first, last) = (event_revision(&response.events[0]), event_revision(last));
            if first < watch.next {
                return Err(format!("sent revision {first} to a watch already at {}", watch.next));
            }
            stream.delivered = stream.delivered.max(last);
            watch.next = last + 1;
            watch.events.extend(response.events);
        }
        Ok(ControlFlow::Continue(()))
    }

    pub(super) fn check_watches(&self, timeline: &Timeline) {
        for watch in &self.state.borrow().etcd.watches {
            self.findings.checked(watch.events.len() as u64);
            if let Err(problem) = watch.check(timeline, self.options.trims_history) {
                self.violation(format!("the etcd watch of {:?} {problem}", watch.prefix));
            }
        }
    }
}

impl Stream {
    fn create(&mut self, index: usize, watch: &Watch) {
        self.last_id += 1;
        let (key, range_end) = prefix_bounds(&watch.prefix);
        let create_request = Some(WatchCreateRequest {
            key,
            range_end,
            start_revision: watch.next as i64,
            prev_kv: watch.prev_kv,
            fragment: watch.fragment,
            watch_id: self.last_id,
            ..Default::default()
        });
        self.call.send(&WatchRequest { create_request, ..Default::default() }, false);
        let subscription = Subscription { watch: index, is_created: false, is_canceling: false };
        self.watches.insert(self.last_id, subscription);
    }

    fn cancel(&mut self, nth: usize) {
        let Some((id, subscription)) = self.watches.iter_mut().nth(nth) else { return };
        subscription.is_canceling = true;
        let cancel_request = Some(WatchCancelRequest { watch_id: *id });
        self.call.send(&WatchRequest { cancel_request, ..Default::default() }, false);
    }

    fn request_progress(&mut self) {
        let progress_request = Some(WatchProgressRequest {});
        self.call.send(&WatchRequest { progress_request, ..Default::default() }, false);
    }

    /// Returns the whole response once its last fragment has arrived.
    fn reassemble(&mut self, mut message: WatchResponse) -> Result<Option<WatchResponse>, String> {
        if let Some(mut partial) = self.partial.take() {
            if message.watch_id != partial.watch_id || message.events.is_empty() {
                return Err(format!(
                    "sent a response for watch {} between the fragments of watch {}",
                    message.watch_id, partial.watch_id
                ));
            }
            partial.events.append(&mut message.events);
            message.events = partial.events;
        }
        if message.fragment {
            self.partial = Some(message);
            return Ok(None);
        }
        Ok(Some(message))
    }

    /// Applies a progress notification: every created watch has received all events up to `revision`.
    fn apply_progress(&mut self, revision: Revision, watches: &mut [Watch]) -> Result<(), String> {
        if revision < self.delivered {
            return Err(format!("reported progress {revision} after revision {}", self.delivered));
        }
        self.delivered = revision;
        for subscription in self.watches.values().filter(|it| it.is_created) {
            let watch = &mut watches[subscription.watch];
            if revision + 1 < watch.next {
                return Err(format!("reported progress {revision} to a watch at {}", watch.next));
            }
            watch.next = revision + 1;
        }
        Ok(())
    }
}

impl Watch {
    fn check(&self, timeline: &Timeline, trims_history: bool) -> Result<(), String> {
        let mut events = self.events.iter();
        for change in timeline.changes() {
            let is_in_range = change.key.as_bytes().starts_with(self.prefix.as_bytes());
            if is_in_range && (self.first..self.next).contains(&change.revision) {
                let event = events.next();
                if !event.is_some_and(|event| self.is_event_of(change, event, trims_history)) {
                    return Err(format!("got {event:?} instead of the event of {change:?}"));
                }
            }
        }
        match events.next() {
            Some(event) => Err(format!("got an extra event: {event:?}")),
            None => Ok(()),
        }
    }

    /// Returns whether `event` reports `change` correctly.
    ///
    /// Like etcd, a node omits `prev_kv` from a put at the compacted revision. A watch receives such a put only if its
    /// connection started at that revision.
    fn is_event_of(&self, change: &KeyChange, event: &Event, trims_history: bool) -> bool {
        let expected = self.expected_event(change);
        let may_omit_prev_kv = trims_history
            && change.record.is_some()
            && self.start_revisions.contains(&change.revision);
        *event == expected || (may_omit_prev_kv && *event == Event { prev_kv: None, ..expected })
    }

    fn expected_event(&self, change: &KeyChange) -> Event {
        let (key, mod_revision) = (change.key.clone().into_bytes(), change.revision as i64);
        let tombstone = KeyValue { key, mod_revision, ..Default::default() };
        Event {
            r#type: if change.record.is_some() { 0 } else { DELETE },
            kv: Some(change.record.map_or(tombstone, |record| key_value(&change.key, &record))),
            prev_kv: change.previous.filter(|_| self.prev_kv).map(|it| key_value(&change.key, &it)),
        }
    }
}

pub fn event_revision(event: &Event) -> Revision {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision as Revision)
}

fn is_auth_error(cancel_reason: &str) -> bool {
    ["permission denied", "invalid auth token"].iter().any(|text| cancel_reason.contains(text))
}
