//! Snapshot reception. Chunks are written to a separate store, which then replaces the current one.
//!
//! There is one transfer at a time, and a new one supersedes it. A complete snapshot is kept under its transfer number
//! until Raft installs or discards it. A transfer whose sender has gone silent is deleted.
//!
//! A transfer that began with a [`SnapshotOffer`] can be resumed. Its file has a checkpoint every few seconds and survives a restart.
//!
//! After a transfer has filled the disk, further ones are refused until there is more space. The snapshot may also have
//! shrunk, so one is accepted from time to time, with exponential backoff.

use std::io;
use std::time::Duration;

use actix::prelude::*;
use bytes::Bytes;
use tokio::time::Instant;

use super::StorageActor;
use super::reorder::ReorderBuffer;
use crate::actors::messages::internal::{
    AbortReceive, BeginReceive, DropReceived, FinishReceive, Install, InstallRestored, Receive,
};
use crate::actors::messages::snapshot::{
    GetReceiverState, PendingSnapshot, ReceiverState, ResumeReceive, SnapshotOffer,
};
use crate::actors::transfer_timeouts::{USUAL_SILENCE, keep_time};
use crate::metrics::{Metrics, Task, TaskKind};
use crate::storage::backup::{Import, ImportError, StreamPosition};
use crate::storage::error::StorageError;
use crate::storage::kv::{AppliedState, Kv};
use crate::{codec, knobs};

/// The interval at which a resumable transfer saves its position. A restart repeats at most that much of it.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// A fast transfer also saves it after this fraction of the snapshot, if that is at least `MIN_SAVED_BYTES`.
const SAVED_DIVISOR: u64 = 25;
const MIN_SAVED_BYTES: u64 = 32 << 20;

/// The limits of the backoff between transfers to a disk whose free space has not grown.
const MIN_SHORTAGE_BACKOFF: Duration = Duration::from_mins(1);
const MAX_SHORTAGE_BACKOFF: Duration = Duration::from_hours(1);

/// The record of a transfer that filled the disk.
pub(crate) struct Shortage {
    /// The free space that was not enough.
    free_bytes: u64,
    failed_at: Instant,
    backoff: Duration,
    /// The time of the last request to begin a transfer.
    requested_at: Instant,
}

impl Shortage {
    /// Returns whether a transfer may succeed with `free_bytes`. A small gain, as from a purged log, does not count.
    fn may_be_over(&self, free_bytes: u64) -> bool {
        free_bytes > self.free_bytes + self.free_bytes / 16
            || self.failed_at.elapsed() >= self.backoff
    }
}

/// A snapshot transfer in progress.
pub(crate) struct Receiving {
    transfer: u64,
    import: Import,
    reorder: ReorderBuffer,
    started: Instant,
    last_chunk_at: Instant,
    bytes: u64,
    logged_bytes: u64,
    resumable: Option<Resumable>,
}

/// The part of a transfer that only a resumable one has.
struct Resumable {
    offer: SnapshotOffer,
    saved_at: Instant,
    saved_bytes: u64,
    /// Whether the process has restarted, so that the source must ask for the position before it sends more.
    awaits_source: bool,
    task: Task,
}

impl Resumable {
    fn new(offer: SnapshotOffer, bytes: u64, metrics: &Metrics) -> Resumable {
        let now = Instant::now();
        let task = metrics.begin_task(TaskKind::SnapshotTransfer, bytes, now.into_std());
        task.set(bytes, offer.expected_bytes);
        Resumable { offer, saved_at: now, saved_bytes: bytes, awaits_source: false, task }
    }
}

impl Receiving {
    fn new(transfer: u64, import: Import, resumable: Option<Resumable>) -> Receiving {
        let (chunks, bytes) = import.position().map_or((0, 0), |it| (it.chunks, it.bytes));
        let (reorder, started) = (ReorderBuffer::starting_at(chunks), Instant::now());
        Receiving {
            transfer,
            import,
            reorder,
            started,
            last_chunk_at: started,
            bytes,
            logged_bytes: bytes,
            resumable,
        }
    }

