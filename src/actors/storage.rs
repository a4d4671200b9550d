//! The storage actor, the only writer of the state machine.
//!
//! It applies each batch of committed entries in a copy-on-write commit, serves pinned states, and takes checkpoints. A
//! checkpoint is planned here in memory and written by the [`CheckpointActor`], which has its own thread in a real
//! node, while applying continues. This actor blocks on the disk only for a page that is not cached, and while
//! receiving a snapshot.
//!
//! A checkpoint that finds the disk full is retried: immediately if the reserve was released, and otherwise every
//! second until there is space. The caller waits meanwhile, because openraft shuts down if a checkpoint fails, but
//! tolerates a slow one and keeps the log. A snapshot from the leader that finds the disk full is refused and releases
//! the reserve, and the leader restarts the transfer.
//!
//! A checkpoint starts when Raft requests one (`TakeSnapshot`), or when dirty pages reach half of the page cache. On a
//! full disk the limit is half of the reserve, because deletes need space for new pages before they free any. If the
//! disk is slower than the writers, the responses to their batches wait for the checkpoint (backpressure), which bounds
//! memory.
//!
//! The last checkpoint pins deleted data until the next one, and an idle store would never take one. A checkpoint is
//! therefore also taken when it would free much space.
//!
//! File compaction runs after a checkpoint that leaves much of the file free, or on request. Its steps and the
//! checkpoints that it needs are interleaved with the batches.
//!
//! Reads bypass this actor: [`crate::storage::kv::KvReader`] pins states from any thread.

mod apply;
mod background_reader;
mod checkpoint_writer;
mod checkpoints;
mod compaction;
#[cfg(feature = "planted-bugs")]
mod hiding;
pub mod observer;
mod published;
pub(crate) mod quota;
mod read_results;
mod receive;
mod recompression;
pub(crate) mod reorder;
mod status;
#[cfg(test)]
mod tests;
mod totals;
mod view;
mod wall_clock;
mod warm_up;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub use self::apply::LocalLog;
pub use self::background_reader::BackgroundReader;
pub use self::checkpoint_writer::CheckpointActor;
pub use self::checkpoint_writer::ProbeStoreDisk;
#[cfg(feature = "planted-bugs")]
pub use self::hiding::HidingView;
pub use self::published::Published;
use self::read_results::ReadResults;
use self::receive::{Receiving, Shortage};
pub use self::status::StoreStatus;
pub use self::view::PinnedView;
pub use self::wall_clock::ClockOffset;
use self::warm_up::Warmth;
pub use self::warm_up::{PrepareBacklog, Replayed};
use super::OnFatal;
use super::fatal_cause::FatalCause;
use super::messages::internal::{Close, GetReader, LastSnapshot, TakeSnapshot, WipeStore};
use super::space::Space;
use crate::memory::MemoryPlan;
use crate::metrics::Metrics;
use crate::storage::TxnId;
use crate::storage::backup::Import;
use crate::storage::error::StorageError;
use crate::storage::kv::{Kv, KvSnapshot};

/// The delay before retrying a checkpoint that found the disk full.
const CHECKPOINT_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The reply channel of a caller that waits for a checkpoint.
type CheckpointReply = oneshot::Sender<Result<KvSnapshot, io::Error>>;

/// The parts of a node that the storage actor uses.
pub struct StorageEnvironment {
    pub writer: Addr<CheckpointActor>,
    pub background_reader: Addr<BackgroundReader>,
    pub log: LocalLog,
    pub published: Published,
    pub status: Arc<StoreStatus>,
    pub memory: MemoryPlan,
    pub space: Arc<Space>,
    pub metrics: Arc<Metrics>,
    pub on_fatal: OnFatal,
    pub fatal_cause: FatalCause,
}

