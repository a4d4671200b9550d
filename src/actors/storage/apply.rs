//! Application of committed entries, with backpressure while checkpoints lag behind.

use std::io;
use std::pin::pin;
use std::time::Duration;

use actix::prelude::*;
use futures_util::TryFutureExt;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::{StorageActor, observer};
use crate::actors::log::{LogActor, persist};
use crate::actors::messages::entry::{AppliedEntry, changes_access};
use crate::actors::messages::internal::{Apply, ApplyCommitted, ReadAhead, Suspend};
use crate::metrics::SLOW_APPLY_MS;
use crate::types::Outcome;

/// A checkpoint starts when dirty pages reach one of their limits divided by this, even if Raft has not requested one. Writers
/// then have as much room again while it runs.
const CHECKPOINT_DIVISOR: u64 = 2;

/// Frames are not given back at once, so dirty large pages can make a full cache exceed its size. It may do so by a quarter, but
/// at most by this much. A checkpoint starts halfway.
const MAX_EXCESS_BYTES: u64 = 256 << 20;

/// Returns the limit of dirty pages in the page cache, which is three quarters of it.
///
/// Above it, the response to a batch waits for the checkpoint in progress. This throttles writers that are faster than the
/// disk, and bounds memory.
fn backpressure_bytes(cache_limit_bytes: u64) -> u64 {
    cache_limit_bytes / 4 * 3
}

/// The time for which the old access rules stay in use while a committed change of them waits for the disk.
const MAX_ACCESS_DELAY: Duration = Duration::from_millis(50);

/// This node's log, for which a change of the access rules waits.
#[derive(Clone)]
pub struct LocalLog {
    pub actor: Addr<LogActor>,
    /// Whether such a change is overdue. Neither the old nor the new rules may then be applied to clients.
    pub delays_access_change: watch::Sender<bool>,
}

impl Handler<ApplyCommitted> for StorageActor {
    type Result = ResponseFuture<Result<Vec<AppliedEntry>, io::Error>>;

    fn handle(&mut self, message: ApplyCommitted, ctx: &mut Self::Context) -> Self::Result {
        let ApplyCommitted { life, entries: committed } = message;
        let (mut entries, mut opened) = (Vec::new(), Vec::with_capacity(committed.len()));
        for entry in committed {
            let mut proposals = Vec::new();
            match entry.open_with_proposals(&mut entries, &mut proposals) {
                Ok(count) => opened.push((count, proposals)),
                Err(error) => return Box::pin(async { Err(io::Error::other(error)) }),
            }
        }
        Box::pin(self.apply_once_logged(Apply { life, entries }, ctx).map_ok(|outcomes| {
            let mut outcomes = outcomes.into_iter();
            let applied = |(count, proposals)| AppliedEntry {
                outcomes: outcomes.by_ref().take(count).collect(),
                proposals,
            };
            opened.into_iter().map(applied).collect()
        }))
    }
}

impl Handler<Apply> for StorageActor {
    type Result = ResponseFuture<Result<Vec<Outcome>, io::Error>>;

    fn handle(&mut self, mut message: Apply, ctx: &mut Self::Context) -> Self::Result {
        let started = Instant::now();
        let applied = self.check_generation(message.life).and_then(|()| {
            self.kv.set_space_low(self.space.is_low_for_store());
            let known = observer::count_known(&message.entries, &self.kv);
            let applied = self.warmth.time(|| self.kv.apply_some(&message.entries));
            let applied = applied.map(|mut outcomes| {
                observer::notify(
                    known,
                    message.entries.drain(..outcomes.len()).as_slice(),
                    &outcomes,
                    &self.kv,
                );
                self.read_results.limit(&mut outcomes, message.entries.is_empty());
                self.count_applied(outcomes.len() as u64, started.elapsed());
                self.publish();
                outcomes
            });
            applied.map_err(|error| self.fatal(error))
        });
        let backpressure = applied.is_ok().then(|| self.bound_dirty_pages(ctx)).flatten();
        self.checkpoint_if_level_rose(ctx);
        self.schedule_prefix_quotas(ctx);
        let pause = self.warmth.pause_after(started.elapsed());
        let rest = (!message.entries.is_empty()).then(|| (ctx.address(), message));
        Box::pin(async move {
            if let Some(release) = backpressure {
                let _ = release.await; // dropping the sender also releases the batch
            }
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            let mut outcomes = applied?;
            if let Some((storage, rest)) = rest {
                outcomes.extend(storage.send(rest).await.map_err(io::Error::other)??);
            }
            Ok(outcomes)
        })
    }
}

