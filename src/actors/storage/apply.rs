//! Applies committed entries, and holds their answers back while the disk is behind.

use std::io;
use std::time::Duration;

use actix::prelude::*;
use futures_util::TryFutureExt;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::StorageActor;
use crate::actors::messages::inside::{Apply, ApplyCommitted};
use crate::metrics::SLOW_APPLY_MS;
use crate::types::Outcome;

/// A checkpoint begins when dirty pages take this part of the pool, whether Raft asks for one or not.
const CHECKPOINT_PART: u64 = 2;

/// While dirty pages take more than three quarters of the pool and a checkpoint is being written, a batch
/// is answered only when that is done: whoever writes faster than the disk waits for it, and memory stays
/// bounded.
fn is_crowded(dirty_bytes: u64, pool_bytes: u64) -> bool {
    dirty_bytes > pool_bytes / 4 * 3
}

impl Handler<ApplyCommitted> for StorageActor {
    type Result = ResponseFuture<Result<Vec<Vec<Outcome>>, io::Error>>;

    fn handle(&mut self, message: ApplyCommitted, ctx: &mut Self::Context) -> Self::Result {
        let mut entries = Vec::new();
        let counts = message.entries.into_iter().map(|entry| entry.open_into(&mut entries));
        let counts = match counts.collect::<Result<Vec<usize>, _>>() {
            Ok(counts) => counts,
            Err(error) => return Box::pin(async { Err(io::Error::other(error)) }),
        };
        Box::pin(self.handle(Apply { life: message.life, entries }, ctx).map_ok(|outcomes| {
            let mut outcomes = outcomes.into_iter();
            counts.into_iter().map(|count| outcomes.by_ref().take(count).collect()).collect()
        }))
    }
}

impl Handler<Apply> for StorageActor {
    type Result = ResponseFuture<Result<Vec<Outcome>, io::Error>>;

    fn handle(&mut self, message: Apply, ctx: &mut Self::Context) -> Self::Result {
        let applied = self.check_life(message.life).and_then(|()| {
            let (begun, entries) = (Instant::now(), message.entries.len() as u64);
            let applied = self.kv.apply(message.entries).inspect(|_| {
                self.count_applied(entries, begun.elapsed());
                self.publish();
            });
            applied.map_err(|error| self.fatal(error))
        });
        let crowded = applied.is_ok().then(|| self.bound_dirty_pages(ctx)).flatten();
        self.save_level(ctx);
        Box::pin(async move {
            if let Some(release) = crowded {
                let _ = release.await; // an error, too: the sender is dropped
            }
            applied
        })
    }
}

impl StorageActor {
    fn count_applied(&self, entries: u64, elapsed: Duration) {
        self.metrics.apply.observe(elapsed);
        self.metrics.applied_entries.inc_by(entries);
        if elapsed >= Duration::from_millis(SLOW_APPLY_MS) {
            self.metrics.slow_applies.inc();
            log::debug!("{entries} entries took {elapsed:?} to apply");
        }
    }

    /// Begins a checkpoint in time, and returns what the batch just applied has to wait for.
    fn bound_dirty_pages(&mut self, ctx: &mut Context<Self>) -> Option<oneshot::Receiver<()>> {
        let (dirty_bytes, pool_bytes) = (self.kv.dirty_bytes(), self.kv.pool_bytes());
        let most_bytes = pool_bytes.min(self.space.most_dirty_bytes());
        if dirty_bytes >= most_bytes / CHECKPOINT_PART && !self.retrying {
            self.checkpoint(ctx);
        }
        let waits = is_crowded(dirty_bytes, pool_bytes) && self.kv.checkpoint_in_flight();
        waits.then(|| {
            let (held, release) = oneshot::channel();
            self.held.push(held);
            release
        })
    }
}
