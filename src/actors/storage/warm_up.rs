//! The background reads of the store: the warm-up of the page cache, and the count of existing tombstones for the key count metric.
//!
//! Both run in short steps on the checkpoint actor's thread, so that applying goes on. They begin after the replay.
//! The warm-up is repeated when misses wait for the disk, as after an idle period in which both the node and the kernel have
//! released the pages.

use std::time::Duration;

use actix::prelude::*;
use tokio::time::Instant;

use super::StorageActor;
use super::checkpoint_writer::ReadStore;
use crate::metrics::SLOW_APPLY_MS;
use crate::storage::WarmUp;
use crate::storage::kv::TombstoneScan;

/// The delay between two steps, which leaves the CPU to others when everything is cached.
const STEP_DELAY: Duration = Duration::from_millis(1);

/// The misses between two maintenance checks that must have waited for the disk to cause a warm-up.
const MIN_SLOW_MISSES: u64 = 32;

/// The time after such a warm-up in which there is no other, and no memory is released.
const KEEP_WARM_FOR: Duration = Duration::from_secs(600);

/// The longest pause of applying in favor of a warm-up. It is well below the time after which a store counts as stalled.
const MAX_PAUSE: Duration = Duration::from_millis(500);

/// The state of the warm-up of one file.
#[derive(Default)]
pub(super) struct Warmth {
    pub is_replayed: bool,
    pub is_loading: bool,
    /// Whether a replay could use a warm-up, as of the last maintenance check.
    pub records_fit: bool,
    /// The store's count at that check.
    slow_misses: u64,
    repeated_at: Option<Instant>,
}

impl Warmth {
    /// Returns the pause after a batch that took `elapsed`. Slow batches keep the disk's queue full of single pages, and would leave
    /// nothing for the warm-up that ends their misses.
    pub fn pause_after(&self, elapsed: Duration) -> Option<Duration> {
        (self.is_loading && elapsed >= Duration::from_millis(SLOW_APPLY_MS))
            .then(|| elapsed.min(MAX_PAUSE))
    }

    /// Returns whether cached pages have recently proved too expensive to release.
    pub fn is_needed(&self) -> bool {
        self.is_loading || self.repeated_at.is_some_and(|at| at.elapsed() < KEEP_WARM_FOR)
    }
}

/// The notice that the replay has ended.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct Replayed;

impl Handler<Replayed> for StorageActor {
    type Result = ();

    fn handle(&mut self, _: Replayed, ctx: &mut Self::Context) {
        self.read_opened_file(ctx);
    }
}

impl StorageActor {
    /// Starts the background reads of a file that has just been opened.
    pub(super) fn read_opened_file(&mut self, ctx: &mut Context<Self>) {
        if let Some(scan) = self.kv.begin_tombstone_scan() {
            self.count_tombstones(scan, ctx);
        }
        self.metrics.keys.set(self.kv.keys());
        let (warm_up, slow_misses) = (self.kv.reader().snapshot().warm_up(), self.kv.slow_misses());
        self.warmth = Warmth {
            is_replayed: true,
            records_fit: warm_up.is_some(),
            slow_misses,
            ..Warmth::default()
        };
        self.warm_up(warm_up, ctx);
    }

    /// Repeats the warm-up if many misses have waited for the disk since the last call.
    pub(super) fn keep_warm(&mut self, ctx: &mut Context<Self>) {
        let (warm_up, total) = (self.kv.reader().snapshot().warm_up(), self.kv.slow_misses());
        let warmth = &mut self.warmth;
        let misses = total.saturating_sub(std::mem::replace(&mut warmth.slow_misses, total));
        warmth.records_fit = warm_up.is_some();
        if misses >= MIN_SLOW_MISSES
            && warmth.is_replayed
            && warmth.records_fit
            && !warmth.is_needed()
        {
            warmth.repeated_at = Some(Instant::now());
            self.warm_up(warm_up, ctx);
        }
    }

    fn warm_up(&mut self, rest: Option<WarmUp>, ctx: &mut Context<Self>) {
        self.warmth.is_loading = rest.is_some();
        if let Some(rest) = rest {
            self.run_step(move || rest.step(), ctx, StorageActor::warm_up);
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
    fn run_step<T: Send + 'static>(
        &mut self,
        step: impl FnOnce() -> T + Send + 'static,
        ctx: &mut Context<Self>,
        then: fn(&mut StorageActor, T, &mut Context<Self>),
    ) {
        let message = ReadStore { read: Box::new(step), space: self.space.clone() };
        let (running, file_generation) = (self.writer.send(message), self.file_generation);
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