impl Handler<Suspend> for StorageActor {
    type Result = ();

    fn handle(&mut self, Suspend(until): Suspend, ctx: &mut Self::Context) {
        ctx.wait(tokio::time::sleep_until(until).into_actor(self));
    }
}

impl Handler<ReadAhead> for StorageActor {
    type Result = ();

    fn handle(&mut self, ReadAhead(entry): ReadAhead, _: &mut Self::Context) {
        let mut entries = Vec::new();
        // A malformed entry is reported when it is applied. A backlog of these reads would starve a warm-up.
        if !self.warmth.is_loading && entry.open_into(&mut entries).is_ok() {
            self.kv.read_ahead(&entries);
        }
    }
}

impl StorageActor {
    /// Applies a batch, but a change of the access rules only once this node's own log has it. The other voters can
    /// commit an entry first, and a crash would then bring the old rules back without a trace.
    ///
    /// The order of batches is kept, because Raft sends the next one only after the response.
    fn apply_once_logged(
        &mut self,
        batch: Apply,
        ctx: &mut Context<Self>,
    ) -> ResponseFuture<Result<Vec<Outcome>, io::Error>> {
        if !batch.entries.iter().any(changes_access) {
            return self.handle(batch, ctx);
        }
        let (log, storage) = (self.log.clone(), ctx.address());
        Box::pin(async move {
            let mut applied = pin!(async {
                persist(&log.actor).await?;
                storage.send(batch).await.map_err(io::Error::other)?
            });
            if let Ok(outcomes) = timeout(MAX_ACCESS_DELAY, &mut applied).await {
                return outcomes;
            }
            log.delays_access_change.send_replace(true);
            let outcomes = applied.await;
            log.delays_access_change.send_replace(false);
            outcomes
        })
    }

    fn count_applied(&mut self, entries: u64, elapsed: Duration) {
        self.apply_time += elapsed;
        self.metrics.apply.observe(elapsed);
        self.metrics.applied_entries.inc_by(entries);
        if elapsed >= Duration::from_millis(SLOW_APPLY_MS) {
            self.metrics.slow_applies.inc();
            log::debug!("slow apply: {entries} entries took {elapsed:?}");
        }
    }

    /// Starts a checkpoint if too many pages are dirty. Returns a channel that the response to the current batch must
    /// wait for, if any.
    pub(super) fn bound_dirty_pages(
        &mut self,
        ctx: &mut Context<Self>,
    ) -> Option<oneshot::Receiver<()>> {
        let (dirty_bytes, cache_limit_bytes) = (self.kv.dirty_bytes(), self.kv.pool_bytes());
        let max_bytes = backpressure_bytes(cache_limit_bytes).min(self.space.max_dirty_bytes());
        let excess_bytes =
            self.kv.stats().cached_bytes.saturating_sub(cache_limit_bytes).min(dirty_bytes);
        let max_excess_bytes = (cache_limit_bytes / 4).min(MAX_EXCESS_BYTES);
        let is_due = dirty_bytes >= max_bytes / CHECKPOINT_DIVISOR
            || excess_bytes > max_excess_bytes / CHECKPOINT_DIVISOR
            || self.kv.has_much_cached_history();
        if is_due && !self.is_retry_scheduled {
            self.checkpoint(ctx);
        }
        let is_full =
            dirty_bytes > backpressure_bytes(cache_limit_bytes) || excess_bytes > max_excess_bytes;
        let waits = is_full && self.kv.checkpoint_in_flight();
        waits.then(|| {
            let (held, release) = oneshot::channel();
            self.held_batches.push(held);
            release
        })
    }
}
