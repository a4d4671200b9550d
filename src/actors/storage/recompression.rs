//! The first part of a requested compaction, which brings the existing values into the form of the node's setting.
//!
//! The background reader reads and compresses, and this actor only commits the results between batches. The file compaction follows,
//! however the recompression has ended.

use actix::prelude::*;
use tokio::sync::oneshot;

use super::StorageActor;
use crate::actors::space::{Quota, Space, is_near_quota};
use crate::knobs;
use crate::storage::error::StorageError;
use crate::storage::kv::Recompression;

/// The pages that a recompression dirties before it waits for a checkpoint, which frees the pages that they replace.
const CHECKPOINT_BYTES: u64 = 16 << 20;
const SCARCE_CHECKPOINT_BYTES: u64 = 256 << 10;

/// Longer values also split leaves, so the store may grow by this many times as much as they do.
const GROWTH_FACTOR: u64 = 2;

/// A new dictionary makes some values a little longer before others shrink. They may grow by the quota divided by this.
const RETRAINING_DIVISOR: u64 = 16;

/// The sizes are published in this unit, like that of the file. Exact ones would tell every user how well each write compressed.
const SIZE_UNIT_BYTES: u64 = 4_096;

/// The reason why a recompression ended early.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("the disk is low on space; free some, then compact again")]
    Space,
    #[error("the store would come close to its quota; raise the quota, then compact again")]
    Quota,
    #[error("a snapshot, a full disk or an error has interrupted it; compact again")]
    Cancelled,
    #[error("{0}")]
    Storage(#[from] StorageError),
}

/// The state of a recompression in progress.
#[derive(Default)]
pub(super) struct Progress {
    /// By how much the values have grown so far.
    growth_bytes: i64,
    /// The pages that it has dirtied since its last checkpoint.
    unsaved_bytes: u64,
}

impl Progress {
    /// Returns whether the prepared step leaves the store clear of its quota, near which a leader shortens the history of all members.
    fn fits_quota(&self, job: &Recompression, quota: &Quota, dictionaries: u64) -> bool {
        if job.adds_dictionary() {
            // Each interrupted attempt leaves its dictionary behind.
            return dictionaries < 2 || !quota.is_near();
        }
        let Ok(step_bytes @ 1..) = u64::try_from(job.growth_bytes()) else { return true };
        let tolerated_bytes =
            if job.uses_dictionary() { quota.limit_bytes() / RETRAINING_DIVISOR } else { 0 };
        self.growth_bytes <= tolerated_bytes as i64
            || !is_near_quota(quota.used_bytes() + GROWTH_FACTOR * step_bytes, quota.limit_bytes())
    }
}

/// Returns whether the prepared step leaves the disk enough space. One that shrinks the values always does, as a delete would, so
/// that compressing is a way out of a full disk.
fn fits_disk(job: &Recompression, space: &Space, dictionaries: u64) -> bool {
    if job.adds_dictionary() {
        return dictionaries < 2 || !space.is_scarce();
    }
    let Ok(step_bytes @ 1..) = u64::try_from(job.growth_bytes()) else { return true };
    space.can_spare(GROWTH_FACTOR * step_bytes)
}

impl StorageActor {
    /// Begins the recompression, unless there is nothing to do.
    pub(super) fn begin_recompression(&mut self, ctx: &mut Context<Self>) {
        self.status.compression.lock().error = None;
        match self.kv.begin_recompression() {
            Ok(None) => {}
            Ok(Some(job)) => {
                self.recompression = Some(Progress::default());
                self.prepare_step(job, ctx);
            }
            Err(error) => self.report_interruption(&error.into()),
        }
    }

    /// Abandons the recompression in progress, if any, and one that `is_queued`.
    pub(super) fn cancel_recompression(&mut self, is_queued: bool) {
        self.kv.cancel_recompression();
        if self.recompression.take().is_some() || is_queued {
            self.report_interruption(&Interruption::Cancelled);
        }
    }

