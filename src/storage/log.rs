//! The Raft log: entries, votes, truncations and purges in one ordered write-ahead log.
//!
//! Raft's safety depends on certain writes reaching the disk in the order in which they were issued: a vote before the
//! entries accepted under it, a truncation before the entries that replace the removed ones. A single sequence of
//! records gives that order for free, and one `fdatasync` covers all that were staged together.
//!
//! # Staging and flushing
//!
//! [`Log`] is the shared handle. Its methods update the in-memory log immediately and stage a record in a buffer; they
//! never write to the disk. [`LogWriter`] is owned by the one thread that may block on the disk: [`LogWriter::flush`]
//! writes and syncs all staged records. Records staged in the meantime wait for the next flush, which gives group
//! commit. Every call that stages a record returns its [`Lsn`]; the record is durable once [`Log::durable`] has reached
//! that number. Entries can be read before then, so the leader can replicate them while its own disk is still busy.
//!
//! ```text
//!   append, save_vote, ──► Log ──► view: index and cache   ◄── read, state, term_at
//!   truncate, purge         └────► staged records ──► LogWriter::flush ──► segments, one sync
//! ```
//!
//! # Guarantees
//!
//! * Records up to [`Log::durable`] survive any crash. Of the later records a prefix survives: never a record without
//!   all of its predecessors.
//! * A read returns the entries that were appended, or an error that identifies the corruption. It never returns other
//!   entries or leaves a gap.
//! * A failed write or sync poisons the writer: the contents of the disk are unknown, and a successful retry would
//!   prove nothing. Every later call that stages or flushes returns the same error. The one exception is a full disk
//!   during a write or while the next segment is allocated: unsynced records are written again, so `flush` may be
//!   retried once there is space.
//!
//! # Files
//!
//! Start with `record.rs` (record format), `segment.rs` (segment files) and `spares.rs` (preallocation and recycling).
//! `view.rs` is the in-memory log, `writer.rs` persists it, and `reader.rs` reads entries that are not cached.
//! `closed.rs` keeps a long log cheap.
//! `recovery.rs` opens a log after a crash and distinguishes a torn tail from corruption; `inspect.rs` does the same
//! read-only. `scrub.rs` verifies records that are otherwise never read. `commit.rs` saves the commit index.
//!
//! # Performance
//!
//! A flush should cost little more than its one write and one sync. The staging thread therefore encodes the record and
//! checksums its payload, outside the lock. The writer only completes the 48-byte header of each record and writes the
//! staged buffer as it is. Future segments are zero-filled between flushes, one chunk at a time
//! ([`LogWriter::prepare_spare`]).
//!
//! # Limitations
//!
//! * Only a later record can prove that a flush completed. If the records of the last flush are corrupted afterwards,
//!   recovery therefore mistakes them for a torn write. [`LogWriter::maintain`] appends that proof, an empty *mark*
//!   record; call it when idle and before closing.
//! * The loss of the newest of several segments is detected only if the commit file remains (`lost_tail`).
//! * Recovered entries are not cached: the state machine replays them once, in order, from the OS page cache. Caching
//!   them would need a fresh allocation for each, which costs more than reading and verifying the records again.

mod closed;
mod commit;
mod error;
pub mod inspect;
mod loaded;
mod lost_tail;
mod options;
mod reader;
mod record;
mod recovery;
pub mod scrub;
mod segment;
mod spares;
mod state;
mod view;
mod writer;

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;

pub use self::error::LogError;
pub use self::options::LogOptions;
pub use self::reader::ColdEntries;
pub use self::recovery::{Recovery, TornTail};
pub(super) use self::segment::VERSION as LOG_VERSION;
pub use self::state::LogState;
pub use self::writer::LogWriter;

use self::closed::{ListedSegment, ScannedSegment};
use self::record::{Record, record_bytes};
use self::recovery::OldSegments;
use self::segment::SEGMENT_HEADER_BYTES;
use self::view::{EntryLocation, View};
use super::disk::Disk;
use super::error::LastCorruption;
use crate::types::LogId;

/// Maximum size of an encoded vote. A vote (two numbers and a flag) needs only 17 bytes. The limit ensures that it fits
/// into a segment header.
pub(crate) const MAX_VOTE_BYTES: usize = 1024;

