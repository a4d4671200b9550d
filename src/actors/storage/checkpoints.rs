//! The start and the end of the storage actor's checkpoints.

use std::time::Duration;

use actix::prelude::*;
use tokio::time::Instant;

use super::checkpoint_writer::WriteCheckpoint;
use super::{CHECKPOINT_RETRY_DELAY, StorageActor};
use crate::storage::engine::CheckpointDone;
use crate::storage::error::StorageError;

impl StorageActor {
    /// Starts a checkpoint unless one is in progress. If there is nothing new to write, waiting callers get the durable
    /// state, or the current one if nothing was ever written.
    pub(super) fn checkpoint(&mut self, ctx: &mut Context<Self>) {
        self.kv.set_space_low(self.space.is_low_for_store());
        let dirty_bytes = self.kv.dirty_bytes();
        match self.kv.begin_checkpoint() {
            Ok(Some(checkpoint)) => {
                let (started, file_generation) = (Instant::now(), self.file_generation);
                self.last_checkpoint_at = started;
                self.apply_time = Duration::ZERO;
                self.space.store_usage.update(|usage| usage.replay_time = Duration::ZERO);
                let message =
                    WriteCheckpoint { checkpoint, dirty_bytes, status: self.status.clone() };
                let writing = self.writer.send(message).into_actor(self);
                ctx.spawn(writing.map(move |written, actor, ctx| {
                    actor.metrics.checkpoint.observe(started.elapsed());
                    actor.held_batches.clear(); // releases the waiting batches
                    match written {
                        Ok(written) if actor.file_generation == file_generation => {
                            actor.finish_checkpoint(written, ctx)
                        }
                        // The store was replaced meanwhile, and the new one is already durable.
                        _ => actor.reply_to_waiters(),
                    }
                }));
            }
            Ok(None) if self.kv.checkpoint_in_flight() => {}
            Ok(None) => self.reply_to_waiters(),
            Err(error) => self.checkpoint_failed(error, ctx),
        }
    }

    fn finish_checkpoint(
        &mut self,
        written: Result<CheckpointDone, StorageError>,
        ctx: &mut Context<Self>,
    ) {
        match self.kv.finish_checkpoint(written) {
            Ok(()) => {
                log::debug!("checkpoint finished: {:?}", self.kv.stats());
                self.publish_sizes();
                self.reply_to_waiters();
                self.checkpoint_if_level_rose(ctx);
                self.compact(ctx);
            }
            Err(error) => self.checkpoint_failed(error, ctx),
        }
    }

    fn checkpoint_failed(&mut self, error: StorageError, ctx: &mut Context<Self>) {
        if !error.is_disk_full() {
            return self.fail_fatally(error);
        }
        let freed_space = self.space.note_full(&error);
        if !freed_space {
            self.abort_compaction(&error);
            if self.closing {
                return self.fail_waiters(&error.to_string());
            }
        }
        self.is_retry_scheduled = true;
        let delay = if freed_space { Duration::ZERO } else { CHECKPOINT_RETRY_DELAY };
        ctx.run_later(delay, |actor, ctx| {
            actor.is_retry_scheduled = false;
            match actor.checkpoint_waiters.is_empty() && actor.compacting.is_none() {
                true => actor.checkpoint_if_level_rose(ctx),
                false => actor.checkpoint(ctx),
            }
        });
    }

    /// Takes a checkpoint if the protocol level has risen since the last one. An older binary then refuses the file
    /// explicitly, instead of failing only when it reaches the log entry.
    pub(super) fn checkpoint_if_level_rose(&mut self, ctx: &mut Context<Self>) {
        if self.kv.has_undurable_level() && !self.is_retry_scheduled {
            self.checkpoint(ctx);
        }
    }

    pub(super) fn reply_to_waiters(&mut self) {
        let state = self.kv.durable().unwrap_or_else(|| self.kv.reader().snapshot());
        self.checkpoint_waiters.drain(..).for_each(|reply| drop(reply.send(Ok(state.clone()))));
    }
}