    /// Publishes what compression saves. Keeps the last figures if the store cannot be read.
    pub(super) fn publish_compression(&self) {
        let Ok(size) = self.kv.reader().snapshot().data_size() else { return };
        let round = |bytes: u64| bytes.div_ceil(SIZE_UNIT_BYTES).saturating_mul(SIZE_UNIT_BYTES);
        let [plain_bytes, stored_bytes] =
            size.map_or([0; 2], |it| [it.plain_bytes, it.stored_bytes].map(round));
        let ratio = size.map(|_| plain_bytes.max(1) as f64 / stored_bytes.max(1) as f64);
        self.metrics.compression_ratio.set(ratio.unwrap_or(f64::NAN));
        self.metrics.compression_saved_bytes.set(plain_bytes.saturating_sub(stored_bytes));
        let mut status = self.status.compression.lock();
        status.ratio = ratio.map(|ratio| (ratio * 100.0).round() / 100.0);
        (status.plain_bytes, status.stored_bytes) = (plain_bytes, stored_bytes);
    }

    /// Publishes the parts of [`CompressionStatus`] that writes do not change.
    pub(super) fn publish_dictionaries(&self) {
        let count = self.kv.reader().snapshot().dictionary_count();
        let mut status = self.status.compression.lock();
        self.kv.compression().name().clone_into(&mut status.setting);
        status.dictionaries = count.map_or(status.dictionaries, |count| count as u64);
    }

    fn prepare_step(&mut self, job: Recompression, ctx: &mut Context<Self>) {
        let prepare = move || {
            let mut job = job;
            let prepared = job.prepare();
            (job, prepared)
        };
        self.run_step(prepare, ctx, |actor, (job, prepared), ctx| {
            if actor.kv.is_recompressing(&job) {
                let committed =
                    prepared.map_err(Interruption::from).and_then(|()| actor.commit_step(job));
                let job = committed.inspect_err(|cause| actor.report_interruption(cause));
                actor.continue_recompression(job.ok().flatten(), ctx);
            }
        });
    }

    /// Commits a prepared step, if there is space. Returns the job unless it has finished.
    fn commit_step(&mut self, job: Recompression) -> Result<Option<Recompression>, Interruption> {
        let Some(progress) = &mut self.recompression else { return Ok(None) };
        let dictionaries = self.status.compression.lock().dictionaries;
        if !fits_disk(&job, &self.space, dictionaries) {
            return Err(Interruption::Space);
        }
        progress.growth_bytes += job.growth_bytes();
        if !progress.fits_quota(&job, &self.space.quota, dictionaries) {
            return Err(Interruption::Quota);
        }
        let dirty_bytes = self.kv.dirty_bytes();
        let job = self.kv.commit_recompression(job)?;
        progress.unsaved_bytes += self.kv.dirty_bytes().saturating_sub(dirty_bytes);
        self.publish_sizes();
        self.publish_compression();
        self.publish_dictionaries();
        Ok(job)
    }

    /// Goes on with `job`, after a checkpoint if one is due, or else with the file compaction.
    fn continue_recompression(&mut self, job: Option<Recompression>, ctx: &mut Context<Self>) {
        let Some(progress) = &mut self.recompression else { return };
        let max_bytes = match self.space.is_scarce() {
            true => SCARCE_CHECKPOINT_BYTES,
            false => CHECKPOINT_BYTES.min(self.kv.pool_bytes() / 4),
        } >> knobs::get().compaction_shift;
        let Some(job) = job else {
            self.recompression = None;
            self.kv.restart_compaction();
            return self.compact(ctx);
        };
        if progress.unsaved_bytes < max_bytes {
            return self.prepare_step(job, ctx);
        }
        progress.unsaved_bytes = 0;
        let (reply, finished) = oneshot::channel();
        self.checkpoint_waiters.push(reply);
        self.checkpoint(ctx);
        ctx.spawn(finished.into_actor(self).map(|_, actor, ctx| actor.prepare_step(job, ctx)));
    }

    fn report_interruption(&self, cause: &Interruption) {
        knobs::probe("recompression_interrupted");
        log::warn!("the compaction leaves some values as they are: {cause}");
        self.status.compression.lock().error = Some(cause.to_string());
    }
}
