//! The log writer: flushes staged records to the disk.
//!
//! A flush takes all staged records and writes them in *runs*: as many records as fit into the active segment, with one
//! write and one sync. If records remain, the next segment is created and the flush continues there. A segment is
//! therefore durable to its end before the next one exists; recovery relies on this.
//!
//! Staged records are not encoded again: the writer's buffer has the same layout as the segment, so the writer only
//! completes their headers (`seal` in `record.rs`). The buffer need not store their LSNs, because LSNs are consecutive
//! and the first pending record follows the last durable one.
//!
//! On a copy-on-write file system any write can hit a full disk, even one into a zero-filled segment. Part of the run
//! may then be in the file, unacknowledged. The next flush overwrites that part with identical bytes, because nothing
//! was synced in between and the records, their LSNs and their offsets are unchanged. To make this retry possible, the
//! writer's state changes only once a run is durable. A crash before the retry leaves a torn tail, as after any write.
//! A failed sync is never retried, whatever its cause: it poisons the writer.
//!
//! A run proceeds in this order: write the records, sync the file, then record their locations in the view and advance
//! the durable LSN. A purge proceeds in this order: make its record durable, then recycle the segments that hold only
//! purged entries, oldest first. The rest of the state in such a segment (votes, truncations) is preserved in the
//! header of the next segment.

use std::collections::VecDeque;
use std::sync::Arc;

use super::closed::ListedSegment;
use super::commit::CommitFile;
use super::record::{HEADER_BYTES, Record, seal, staged_record};
use super::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader, segment_name};
use super::spares::Spares;
use super::view::EntryLocation;
use super::{LogError, LogState, Lsn, Shared};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::encryption;

/// Maximum buffer capacity kept between flushes. Most group commits are far smaller.
const MAX_RETAINED_BUFFER_BYTES: usize = 1 << 20;

/// A write is padded with zeros to the end of a block. The kernel would otherwise read that block first, unless it is cached.
pub(super) const BLOCK_BYTES: u64 = 4_096;

/// Window of the moving average of flush sizes. Averaging hides the occasional small flush in a workload of large ones.
const AVERAGED_FLUSHES: usize = 8;

/// The half of the log that blocks on the disk.
pub struct LogWriter {
    pub(super) shared: Arc<Shared>,
    pub(super) nonce: u64,
    pub(super) spares: Spares,
    pub(super) commit_file: CommitFile,
    /// The highest entry index in each full segment that has not been recycled yet, oldest first.
    pub(super) full_segment_max_indexes: VecDeque<Option<u64>>,
    pub(super) active: Arc<Segment>,
    /// Highest index among the entries in the active segment, truncated ones included.
    pub(super) active_max_index: Option<u64>,
    /// Offset of the next record in the active segment.
    pub(super) position: u64,
    /// The state of the log up to `position`.
    pub(super) written_state: LogState,
    /// Whether the last record is a mark that proves the durability of all earlier records, so that no new mark is
    /// needed.
    pub(super) is_marked: bool,
    /// Records taken from the shared log and not yet written.
    pub(super) pending: Pending,
    /// Bytes that were pending when the last flush began.
    pub(super) flushed_bytes: usize,
    /// Moving average of `flushed_bytes` over about the last [`AVERAGED_FLUSHES`].
    pub(super) average_flush_bytes: usize,
    /// The entries of the run that is being written.
    pub(super) run_entries: Vec<RunEntry>,
}

/// Encoded records. Those before offset `written_bytes` are already in segments.
#[derive(Default)]
pub(super) struct Pending {
    bytes: Vec<u8>,
    written_bytes: usize,
}

/// An entry in the run that is being written.
pub(super) struct RunEntry {
    index: u64,
    lsn: Lsn,
    location: EntryLocation,
}

