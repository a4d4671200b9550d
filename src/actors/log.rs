//! The log actor, which makes staged Raft log writes durable with group commit.
//!
//! Writes are staged elsewhere, through the shared `Log` handle. A [`Persist`] is queued, and one flush is scheduled
//! after the messages that are already in the mailbox. That flush writes everything staged with one fsync and completes
//! all waiting requests. In a real node the actor has its own thread, so an fsync may block it.
//!
//! A failed write or fsync is fatal, because the state on disk is then unknown. A full disk is not: the staged writes
//! and their callers wait until there is space ([`super::space`]). openraft tolerates this, because the append's
//! callback is merely late, as with a slow disk.

mod commit;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use super::OnFatal;
use super::identity_store::IdentityStore;
use super::messages::internal::{Close, Persist, PersistTicks, Persisted, Suspend, WipeLog};
use super::space::{Space, SpaceState};
use crate::metrics::Metrics;
use crate::storage::disk::Disk;
use crate::storage::log::{Log, LogError, LogOptions, LogWriter};

/// The idle time after a flush before the log's maintenance runs: it writes a durability mark, a record which proves to
/// crash recovery that the preceding records were fsynced, and preallocates the next segment. The delay is well above
/// the 20 ms between two replication batches of a KVS node; otherwise a third of those batches would cost a second
/// fsync.
const MAINTENANCE_DELAY: Duration = Duration::from_millis(50);

/// The delay between two steps of that maintenance, which lets other messages run.
const MAINTENANCE_STEP_DELAY: Duration = Duration::from_millis(2);

/// The interval between checks of the data directory and of free space. Free space is also checked whenever
/// 1/`CHECK_SEGMENT_DIVISOR` of a segment has been written.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const CHECK_SEGMENT_DIVISOR: u64 = 8;

/// The log counts as idle once its write volume has triggered no check of free space for `IDLE_AFTER`. It then keeps
/// only `IDLE_SPARE_SEGMENTS` spare segments, which are files that are kept ready for reuse as new segments.
const IDLE_AFTER: Duration = Duration::from_secs(10);
const IDLE_SPARE_SEGMENTS: usize = 4;

/// Waits until everything staged so far is durable.
pub(crate) async fn persist(actor: &Addr<LogActor>) -> io::Result<()> {
    let (sender, done) = oneshot::channel();
    actor.do_send(Persist { done: Box::new(move |result| drop(sender.send(result))) });
    done.await.map_err(|_| io::Error::other("the log actor has stopped"))?
}

/// The parts of a node that the log actor uses.
pub struct LogEnvironment {
    pub disk: Arc<dyn Disk>,
    pub options: LogOptions,
    /// Receives the average duration of the recent fsyncs after each.
    pub fsyncs: watch::Sender<Duration>,
    pub identity_store: Arc<IdentityStore>,
    pub space: Arc<Space>,
    pub metrics: Arc<Metrics>,
    pub on_fatal: OnFatal,
}

/// The actor that owns the log writer.
pub struct LogActor {
    writer: LogWriter,
    disk: Arc<dyn Disk>,
    options: LogOptions,
    waiting: Vec<Persisted>,
    is_flush_scheduled: bool,
    is_maintenance_scheduled: bool,
    /// Whether anything but ticks waits for a flush.
    has_waiting_writes: bool,
    /// Whether the last flush had only ticks. The next tick then serves as their durability mark, unless none follows.
    is_mark_deferred: bool,
    /// The time of the last successful flush.
    flushed_at: Instant,
    commit_saved_at: Instant,
    synced_at: Option<Instant>,
    fsyncs: watch::Sender<Duration>,
    identity_store: Arc<IdentityStore>,
    /// Bytes written since the last check of free space.
    bytes_since_check: u64,
    /// The last time that the write volume triggered a check of free space.
    last_busy_at: Instant,
    space: Arc<Space>,
    metrics: Arc<Metrics>,
    on_fatal: OnFatal,
}

#[derive(Message)]
#[rtype(result = "()")]
struct Flush;

