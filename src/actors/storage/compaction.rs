//! The scheduling of compaction steps and their checkpoints between batches, and the periodic maintenance that releases
//! disk space and memory on an idle node.

use std::time::Duration;

use actix::prelude::*;

use super::StorageActor;
use crate::actors::messages::{Compact, Compacting, RequestError, request_id_for_log};
use crate::actors::space::SpaceState;
use crate::knobs;
use crate::storage::KEPT_CACHE_BYTES;
use crate::storage::engine::IS_ROCKSDB;
use crate::storage::error::StorageError;
use crate::storage::store::compact::CompactProgress;
use crate::types::Compression;

/// The delay between compaction steps, which leaves time for several batches and for readers.
const COMPACTION_STEP_DELAY: Duration = Duration::from_millis(2);

/// The maintenance checks every `MAINTENANCE_INTERVAL` whether a checkpoint would be worthwhile, but takes one only if
/// `MIN_CHECKPOINT_INTERVAL` has passed since the last. That minimum is longer under load, because the writes after a
/// checkpoint must copy all their pages again.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(5);
const MIN_CHECKPOINT_INTERVAL: Duration = Duration::from_secs(10);
const MIN_CHECKPOINT_INTERVAL_UNDER_LOAD: Duration = Duration::from_mins(1);

/// Maximum commits and newly dirty pages between two checks for the store to count as idle.
const MAX_IDLE_COMMITS: u64 = 500;
const MAX_IDLE_DIRTIED_BYTES: u64 = 2 << 20;

/// If the data has not shrunk, free pages must stay unused for this long before a compaction, which reads the whole store. Idle time
/// counts `IDLE_TIME_FACTOR` times, so that half a minute of it suffices.
const SPARSE_TIME_UNDER_LOAD: Duration = Duration::from_mins(10);
const IDLE_TIME_FACTOR: u32 = 20;

/// A checkpoint is worthwhile if it frees 1/`GAIN_DIVISOR` of the file, and at least `MIN_GAIN_BYTES`.
const GAIN_DIVISOR: u64 = 8;
const MIN_GAIN_BYTES: u64 = 8 << 20;

/// The reason for the compaction in progress.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    Automatic,
    Requested,
    /// Another request has arrived since. It needs a new dictionary, because this one may have text of keys that are now deleted.
    RequestedAgain,
}

impl StorageActor {
    /// Starts a compaction if one is worthwhile, and schedules the next step of the one in progress.
    pub(super) fn compact(&mut self, ctx: &mut Context<Self>) {
        if self.compacting.is_none() && self.is_compaction_due() {
            knobs::probe("compaction_began_automatically");
            self.begin_compaction();
        }
        if self.compacting.is_some() && !self.is_compaction_step_scheduled {
            self.is_compaction_step_scheduled = true;
            ctx.run_later(COMPACTION_STEP_DELAY, |actor, ctx| {
                actor.is_compaction_step_scheduled = false;
                actor.compact_step(ctx);
            });
        }
    }

    fn is_compaction_due(&self) -> bool {
        let has_waited = self.sparse_time
            >= SPARSE_TIME_UNDER_LOAD / (1 << knobs::get().compaction_shift)
            || !self.kv.can_compaction_wait();
        self.kv.wants_compaction() && has_waited || self.needs_compaction()
    }

    /// Returns whether the disk is full and reclaiming the file's free pages would resolve that.
    fn needs_compaction(&self) -> bool {
        self.space.is_full()
            && self.kv.can_compact()
            && self.space.would_suffice(self.kv.stats().free_bytes)
    }

    fn begin_compaction(&mut self) {
        let stats = self.kv.stats();
        log::info!(
            "file compaction started: {} of the file's {} bytes are unused",
            stats.free_bytes,
            stats.file_bytes
        );
        if self.kv.needs_repair() {
            log::info!(
                "the file compaction also repairs branches with a single child, which an earlier release has written"
            );
        }
        self.compacting = Some(stats.file_bytes);
        self.metrics.compacting.set(1);
        self.space.store_usage.update(|usage| usage.is_compacting = true);
    }

    /// Abandons the compaction because a checkpoint that it needs found the disk full.
    pub(super) fn abort_compaction(&mut self, error: &StorageError) {
        if self.compacting.is_some() {
            log::warn!("file compaction aborted because the disk is full: {error}");
            self.end_compaction();
        }
    }

    /// Records the end of a compaction: it has finished or failed, or the store's file was replaced by a snapshot or a
    /// wipe.
    pub(super) fn end_compaction(&mut self) {
        let cause = std::mem::replace(&mut self.compaction_cause, Cause::Automatic);
        self.cancel_recompression(cause == Cause::RequestedAgain);
        if self.compacting.take().is_some() {
            self.metrics.compactions.inc();
            self.space.store_usage.update(|usage| usage.compactions += 1);
        }
        self.metrics.compacting.set(0);
        self.space.store_usage.update(|usage| usage.is_compacting = false);
    }

    pub(super) fn schedule_maintenance(&self, ctx: &mut Context<Self>) {
        ctx.run_interval(MAINTENANCE_INTERVAL, StorageActor::run_maintenance);
    }

