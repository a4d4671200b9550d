//! The first part of a requested compaction, which brings the existing values into the form of the node's setting.
//!
//! The background reader reads and compresses, and this actor only commits the results between batches. The file compaction follows,
//! however the recompression has ended.

use actix::prelude::*;
use tokio::sync::oneshot;

use super::StorageActor;
use crate::actors::space::is_near_quota;
use crate::api::cluster::CompressionStatus;
use crate::knobs;
use crate::storage::error::StorageError;
use crate::storage::kv::Recompression;

/// The pages that a recompression dirties before it waits for a checkpoint, which frees the pages that they replace.
const CHECKPOINT_BYTES: u64 = 16 << 20;

/// Longer values also split leaves, so the store may grow by this many times as much as they do.
const GROWTH_FACTOR: u64 = 2;

/// The reason why a recompression ended early.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error("the disk is low on space; free some, then compact again")]
    Space,
    #[error("the store would come close to its quota; raise the quota, then compact again")]
    Quota,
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

impl StorageActor {
    /// Begins the recompression, unless there is nothing to do.
    pub(super) fn begin_recompression(&mut self, ctx: &mut Context<Self>) {
        self.space.compression.update(|status| status.error = None);
        match self.kv.begin_recompression() {
            Ok(None) => {}
            Ok(Some(_)) if self.space.is_scarce() => self.report_interruption(&Interruption::Space),
            Ok(Some(job)) => {
                self.recompression = Some(Progress::default());
                self.prepare_step(job, ctx);
            }
            Err(error) => self.report_interruption(&error.into()),
        }
    }

    /// Abandons the recompression in progress, if any.
    pub(super) fn cancel_recompression(&mut self) {
        self.kv.cancel_recompression();
        if self.recompression.take().is_some() {
            let reason =
                "the compaction was interrupted by a full disk or a snapshot; compact again";
            self.space.compression.update(|status| status.error = Some(reason.into()));
        }
    }

    /// Publishes what compression saves. Keeps the last figures if the store cannot be read.
    pub(super) fn publish_compression(&self) {
        let Ok(size) = self.kv.reader().snapshot().data_size() else { return };
        let ratio =
            size.map(|size| size.plain_bytes.max(1) as f64 / size.stored_bytes.max(1) as f64);
        let size = size.unwrap_or_default();
        self.metrics.compression_ratio.set(ratio.unwrap_or(f64::NAN));
        self.metrics
            .compression_saved_bytes
            .set(size.plain_bytes.saturating_sub(size.stored_bytes));
        self.space.compression.update(|status| {
            status.ratio = ratio.map(|ratio| (ratio * 100.0).round() / 100.0);
            (status.plain_bytes, status.stored_bytes) = (size.plain_bytes, size.stored_bytes);
        });
    }

    /// Publishes the parts of [`CompressionStatus`] that writes do not change.
    pub(super) fn publish_dictionaries(&self) {
        let count = self.kv.reader().snapshot().dictionary_count();
        self.space.compression.update(|status: &mut CompressionStatus| {
            self.kv.compression().name().clone_into(&mut status.setting);
            status.dictionaries = count.map_or(status.dictionaries, |count| count as u64);
        });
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
        if self.space.is_scarce() {
            return Err(Interruption::Space);
        }
        let (growth_bytes, quota) = (job.growth_bytes(), &self.space.quota);
        progress.growth_bytes += growth_bytes;
        // Near its quota, a leader would shorten the history of all members.
        let used_bytes = quota.used_bytes() + GROWTH_FACTOR * growth_bytes.unsigned_abs();
        if growth_bytes > 0
            && progress.growth_bytes > 0
            && is_near_quota(used_bytes, quota.limit_bytes())
        {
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
        let max_bytes = CHECKPOINT_BYTES.min(self.kv.pool_bytes() / 4) >> knobs::compaction_shift();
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
        self.space.compression.update(|status| status.error = Some(cause.to_string()));
    }
}