impl LogActor {
    pub fn new(writer: LogWriter, env: LogEnvironment) -> LogActor {
        let LogEnvironment { disk, options, fsyncs, identity_store, space, metrics, on_fatal } =
            env;
        LogActor {
            writer,
            disk,
            options,
            waiting: Vec::new(),
            is_flush_scheduled: false,
            is_maintenance_scheduled: false,
            has_waiting_writes: false,
            is_mark_deferred: false,
            flushed_at: Instant::now(),
            commit_saved_at: Instant::now(),
            synced_at: None,
            fsyncs,
            identity_store,
            bytes_since_check: 0,
            last_busy_at: Instant::now(),
            space,
            metrics,
            on_fatal,
        }
    }

    fn flush(&mut self) {
        let started = Instant::now();
        let mut flushed = self.writer.flush();
        if let Err(error) = &flushed
            && self.is_retryable_disk_full(error)
            && self.space.note_full(error)
        {
            flushed = self.writer.flush();
        }
        match flushed {
            Ok(_) => {
                self.flushed_at = Instant::now();
                self.metrics.log_fsync.observe(self.flushed_at - started);
                if self.writer.flushed_bytes() > 0 {
                    self.note_sync(started);
                }
                self.space.note_written();
                self.waiting.drain(..).for_each(|done| done(Ok(())));
            }
            Err(error) if self.is_retryable_disk_full(&error) => self.space.note_exhausted(&error),
            Err(error) => {
                self.fail_waiting(&error.to_string());
                self.stop_node(&error);
            }
        }
    }

    /// Returns whether `error` reports a full disk and no data was lost, so that the staged writes can be retried.
    fn is_retryable_disk_full(&self, error: &LogError) -> bool {
        error.is_disk_full() && !self.writer.is_poisoned()
    }

    fn fail_waiting(&mut self, reason: &str) {
        self.waiting.drain(..).for_each(|done| done(Err(io::Error::other(reason.to_owned()))));
    }

    /// Stops the node. If the data directory is gone, that is reported as the reason, whichever call failed first.
    fn stop_node(&self, error: &LogError) {
        let lost = self.identity_store.check_directory(&self.writer.file_name()).err();
        (self.on_fatal)(lost.unwrap_or_else(|| error.to_string()));
    }

    /// Unwraps the result of background work. Reports a full disk, and stops the node on any other error.
    fn handle_background_result<T>(&self, result: Result<T, LogError>) -> Option<T> {
        match result {
            Ok(done) => Some(done),
            Err(error) => {
                match self.is_retryable_disk_full(&error) {
                    true => drop(self.space.note_full(&error)),
                    false => self.stop_node(&error),
                }
                None
            }
        }
    }

    fn schedule_maintenance(&mut self, after: Duration, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.is_maintenance_scheduled, true) {
            return;
        }
        ctx.run_later(after, |actor, ctx| {
            actor.is_maintenance_scheduled = false;
            // Under load, each flush proves that the previous one was durable, and a durability mark would delay
            // clients by another fsync.
            let remaining = MAINTENANCE_DELAY.saturating_sub(actor.flushed_at.elapsed());
            if !remaining.is_zero() {
                return actor.schedule_maintenance(remaining, ctx);
            }
            if actor.space.is_full() {
                return;
            }
            let maintained = actor.maintain();
            if actor.handle_background_result(maintained) == Some(false) {
                actor.schedule_maintenance(MAINTENANCE_STEP_DELAY, ctx);
            }
        });
    }

    /// Does one step of maintenance, unless writes have arrived meanwhile. Returns whether all is done.
    fn maintain(&mut self) -> Result<bool, LogError> {
        if self.writer.has_staged_records() {
            self.flush();
            return Ok(false);
        }
        self.with_sync(LogWriter::mark)?;
        if self.writer.has_staged_records() {
            return Ok(false);
        }
        // Do not preallocate while space is scarce: purged segments can be reused.
        if self.space.is_scarce() { Ok(true) } else { self.with_sync(LogWriter::maintain) }
    }

    /// Checks that the data directory still exists, then checks free space.
    fn check_disk(&mut self) {
        if let Err(lost) = self.identity_store.check_files(&self.writer.file_names()) {
            self.fail_waiting(&lost);
            return (self.on_fatal)(lost);
        }
        self.check_free_space();
    }

    /// Releases surplus spare segments, retries waiting writes and checks free space.
    fn check_free_space(&mut self) {
        self.bytes_since_check = 0;
        let released = match self.space.is_scarce() {
            true => self.writer.release_spares(),
            false if self.last_busy_at.elapsed() >= IDLE_AFTER => {
                self.writer.keep_spares(IDLE_SPARE_SEGMENTS)
            }
            false => Ok(()),
        };
        if let Err(error) = released {
            self.stop_node(&error);
        }
        // Retry the waiting writes first, and let `Space::check` reallocate the reserve only if none is left.
        // Otherwise an entry that is larger than the reserve would release it again at once.
        if !self.waiting.is_empty() {
            self.flush();
        }
        if self.waiting.is_empty() {
            self.space.check();
        }
    }

    fn wipe(&mut self) -> Result<Log, LogError> {
        self.fail_waiting("the log was wiped");
        Log::wipe(&self.disk)?;
        let (log, writer, _) = Log::open(self.disk.clone(), self.options.clone())?;
        self.writer = writer;
        self.writer.set_owner(self.identity_store.identity().node_id).map(|()| log)
    }
}