impl LogWriter {
    /// Writes and syncs all staged records, and returns the LSN up to which the log is durable.
    ///
    /// # Errors
    ///
    /// An error is permanent: every later call returns it again. The exception is a write that hits a full disk
    /// ([`LogError::is_disk_full`]): records that are not yet durable stay pending, and `flush` may be retried.
    /// [`LogWriter::is_poisoned`] distinguishes the two cases. In either case some of the staged records may have
    /// become durable: see [`super::Log::durable`].
    pub fn flush(&mut self) -> Result<Lsn, LogError> {
        let staged = std::mem::take(&mut self.shared.lock_for_staging()?.staged);
        self.flushed_bytes = self.pending.extend(staged);
        self.average_flush_bytes -= self.average_flush_bytes / AVERAGED_FLUSHES;
        self.average_flush_bytes += self.flushed_bytes / AVERAGED_FLUSHES;
        while !self.pending.is_empty() {
            self.write_run()?;
            self.recycle()?;
            if !self.pending.is_empty() {
                self.roll_segment()?;
            }
        }
        let mut inner = self.shared.lock();
        inner.spare_buffer = self.pending.take_buffer();
        Ok(inner.durable_lsn)
    }

    /// Returns the file name of the active segment.
    pub fn file_name(&self) -> String {
        segment_name(self.active.sequence)
    }

    /// Returns the file names of all segments in use.
    pub fn file_names(&self) -> Vec<String> {
        self.shared.lock().segments.iter().map(|segment| segment_name(segment.sequence)).collect()
    }

    /// Returns the number of bytes that were pending when the last flush began.
    pub fn flushed_bytes(&self) -> u64 {
        self.flushed_bytes as u64
    }

    /// Returns whether a permanent error has occurred.
    pub fn is_poisoned(&self) -> bool {
        self.shared.lock().failure.is_some()
    }

    /// Performs one short step of idle-time work: writes a mark, which proves that the last records were durable, and
    /// zero-fills a chunk of the next spare. Returns whether all work is done; if not, call it again. Also call it once
    /// before closing.
    ///
    /// # Errors
    ///
    /// Fails if the disk has no space for the spare ([`LogError::is_disk_full`]). That error is harmless, and gives a
    /// warning before a flush needs the space. Other errors are permanent, like those of [`LogWriter::flush`].
    pub fn maintain(&mut self) -> Result<bool, LogError> {
        self.mark()?;
        self.fill_spare(self.spares.chunk_bytes())
    }

    /// Returns whether records wait for a flush.
    pub fn has_staged_records(&self) -> bool {
        self.shared.lock().staged_bytes > 0
    }

    /// Flushes and writes the mark without preparing a spare, for use when the disk has no space for one.
    pub fn mark(&mut self) -> Result<(), LogError> {
        self.flush()?;
        if self.is_marked {
            return Ok(());
        }
        for _ in 0..self.marks_needed().min(self.remaining_bytes() / HEADER_BYTES as u64) {
            self.shared.lock_for_staging()?.stage(&Record::Mark);
            self.flush()?;
        }
        Ok(())
    }

    /// A mark that shares a cipher block with the last record is lost together with it, and the corruption would pass
    /// for a torn tail. A second mark follows it.
    pub(super) fn marks_needed(&self) -> u64 {
        let shares_block = !self.position.is_multiple_of(encryption::BLOCK_BYTES as u64);
        1 + u64::from(
            self.spares.is_encrypted() && shares_block && !planted(PlantedBug::SingleMark),
        )
    }

    /// Prepares the next spare under load, so that no flush has to wait while a whole segment is zero-filled. Call it
    /// after a flush, once the callers waiting for that flush have been notified.
    ///
    /// Does nothing unless the active segment is a quarter full, flushes are small and there is no spare. It then fills
    /// a chunk large enough that the spare is ready when needed. Fails like [`LogWriter::maintain`].
    pub fn prepare_spare(&mut self) -> Result<(), LogError> {
        let is_early = self.position < self.active.len_bytes / 4;
        if is_early || !self.spares.should_zero_fill(self.average_flush_bytes) {
            return Ok(());
        }
        // Fill twice as many bytes as the flush wrote, so that the spare is ready in time even if only half of the
        // active segment is left.
        let chunk_bytes = self.spares.chunk_bytes().max(2 * self.flushed_bytes as u64);
        self.fill_spare(chunk_bytes).map(|_| ())
    }

