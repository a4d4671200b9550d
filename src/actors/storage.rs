//! The storage actor: the only writer of the state machine.
//!
//! It applies committed entries in one copy-on-write commit for each batch, serves pinned states, and takes checkpoints.
//! A checkpoint is planned here in memory and written by the [`CheckpointActor`], on a thread of its own in a
//! real node, while applying goes on; nothing here waits for a disk except for a page that is not
//! cached, and for a snapshot that is being received.
//!
//! A checkpoint that finds the disk full is tried again, at once where the reserve was given back, else every second until
//! there is room, and the caller waits: openraft ends when a snapshot fails, but bears a slow one, and keeps the log
//! meanwhile. A snapshot that comes from the leader and finds the disk full is refused, and the reserve is given back:
//! the leader begins again.
//!
//! Checkpoints begin when Raft wants a snapshot, and before dirty pages fill half of the pool, or of the reserve where the
//! disk is full: what is deleted then needs room for new pages before it gives any back. When the disk
//! is slower than the writers, their batches wait for it, so that memory stays bounded.
//!
//! What was deleted is held by the last checkpoint until the next one, and without writes none comes. So one is taken when
//! that frees much, though nobody asks for it.
//!
//! After a checkpoint that leaves much of the file free, or when somebody asks for it, a compaction runs: a step now
//! and then between the batches, and the checkpoints that it asks for.
//!
//! Reads never come here: [`crate::storage::kv::KvReader`] hands out states from any thread.

mod apply;
mod compaction;
mod hiding;
mod keys;
mod published;
mod receive;
#[cfg(test)]
mod tests;
mod view;
mod wall;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::oneshot;
use tokio::time::Instant;

pub use self::hiding::HidingView;
pub use self::published::Published;
use self::receive::Receiving;
pub use self::view::PinnedView;
pub use self::wall::Ahead;
use super::OnFatal;
use super::messages::inside::{Close, GetReader, LastSnapshot, TakeSnapshot, WipeStore};
use super::space::Space;
use crate::metrics::Metrics;
use crate::storage::TxnId;
use crate::storage::backup::Import;
use crate::storage::engine::{Checkpoint, CheckpointDone};
use crate::storage::error::StorageError;
use crate::storage::kv::{Kv, KvSnapshot};
use crate::types::FIRST_LEVEL;

/// How long after a checkpoint that found the disk full the next one is tried.
const RETRY_CHECKPOINT_AFTER: Duration = Duration::from_secs(1);

/// Writes checkpoints, one at a time.
pub struct CheckpointActor;

#[derive(Message)]
#[rtype(result = "Result<CheckpointDone, StorageError>")]
struct WriteCheckpoint(Checkpoint);

impl Actor for CheckpointActor {
    type Context = Context<Self>;
}

impl Handler<WriteCheckpoint> for CheckpointActor {
    type Result = Result<CheckpointDone, StorageError>;

    fn handle(&mut self, message: WriteCheckpoint, _: &mut Self::Context) -> Self::Result {
        message.0.write()
    }
}

impl Handler<Close> for CheckpointActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

/// Who waits for a checkpoint.
type SnapshotReply = oneshot::Sender<Result<KvSnapshot, io::Error>>;

/// See the module.
pub struct StorageActor {
    kv: Kv,
    writer: Addr<CheckpointActor>,
    published: Published,
    waiting: Vec<SnapshotReply>,
    receiving: Option<Receiving>,
    /// Received whole, by transfer number.
    received: BTreeMap<u64, Import>,
    transfers: u64,
    /// Counts wipes.
    life: u64,
    /// Counts the files that had the name of the store; a checkpoint of a former one means nothing.
    file: u64,
    /// Applied batches whose answers wait for the checkpoint in flight.
    held: Vec<oneshot::Sender<()>>,
    /// Whether the last checkpoint failed for want of room and the next is scheduled.
    retrying: bool,
    /// When the last checkpoint began.
    checkpointed: Instant,
    /// The newest transaction when it was last looked for gains.
    looked_at: TxnId,
    /// Whether a load has filled the cache, and no checkpoint was taken for its end.
    has_burst: bool,
    /// The file's length when the compaction under way began.
    compacting: Option<u64>,
    /// Whether its next step has a time.
    step_due: bool,
    /// Whether this is the end: nobody waits for room any more.
    closing: bool,
    space: Arc<Space>,
    metrics: Arc<Metrics>,
    on_fatal: OnFatal,
}

impl StorageActor {
    pub fn new(
        kv: Kv,
        writer: Addr<CheckpointActor>,
        published: Published,
        space: Arc<Space>,
        metrics: Arc<Metrics>,
        on_fatal: OnFatal,
    ) -> StorageActor {
        StorageActor {
            kv,
            writer,
            published,
            waiting: Vec::new(),
            receiving: None,
            received: BTreeMap::new(),
            transfers: 0,
            life: 0,
            file: 0,
            held: Vec::new(),
            retrying: false,
            checkpointed: Instant::now(),
            looked_at: 0,
            has_burst: false,
            compacting: None,
            step_due: false,
            closing: false,
            space,
            metrics,
            on_fatal,
        }
    }

    /// Turns an error that leaves the state in doubt into the end of the node.
    fn fatal(&self, error: StorageError) -> io::Error {
        (self.on_fatal)(error.to_string());
        io::Error::other(error)
    }

    fn check_life(&self, life: u64) -> Result<(), io::Error> {
        match life == self.life {
            true => Ok(()),
            false => Err(io::Error::other("the store was given to another Raft meanwhile")),
        }
    }