    /// Accepts a chunk, and imports all chunks whose predecessors have arrived.
    fn accept(
        &mut self,
        sequence: u64,
        chunk: Bytes,
        metrics: &Metrics,
    ) -> Result<(), ImportError> {
        self.last_chunk_at = Instant::now();
        self.reorder.insert(sequence, chunk)?;
        while let Some((sequence, chunk)) = self.reorder.pop() {
            let chunk_bytes = chunk.len() as u64;
            self.import.apply_chunk(sequence, chunk)?;
            self.bytes += chunk_bytes;
            metrics.snapshot_received_bytes.inc_by(chunk_bytes);
        }
        if let Some(Resumable { offer, saved_at, saved_bytes, task, .. }) = &mut self.resumable {
            task.set(self.bytes, offer.expected_bytes);
            if saved_at.elapsed() >= SAVE_INTERVAL / (1 << knobs::get().snapshot_chunk_shift)
                || self.bytes - *saved_bytes
                    >= MIN_SAVED_BYTES.max(offer.expected_bytes / SAVED_DIVISOR)
            {
                self.import.save_position()?;
                (*saved_at, *saved_bytes) = (Instant::now(), self.bytes);
            }
        }
        Ok(())
    }
}

impl StorageActor {
    /// Abandons the transfer in progress, if any.
    pub(super) fn abort_receiving(&mut self) {
        if let Some(receiving) = self.receiving.take() {
            receiving.import.discard();
            self.metrics.snapshot_receive_failures.inc();
            self.publish_progress();
        }
    }

    /// Continues the transfer that an earlier process has left, if any.
    pub(super) fn find_interrupted_transfer(&mut self) {
        let Some((import, label)) = Import::find_interrupted(&self.kv) else { return };
        let Ok(offer) = codec::decode::<SnapshotOffer>(&label) else { return import.discard() };
        let (transfer, bytes) = (offer.transfer, import.position().map_or(0, |it| it.bytes));
        let resumable =
            Resumable { awaits_source: true, ..Resumable::new(offer, bytes, &self.metrics) };
        let receiving = self.receiving.insert(Receiving::new(transfer, import, Some(resumable)));
        log::info!(
            "found {} MiB of a snapshot; its transfer continues if its source still runs",
            receiving.bytes >> 20
        );
        self.publish_progress();
    }

    /// Returns the time for which nothing of the transfer has arrived, not even a part of a chunk.
    fn idle_time(&self, receiving: &Receiving) -> Duration {
        let since_chunk = receiving.last_chunk_at.elapsed();
        let is_moving = self.status.slow_requests.has_moved_within(since_chunk.min(USUAL_SILENCE));
        if is_moving { Duration::ZERO } else { since_chunk }
    }

    /// Makes way for a new transfer, and creates its import.
    fn begin_import(
        &mut self,
        create: impl FnOnce(&Kv) -> Result<Import, StorageError>,
    ) -> io::Result<Import> {
        // Drop the previous transfer first, to free its disk space.
        self.abort_receiving();
        if let Some(shortage) = &mut self.shortage {
            shortage.requested_at = Instant::now();
            if !shortage.may_be_over(self.space.disk_free_bytes()) {
                let message = "the receiver's disk is too small for the snapshot";
                return Err(io::Error::new(io::ErrorKind::StorageFull, message));
            }
        }
        let import = create(&self.kv).map_err(|error| self.receive_error(error.into()))?;
        log::info!("receiving a snapshot from the leader");
        Ok(import)
    }

    fn publish_progress(&self) {
        let bytes = self.receiving.as_ref().map(|receiving| receiving.bytes);
        self.space.store_usage.update(|usage| usage.received_bytes = bytes);
    }

    pub(super) fn log_transfer_progress(&mut self) {
        if let Some(Receiving { bytes, logged_bytes, started, .. }) = &mut self.receiving
            && std::mem::replace(logged_bytes, *bytes) != *bytes
        {
            log::info!(
                "receiving a snapshot: {} MiB after {:.0?}",
                *bytes >> 20,
                started.elapsed()
            );
        }
    }

