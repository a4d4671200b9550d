//! The background reads of the store: the warm-up of the page cache, and the count of existing tombstones for the key count metric.
//!
//! Both run in short steps on a thread of their own, so that applying goes on. They begin after the replay. A backlog of
//! entries, in the replay or from the leader, waits for the warm-up if that is faster than reading one page after another.
//!
//! The warm-up is repeated when misses wait for the disk, as after an idle period in which both the node and the kernel have
//! released the pages.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use super::StorageActor;
use super::background_reader::ReadStore;
use crate::knobs;
use crate::metrics::SLOW_APPLY_MS;
use crate::storage::WarmUp;
use crate::storage::disk::Device;
use crate::storage::kv::TombstoneScan;

/// The delay between two steps, which leaves the CPU to others when everything is cached.
const STEP_DELAY: Duration = Duration::from_millis(1);

/// The misses between two maintenance checks that must have waited for the disk to cause a warm-up.
const MIN_SLOW_MISSES: u64 = 32;

/// The time after a warm-up that misses have caused, in which there is no other, and no memory is released.
const KEEP_WARM_FOR: Duration = Duration::from_mins(10);

/// The longest pause of applying in favor of a warm-up. It is well below the time after which a store counts as stalled.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// Any backlog waits for a warm-up that is expected to be this short, since a single batch can take longer without one.
const SHORT_WARM_UP: Duration = Duration::from_secs(1);

/// The state of the warm-up of one file.
#[derive(Default)]
pub(super) struct Warmth {
    pub is_replayed: bool,
    pub is_loading: bool,
    /// Whether a replay could use a warm-up, as of the last maintenance check.
    pub records_fit: bool,
    /// The store's count at that check.
    slow_misses: u64,
    needed_at: Option<Instant>,
    cold: Option<ColdPeriod>,
}

/// The time until a warm-up has ended.
struct ColdPeriod {
    device: Arc<Device>,
    warm_up_time: Duration,
    /// The first entry that was applied in this period, and the time that all have taken.
    first_index: u64,
    apply_time: Duration,
    /// Dropping it lets a waiting backlog go on.
    backlog: Option<oneshot::Sender<()>>,
}

impl ColdPeriod {
    /// Returns the longest wait for the warm-up, if it would take less time than the remaining entries. The first entries do not
    /// decide: they are slow even if all later ones use the same pages.
    fn time_worth_waiting(&self, remaining: &Range<u64>) -> Option<Duration> {
        let is_short = self.warm_up_time <= SHORT_WARM_UP / (1 << knobs::get().checkpoint_shift);
        if is_short && !remaining.is_empty() {
            return Some(2 * SHORT_WARM_UP);
        }
        let applied = remaining.start.saturating_sub(self.first_index).max(1);
        let factor = remaining.end.saturating_sub(remaining.start) as f64 / applied as f64;
        let time = self.apply_time.mul_f64(factor);
        (self.apply_time >= self.warm_up_time / 8 && time > self.warm_up_time).then_some(time)
    }
}

impl Warmth {
    /// Runs `apply`, and records its duration while the cache is cold.
    pub(crate) fn time<T>(&mut self, apply: impl FnOnce() -> T) -> T {
        let Some(cold) = &mut self.cold else { return apply() };
        let (result, elapsed) = cold.device.time(apply);
        cold.apply_time += elapsed;
        result
    }

    /// Returns the pause after a batch that took `elapsed`. Slow batches keep the disk's queue full of single pages, and would leave
    /// nothing for the warm-up that ends their misses.
    pub(crate) fn pause_after(&self, elapsed: Duration) -> Option<Duration> {
        (self.is_loading && elapsed >= Duration::from_millis(SLOW_APPLY_MS))
            .then(|| elapsed.min(MAX_PAUSE))
    }

    /// Returns whether cached pages have recently proved too expensive to release.
    pub(crate) fn is_needed(&self) -> bool {
        self.is_loading || self.needed_at.is_some_and(|at| at.elapsed() < KEEP_WARM_FOR)
    }
}

/// The notice that these entries of a backlog remain. The response comes when applying should go on, and at the latest
/// about when they would have been applied without a warm-up. Later writes and reads would wait that long anyway, even on a leader.
#[derive(Message)]
#[rtype(result = "()")]
pub struct PrepareBacklog(pub Range<u64>);

impl Handler<PrepareBacklog> for StorageActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, message: PrepareBacklog, ctx: &mut Self::Context) -> Self::Result {
        let limit = self.warmth.cold.as_ref().and_then(|cold| cold.time_worth_waiting(&message.0));
        let Some((cold, limit)) = self.warmth.cold.as_mut().zip(limit) else {
            return Box::pin(async {});
        };
        knobs::probe("backlog_awaited_warm_up");
        let (backlog, released) = oneshot::channel();
        if cold.backlog.replace(backlog).is_none() {
            log::info!("loading the records into the cache, which speeds up the remaining entries");
        }
        self.warmth.needed_at = Some(Instant::now());
        self.start_warm_up(ctx);
        Box::pin(async move { _ = timeout(limit, released).await })
    }
}