/// The closed segments, or parts of them with one term, that a purge should remove at once.
const PURGED_RUNS: usize = 8;

/// The size of a read that only verifies entries.
const VERIFIED_BATCH_BYTES: u64 = 1 << 20;

/// An entry of the Raft log. The payload is opaque to the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogEntry {
    pub id: LogId,
    /// Cached without copying: a slice of a larger buffer keeps that whole buffer in memory.
    pub payload: Bytes,
}

/// Log sequence number of a record. Records are numbered from 1, without gaps, over the lifetime of a log; 0 precedes
/// all of them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

impl Lsn {
    fn next(self) -> Lsn {
        Lsn(self.0 + 1)
    }
}

/// A handle on the log; clones share it.
#[derive(Clone)]
pub struct Log {
    shared: Arc<Shared>,
}

/// State shared by the handles and the writer.
struct Shared {
    disk: Arc<dyn Disk>,
    options: LogOptions,
    inner: Mutex<Inner>,
    last_corruption: LastCorruption,
}

/// The state under the lock, which is held only briefly and never across disk I/O.
struct Inner {
    view: View,
    /// Encoded records that no flush has picked up yet, one batch per call. The final record has the LSN `last_lsn`.
    staged: Vec<Vec<u8>>,
    /// The emptied buffer of a written batch, kept for reuse: a fresh allocation per batch costs as much as encoding
    /// into it.
    spare_buffer: Vec<u8>,
    /// Bytes of the records that are staged or being written.
    staged_bytes: usize,
    /// Bytes of all records staged since the log was opened.
    appended_bytes: u64,
    /// LSN of the most recently staged record.
    last_lsn: Lsn,
    durable_lsn: Lsn,
    committed: Option<LogId>,
    is_committed_saved: bool,
    /// The segments that may hold entries of the view, in order and without gaps.
    segments: VecDeque<ListedSegment>,
    /// The closed segments that were read last, newest first.
    scans: VecDeque<Arc<ScannedSegment>>,
    /// The error that poisoned the writer.
    failure: Option<LogError>,
}

impl Log {
    /// Opens the log on `disk`, or creates one if there is none. Verifies every record, truncates a torn tail, and
    /// fails if an acknowledged record is corrupt.
    pub fn open(
        disk: Arc<dyn Disk>,
        options: LogOptions,
    ) -> Result<(Log, LogWriter, Recovery), LogError> {
        recovery::open(disk, options, OldSegments::Verify)
    }

    /// Like [`Log::open`], but reads only the headers of the old segments of a long log. The log must have Raft's log matching
    /// property: an id determines its entry and all earlier ones.
    pub fn open_lazily(
        disk: Arc<dyn Disk>,
        options: LogOptions,
    ) -> Result<(Log, LogWriter, Recovery), LogError> {
        recovery::open(disk, options, OldSegments::Skip)
    }

    /// Verifies those entries from `index` on that [`Log::open_lazily`] may have skipped.
    pub fn verify_from(&self, mut index: u64) -> Result<(), LogError> {
        let end = self.shared.lock().view.first_located_index();
        while let Some(last) = self.read(index..end, VERIFIED_BATCH_BYTES)?.pop() {
            index = last.id.index + 1;
        }
        Ok(())
    }

    /// Returns whether a directory with these files has a log.
    pub fn exists(names: &[String]) -> bool {
        !segment::find_files(names.to_vec()).0.is_empty()
    }

    /// Removes all files of a log. All handles on it must have been dropped.
    pub fn wipe(disk: &Arc<dyn Disk>) -> Result<(), LogError> {
        segment::remove_all(&**disk)
    }

    /// Returns the maximum payload size of an entry.
    pub fn max_payload_bytes(&self) -> usize {
        self.shared.options.max_payload_bytes
    }

    /// Returns the total size of the segment files in use.
    pub fn file_bytes(&self) -> u64 {
        self.shared.lock().segments.iter().map(|segment| segment.len_bytes).sum()
    }