/// The actor that owns the state machine.
pub struct StorageActor {
    kv: Kv,
    writer: Addr<CheckpointActor>,
    log: LocalLog,
    published: Published,
    checkpoint_waiters: Vec<CheckpointReply>,
    receiving: Option<Receiving>,
    shortage: Option<Shortage>,
    /// Completely received snapshots, by transfer number.
    received: BTreeMap<u64, Import>,
    last_transfer: u64,
    /// The store's generation, which counts wipes.
    generation: u64,
    /// The number of times that the store's file was replaced. The result of a checkpoint of a previous file is
    /// ignored.
    file_generation: u64,
    background_reader: Addr<BackgroundReader>,
    warmth: Warmth,
    /// The time spent on applying since the last checkpoint began.
    apply_time: Duration,
    /// Applied batches whose responses wait for the checkpoint in progress.
    held_batches: Vec<oneshot::Sender<()>>,
    read_results: ReadResults,
    /// Whether the last checkpoint found the disk full and a retry is scheduled.
    is_retry_scheduled: bool,
    /// The start time of the last checkpoint.
    last_checkpoint_at: Instant,
    /// The newest transaction and the dirty bytes at the last maintenance check.
    last_checked_txn: TxnId,
    last_checked_dirty_bytes: u64,
    /// Whether a burst of writes has filled the cache, so that a checkpoint is due once the store is idle again. That
    /// checkpoint lets the cache release the memory blocks that hold dirty pages.
    needs_burst_checkpoint: bool,
    /// The file's length at the start of the compaction in progress.
    compacting: Option<u64>,
    /// Why that compaction runs, and the recompression with which a requested one begins.
    compaction_cause: compaction::Cause,
    recompression: Option<recompression::Progress>,
    /// The time for which a compaction has been worthwhile.
    sparse_time: Duration,
    /// Whether the next compaction step is scheduled.
    is_compaction_step_scheduled: bool,
    /// Whether the next step of adding totals is scheduled.
    is_adding_totals: bool,
    /// Whether the actor is closing, in which case checkpoints no longer wait for space.
    closing: bool,
    status: Arc<StoreStatus>,
    space: Arc<Space>,
    metrics: Arc<Metrics>,
    on_fatal: OnFatal,
    fatal_cause: FatalCause,
    are_prefix_quotas_scheduled: bool,
}

impl StorageActor {
    pub fn new(mut kv: Kv, env: StorageEnvironment) -> StorageActor {
        let StorageEnvironment {
            writer,
            background_reader,
            log,
            published,
            status,
            memory,
            space,
            metrics,
            on_fatal,
            fatal_cause,
        } = env;
        published.publish_access_changes(&mut kv);
        StorageActor {
            kv,
            writer,
            log,
            published,
            checkpoint_waiters: Vec::new(),
            receiving: None,
            shortage: None,
            received: BTreeMap::new(),
            last_transfer: 0,
            generation: 0,
            file_generation: 0,
            background_reader,
            warmth: Warmth::default(),
            apply_time: Duration::ZERO,
            held_batches: Vec::new(),
            read_results: ReadResults::new(&memory),
            is_retry_scheduled: false,
            last_checkpoint_at: Instant::now(),
            last_checked_txn: 0,
            are_prefix_quotas_scheduled: false,
            last_checked_dirty_bytes: 0,
            needs_burst_checkpoint: false,
            compacting: None,
            compaction_cause: compaction::Cause::Automatic,
            recompression: None,
            sparse_time: Duration::ZERO,
            is_compaction_step_scheduled: false,
            is_adding_totals: false,
            closing: false,
            status,
            space,
            metrics,
            on_fatal,
            fatal_cause,
        }
    }

    /// Stops the node because of an error that leaves the state in doubt.
    fn fatal(&self, error: StorageError) -> io::Error {
        self.fatal_cause.note(&error);
        (self.on_fatal)(error.to_string());
        io::Error::other(error)
    }

    fn check_generation(&self, generation: u64) -> Result<(), io::Error> {
        match generation == self.generation {
            true => Ok(()),
            false => Err(io::Error::other(
                "the store was reset and now belongs to a newer Raft instance",
            )),
        }
    }

    /// Publishes the applied state to subscribers and metrics.
    fn publish(&self) {
        let state = self.kv.reader().snapshot();
        self.metrics.revision.set(state.revision());
        self.metrics.applied_index.set(state.applied().map_or(0, |id| id.index));
        self.metrics.keys.set(self.kv.keys());
        self.metrics.leases.set(state.lease_count());
        let (changes, bytes) = state.kept_changes();
        self.metrics.oldest_revision.set(state.oldest_revision());
        self.metrics.history_changes.set(changes);
        self.metrics.history_bytes.set(bytes);
        self.publish_sizes();
        self.publish_compression();
        self.published.publish(&self.kv, &state);
    }

