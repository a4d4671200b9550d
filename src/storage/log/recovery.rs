//! Crash recovery: opens a log and distinguishes a torn tail from corruption.
//!
//! The segments are read in order and every record is verified, except in those that [`OldSegments::Skip`] leaves to the scrub. A record that fails verification is classified as
//! follows:
//!
//! * In any segment but the last, it is corrupt. A segment is synced to its end before the next one exists, and the
//!   next one's header holds the LSN of its first record.
//! * In the last segment, it is corrupt if the `synced` field of a later valid record shows that it was durable. The
//!   records of every flush carry the LSN up to which earlier flushes were durable, so this test covers all but the
//!   last flush. It covers the last flush too if a mark follows it ([`LogWriter::maintain`]). The later record is found
//!   without trusting the length of the broken one, by trying every multiple of 8, and a valid header is enough.
//! * Otherwise the record was never reported as durable: it was torn, and the log ends before it.
//!
//! Corruption is an error. Truncating the log there would drop records that this node has acknowledged, while Raft
//! would still count the node as having them.
//!
//! Recovery then makes what it read durable, because reads may be ahead of the disk: a process that died leaves writes
//! in the OS page cache, and after a failed sync the cache may hold data that the OS will never write. The steps are:
//!
//! 1. Sync the directory.
//! 2. Rewrite the last segment as it was read. If it ends with a mark followed only by zeros, rewrite only the mark:
//!    the records before a mark were durable when it was written, but the mark itself may not be on the disk.
//! 3. Zero everything after the last record, so that no record beyond the truncation point can later be mistaken for a
//!    continuation of the log.
//! 4. Sync the segment once.
//! 5. Write a mark, so that the next recovery has proof that all of this is durable.
//!
//! A crash may interrupt any step, which is then simply repeated: nothing is acknowledged before the mark.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::closed::{ListedSegment, max_open_segments};
use super::commit::{CommitFile, Recorded};
use super::loaded::{LoadedSegment, load};
use super::record::{Header, Record};
use super::segment::{Segment, SegmentHeader, find_files};
use super::spares::Spares;
use super::view::{EntryLocation, View};
use super::writer::Pending;
use super::{
    Inner, Log, LogError, LogOptions, LogState, LogWriter, Lsn, MAX_VOTE_BYTES,
    SEGMENT_HEADER_BYTES, Shared, lost_tail,
};
use crate::knobs;
use crate::storage::disk::Disk;
use crate::storage::error::LastCorruption;

/// Sequence number of the first segment of a log. No segment has the number 0.
const FIRST_SEQUENCE: u32 = 1;

/// The result of recovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovery {
    /// Entries in the log.
    pub entries: u64,
    /// Segments read.
    pub segments: usize,
    /// The truncation point, if the last flush was interrupted.
    pub torn: Option<TornTail>,
}

/// The position at which a torn log was truncated. Nothing after it was ever acknowledged.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    pub segment: String,
    pub offset: u64,
}

/// The treatment of the segments of a long log that will be closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OldSegments {
    Verify,
    /// Reads only their headers, where these show which entries a segment has.
    Skip,
}

