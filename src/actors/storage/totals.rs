//! The background migration that adds totals to a tree of an older format.

use std::time::Duration;

use actix::prelude::*;

use super::StorageActor;

/// The leaves that a step reads: as many as a device's queue commonly holds.
const STEP_LEAVES: usize = 32;

/// The delay between two steps, which lets other messages run.
const STEP_DELAY: Duration = Duration::from_millis(1);

/// The delay while checkpoints lag behind.
const BACKPRESSURE_DELAY: Duration = Duration::from_millis(200);

/// The delay after a failed step. The cause is probably a corrupt page, which the next attempt meets again.
const RETRY_DELAY: Duration = Duration::from_mins(10);

impl StorageActor {
    /// Starts the migration if the store needs it and it is not running.
    pub(super) fn start_adding_totals(&mut self, ctx: &mut Context<Self>) {
        if !self.is_adding_totals {
            self.add_totals(ctx);
        }
    }

    fn add_totals(&mut self, ctx: &mut Context<Self>) {
        let was_running = std::mem::take(&mut self.is_adding_totals);
        // The rewritten branches need space. The maintenance starts the migration again.
        if self.closing || self.space.is_full() {
            return;
        }
        let delay = match self.kv.add_totals(STEP_LEAVES) {
            Ok(true) => {
                if !was_running {
                    log::info!(
                        "adding totals to the tree in the background; until then, counts read every key"
                    );
                }
                self.publish_sizes();
                if self.bound_dirty_pages(ctx).is_some() { BACKPRESSURE_DELAY } else { STEP_DELAY }
            }
            Ok(false) if was_running => {
                log::info!("finished adding totals to the tree");
                self.publish_compression();
                return self.checkpoint(ctx);
            }
            Ok(false) => return,
            Err(error) => {
                log::warn!(
                    "failed to add totals to the tree, so counts still read every key: {error}"
                );
                RETRY_DELAY
            }
        };
        self.is_adding_totals = true;
        ctx.run_later(delay, StorageActor::add_totals);
    }
}