    /// Publishes the store's sizes. A checkpoint can shrink the file even without a write.
    fn publish_sizes(&self) {
        let stats = self.kv.stats();
        self.metrics.db_file_bytes.set(stats.file_bytes);
        self.metrics.db_live_bytes.set(stats.live_bytes);
        self.metrics.db_held_bytes.set(stats.held_bytes);
        self.metrics.db_dirty_bytes.set(stats.dirty_bytes);
        self.metrics.cache_bytes.set(stats.cached_bytes);
        // A warm-up takes about as long however early the checkpoint is.
        let read_time =
            if self.warmth.records_fit { Duration::ZERO } else { self.kv.replay_read_time() };
        let replay_time = self.apply_time + read_time;
        self.space.store_usage.update(|usage| {
            usage.file_bytes = stats.file_bytes;
            usage.live_bytes = stats.live_bytes;
            usage.dirty_bytes = stats.dirty_bytes;
            usage.uncached_bytes = self.kv.uncached_bytes();
            usage.replay_time = replay_time;
        });
        self.publish_quota(stats.live_bytes);
        self.space.note_growth(stats.growth_bytes);
    }

    fn publish_disk_requests(&self) {
        for (cause, requests) in
            self.kv.reader().snapshot().device().into_iter().flat_map(|it| it.totals())
        {
            self.metrics.disk.set_totals(cause, requests.count, requests.bytes);
        }
    }

    /// Stops the node because of `error`, and reports the error to the callers that wait for a checkpoint.
    fn fail_fatally(&mut self, error: StorageError) {
        let reason = self.fatal(error).to_string();
        self.fail_waiters(&reason);
    }

    fn fail_waiters(&mut self, reason: &str) {
        for reply in self.checkpoint_waiters.drain(..) {
            let _ = reply.send(Err(io::Error::other(reason.to_owned())));
        }
    }
}

impl Actor for StorageActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.schedule_maintenance(ctx);
        self.schedule_prefix_quotas(ctx);
        self.begin_cold_period();
        self.publish_disk_requests();
        self.metrics.cache_limit_bytes.set(self.kv.pool_bytes());
        self.publish();
        self.publish_dictionaries();
        self.find_interrupted_transfer();
    }
}

impl Handler<GetReader> for StorageActor {
    type Result = MessageResult<GetReader>;

    fn handle(&mut self, _: GetReader, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.kv.reader())
    }
}

impl Handler<LastSnapshot> for StorageActor {
    type Result = MessageResult<LastSnapshot>;

    fn handle(&mut self, _: LastSnapshot, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.kv.durable())
    }
}

impl Handler<TakeSnapshot> for StorageActor {
    type Result = ResponseFuture<Result<KvSnapshot, io::Error>>;

    fn handle(&mut self, _: TakeSnapshot, ctx: &mut Self::Context) -> Self::Result {
        let (reply, response) = oneshot::channel();
        self.checkpoint_waiters.push(reply);
        self.checkpoint(ctx);
        Box::pin(async move {
            response
                .await
                .unwrap_or_else(|_| Err(io::Error::other("the storage actor has stopped")))
        })
    }
}

impl Handler<WipeStore> for StorageActor {
    type Result = Result<u64, io::Error>;

    fn handle(&mut self, _: WipeStore, ctx: &mut Self::Context) -> Self::Result {
        self.generation += 1;
        self.file_generation += 1;
        self.end_compaction();
        self.abort_receiving();
        self.received.clear();
        let wiped = self.kv.wipe().map(|()| self.publish());
        self.publish_dictionaries();
        self.read_opened_file(ctx);
        wiped.map(|()| self.generation).map_err(|error| self.fatal(error))
    }
}

impl Handler<Close> for StorageActor {
    type Result = ResponseActFuture<Self, ()>;

    /// Takes a final checkpoint, so that the next start has nothing to replay.
    fn handle(&mut self, _: Close, ctx: &mut Self::Context) -> Self::Result {
        self.closing = true;
        let checkpoint = ctx.address().send(TakeSnapshot);
        let (writer, reader) = (self.writer.clone(), self.background_reader.clone());
        let closing = async move {
            if let Ok(Err(error)) = checkpoint.await {
                log::error!(
                    "failed to write a checkpoint at shutdown; the next start will replay the log: {error}"
                );
            }
            let _ = writer.send(Close).await;
            let _ = reader.send(Close).await;
        };
        Box::pin(closing.into_actor(self).map(|(), _, ctx| ctx.stop()))
    }
}