pub(super) fn open(
    disk: Arc<dyn Disk>,
    options: LogOptions,
    old_segments: OldSegments,
) -> Result<(Log, LogWriter, Recovery), LogError> {
    options.validate()?;
    // Records will depend on the directory entries seen now, so these must survive the next power cut.
    disk.sync_dir().map_err(|error| LogError::io("sync", disk.locate(""), 0, error))?;
    let names = disk.list().map_err(|error| LogError::io("list", disk.locate(""), 0, error))?;
    let commit_file = CommitFile::new(disk.clone(), &names)?;
    let (mut sequences, spare_names) = find_files(names);
    let mut spares = Spares::adopt(disk.clone(), options.segment_bytes, spare_names)?;
    if sequences.is_empty() {
        create(&mut spares, options.nonce)?;
        sequences.push(FIRST_SEQUENCE);
    }
    let (leftover, chain) = newest_chain(&sequences);

    let mut replay = Replay::default();
    let (old, new) = chain.split_at(chain.len().saturating_sub(max_open_segments()));
    for &sequence in old {
        if !(old_segments == OldSegments::Skip && replay.skip_segment(&*disk, sequence)?) {
            replay.read_segment(&*disk, sequence)?;
        }
        replay.close_segments();
    }
    for &sequence in new {
        replay.read_segment(&*disk, sequence)?;
    }
    let (parts, recovery) = replay.finish(&commit_file.recorded)?;
    let leftover = leftover.iter().map(|&sequence| {
        let (file, location) = Segment::open_file(&*disk, sequence)?;
        let len_bytes = file.len().map_err(|error| LogError::io("read", location, 0, error))?;
        Ok((sequence, len_bytes))
    });
    spares.recycle(&leftover.collect::<Result<Vec<_>, LogError>>()?)?;
    let (log, mut writer) = parts.assemble(disk, options, spares, commit_file);
    // The second mark may be missing, after a crash or if the log was in plaintext before.
    writer.is_marked &= writer.marks_needed() == 1;
    match writer.maintain() {
        // A full disk is not fatal here: the existing log is intact, and later writes will report the lack of space.
        Err(error) if !error.is_disk_full() => Err(error),
        _ => Ok((log, writer, recovery)),
    }
}

/// Splits the sorted sequence numbers at the last gap, into leftover segments and the current chain of consecutive
/// segments.
///
/// A crash can undo the removal of some segments but not of others, which leaves segments before a gap. If the gap has
/// another cause, entries are missing, and [`Replay::verify`] detects that.
pub(super) fn newest_chain(sequences: &[u32]) -> (&[u32], &[u32]) {
    let chain = sequences.chunk_by(|a, b| a + 1 == *b).next_back().unwrap_or_default();
    sequences.split_at(sequences.len() - chain.len())
}

/// Creates the first segment of a new log.
fn create(spares: &mut Spares, nonce: u64) -> Result<(), LogError> {
    let header = SegmentHeader {
        sequence: FIRST_SEQUENCE,
        nonce,
        first_lsn: Lsn(1),
        state: Default::default(),
    };
    let spare = spares.acquire(SEGMENT_HEADER_BYTES as u64, 0)?;
    spares.activate(spare, &header)?;
    spares.sync_dir()
}

/// The state of the log as far as it has been replayed.
#[derive(Default)]
pub(super) struct Replay {
    pub view: View,
    /// LSN of the last record read.
    pub last_lsn: Lsn,
    /// The index that follows the last entry written before the oldest segment. Entries below it were in segments that
    /// no longer exist, so they must have been purged or truncated.
    pub missing_below: Option<u64>,
    /// The segments before `segments`, each with its highest index.
    closed: Vec<(ListedSegment, Option<u64>)>,
    /// The location of the first of them, for messages.
    first_location: Option<String>,
    pub segments: Vec<LoadedSegment>,
}

impl Replay {
    fn read_segment(&mut self, disk: &dyn Disk, sequence: u32) -> Result<(), LogError> {
        let (loaded, header) = load(disk, sequence)?;
        self.begin_segment(&loaded.segment, &header)?;
        self.read_records(loaded)
    }

    /// Applies a full segment without reading its records, if it begins and ends in the same term. By log matching, the log after it
    /// is then the log before it, plus entries of that term. Returns whether that is so.
    fn skip_segment(&mut self, disk: &dyn Disk, sequence: u32) -> Result<bool, LogError> {
        let ((segment, header), (_, next)) =
            (Segment::open(disk, sequence)?, Segment::open(disk, sequence + 1)?);
        let Some((before, after)) = header.state.last.zip(next.state.last) else {
            return Ok(false);
        };
        if before.term != after.term || before.index > after.index {
            return Ok(false);
        }
        self.begin_segment(&segment, &header)?;
        self.view.skip_segment(sequence, next.state);
        self.last_lsn = Lsn(next.first_lsn.0 - 1);
        let skipped = LoadedSegment::new(segment, header.nonce);
        self.segments.push(LoadedSegment { max_index: Some(after.index), ..skipped });
        knobs::probe("log_segment_skipped");
        Ok(true)
    }