    /// Returns about how many bytes the entries from `index` on take, or `None` if the first of them is purged.
    pub fn bytes_from(&self, index: u64) -> Option<u64> {
        let inner = self.shared.lock();
        if index < inner.view.first_index() {
            return None;
        }
        // The position in the concatenation of all segments. Entries that are not written yet count as nothing, and those in a
        // closed segment as all of it.
        let position = |index| {
            let sequence = inner.view.sequence_of(index)?;
            let earlier = inner.segments.iter().take_while(|it| it.sequence < sequence);
            let start: u64 = earlier.map(|it| it.len_bytes).sum();
            Some(match inner.view.location(index) {
                Some(EntryLocation::Written { offset, payload_bytes, .. }) => {
                    start + u64::from(offset)..start + u64::from(offset) + u64::from(payload_bytes)
                }
                _ => start..start + inner.segment(sequence)?.len_bytes,
            })
        };
        let last = (index..inner.view.end_index()).rev().find_map(position);
        Some(
            position(index)
                .zip(last)
                .map_or(0, |(first, last)| last.end.saturating_sub(first.start)),
        )
    }

    /// Returns the index up to which one purge should go, if the log is so long that removing all its files would delay a flush.
    pub fn max_purge_step(&self) -> Option<u64> {
        self.shared.lock().view.end_of_closed_run(PURGED_RUNS).map(|end| end - 1)
    }

    /// Returns the total size of the records staged since the log was opened.
    pub fn appended_bytes(&self) -> u64 {
        self.shared.lock().appended_bytes
    }

    /// Returns the size of the unflushed records, which [`LogOptions::max_staged_bytes`] limits.
    pub fn staged_bytes(&self) -> usize {
        self.shared.lock().staged_bytes
    }

    /// Returns whether unflushed records exceed half their limit, in which case callers should delay appends.
    pub fn is_backlogged(&self) -> bool {
        self.staged_bytes() > self.shared.options.max_staged_bytes / 2
    }

    /// Returns whether [`Log::append`] would accept these entries on top of the unflushed records.
    pub fn has_room_for(&self, entries: &[LogEntry]) -> bool {
        let len_bytes = entries.iter().map(|entry| record_bytes(entry.payload.len())).sum();
        self.shared.lock().has_room_for(len_bytes, &self.shared.options)
    }

    /// Appends entries, which must continue the log. The first entry of an empty log that was never purged may have any
    /// index. Either all entries are accepted or none.
    pub fn append(&self, entries: Vec<LogEntry>) -> Result<Lsn, LogError> {
        let options = &self.shared.options;
        let payloads = entries.iter().map(|entry| entry.payload.len());
        payloads
            .clone()
            .try_for_each(|len| check_len("a payload", len, options.max_payload_bytes))?;
        let mut batch = std::mem::take(&mut self.shared.lock_for_staging()?.spare_buffer);
        // The writer pads the last block, which must not make it copy a large batch.
        batch.reserve(payloads.map(record_bytes).sum::<usize>() + writer::BLOCK_BYTES as usize);
        for LogEntry { id, payload } in &entries {
            Record::Entry(*id).encode(payload, &mut batch);
        }
        let mut inner = self.shared.lock_for_staging()?;
        inner.view.check_contiguous(&entries)?;
        if !inner.has_room_for(batch.len(), options) {
            let max_bytes = options.max_staged_bytes;
            return Err(LogError::Backlog { staged_bytes: inner.staged_bytes, max_bytes });
        }
        for entry in entries {
            inner.last_lsn = inner.last_lsn.next();
            let lsn = inner.last_lsn;
            inner.view.stage(entry, lsn);
        }
        inner.push_batch(batch);
        inner.view.evict(options.cache_bytes);
        Ok(inner.last_lsn)
    }

    /// Replaces the vote, at most `MAX_VOTE_BYTES` long.
    pub fn save_vote(&self, vote: Bytes) -> Result<Lsn, LogError> {
        check_len("a vote", vote.len(), MAX_VOTE_BYTES)?;
        let mut inner = self.shared.lock_for_staging()?;
        inner.stage(&Record::Vote(vote));
        Ok(inner.last_lsn)
    }

