//! Snapshot reception. Chunks are written to a separate store, which then replaces the current one.
//!
//! There is one transfer at a time, and a new one supersedes it. A complete snapshot is kept under its transfer number
//! until Raft installs or discards it.

use std::io;

use actix::prelude::*;
use bytes::Bytes;
use tokio::time::Instant;

use super::StorageActor;
use super::reorder::ReorderBuffer;
use crate::actors::messages::internal::{
    BeginReceive, DropReceived, FinishReceive, Install, Receive,
};
use crate::metrics::Metrics;
use crate::storage::backup::{Import, ImportError};
use crate::storage::kv::AppliedState;

/// A snapshot transfer in progress.
pub struct Receiving {
    transfer: u64,
    import: Import,
    reorder: ReorderBuffer,
    started: Instant,
}

impl Receiving {
    /// Accepts a chunk, and imports all chunks whose predecessors have arrived.
    fn accept(
        &mut self,
        sequence: u64,
        chunk: Bytes,
        metrics: &Metrics,
    ) -> Result<(), ImportError> {
        self.reorder.insert(sequence, chunk)?;
        while let Some((sequence, chunk)) = self.reorder.pop() {
            let chunk_bytes = chunk.len() as u64;
            self.import.apply_chunk(sequence, chunk)?;
            metrics.snapshot_received_bytes.inc_by(chunk_bytes);
        }
        Ok(())
    }
}

impl StorageActor {
    /// Abandons the transfer in progress, if any.
    pub(super) fn abort_receiving(&mut self) {
        if self.receiving.take().is_some() {
            self.metrics.snapshot_receive_failures.inc();
        }
    }

    /// Converts a snapshot import error to an I/O error. If the disk is full, releases the reserve so that the retry
    /// can use its space.
    fn receive_error(&self, error: ImportError) -> io::Error {
        if error.is_disk_full() {
            self.space.note_full(&error);
        }
        io::Error::other(error)
    }
}

impl Handler<BeginReceive> for StorageActor {
    type Result = Result<u64, io::Error>;

    fn handle(&mut self, _: BeginReceive, _: &mut Self::Context) -> Self::Result {
        // Drop the previous transfer first, to free its disk space.
        self.abort_receiving();
        self.last_transfer += 1;
        let created = Import::begin(&self.kv, self.last_transfer);
        let import = created.map_err(|error| self.receive_error(error.into()))?;
        let (transfer, started) = (self.last_transfer, Instant::now());
        self.receiving =
            Some(Receiving { transfer, import, reorder: ReorderBuffer::default(), started });
        Ok(self.last_transfer)
    }
}

fn no_transfer(transfer: u64) -> io::Error {
    let message = format!("snapshot transfer {transfer} is not in progress; restart the transfer");
    io::Error::new(io::ErrorKind::NotFound, message)
}

impl Handler<Receive> for StorageActor {
    type Result = Result<(), io::Error>;

    fn handle(&mut self, message: Receive, _: &mut Self::Context) -> Self::Result {
        let receiving = self.receiving.as_mut().filter(|it| it.transfer == message.transfer);
        let receiving = receiving.ok_or_else(|| no_transfer(message.transfer))?;
        receiving.accept(message.sequence, message.piece, &self.metrics).map_err(|error| {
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
        match finished.import.finish() {
            Ok(state) => {
                self.metrics.snapshot_receive.observe(finished.started.elapsed());
                self.received.insert(finished.transfer, finished.import);
                Ok(state)
            }
            Err(error) => {
                self.metrics.snapshot_receive_failures.inc();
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
        self.file_generation += 1;
        self.end_compaction();
        let installed = import.install(&mut self.kv).map(|()| self.publish());
        self.count_keys(ctx);
        installed.map_err(|error| self.fatal(error))
    }
}

impl Handler<DropReceived> for StorageActor {
    type Result = ();

    fn handle(&mut self, message: DropReceived, _: &mut Self::Context) {
        self.received.remove(&message.transfer);
    }
}