    /// Removes all spares but one, to free space on a full disk.
    pub fn release_spares(&mut self) -> Result<(), LogError> {
        self.keep_spares(1)
    }

    /// Removes all but `max_spares` spares.
    pub fn keep_spares(&mut self, max_spares: usize) -> Result<(), LogError> {
        drop(self.shared.lock_for_staging()?);
        self.spares.trim(max_spares).map_err(|error| self.poison(error))
    }

    /// Writes and syncs the pending records that fit into the active segment.
    fn write_run(&mut self) -> Result<(), LogError> {
        let synced = self.shared.lock().durable_lsn;
        let (remaining_bytes, mut last, mut run_bytes) =
            (self.remaining_bytes() as usize, synced, 0);
        let pending = self.pending.bytes_mut();
        let (mut state, mut max_index, mut is_marked) =
            (self.written_state.clone(), self.active_max_index, self.is_marked);
        self.run_entries.clear();
        while run_bytes < pending.len() {
            let (header, record) = staged_record(&pending[run_bytes..]);
            if run_bytes + header.len_bytes() > remaining_bytes {
                break;
            }
            last = last.next();
            let offset = self.position + run_bytes as u64;
            seal(&mut pending[run_bytes..], &self.active.seed, offset, last, synced);
            if let Record::Entry(id) = record {
                let location = EntryLocation::Written {
                    sequence: self.active.sequence,
                    offset: offset as u32,
                    payload_bytes: header.payload_bytes as u32,
                };
                self.run_entries.push(RunEntry { index: id.index, lsn: last, location });
                max_index = max_index.max(Some(id.index));
            }
            state.apply(&record);
            // A mark proves only that the records of earlier flushes are durable. If another thread staged a record
            // between the previous flush and the mark, the mark does not cover that record, and another mark is
            // needed.
            is_marked = record == Record::Mark && synced.next() == last;
            run_bytes += header.len_bytes();
        }
        if run_bytes == 0 {
            return Ok(());
        }
        let (active, position) = (&self.active, self.position);
        let end = (position + run_bytes as u64).next_multiple_of(BLOCK_BYTES).min(active.len_bytes);
        let write = |bytes: &[u8]| active.file.write_at(position, bytes);
        let written = self.pending.with_padded(run_bytes, (end - position) as usize, write);
        written
            .map_err(|error| self.poison_unless_disk_full(active.io("write", position, error)))?;
        if !planted(PlantedBug::FsyncSkipped) {
            let synced = match active.file.device() {
                Some(device) => device.flush_log(|| active.file.sync_data()),
                None => active.file.sync_data(),
            };
            synced.map_err(|error| self.poison(active.io("sync", position, error)))?;
        }
        (self.written_state, self.active_max_index, self.is_marked) = (state, max_index, is_marked);
        self.position += run_bytes as u64;
        self.pending.advance(run_bytes);
        self.publish(run_bytes, last);
        Ok(())
    }

    /// Publishes that a run of `run_bytes`, ending with the record `last`, is durable.
    fn publish(&self, run_bytes: usize, last: Lsn) {
        let mut inner = self.shared.lock();
        assert!(
            inner.durable_lsn < last && last <= inner.last_lsn,
            "records must become durable in order"
        );
        inner.durable_lsn = last;
        inner.staged_bytes -= run_bytes;
        for entry in &self.run_entries {
            inner.view.mark_written(entry.index, entry.lsn, entry.location);
        }
        inner.view.evict(self.shared.options.cache_bytes);
        inner.close_old_segments();
    }