/// The notice that the replay has ended.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Replayed;

impl Handler<Replayed> for StorageActor {
    type Result = ();

    fn handle(&mut self, _: Replayed, ctx: &mut Self::Context) {
        self.start_background_reads(ctx);
    }
}

impl StorageActor {
    /// Starts the background reads of a file that has replaced the previous one.
    pub(super) fn read_opened_file(&mut self, ctx: &mut Context<Self>) {
        self.warmth = Warmth::default();
        self.begin_cold_period();
        self.start_background_reads(ctx);
    }

    /// Records that the cache needs a warm-up, if the records fit into it.
    pub(super) fn begin_cold_period(&mut self) {
        let state = self.kv.reader().snapshot();
        self.warmth.cold =
            state.warm_up().zip(state.device()).map(|(warm_up, device)| ColdPeriod {
                device: device.clone(),
                warm_up_time: warm_up.estimate(),
                first_index: state.applied().map_or(0, |id| id.index + 1),
                apply_time: Duration::ZERO,
                backlog: None,
            });
        self.warmth.records_fit = self.warmth.cold.is_some();
    }

    fn start_background_reads(&mut self, ctx: &mut Context<Self>) {
        if let Some(scan) = self.kv.begin_tombstone_scan() {
            self.count_tombstones(scan, ctx);
        }
        self.metrics.keys.set(self.kv.keys());
        self.warmth.is_replayed = true;
        self.start_warm_up(ctx);
    }

    /// Repeats the warm-up if many misses have waited for the disk since the last call.
    pub(super) fn keep_warm(&mut self, ctx: &mut Context<Self>) {
        let (warmth, total) = (&mut self.warmth, self.kv.slow_misses());
        let misses = total.saturating_sub(std::mem::replace(&mut warmth.slow_misses, total));
        warmth.records_fit = self.kv.reader().snapshot().warm_up().is_some();
        if misses >= MIN_SLOW_MISSES
            && warmth.is_replayed
            && warmth.records_fit
            && !warmth.is_needed()
        {
            warmth.needed_at = Some(Instant::now());
            self.begin_cold_period();
            self.start_warm_up(ctx);
        }
    }

    fn start_warm_up(&mut self, ctx: &mut Context<Self>) {
        if self.warmth.cold.is_some() && !self.warmth.is_loading {
            self.continue_warm_up(self.kv.reader().snapshot().warm_up(), ctx);
        }
    }

    fn continue_warm_up(&mut self, rest: Option<WarmUp>, ctx: &mut Context<Self>) {
        // A warm-up keeps replaced pages from being freed, and delays a compaction.
        let rest = rest.filter(|_| !self.space.is_full());
        self.warmth.is_loading = rest.is_some();
        let backlog = self.warmth.cold.as_ref().and_then(|cold| cold.backlog.as_ref());
        if backlog.is_some_and(|backlog| !backlog.is_closed()) {
            self.space.store_usage.update(|usage| usage.awaited_warm_up_steps += 1);
        }
        match rest {
            Some(rest) => self.run_step(move || rest.step(), ctx, StorageActor::continue_warm_up),
            None => self.warmth.cold = None,
        }
    }

    fn count_tombstones(&mut self, mut scan: TombstoneScan, ctx: &mut Context<Self>) {
        self.metrics.keys.set(self.kv.keys());
        self.run_step(move || (scan.step(), scan), ctx, |actor, (result, scan), ctx| match result {
            Ok(Some(found)) => {
                actor.kv.add_found_tombstones(found);
                actor.count_tombstones(scan, ctx);
            }
            Ok(None) => {}
            Err(error) => log::warn!(
                "failed to count tombstones, so the conuredb_keys metric includes deleted keys: {error}"
            ),
        });
    }

    /// Runs `step` in the background, and passes its result to `then` unless the file has been replaced meanwhile.
    pub(super) fn run_step<T: Send + 'static>(
        &mut self,
        step: impl FnOnce() -> T + Send + 'static,
        ctx: &mut Context<Self>,
        then: fn(&mut StorageActor, T, &mut Context<Self>),
    ) {
        let (running, file_generation) =
            (self.background_reader.send(ReadStore(Box::new(step))), self.file_generation);
        ctx.spawn(running.into_actor(self).map(move |result, _, ctx| {
            let Ok(result) = result else { return };
            ctx.run_later(STEP_DELAY, move |actor, ctx| {
                if actor.file_generation == file_generation && !actor.closing {
                    then(actor, result, ctx);
                }
            });
        }));
    }
}
