//! The key count metric, which requires counting existing tombstones in the background.

use std::time::Duration;

use actix::prelude::*;

use super::StorageActor;

/// The delay between two steps of the count, which lets other messages run.
const COUNT_STEP_DELAY: Duration = Duration::from_millis(2);

impl StorageActor {
    /// Runs one step of the count and schedules the next. Must be called after a store is opened.
    pub(super) fn count_keys(&mut self, ctx: &mut Context<Self>) {
        match self.kv.count_tombstones() {
            Ok(true) => drop(ctx.run_later(COUNT_STEP_DELAY, StorageActor::count_keys)),
            Ok(false) => {}
            Err(error) => log::warn!(
                "failed to count tombstones, so the conuredb_keys metric includes deleted keys: {error}"
            ),
        }
        self.metrics.keys.set(self.kv.keys());
    }
}