    /// Starts the next segment, large enough for the first pending record.
    fn roll_segment(&mut self) -> Result<(), LogError> {
        let (first, _) = staged_record(self.pending.bytes_mut());
        let min_bytes = (SEGMENT_HEADER_BYTES + first.len_bytes()) as u64;
        let spare = self.spares.acquire(min_bytes, self.average_flush_bytes);
        let spare = spare.map_err(|error| self.poison_unless_disk_full(error))?;
        let sequence =
            self.active.sequence.checked_add(1).expect("segment sequence number overflowed");
        let header = SegmentHeader {
            sequence,
            nonce: self.nonce,
            first_lsn: self.shared.lock().durable_lsn.next(),
            state: self.written_state.clone(),
        };
        let next = self
            .spares
            .activate(spare, &header)
            .map_err(|error| self.poison_unless_disk_full(error))?;
        self.spares.sync_dir().map_err(|error| self.poison(error))?;
        let next = Arc::new(next);
        self.shared.lock().segments.push_back(ListedSegment::new(next.clone()));
        let max_index = self.active_max_index.take();
        self.full_segment_max_indexes.push_back(max_index);
        self.active = next;
        self.position = SEGMENT_HEADER_BYTES as u64;
        self.sync_extent();
        Ok(())
    }

    fn fill_spare(&mut self, chunk_bytes: u64) -> Result<bool, LogError> {
        self.spares.fill(chunk_bytes).map_err(|error| self.poison_unless_disk_full(error))
    }

    /// Poisons the writer unless the error is a full disk.
    fn poison_unless_disk_full(&self, error: LogError) -> LogError {
        if error.is_disk_full() { error } else { self.poison(error) }
    }

    /// Recycles the oldest segments whose entries are all durably purged.
    fn recycle(&mut self) -> Result<(), LogError> {
        let purged = self.written_state.purged.map(|purged| purged.index);
        let count = self
            .full_segment_max_indexes
            .iter()
            .take_while(|max_index| **max_index <= purged)
            .count();
        if count == 0 {
            return Ok(());
        }
        let purged_segments: Vec<(u32, u64)> = {
            let inner = self.shared.lock();
            inner
                .segments
                .range(..count)
                .map(|segment| (segment.sequence, segment.len_bytes))
                .collect()
        };
        let recycled = self.spares.recycle(&purged_segments).map_err(|error| self.poison(error))?;
        self.full_segment_max_indexes.drain(..recycled);
        self.shared.lock().remove_segments(recycled);
        Ok(())
    }

    /// Returns the number of bytes left in the active segment.
    fn remaining_bytes(&self) -> u64 {
        self.active.len_bytes - self.position
    }

    /// Makes an error permanent.
    fn poison(&self, error: LogError) -> LogError {
        self.shared.lock().failure = Some(error.clone());
        error
    }
}

impl Pending {
    /// Appends batches to the pending records, and returns the number of pending bytes.
    fn extend(&mut self, staged: Vec<Vec<u8>>) -> usize {
        for batch in staged {
            if self.is_empty() {
                // Avoid copying a single batch.
                *self = Pending { bytes: batch, written_bytes: 0 };
            } else {
                self.bytes.extend_from_slice(&batch);
            }
        }
        self.bytes.len() - self.written_bytes
    }

    fn is_empty(&self) -> bool {
        self.written_bytes == self.bytes.len()
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        &mut self.bytes[self.written_bytes..]
    }

    /// Calls `write` with the next `len` bytes. If no records follow them, they are padded with zeros to `padded_len`.
    fn with_padded<T>(
        &mut self,
        len: usize,
        padded_len: usize,
        write: impl FnOnce(&[u8]) -> T,
    ) -> T {
        let (start, end) = (self.written_bytes, self.bytes.len());
        if start + len < end {
            return write(&self.bytes[start..start + len]);
        }
        self.bytes.resize(start + padded_len, 0);
        let result = write(&self.bytes[start..]);
        self.bytes.truncate(end);
        result
    }

    fn advance(&mut self, bytes: usize) {
        self.written_bytes += bytes;
    }

    /// Returns the buffer for reuse, emptied and shrunk to `MAX_RETAINED_BUFFER_BYTES`. No records may be pending.
    fn take_buffer(&mut self) -> Vec<u8> {
        let Pending { mut bytes, .. } = std::mem::take(self);
        bytes.clear();
        bytes.shrink_to(MAX_RETAINED_BUFFER_BYTES);
        bytes
    }
}
