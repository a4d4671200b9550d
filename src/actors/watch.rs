//! The watch actor: delivers applied changes to watchers, on every node from its own state.
//!
//! ```text
//!   storage actor ── applied index ──▶ watch actor ── batches ──▶ mailboxes ──▶ feeds (polled by HTTP workers)
//!        │                                  │                                     │
//!        └── commits roots ──▶ pinned state ┴── change index ─── read by both ────┘
//! ```
//!
//! Nothing is copied on the apply path. After entries were applied, the actor runs a *round*: it pins the newest
//! state, reads the new changes from its change index, which lists the history in revision order, and distributes
//! them to the watchers (`fanout`). Changes that are applied meanwhile are read in the next round. If history is
//! trimmed before the actor has read it, the storage actor keeps the older state pinned in a *backlog*
//! (`watch_backlog` in `storage::kv`). Without watchers the actor does nothing.
//!
//! A *feed* (`feed`) is the event stream of one watcher. A feed that starts at an earlier revision first reads history
//! itself, in chunks and at the pace of its client. It pins a state only while it reads a chunk, so a slow client
//! keeps no pages from being reused. When the feed has nearly caught up it is *attached*: from then on, the actor
//! queues all events after its *position*, the last revision that it has distributed, in the watcher's `mailbox`. The
//! feed reads history up to that position and then switches to the mailbox, skipping what it has already read.
//!
//! A watcher that does not consume its batches is disconnected, and can resume from history. A single large write does
//! not disconnect a watcher: see `mailbox`. A snapshot that is installed from the leader includes the change index. If
//! that index does not reach back to a watcher's position, or the store is wiped, the watch ends with an error.
//!
//! A feed knows up to which revision it has delivered everything, even if its range has had no events (`position`). An
//! API that must not disconnect its watchers can therefore replace an ended feed with a new one that resumes from that
//! revision.
//!
//! Limitation: watchers of large or busy ranges that resume at the same time each read the same history.

mod budget;
mod fanout;
mod feed;
mod index;
mod mailbox;
mod pacing;
mod position;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::watch;

use self::budget::EventBudget;
pub(crate) use self::budget::Share;
use self::fanout::Fanout;
use self::feed::WatcherFeed;
use self::mailbox::{Mailbox, STALL_TIMEOUT};
use self::pacing::Pacer;
use self::position::Position;
use super::messages::internal::Close;
use super::messages::{RequestError, Watch, Watching};
use super::raft::context::DAMAGED;
use crate::memory::MemoryPlan;
use crate::metrics::{Limit, Metrics};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::{HistoryError, KvReader, KvSnapshot};
use crate::types::{KeyRange, Revision};

/// The id of a watcher.
type WatcherId = u64;

/// Sent by a feed that has nearly caught up, to have batches queued in its mailbox.
#[derive(Message)]
#[rtype(result = "()")]
struct Attach(WatcherId);

/// Sent by a feed when it is dropped.
#[derive(Message)]
#[rtype(result = "()")]
struct Detach(WatcherId);

/// A watcher, attached or not.
struct Watcher {
    range: KeyRange,
    wants_previous: bool,
    mailbox: Arc<Mailbox>,
}

/// Serves all watches of a node.
pub(crate) struct WatchActor {
    reader: KvReader,
    /// The applied index, which the storage actor publishes after every batch.
    applied: watch::Receiver<u64>,
    metrics: Arc<Metrics>,
    watchers: BTreeMap<WatcherId, Watcher>,
    last_id: WatcherId,
    fanout: Fanout,
    /// The generation of the store that `position` belongs to.
    generation: u64,
    position: Arc<Position>,
    /// Whether a round is scheduled for the next applied batch.
    is_round_scheduled: bool,
    pacer: Pacer,
    /// Whether a check for stalled watchers is scheduled.
    is_stall_check_scheduled: bool,
}

impl WatchActor {
    pub(crate) fn new(
        reader: KvReader,
        applied: watch::Receiver<u64>,
        memory: &MemoryPlan,
        metrics: Arc<Metrics>,
    ) -> WatchActor {
        let (generation, state) = reader.snapshot_with_generation();
        let position = Arc::new(Position::new(state.revision()));
        WatchActor {
            reader,
            applied,
            metrics,
            watchers: BTreeMap::new(),
            last_id: 0,
            fanout: Fanout::new(EventBudget::new(memory)),
            generation,
            position,
            is_round_scheduled: false,
            pacer: Pacer::default(),
            is_stall_check_scheduled: false,
        }
    }