    /// Removes the entries after this index. `None` removes all entries, which is allowed only if the log was never
    /// purged.
    pub fn truncate_after(&self, after: Option<u64>) -> Result<Lsn, LogError> {
        let mut inner = self.shared.lock_for_staging()?;
        let LogState { purged, last, .. } = inner.view.state();
        if let Some(purged) = *purged
            && after.is_none_or(|after| after < purged.index)
        {
            return Err(LogError::TruncatesPurged { after, purged });
        }
        if last.is_none_or(|last| after.is_some_and(|after| after >= last.index)) {
            return Ok(inner.last_lsn);
        }
        let last_kept =
            after.and_then(|index| Some(LogId { term: inner.view.term_at(index)?, index }));
        // `last_kept` is `None` when truncating before the first entry, which is possible only if the log was never
        // purged.
        inner.stage(&last_kept.map_or(Record::Clear, Record::Truncate));
        Ok(inner.last_lsn)
    }

    /// Discards the entries up to `upto`. If `upto` is beyond the last entry, the log continues after `upto`.
    pub fn purge(&self, upto: LogId) -> Result<Lsn, LogError> {
        let mut inner = self.shared.lock_for_staging()?;
        if inner.view.state().purged.is_none_or(|purged| purged.index < upto.index) {
            inner.stage(&Record::Purge(upto));
        }
        Ok(inner.last_lsn)
    }

    /// Returns the LSN up to which all records survive a crash.
    pub fn durable(&self) -> Lsn {
        self.shared.lock().durable_lsn
    }

    /// Returns the bounds of the log and the vote, including changes that are only staged.
    pub fn state(&self) -> LogState {
        self.shared.lock().view.state().clone()
    }

    /// Returns the term of the entry at `index`, if that entry is in the log or is the last purged one.
    pub fn term_at(&self, index: u64) -> Option<u64> {
        self.shared.lock().view.term_at(index)
    }

    /// Returns the entries of `range` that are in the log, in order, until their payloads would exceed `max_bytes`.
    /// Returns at least one entry if there is any. Never waits for a flush.
    pub fn read(&self, range: Range<u64>, max_bytes: u64) -> Result<Vec<LogEntry>, LogError> {
        reader::read(&self.shared, range, max_bytes)
            .inspect_err(|error| self.record_corruption(error))
    }

    /// Returns the entries for which [`Log::read`] would have to wait for the disk, if any.
    pub fn cold_entries(&self, range: Range<u64>, max_bytes: u64) -> Option<ColdEntries> {
        ColdEntries::find(&self.shared, range, max_bytes)
    }

    /// Returns the message of the last corruption error that a read or the scrub hit since the log was opened.
    pub fn last_corruption(&self) -> Option<String> {
        self.shared.last_corruption.get()
    }

    fn record_corruption(&self, error: &LogError) {
        if error.is_corrupt() {
            self.shared.last_corruption.note(error);
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("a thread panicked while holding the log's lock")
    }

    /// Locks the log for staging. Fails if the writer is poisoned.
    fn lock_for_staging(&self) -> Result<MutexGuard<'_, Inner>, LogError> {
        let inner = self.lock();
        match &inner.failure {
            Some(failure) => Err(failure.clone()),
            None => Ok(inner),
        }
    }
}

impl Inner {
    fn has_room_for(&self, len_bytes: usize, options: &LogOptions) -> bool {
        self.staged_bytes == 0 || self.staged_bytes + len_bytes <= options.max_staged_bytes
    }

    /// Stages a record other than an entry.
    fn stage(&mut self, record: &Record) {
        let payload = if let Record::Vote(vote) = record { &vote[..] } else { &[] };
        let mut batch = Vec::new();
        record.encode(payload, &mut batch);
        self.last_lsn = self.last_lsn.next();
        self.view.apply(record);
        self.push_batch(batch);
    }

    fn push_batch(&mut self, batch: Vec<u8>) {
        self.staged_bytes += batch.len();
        self.appended_bytes += batch.len() as u64;
        self.staged.push(batch);
    }

    fn segment(&self, sequence: u32) -> Option<&ListedSegment> {
        let first = self.segments.front()?.sequence;
        self.segments.get(sequence.checked_sub(first)? as usize)
    }
}

fn check_len(what: &'static str, len_bytes: usize, max_bytes: usize) -> Result<(), LogError> {
    if len_bytes > max_bytes {
        return Err(LogError::TooLarge { what, len_bytes, max_bytes });
    }
    Ok(())
}