    /// Deletes a transfer that its sender has abandoned, and forgets a shortage once no snapshot is offered any more.
    pub(super) fn expire_transfers(&mut self) {
        if let Some(receiving) = &self.receiving {
            let (idle, offer) =
                (self.idle_time(receiving), receiving.resumable.as_ref().map(|it| &it.offer));
            let applied = self.kv.reader().snapshot().applied();
            if offer.zip(applied).is_some_and(|(offer, applied)| applied.index >= offer.last.index)
            {
                log::info!("deleting an incomplete snapshot: this node has caught up without it");
                self.abort_receiving();
            } else if idle >= offer.map_or(USUAL_SILENCE, |_| keep_time(receiving.bytes)) {
                log::info!("deleting an incomplete snapshot: no data has arrived for {idle:.0?}");
                self.abort_receiving();
            }
        }
        let is_stale = |shortage: &Shortage| shortage.requested_at.elapsed() >= USUAL_SILENCE;
        if self.receiving.is_none() && self.shortage.as_ref().is_some_and(is_stale) {
            self.set_shortage(None);
        }
    }

    fn set_shortage(&mut self, shortage: Option<Shortage>) {
        self.space.set_snapshot_too_large(shortage.is_some());
        self.shortage = shortage;
    }

    /// Converts the error of a transfer, whose file must have been deleted, to an I/O error. If the disk is full,
    /// releases the reserve so that the retry can use its space.
    fn receive_error(&mut self, error: ImportError) -> io::Error {
        if error.is_disk_full() {
            let previous = self.shortage.as_ref().map_or(Duration::ZERO, |it| it.backoff);
            let backoff = (2 * previous).clamp(MIN_SHORTAGE_BACKOFF, MAX_SHORTAGE_BACKOFF);
            let (free_bytes, now) = (self.space.disk_free_bytes(), Instant::now());
            let shortage = Shortage { free_bytes, failed_at: now, backoff, requested_at: now };
            self.set_shortage(Some(shortage));
            self.space.note_full(&error);
            return io::Error::other(format!(
                "the disk is full: the snapshot needs more than the {free_bytes} bytes that are free ({error}); \
                 free disk space, and the transfer starts again"
            ));
        }
        io::Error::other(error)
    }
}

impl Handler<BeginReceive> for StorageActor {
    type Result = Result<u64, io::Error>;

    fn handle(&mut self, _: BeginReceive, _: &mut Self::Context) -> Self::Result {
        self.last_transfer += 1;
        let transfer = self.last_transfer;
        let import = self.begin_import(|kv| Import::begin(kv, transfer))?;
        self.receiving = Some(Receiving::new(transfer, import, None));
        self.publish_progress();
        Ok(transfer)
    }
}

impl Handler<SnapshotOffer> for StorageActor {
    type Result = Result<(), io::Error>;

    fn handle(&mut self, offer: SnapshotOffer, _: &mut Self::Context) -> Self::Result {
        let (transfer, label) = (offer.transfer, codec::encode(&offer).map_err(io::Error::other)?);
        if self.received.contains_key(&transfer) {
            return Err(io::Error::other("that snapshot has arrived already"));
        }
        let import = self.begin_import(|kv| Import::begin_resumable(kv, transfer, label.into()))?;
        self.receiving =
            Some(Receiving::new(transfer, import, Some(Resumable::new(offer, 0, &self.metrics))));
        self.publish_progress();
        Ok(())
    }
}

impl Handler<ResumeReceive> for StorageActor {
    type Result = Result<Option<StreamPosition>, io::Error>;

    fn handle(
        &mut self,
        ResumeReceive { transfer }: ResumeReceive,
        _: &mut Self::Context,
    ) -> Self::Result {
        let receiving = self.receiving.as_mut().filter(|it| it.transfer == transfer);
        let Some(Receiving { import, resumable: Some(resumable), .. }) = receiving else {
            return Err(no_transfer(transfer));
        };
        resumable.awaits_source = false;
        Ok(import.position().filter(|_| !import.is_complete()).cloned())
    }
}

