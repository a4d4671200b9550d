//! Driving a compaction: steps between the batches, and the checkpoints that they wait for. Also what gives room
//! on the disk and memory back when nobody writes.

use std::time::Duration;

use actix::prelude::*;

use super::StorageActor;
use crate::actors::messages::{Compact, Compacting, RequestError, name_of};
use crate::actors::space::Room;
use crate::storage::KEPT_CACHE_BYTES;
use crate::storage::compact::CompactProgress;
use crate::storage::engine::IS_ROCKSDB;
use crate::storage::error::StorageError;

/// How long the steps of a compaction are apart: time for more batches than one, and for readers.
const COMPACT_STEP_EVERY: Duration = Duration::from_millis(2);

/// How often it is looked whether a checkpoint would gain much, and how long after the last one it may come for that. Under load
/// it waits for longer: each checkpoint makes the writes after it copy all their pages again.
const LOOK_FOR_GAINS_EVERY: Duration = Duration::from_secs(5);
const GAIN_AFTER: Duration = Duration::from_secs(10);
const GAIN_AFTER_UNDER_LOAD: Duration = Duration::from_secs(60);

/// Commits between two looks that are no load.
const FEW_COMMITS: u64 = 500;

/// Much is this part of the file, and at least so many bytes.
const GAIN_PART: u64 = 8;
const LEAST_GAIN_BYTES: u64 = 8 << 20;

impl StorageActor {
    /// Begins a compaction if one is worth it, or goes on with the one that waited for a checkpoint.
    pub(super) fn compact(&mut self, ctx: &mut Context<Self>) {
        if self.compacting.is_none() && (self.kv.wants_compaction() || self.needs_compaction()) {
            self.begin_compaction();
        }
        if self.compacting.is_some() && !self.step_due {
            self.step_due = true;
            ctx.run_later(COMPACT_STEP_EVERY, |actor, ctx| {
                actor.step_due = false;
                actor.compact_step(ctx);
            });
        }
    }

    /// Whether the disk is full, and what is free in the file would end that.
    fn needs_compaction(&self) -> bool {
        self.space.room() != Room::Enough
            && self.kv.can_compact()
            && self.space.would_suffice(self.kv.stats().free_bytes)
    }

    fn begin_compaction(&mut self) {
        let stats = self.kv.stats();
        log::info!(
            "compaction begins: {} of {} bytes of the file are free",
            stats.free_bytes,
            stats.file_bytes
        );
        self.compacting = Some(stats.file_bytes);
        self.metrics.compacting.set(1);
    }

    /// A checkpoint that the compaction needs has no room.
    pub(super) fn give_up_compaction(&mut self, error: &StorageError) {
        if self.compacting.is_some() {
            log::warn!("compaction ends, the disk has no room for it: {error}");
            self.end_compaction();
        }
    }

    /// There is no compaction any more, or it is of a file that is not this one's any more.
    pub(super) fn end_compaction(&mut self) {
        if self.compacting.take().is_some() {
            self.metrics.compactions.inc();
        }
        self.metrics.compacting.set(0);
    }

    pub(super) fn look_for_gains_at_times(&self, ctx: &mut Context<Self>) {
        ctx.run_interval(LOOK_FOR_GAINS_EVERY, StorageActor::look_for_gains);
    }

    /// Gives cold memory back. Takes a checkpoint that frees much, or spares the next start much of the log; or begins the
    /// compaction that a former process did not get to.
    fn look_for_gains(&mut self, ctx: &mut Context<Self>) {
        let stats = self.kv.stats();
        let commits = stats.txn.saturating_sub(std::mem::replace(&mut self.looked_at, stats.txn));
        let is_loaded = commits > FEW_COMMITS;
        self.has_burst |= is_loaded && stats.cached_bytes > KEPT_CACHE_BYTES as u64;
        if !is_loaded {
            self.kv.give_back_cold();
            self.publish_sizes();
        }
        let after = if is_loaded { GAIN_AFTER_UNDER_LOAD } else { GAIN_AFTER };
        let is_busy = self.retrying || self.closing || self.kv.checkpoint_in_flight();
        let is_early = self.space.room() == Room::Enough && self.checkpointed.elapsed() < after;
        if is_busy || is_early || self.compacting.is_some() {
            return;
        }
        let frees_much = stats.held_bytes >= (stats.file_bytes / GAIN_PART).max(LEAST_GAIN_BYTES);
        let spares_much = !is_loaded && stats.dirty_bytes >= LEAST_GAIN_BYTES;
        // The few pages that a burst leaves dirty lie all over the pool, and each holds its block.
        let ends_burst = !is_loaded && std::mem::take(&mut self.has_burst);
        let is_behind = stats.txn != stats.durable_txn;
        let wants_compaction = self.kv.wants_compaction() || self.needs_compaction();
        if frees_much || spares_much || ends_burst || wants_compaction && is_behind {
            self.checkpoint(ctx); // a compaction follows if it is worth it
        } else if wants_compaction {
            self.compact(ctx);
        }
    }

    fn compact_step(&mut self, ctx: &mut Context<Self>) {
        let Some(begun_bytes) = self.compacting.filter(|_| !self.closing) else { return };
        self.kv.confine_compaction(self.space.room() != Room::Enough);
        match self.kv.compact_step() {
            Ok(CompactProgress::Stepped) => self.compact(ctx),
            Ok(CompactProgress::NeedsCheckpoint) => self.checkpoint(ctx),
            Ok(CompactProgress::Done) => {
                self.publish_sizes();
                self.end_compaction();
                let now = self.kv.stats().file_bytes;
                log::info!("compaction ends: the file has {now} bytes, it had {begun_bytes}");
            }
            Err(error) => {
                self.end_compaction();
                log::warn!("compaction ends, the store is as it was: {error}");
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
            let detail = "this node keeps its state in RocksDB, which compacts by itself".into();
            return Err(RequestError::Refused { detail });
        }
        let stats = self.kv.stats();
        let begun = self.compacting.is_none();
        if begun {
            log::info!("a client asks for a compaction request_id={}", name_of(&message.trace));
            self.begin_compaction();
            self.compact(ctx);
        }
        Ok(Compacting {
            begun,
            file_bytes: stats.file_bytes,
            live_bytes: stats.live_bytes,
            free_bytes: stats.free_bytes,
        })
    }
}