    /// Schedules a round for the next applied batch.
    fn schedule_round(&mut self, pause: Duration, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.is_round_scheduled, true) {
            return;
        }
        // The cloned receiver inherits the last value that a round has seen, so it also fires for entries that are
        // applied during the pause.
        let mut applied = self.applied.clone();
        let next = async move {
            if !pause.is_zero() {
                tokio::time::sleep(pause).await;
            }
            applied.changed().await
        };
        ctx.spawn(next.into_actor(self).map(|changed, actor, ctx| {
            actor.is_round_scheduled = false;
            if changed.is_err() {
                actor.end_all(shutdown_error());
            } else if !actor.fanout.is_empty() {
                let cost = actor.run_round();
                actor.release_pinned_states();
                actor.schedule_stall_check(ctx);
                let pause = actor.pacer.pause_after(cost, tokio::time::Instant::now());
                actor.schedule_round(pause, ctx);
            }
        }));
    }

    /// Delivers what was applied since the last round, and returns the cost of sending it.
    fn run_round(&mut self) -> Duration {
        self.applied.borrow_and_update();
        let (generation, newest) = self.reader.snapshot_with_generation();
        if generation != self.generation {
            self.generation = generation;
            self.fanout.end_all(&store_reset_error());
            self.position.advance(newest.revision());
            return Duration::ZERO;
        }
        // Fetch the backlog after `newest`, so that it includes every state with changes that were trimmed from
        // `newest`. An entry that only trims history creates no revision, so a state in the backlog may have the
        // same revision as `newest`.
        let mut states = self.reader.watch_backlog().snapshots();
        states.retain(|state| state.revision() <= newest.revision());
        states.push(newest);
        states.iter().map(|state| self.deliver(state)).sum()
    }

    /// Delivers the new changes of one pinned state, and returns the cost of sending them.
    fn deliver(&mut self, state: &KvSnapshot) -> Duration {
        let (position, mut cost) = (self.position.get(), Duration::ZERO);
        if state.revision() > position {
            let missed = u64::from(planted(PlantedBug::WatchMissesBatchBoundary));
            match self.fanout.deliver(state, position + 1 + missed) {
                Ok(stats) => {
                    report_disconnected(&self.metrics, stats.disconnected);
                    cost = stats.cost.total();
                }
                // An installed snapshot moved the node far ahead, or the backlog reached its limit. Each watcher learns
                // on resuming whether the history that it needs is still retained.
                Err(HistoryError::Trimmed { .. }) => {
                    self.fanout.end_all(&skipped_revisions_error())
                }
                Err(error) => self.fanout.end_all(&history_error(error, state.revision())),
            }
        }
        self.position.advance(state.revision());
        cost
    }

    /// Moves the position to the newest revision if no watcher is attached, since no rounds ran meanwhile.
    fn catch_up_if_idle(&mut self) {
        if self.fanout.is_empty() {
            // Enable the backlog before pinning the state, so that no later change is trimmed before it has been
            // read.
            self.reader.watch_backlog().keep_after(0);
            self.applied.borrow_and_update();
            let (generation, state) = self.reader.snapshot_with_generation();
            self.generation = generation;
            self.position.advance(state.revision());
        }
    }

    /// Queues all events after the current position in the watcher's mailbox.
    fn attach(&mut self, id: WatcherId, ctx: &mut Context<Self>) {
        let Some(Watcher { range, wants_previous: previous, mailbox }) = self.watchers.get(&id)
        else {
            return;
        };
        mailbox.attach(self.position.get());
        self.fanout.join(range, id, *previous, mailbox.clone());
        self.schedule_round(Duration::ZERO, ctx);
    }

    /// Tells the backlog which changes have not been delivered yet, so that it can release older states.
    fn release_pinned_states(&self) {
        if self.fanout.is_empty() {
            self.reader.watch_backlog().clear();
        } else {
            self.reader.watch_backlog().keep_after(self.position.get());
        }
    }

    /// Periodically disconnects watchers that pin a state without reading it.
    fn schedule_stall_check(&mut self, ctx: &mut Context<Self>) {
        if !self.fanout.has_spans() || std::mem::replace(&mut self.is_stall_check_scheduled, true) {
            return;
        }
        ctx.run_later(STALL_TIMEOUT / 4, |actor, ctx| {
            actor.is_stall_check_scheduled = false;
            report_disconnected(&actor.metrics, actor.fanout.disconnect_stalled());
            actor.release_pinned_states();
            actor.schedule_stall_check(ctx);
        });
    }

    fn end_all(&mut self, reason: RequestError) {
        self.watchers.values().for_each(|watcher| watcher.mailbox.end(reason.clone()));
        self.fanout.end_all(&reason);
        self.release_pinned_states();
    }
}