    /// Closes the segments so far. The last one stays in `segments`, because its successor is compared with it.
    fn close_segments(&mut self) {
        let last = self.segments.pop().expect("a segment was applied");
        self.view.close_segment(last.segment.sequence);
        for LoadedSegment { segment, max_index, .. } in
            std::mem::replace(&mut self.segments, vec![last])
        {
            self.first_location.get_or_insert_with(|| segment.location.clone());
            self.closed
                .push((ListedSegment { open: None, ..ListedSegment::new(segment) }, max_index));
        }
    }

    /// Applies the records of a segment. Must follow `begin_segment` for that segment.
    pub(crate) fn read_records(&mut self, mut loaded: LoadedSegment) -> Result<(), LogError> {
        while let Some((header, record)) = loaded.next_record(self.last_lsn) {
            self.apply(&mut loaded, header, &record)?;
        }
        // Only the contents of the last segment are needed again.
        if let Some(previous) = self.segments.last_mut() {
            previous.content = Bytes::new();
        }
        self.segments.push(loaded);
        Ok(())
    }

    /// Checks that a segment continues the previous ones. The first segment initializes the replay instead.
    pub(crate) fn begin_segment(
        &mut self,
        segment: &Segment,
        header: &SegmentHeader,
    ) -> Result<(), LogError> {
        let Some(previous) = self.segments.last() else {
            self.view = View::starting_at(header.state.clone());
            self.last_lsn = Lsn(header.first_lsn.0 - 1);
            self.missing_below = header.state.next_index();
            return Ok(());
        };
        if header.nonce != previous.nonce {
            return Err(segment.corrupt(0, None, "the segment belongs to another log"));
        }
        if header.first_lsn != self.last_lsn.next() {
            let problem = "an acknowledged record is missing";
            return Err(previous.segment.corrupt(previous.end as u64, None, problem));
        }
        if header.state != *self.view.state() {
            return Err(segment.corrupt(0, None, "the header contradicts the previous segments"));
        }
        Ok(())
    }

    fn apply(
        &mut self,
        loaded: &mut LoadedSegment,
        header: Header,
        record: &Record,
    ) -> Result<(), LogError> {
        if let Err(problem) = self.check(record) {
            return Err(loaded.segment.corrupt(loaded.end as u64, None, problem));
        }
        match record {
            Record::Entry(id) => {
                let location = EntryLocation::Written {
                    sequence: loaded.segment.sequence,
                    offset: loaded.end as u32,
                    payload_bytes: header.payload_bytes as u32,
                };
                self.view.push(*id, location);
                loaded.max_index = loaded.max_index.max(Some(id.index));
            }
            Record::Truncate(last) => {
                self.missing_below = self.missing_below.map(|below| below.min(last.index + 1));
                self.view.apply(record);
            }
            Record::Clear => {
                self.missing_below = None;
                self.view.apply(record);
            }
            Record::Vote(_) | Record::Purge(_) | Record::Mark => self.view.apply(record),
        }
        loaded.is_marked = *record == Record::Mark && header.synced == self.last_lsn;
        self.last_lsn = header.lsn;
        loaded.end += header.len_bytes();
        Ok(())
    }

