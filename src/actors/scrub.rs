//! The scrub actor, which verifies data on disk in the background at a limited rate.
//!
//! Each step verifies some pages of the store's last checkpoint, or some records of the log, and the actor then sleeps
//! to keep to the rate. A pass covers both completely, and starts at most once a day. In a real node the actor has its
//! own thread, because a step blocks on the disk.
//!
//! A pass saves its position now and then, and continues there after a restart. It saves none beyond corruption, so that the
//! next process finds that again at once.
//!
//! Corruption found by the scrub does not stop the node. A corrupt page is never served, because every load verifies
//! it, and all other data is still valid. If every node stopped at its first bad sector, a batch of faulty disks could
//! stop a cluster that still has an intact copy of every byte. Instead, each pass reports the corruption in a log
//! message and in `conuredb_scrub_damaged`, until this node's data is replaced by the operator or, if the node requests
//! it, by its peers (`super::membership`). A read that needs the page still fails, and an apply that needs it still
//! stops the node.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::time::Instant;

use super::messages::internal::{Close, LastSnapshot};
use super::storage::StorageActor;
use crate::metrics::{Metrics, Task, TaskKind};
use crate::storage::disk::Disk;
use crate::storage::engine::{IS_ROCKSDB, Scrub};
use crate::storage::inspect::{Corruption, KeySpan};
use crate::storage::kv::{KvSnapshot, tree_name};
use crate::storage::log::Log;
use crate::storage::log::scrub::LogScrub;
use crate::storage::verify::position::ScrubPosition;

/// The approximate size of a step: a few milliseconds on a slow disk.
const STEP_BYTES: u64 = 256 << 10;

/// The minimum delay between two steps, whatever the rate.
const MIN_STEP_DELAY: Duration = Duration::from_millis(20);

/// Scattered pages take a request each, so a rate in bytes can be most of what a volume allows. The scrub therefore rests this many
/// times as long as a step took, up to `MAX_REST`.
const REST_FACTOR: u32 = 9;
const MAX_REST: Duration = Duration::from_secs(5);

/// A node that has just started needs its disk to catch up. The first pass waits as long as the rest of it will take, up to this limit.
const MAX_START_DELAY: Duration = Duration::from_mins(10);

/// The interval between the starts of two passes, unless a pass takes longer.
const PASS_INTERVAL: Duration = Duration::from_hours(24);

/// The position is saved this many times in a pass, but within these intervals, and when the node stops.
const SAVES_PER_PASS: u32 = 20;
const MIN_SAVE_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SAVE_INTERVAL: Duration = Duration::from_mins(1);

/// Maximum bytes of a key that are shown in a log message.
const MAX_LOGGED_KEY_BYTES: usize = 64;

/// A function that returns the current log, which a wipe replaces, or `None` if the node has none yet.
pub type CurrentLog = Arc<dyn Fn() -> Option<Arc<Log>> + Send + Sync>;

/// The actor that scrubs the store and the log.
pub struct ScrubActor {
    bytes_per_second: u64,
    storage: Addr<StorageActor>,
    log: CurrentLog,
    metrics: Arc<Metrics>,
    stage: Stage,
    /// The number of corruptions found in this pass.
    corruptions: u64,
    pass_started: Instant,
    /// The bytes that this pass has read.
    verified_bytes: u64,
    /// The progress of the pass, from its first step in this process.
    task: Option<Task>,
    /// The disk on which the position is kept, and the time at which it was last saved.
    disk: Arc<dyn Disk>,
    last_saved: Instant,
}

enum Stage {
    Store(Scrub),
    Log(LogScrub),
}

impl ScrubActor {
    /// Creates the actor, which continues at the position that is on `disk`. `bytes_per_second` must not be zero.
    pub fn new(
        bytes_per_second: u64,
        storage: Addr<StorageActor>,
        log: CurrentLog,
        disk: Arc<dyn Disk>,
        metrics: Arc<Metrics>,
    ) -> ScrubActor {
        let position = ScrubPosition::load(&*disk);
        let verified_bytes = position.as_ref().map_or(0, |it| it.verified_bytes);
        let stage = match position {
            None => Stage::Store(Scrub::default()),
            Some(ScrubPosition { segment: 0, tree, key, .. }) => Stage::Store(Scrub::at(tree, key)),
            Some(position) => Stage::Log(LogScrub::at(position.segment)),
        };
        let pass_started = Instant::now();
        ScrubActor {
            bytes_per_second,
            storage,
            log,
            metrics,
            stage,
            corruptions: 0,
            pass_started,
            verified_bytes,
            task: None,
            disk,
            last_saved: pass_started,
        }
    }

    fn step(&mut self, ctx: &mut Context<Self>) {
        if self.task.is_none() {
            self.last_saved = Instant::now();
            self.task = Some(self.metrics.begin_task(
                TaskKind::Scrub,
                self.verified_bytes,
                self.last_saved.into_std(),
            ));
        }
        let interval = self.step_delay(self.pass_bytes()) / SAVES_PER_PASS;
        if self.last_saved.elapsed() >= interval.clamp(MIN_SAVE_INTERVAL, MAX_SAVE_INTERVAL) {
            self.save_position();
        }
        match &mut self.stage {
            Stage::Store(_) => {
                let request = self.storage.send(LastSnapshot).into_actor(self);
                ctx.spawn(request.map(|state, actor, ctx| {
                    if let Ok(state) = state {
                        actor.step_store(state, ctx);
                    } // otherwise the node is closing
                }));
            }
            Stage::Log(scrub) => {
                let progress =
                    (self.log)().map(|log| scrub.step(&log, STEP_BYTES)).unwrap_or_default();
                for corruption in &progress.damages {
                    log::error!("scrub found corruption in the log: {corruption}");
                }
                let has_more = progress.read_bytes > 0 && !progress.is_pass_done;
                self.record_progress(progress.read_bytes, progress.damages.len());
                match has_more {
                    true => self.sleep(self.step_delay(progress.read_bytes), ctx),
                    false => self.end_pass(ctx),
                }
            }
        }
    }

