//! The paced writes of a checkpoint.
//!
//! Writes collect in the kernel's page cache until they make up a slice ([`crate::storage::disk::device`]), which is then written
//! back. That does not empty a volatile cache of the device, and some file systems ignore it. The log's next fsync would wait for
//! such data, so the file is also synced from time to time.

use std::mem::take;
use std::time::Duration;

use super::Checkpoint;
use crate::knobs;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::disk::device::{Cause, MAX_REQUEST_BYTES, Requests};
use crate::storage::error::StorageError;

/// The bytes between two syncs. The lower limit applies beside an active log if the syncs do most of the work.
const MIN_SYNC_BYTES: usize = 1 << 20;
const MAX_SYNC_BYTES: usize = 16 << 20;

pub(super) struct Output<'a> {
    checkpoint: &'a Checkpoint,
    /// The writes that have not been written back.
    slice: Requests,
    unsynced_bytes: usize,
    /// The time that writing back has taken since the last sync.
    write_back_time: Duration,
    /// Whether the last sync took less time than writing back its data.
    is_sync_cheap: bool,
}

impl Output<'_> {
    pub(crate) fn new(checkpoint: &Checkpoint) -> Output<'_> {
        let (slice, write_back_time) = Default::default();
        Output { checkpoint, slice, unsynced_bytes: 0, write_back_time, is_sync_cheap: false }
    }

    pub(crate) fn write(&mut self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        let pager = &self.checkpoint.pager;
        let max_bytes = knobs::get().checkpoint_chunk_bytes.unwrap_or(MAX_REQUEST_BYTES as usize);
        for (offset, bytes) in (offset..).step_by(max_bytes).zip(bytes.chunks(max_bytes)) {
            if self.unsynced_bytes >= self.sync_bytes() {
                self.sync()?;
                knobs::probe("checkpoint_chunk_synced");
                if planted(PlantedBug::ChunkSkipsPage) {
                    continue;
                }
            } else if self.slice.plus(bytes.len() as u64).cost() > pager.device().slice_cost() {
                self.write_back()?;
            }
            let written = pager.file().write_at(offset, bytes);
            written.map_err(|source| self.checkpoint.io_error("write pages", offset, source))?;
            self.slice = self.slice.plus(bytes.len() as u64);
            self.unsynced_bytes += bytes.len();
        }
        Ok(())
    }

    /// Makes all writes durable.
    pub(crate) fn sync(&mut self) -> Result<(), StorageError> {
        self.write_back()?;
        let (device, sync) =
            (self.checkpoint.pager.device(), || self.checkpoint.sync("sync the pages"));
        let (result, elapsed) = device.run_slice(Cause::Checkpoint, Requests::default(), sync);
        self.is_sync_cheap = elapsed < take(&mut self.write_back_time);
        self.unsynced_bytes = 0;
        result
    }

    fn write_back(&mut self) -> Result<(), StorageError> {
        let (pager, slice) = (&self.checkpoint.pager, take(&mut self.slice));
        if slice.count == 0 {
            return Ok(());
        }
        let (result, elapsed) =
            pager.device().run_slice(Cause::Checkpoint, slice, || pager.file().write_back());
        self.write_back_time += elapsed;
        result.map_err(|source| self.checkpoint.durability_unknown("write back the pages", source))
    }

    fn sync_bytes(&self) -> usize {
        let delays_log = !self.is_sync_cheap && self.checkpoint.pager.device().is_log_active();
        let usual = if delays_log { MIN_SYNC_BYTES } else { MAX_SYNC_BYTES };
        knobs::get().checkpoint_chunk_bytes.unwrap_or(usual)
    }
}