impl Actor for LogActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // openraft bounds the requests in flight, and a full mailbox would only block its senders.
        ctx.set_mailbox_capacity(1024);
        ctx.run_interval(CHECK_INTERVAL, |actor, ctx| {
            actor.check_disk();
            if actor.flushed_at.elapsed() >= CHECK_INTERVAL
                && std::mem::take(&mut actor.is_mark_deferred)
            {
                actor.schedule_maintenance(Duration::ZERO, ctx);
            }
        });
    }
}

impl Handler<Persist> for LogActor {
    type Result = ();

    fn handle(&mut self, message: Persist, ctx: &mut Self::Context) {
        self.has_waiting_writes = true;
        self.handle(PersistTicks(message), ctx);
    }
}

impl Handler<PersistTicks> for LogActor {
    type Result = ();

    fn handle(&mut self, PersistTicks(message): PersistTicks, ctx: &mut Self::Context) {
        self.waiting.push(message.done);
        self.metrics.log_waiting.set(self.waiting.len() as u64);
        if !std::mem::replace(&mut self.is_flush_scheduled, true) {
            ctx.notify(Flush);
        }
    }
}

impl Handler<Suspend> for LogActor {
    type Result = ();

    fn handle(&mut self, Suspend(until): Suspend, ctx: &mut Self::Context) {
        ctx.wait(tokio::time::sleep_until(until).into_actor(self));
    }
}

impl Handler<Flush> for LogActor {
    type Result = ();

    fn handle(&mut self, _: Flush, ctx: &mut Self::Context) {
        self.is_flush_scheduled = false;
        self.flush();
        self.metrics.log_waiting.set(self.waiting.len() as u64);
        self.bytes_since_check += self.writer.flushed_bytes();
        if self.bytes_since_check >= self.options.segment_bytes / CHECK_SEGMENT_DIVISOR {
            self.last_busy_at = Instant::now();
            self.check_free_space();
        }
        if !self.space.is_scarce() {
            let done = self.writer.prepare_spare();
            self.handle_background_result(done);
        }
        let has_writes = std::mem::take(&mut self.has_waiting_writes);
        if self.space.state() == SpaceState::Enough {
            self.is_mark_deferred = !has_writes;
            if has_writes {
                self.schedule_maintenance(MAINTENANCE_DELAY, ctx);
            }
        }
    }
}

impl Handler<WipeLog> for LogActor {
    type Result = Result<Log, io::Error>;

    fn handle(&mut self, _: WipeLog, _: &mut Self::Context) -> Self::Result {
        self.wipe().map_err(io::Error::other)
    }
}

impl Handler<Close> for LogActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        self.flush();
        self.fail_waiting("the disk is full and this node is shutting down");
        if self.space.state() == SpaceState::Enough {
            let maintained = self.writer.maintain();
            self.handle_background_result(maintained);
        }
        ctx.stop();
    }
}

#[cfg(test)]
mod tests;