    /// Scrubs one step of the last checkpoint, or moves on to the log if there is none.
    fn step_store(&mut self, state: Option<KvSnapshot>, ctx: &mut Context<Self>) {
        let Stage::Store(scrub) = &mut self.stage else { return };
        let Some(state) = state else {
            self.stage = Stage::Log(LogScrub::default());
            return self.sleep(MIN_STEP_DELAY, ctx);
        };
        let started = Instant::now();
        let progress = state.scrub(scrub, STEP_BYTES);
        if progress.is_pass_done {
            self.stage = Stage::Log(LogScrub::default());
        }
        progress.damages.iter().for_each(log_corruption);
        self.record_progress(progress.read_bytes, progress.damages.len());
        let rest = (REST_FACTOR * started.elapsed()).min(MAX_REST);
        self.sleep(self.step_delay(progress.read_bytes).max(rest), ctx);
    }

    fn record_progress(&mut self, read_bytes: u64, corruptions: usize) {
        let reported = self.metrics.scrub_damaged.get();
        if reported == 0 {
            // A wipe resets the gauge. Anything that this pass found before then was in data that no longer exists.
            self.corruptions = 0;
        }
        self.corruptions += corruptions as u64;
        self.metrics.scrub_bytes.inc_by(read_bytes);
        // The previous pass's count remains until this pass finishes.
        self.metrics.scrub_damaged.set(reported.max(self.corruptions));
        self.verified_bytes += read_bytes;
        self.task.iter().for_each(|task| task.set(self.verified_bytes, self.pass_bytes()));
    }

    /// Estimates the bytes that a whole pass reads.
    fn pass_bytes(&self) -> u64 {
        self.metrics.db_live_bytes.get() + self.metrics.log_bytes.get()
    }

    fn save_position(&mut self) {
        self.last_saved = Instant::now();
        if self.corruptions > 0 {
            return;
        }
        let mut position = ScrubPosition::default();
        position.verified_bytes = self.verified_bytes;
        match &self.stage {
            Stage::Store(scrub) => (position.tree, position.key) = scrub.position(),
            Stage::Log(scrub) => position.segment = scrub.segment().max(1),
        }
        if let Err(error) = position.save(&*self.disk) {
            log::debug!("failed to save the position of the scrub: {error}");
        }
    }

    fn end_pass(&mut self, ctx: &mut Context<Self>) {
        self.metrics.scrub_passes.inc();
        self.metrics.scrub_damaged.set(self.corruptions);
        let scope = if IS_ROCKSDB { "the log" } else { "the store and the log" };
        match self.corruptions {
            0 => log::info!("scrub of {scope} finished: no corruption found"),
            count => log::info!("scrub of {scope} finished: corruption found in {count} place(s)"),
        }
        let delay = PASS_INTERVAL.saturating_sub(self.pass_started.elapsed()).max(MIN_STEP_DELAY);
        self.stage = Stage::Store(Scrub::default());
        if self.corruptions == 0
            && let Err(error) = ScrubPosition::remove(&*self.disk)
        {
            log::debug!("failed to remove the position of the scrub: {error}");
        }
        (self.corruptions, self.verified_bytes, self.task) = (0, 0, None);
        self.pass_started = Instant::now() + delay;
        self.sleep(delay, ctx);
    }

    /// Returns the delay after reading `read_bytes` that keeps the scrub within its rate.
    fn step_delay(&self, read_bytes: u64) -> Duration {
        let delay = Duration::from_secs_f64(read_bytes as f64 / self.bytes_per_second as f64);
        delay.max(MIN_STEP_DELAY)
    }

    fn sleep(&self, delay: Duration, ctx: &mut Context<Self>) {
        ctx.run_later(delay, ScrubActor::step);
    }
}

/// Logs a corrupt page and the keys that it affects.
fn log_corruption(corruption: &Corruption) {
    let Corruption { error, page, tree } = corruption;
    let affected = tree.as_ref().map_or(String::new(), |(id, span)| {
        let name = tree_name(*id).unwrap_or("unknown");
        format!(", which holds {} in tree {name}", describe_keys(span))
    });
    log::error!(
        "scrub found corruption in page {page}{affected}: {error}. The node keeps running, but cannot read this page"
    );
}

fn describe_keys(span: &KeySpan) -> String {
    let show = |key: &[u8]| {
        let escaped = key[..key.len().min(MAX_LOGGED_KEY_BYTES)].escape_ascii().to_string();
        if key.len() > MAX_LOGGED_KEY_BYTES { escaped + "…" } else { escaped }
    };
    match (span.only(), &span.high) {
        (Some(key), _) => format!("the value of key {}", show(key)),
        (None, Some(high)) => format!("the keys from {:?} up to {:?}", show(&span.low), show(high)),
        (None, None) => format!("the keys from {:?} onwards", show(&span.low)),
    }
}

impl Actor for ScrubActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let pass_time =
            self.step_delay(self.metrics.db_live_bytes.get().saturating_sub(self.verified_bytes));
        self.sleep(self.step_delay(STEP_BYTES).max(pass_time.min(MAX_START_DELAY)), ctx);
    }
}

impl Handler<Close> for ScrubActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        if self.task.is_some() {
            self.save_position();
        }
        ctx.stop();
    }
}