    /// Releases cold memory, and takes a checkpoint if that frees much space or saves the next start much log replay.
    /// Also starts a compaction that a previous process left undone, and adds missing totals.
    fn run_maintenance(&mut self, ctx: &mut Context<Self>) {
        self.expire_transfers();
        self.log_transfer_progress();
        self.publish_disk_requests();
        self.keep_warm(ctx);
        self.start_adding_totals(ctx);
        self.schedule_prefix_quotas(ctx);
        let stats = self.kv.stats();
        let commits =
            stats.txn.saturating_sub(std::mem::replace(&mut self.last_checked_txn, stats.txn));
        let dirtied_bytes = stats.dirty_bytes.saturating_sub(std::mem::replace(
            &mut self.last_checked_dirty_bytes,
            stats.dirty_bytes,
        ));
        let is_under_load = commits > MAX_IDLE_COMMITS || dirtied_bytes > MAX_IDLE_DIRTIED_BYTES;
        self.sparse_time =
            match (self.kv.wants_compaction() && self.warmth.is_replayed, is_under_load) {
                (false, _) => Duration::ZERO,
                (true, true) => self.sparse_time + MAINTENANCE_INTERVAL,
                (true, false) => self.sparse_time + IDLE_TIME_FACTOR * MAINTENANCE_INTERVAL,
            };
        self.needs_burst_checkpoint |=
            is_under_load && stats.cached_bytes > KEPT_CACHE_BYTES as u64;
        if !is_under_load && !self.warmth.is_needed() {
            self.kv.give_back_cold();
            self.publish_sizes();
        }
        let min_interval = if is_under_load {
            MIN_CHECKPOINT_INTERVAL_UNDER_LOAD
        } else {
            MIN_CHECKPOINT_INTERVAL
        };
        let is_busy = self.is_retry_scheduled || self.closing || self.kv.checkpoint_in_flight();
        let is_early = self.space.state() == SpaceState::Enough
            && self.last_checkpoint_at.elapsed() < min_interval;
        if is_busy || is_early || self.compacting.is_some() {
            return;
        }
        let frees_much = stats.held_bytes >= (stats.file_bytes / GAIN_DIVISOR).max(MIN_GAIN_BYTES);
        let saves_replay = !is_under_load && stats.dirty_bytes >= MIN_GAIN_BYTES;
        // The few pages that a burst leaves dirty are scattered over the cache, and each keeps its whole memory block
        // allocated until a checkpoint writes it.
        let ends_burst = !is_under_load && std::mem::take(&mut self.needs_burst_checkpoint);
        let has_unsaved_changes = stats.txn != stats.durable_txn;
        let wants_compaction = self.is_compaction_due();
        if frees_much || saves_replay || ends_burst || wants_compaction && has_unsaved_changes {
            self.checkpoint(ctx); // a compaction follows if it is worthwhile
        } else if wants_compaction {
            self.compact(ctx);
        }
    }

    /// Makes the compaction in progress start over with a recompression.
    fn serve_request(&mut self, ctx: &mut Context<Self>) {
        self.compaction_cause = Cause::Requested;
        self.begin_recompression(ctx);
        self.compact(ctx);
    }

    fn compact_step(&mut self, ctx: &mut Context<Self>) {
        let Some(initial_bytes) = self.compacting.filter(|_| !self.closing) else { return };
        if self.recompression.is_some() {
            return;
        }
        // A step would wait for one page after another, and hold up applying.
        if self.warmth.is_loading {
            return self.compact(ctx);
        }
        self.kv.confine_compaction(self.space.is_full());
        match self.kv.compact_step() {
            Ok(CompactProgress::Stepped) => self.compact(ctx),
            Ok(CompactProgress::NeedsCheckpoint) => self.checkpoint(ctx),
            Ok(CompactProgress::Done) if self.compaction_cause == Cause::RequestedAgain => {
                self.serve_request(ctx)
            }
            Ok(CompactProgress::Done) => {
                self.publish_sizes();
                self.end_compaction();
                let final_bytes = self.kv.stats().file_bytes;
                if final_bytes < initial_bytes {
                    knobs::probe("compaction_shrank_file");
                }
                log::info!(
                    "file compaction finished: size changed from {initial_bytes} to {final_bytes} bytes"
                );
            }
            Err(error) => {
                self.end_compaction();
                log::warn!("file compaction failed; the store is unchanged: {error}");
            }
        }
    }
}

impl Handler<Compact> for StorageActor {
    type Result = Result<Compacting, RequestError>;

    fn handle(&mut self, message: Compact, ctx: &mut Self::Context) -> Self::Result {
        if self.closing {
            return Err(RequestError::closing());
        }
        if IS_ROCKSDB {
            let detail =
                "this node stores its data in RocksDB, which compacts automatically".into();
            return Err(RequestError::Refused { detail });
        }
        let stats = self.kv.stats();
        let started = self.compacting.is_none();
        if self.compaction_cause == Cause::Automatic {
            log::info!("compaction requested request_id={}", request_id_for_log(&message.trace));
            if started {
                self.begin_compaction();
            }
            self.serve_request(ctx);
        } else if self.kv.compression() == Compression::Dictionary {
            self.compaction_cause = Cause::RequestedAgain;
        }
        Ok(Compacting {
            begun: started,
            file_bytes: stats.file_bytes,
            live_bytes: stats.live_bytes,
            free_bytes: stats.free_bytes,
        })
    }
}