    /// Tells readers and metrics what is applied now.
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
        self.published.tell(&self.kv, &state);
    }

    /// Tells metrics how large the file is: without a write, too, a checkpoint may cut it.
    fn publish_sizes(&self) {
        let stats = self.kv.stats();
        self.metrics.db_file_bytes.set(stats.file_bytes);
        self.metrics.db_live_bytes.set(stats.live_bytes);
        self.metrics.db_held_bytes.set(stats.held_bytes);
        self.metrics.db_dirty_bytes.set(stats.dirty_bytes);
        self.metrics.cache_bytes.set(stats.cached_bytes);
        self.space.note_growth(stats.growth_bytes);
    }

    /// Begins a checkpoint unless one is in flight. With nothing new to write, the answer is the
    /// durable state, or the present one when nothing was ever written.
    fn checkpoint(&mut self, ctx: &mut Context<Self>) {
        match self.kv.begin_checkpoint() {
            Ok(Some(checkpoint)) => {
                let (begun, file) = (Instant::now(), self.file);
                self.checkpointed = begun;
                let writing = self.writer.send(WriteCheckpoint(checkpoint)).into_actor(self);
                ctx.spawn(writing.map(move |written, actor, ctx| {
                    actor.metrics.checkpoint.observe(begun.elapsed());
                    actor.held.clear(); // lets go of who waits
                    match written {
                        Ok(written) if actor.file == file => actor.finish_checkpoint(written, ctx),
                        // Another store is in place by now, durable as it came.
                        _ => actor.answer_snapshots(),
                    }
                }));
            }
            Ok(None) if self.kv.checkpoint_in_flight() => {}
            Ok(None) => self.answer_snapshots(),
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
                log::debug!("checkpoint: {:?}", self.kv.stats());
                self.publish_sizes();
                self.answer_snapshots();
                self.save_level(ctx);
                self.compact(ctx);
            }
            Err(error) => self.checkpoint_failed(error, ctx),
        }
    }

    fn checkpoint_failed(&mut self, error: StorageError, ctx: &mut Context<Self>) {
        if !error.is_disk_full() {
            return self.fail_snapshots(error);
        }
        let has_more_room = self.space.note_full(&error);
        if !has_more_room {
            self.give_up_compaction(&error);
            if self.closing {
                return self.refuse_snapshots(&error.to_string());
            }
        }
        self.retrying = true;
        let after = if has_more_room { Duration::ZERO } else { RETRY_CHECKPOINT_AFTER };
        ctx.run_later(after, |actor, ctx| {
            actor.retrying = false;
            match actor.waiting.is_empty() && actor.compacting.is_none() {
                true => actor.save_level(ctx),
                false => actor.checkpoint(ctx),
            }
        });
    }

    /// Has the file say soon that the level rose: an older program refuses it then by name, and before that only when it
    /// comes to the entry in the log.
    fn save_level(&mut self, ctx: &mut Context<Self>) {
        let durable = self.kv.durable().map_or(FIRST_LEVEL, |state| state.level());
        if *self.published.level.borrow() > durable && !self.retrying {
            self.checkpoint(ctx);
        }
    }

    fn answer_snapshots(&mut self) {
        let state = self.kv.durable().unwrap_or_else(|| self.kv.reader().snapshot());
        self.waiting.drain(..).for_each(|reply| drop(reply.send(Ok(state.clone()))));
    }

    fn fail_snapshots(&mut self, error: StorageError) {
        let reason = self.fatal(error).to_string();
        self.refuse_snapshots(&reason);
    }

    fn refuse_snapshots(&mut self, reason: &str) {
        for reply in self.waiting.drain(..) {
            let _ = reply.send(Err(io::Error::other(reason.to_owned())));
        }
    }
}

impl Actor for StorageActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.look_for_gains_at_times(ctx);
        self.count_keys(ctx);
        self.metrics.cache_limit_bytes.set(self.kv.pool_bytes());
        self.publish();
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
        let (reply, answer) = oneshot::channel();
        self.waiting.push(reply);
        self.checkpoint(ctx);
        Box::pin(async move {
            answer.await.unwrap_or_else(|_| Err(io::Error::other("the storage actor is closed")))
        })
    }
}

impl Handler<WipeStore> for StorageActor {
    type Result = Result<u64, io::Error>;

    fn handle(&mut self, _: WipeStore, _: &mut Self::Context) -> Self::Result {
        self.life += 1;
        self.file += 1;
        self.end_compaction();
        self.give_up_receiving();
        self.received.clear();
        let wiped = self.kv.wipe().map(|()| self.publish());
        wiped.map(|()| self.life).map_err(|error| self.fatal(error))
    }
}

impl Handler<Close> for StorageActor {
    type Result = ResponseActFuture<Self, ()>;

    /// A last checkpoint makes the next start quick: it has nothing to replay.
    fn handle(&mut self, _: Close, ctx: &mut Self::Context) -> Self::Result {
        self.closing = true;
        let checkpointed = ctx.address().send(TakeSnapshot);
        let writer = self.writer.clone();
        let closing = async move {
            if let Ok(Err(error)) = checkpointed.await {
                log::error!("no checkpoint at close, the log will be replayed: {error}");
            }
            let _ = writer.send(Close).await;
        };
        Box::pin(closing.into_actor(self).map(|(), _, ctx| ctx.stop()))
    }
}