impl Handler<GetReceiverState> for StorageActor {
    type Result = MessageResult<GetReceiverState>;

    fn handle(&mut self, _: GetReceiverState, _: &mut Self::Context) -> Self::Result {
        let pending = self.receiving.as_ref().and_then(|receiving| {
            Some(PendingSnapshot {
                offer: receiving.resumable.as_ref()?.offer.clone(),
                received_bytes: receiving.bytes,
                is_complete: receiving.import.is_complete(),
                idle_ms: self.idle_time(receiving).as_millis() as u64,
            })
        });
        MessageResult(ReceiverState { applied: self.kv.reader().snapshot().applied(), pending })
    }
}

fn no_transfer(transfer: u64) -> io::Error {
    let message = format!("snapshot transfer {transfer} is not in progress; restart the transfer");
    io::Error::new(io::ErrorKind::NotFound, message)
}

impl Handler<Receive> for StorageActor {
    type Result = Result<(), io::Error>;

    fn handle(&mut self, message: Receive, _: &mut Self::Context) -> Self::Result {
        let is_expected = |it: &Receiving| {
            it.transfer == message.transfer
                && !it.resumable.as_ref().is_some_and(|it| it.awaits_source)
        };
        let receiving = self.receiving.as_mut().filter(|it| is_expected(it));
        let receiving = receiving.ok_or_else(|| no_transfer(message.transfer))?;
        let accepted = receiving.accept(message.sequence, message.piece, &self.metrics);
        self.publish_progress();
        accepted.map_err(|error| {
            // The partial snapshot occupies space, which may be the cause of the error.
            self.abort_receiving();
            self.receive_error(error)
        })
    }
}

impl Handler<FinishReceive> for StorageActor {
    type Result = Result<AppliedState, io::Error>;

    fn handle(&mut self, message: FinishReceive, _: &mut Self::Context) -> Self::Result {
        let mut finished = self
            .receiving
            .take_if(|receiving| receiving.transfer == message.transfer)
            .ok_or_else(|| no_transfer(message.transfer))?;
        let result = finished.import.finish();
        self.publish_progress();
        match result {
            Ok(state) => {
                let (mib, elapsed) = (finished.bytes >> 20, finished.started.elapsed());
                log::info!("stored a snapshot of {mib} MiB in {elapsed:.1?}");
                self.metrics.snapshot_receive.observe(elapsed);
                self.received.insert(finished.transfer, finished.import);
                self.set_shortage(None);
                Ok(state)
            }
            Err(error) => {
                self.metrics.snapshot_receive_failures.inc();
                drop(finished);
                Err(self.receive_error(error))
            }
        }
    }
}

impl Handler<Install> for StorageActor {
    type Result = Result<(), io::Error>;

    fn handle(&mut self, message: Install, ctx: &mut Self::Context) -> Self::Result {
        self.check_generation(message.life)?;
        let import =
            self.received.remove(&message.transfer).ok_or_else(|| no_transfer(message.transfer))?;
        self.install(import, ctx)
    }
}

impl Handler<InstallRestored> for StorageActor {
    type Result = Result<(), io::Error>;

    fn handle(&mut self, message: InstallRestored, ctx: &mut Self::Context) -> Self::Result {
        self.install(message.0, ctx)
    }
}

impl StorageActor {
    fn install(&mut self, import: Import, ctx: &mut Context<Self>) -> Result<(), io::Error> {
        self.file_generation += 1;
        self.end_compaction();
        let installed = import.install(&mut self.kv).map(|()| self.publish());
        self.publish_dictionaries();
        self.read_opened_file(ctx);
        installed.map_err(|error| self.fatal(error))
    }
}

impl Handler<DropReceived> for StorageActor {
    type Result = ();

    fn handle(&mut self, message: DropReceived, _: &mut Self::Context) {
        self.received.remove(&message.transfer);
    }
}

impl Handler<AbortReceive> for StorageActor {
    type Result = ();

    fn handle(&mut self, _: AbortReceive, _: &mut Self::Context) {
        self.abort_receiving();
    }
}
