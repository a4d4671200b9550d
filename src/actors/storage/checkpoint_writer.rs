//! The checkpoint actor, which blocks on the store's disk so that the storage actor need not.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::OwnedMutexGuard;

use super::StoreStatus;
use crate::actors::messages::internal::Close;
use crate::storage::disk::Disk;
use crate::storage::engine::{Checkpoint, CheckpointDone};
use crate::storage::error::StorageError;

/// A checkpoint is overdue after this time, plus the time for its pages at a rate that even a busy hard disk exceeds.
const BASE_TIMEOUT: Duration = Duration::from_secs(10);
const MIN_BYTES_PER_SECOND: u64 = 1 << 20;

/// The actor that writes checkpoints, one at a time.
pub struct CheckpointActor;

#[derive(Message)]
#[rtype(result = "Result<CheckpointDone, StorageError>")]
pub(super) struct WriteCheckpoint {
    pub checkpoint: Checkpoint,
    pub dirty_bytes: u64,
    pub status: Arc<StoreStatus>,
}

/// A request to test the store's disk, which is overdue after `limit`.
#[derive(Message)]
#[rtype(result = "io::Result<()>")]
pub struct ProbeStoreDisk {
    pub disk: Arc<dyn Disk>,
    pub status: Arc<StoreStatus>,
    pub limit: Duration,
    /// Held until the probe ends, so that probes do not accumulate in the mailbox.
    pub _turn: OwnedMutexGuard<()>,
}

impl Actor for CheckpointActor {
    type Context = Context<Self>;
}

impl Handler<WriteCheckpoint> for CheckpointActor {
    type Result = Result<CheckpointDone, StorageError>;

    fn handle(&mut self, message: WriteCheckpoint, _: &mut Self::Context) -> Self::Result {
        let limit = BASE_TIMEOUT + Duration::from_secs(message.dirty_bytes / MIN_BYTES_PER_SECOND);
        message.status.watch_disk(limit, || message.checkpoint.write())
    }
}

impl Handler<ProbeStoreDisk> for CheckpointActor {
    type Result = io::Result<()>;

    fn handle(&mut self, probe: ProbeStoreDisk, _: &mut Self::Context) -> Self::Result {
        probe.status.watch_disk(probe.limit, || probe.disk.probe_store_disk())
    }
}

impl Handler<Close> for CheckpointActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}