/// Reports watchers that were disconnected because they did not consume their events.
fn report_disconnected(metrics: &Metrics, count: u64) {
    if count > 0 {
        metrics.watchers_cut.inc_by(count);
        metrics.limit_reached(Limit::WatchQueue);
    }
}

impl Actor for WatchActor {
    type Context = Context<Self>;
}

impl Handler<Watch> for WatchActor {
    type Result = Result<Watching, RequestError>;

    fn handle(&mut self, request: Watch, ctx: &mut Self::Context) -> Self::Result {
        if self.reader.is_placeholder() {
            return Err(RequestError::NotReady { reason: DAMAGED.into() });
        }
        self.catch_up_if_idle();
        let (generation, state) = self.reader.snapshot_with_generation();
        let revision = state.revision();
        let next = request.from.unwrap_or(revision + 1).max(1);
        if next <= revision
            && let Err(error) = state.changes(next, false)
        {
            self.release_pinned_states();
            return Err(history_error(error, revision));
        }
        self.last_id += 1;
        let mailbox = Arc::new(Mailbox::new(self.position.clone()));
        let watcher = Watcher {
            range: request.range.clone(),
            wants_previous: request.previous,
            mailbox: mailbox.clone(),
        };
        self.watchers.insert(self.last_id, watcher);
        self.metrics.watchers.set(self.watchers.len() as u64);
        // An up-to-date watch is attached before the client learns of it, so it never depends on history.
        let is_attached = generation == self.generation && next > self.position.get();
        if is_attached {
            self.attach(self.last_id, ctx);
        }
        self.release_pinned_states();
        let feed = WatcherFeed::new(feed::FeedParams {
            id: self.last_id,
            actor: ctx.address(),
            mailbox,
            reader: self.reader.clone(),
            generation,
            metrics: self.metrics.clone(),
            memory: self.fanout.budget().clone(),
            request,
            next,
            oldest: state.oldest_revision(),
            is_attached,
        });
        Ok(Watching { revision, next, feed: Box::pin(feed) })
    }
}

impl Handler<Attach> for WatchActor {
    type Result = ();

    fn handle(&mut self, Attach(id): Attach, ctx: &mut Self::Context) {
        self.catch_up_if_idle();
        self.attach(id, ctx);
        self.release_pinned_states();
    }
}

impl Handler<Detach> for WatchActor {
    type Result = ();

    fn handle(&mut self, Detach(id): Detach, _: &mut Self::Context) {
        if let Some(watcher) = self.watchers.remove(&id) {
            self.fanout.leave(&watcher.range, id);
            self.position.remove_waker(id);
            self.release_pinned_states();
        }
        self.metrics.watchers.set(self.watchers.len() as u64);
    }
}

impl Handler<Close> for WatchActor {
    type Result = ();

    /// Ends every watch and stops the actor.
    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        self.end_all(shutdown_error());
        ctx.stop();
    }
}

fn shutdown_error() -> RequestError {
    RequestError::NotReady {
        reason: "this node is shutting down; resume the watch on another node".into(),
    }
}

fn store_reset_error() -> RequestError {
    let reason = "this node's store was reset; resume the watch on another node".into();
    RequestError::NotReady { reason }
}

fn skipped_revisions_error() -> RequestError {
    let reason = "this node skipped revisions, because it installed a snapshot or delivered events too slowly; resume the watch on this or another node".into();
    RequestError::NotReady { reason }
}

/// Converts a history error on a node whose state is at `revision`.
fn history_error(error: HistoryError, revision: Revision) -> RequestError {
    match error {
        HistoryError::Trimmed { oldest } => RequestError::RevisionTrimmed { oldest, revision },
        // Revisions only go back when the store is wiped.
        HistoryError::Future { .. } => store_reset_error(),
        HistoryError::Storage(error) => RequestError::Storage { detail: error.to_string() },
    }
}