    /// Checks that the log could have written this record in its current state.
    fn check(&self, record: &Record) -> Result<(), &'static str> {
        let LogState { purged, last, .. } = self.view.state();
        let is_valid = match record {
            Record::Entry(id) => last.is_none_or(|last| id.index == last.index + 1),
            Record::Truncate(last_kept) => {
                purged.is_none_or(|purged| purged.index <= last_kept.index)
                    && last.is_some_and(|last| last_kept.index < last.index)
            }
            Record::Clear => purged.is_none(),
            Record::Purge(upto) => purged.is_none_or(|purged| purged.index < upto.index),
            Record::Vote(vote) => vote.len() <= MAX_VOTE_BYTES,
            Record::Mark => true,
        };
        if is_valid {
            Ok(())
        } else {
            Err("a record has a valid checksum but does not continue the log")
        }
    }

    /// Checks that no entries are missing at either end, and returns the torn tail, if any.
    pub(crate) fn verify(&self, recorded: &Recorded) -> Result<Option<TornTail>, LogError> {
        let first = &self.segments.first().expect("a log has a segment").segment;
        let purged = self.view.state().purged;
        if let Some(below) = self.missing_below
            && purged.is_none_or(|purged| purged.index + 1 < below)
        {
            let index = purged.map(|purged| purged.index + 1);
            let segment = self.first_location.as_ref().unwrap_or(&first.location).clone();
            let problem = "earlier segments are missing";
            return Err(LogError::Corrupt { segment, offset: 0, index, problem });
        }
        let newest = self.segments.last().expect("a log has a segment");
        let torn = newest.classify_tail(self.last_lsn)?;
        lost_tail::check(newest, self.last_lsn, self.view.state().last, recorded).map(|()| torn)
    }

    /// Checks and repairs the tail, and returns the recovered log.
    fn finish(self, recorded: &Recorded) -> Result<(LogParts, Recovery), LogError> {
        let torn = self.verify(recorded)?;
        self.segments.last().expect("a log has a segment").repair()?;
        let Replay { view, last_lsn, closed, segments, .. } = self;
        let recovery =
            Recovery { entries: view.entries(), segments: closed.len() + segments.len(), torn };
        Ok((LogParts { view, last_lsn, closed, segments }, recovery))
    }
}

/// A log that was read, verified and repaired.
struct LogParts {
    view: View,
    last_lsn: Lsn,
    closed: Vec<(ListedSegment, Option<u64>)>,
    segments: Vec<LoadedSegment>,
}

impl LogParts {
    fn assemble(
        self,
        disk: Arc<dyn Disk>,
        options: LogOptions,
        spares: Spares,
        commit_file: CommitFile,
    ) -> (Log, LogWriter) {
        let tail = self.segments.last().expect("a log has a segment");
        let (active, nonce, is_marked) = (tail.segment.clone(), tail.nonce, tail.is_marked);
        let (position, active_max_index) = (tail.end as u64, tail.max_index);
        let open =
            self.segments.into_iter().map(|it| (ListedSegment::new(it.segment), it.max_index));
        let (segments, mut full_segment_max_indexes): (_, VecDeque<_>) =
            self.closed.into_iter().chain(open).unzip();
        full_segment_max_indexes.pop_back();
        let written_state = self.view.state().clone();
        let mut inner = Inner {
            view: self.view,
            staged: Vec::new(),
            spare_buffer: Vec::new(),
            staged_bytes: 0,
            appended_bytes: 0,
            last_lsn: self.last_lsn,
            durable_lsn: self.last_lsn,
            committed: commit_file.recorded.committed(nonce),
            is_committed_saved: true,
            segments,
            scans: VecDeque::new(),
            failure: None,
        };
        inner.close_old_segments();
        let (inner, last_corruption) = (Mutex::new(inner), LastCorruption::default());
        let shared = Arc::new(Shared { disk, options, inner, last_corruption });
        let writer = LogWriter {
            shared: shared.clone(),
            nonce,
            spares,
            commit_file,
            full_segment_max_indexes,
            active,
            active_max_index,
            position,
            written_state,
            is_marked,
            pending: Pending::default(),
            flushed_bytes: 0,
            average_flush_bytes: 0,
            run_entries: Vec::new(),
        };
        (Log { shared }, writer)
    }
}
