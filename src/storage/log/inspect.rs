//! Read-only inspection of a log: the result that recovery would have, and the records of a segment.
//!
//! Recovery stops at the first corruption. Inspection also reads the later segments, each starting from the state in
//! its header. The records between the corruption and that header are unknown, so the first index of a corrupt log is
//! not reported.

use super::commit::Recorded;
use super::loaded::load;
use super::record::Record;
use super::recovery::{Replay, newest_chain};
use super::segment::{SegmentHeader, find_files};
use super::{LogError, LogState, Lsn, TornTail};
use crate::storage::disk::Disk;
use crate::types::LogId;

/// A summary of all segments.
#[derive(Debug, Default)]
pub struct LogSurvey {
    /// The chain of segments in order, omitting those whose header is unreadable.
    pub segments: Vec<SegmentSurvey>,
    /// Sequence numbers of the segments before a gap in the chain. They are left over from a removal that a crash
    /// interrupted.
    pub leftover: Vec<u32>,
    /// Number of files preallocated for future segments.
    pub spares: usize,
    /// The bounds of the log and the vote, as far as the log could be read.
    pub state: LogState,
    /// Index of the first entry, if there is one and no segment is corrupt.
    pub first_index: Option<u64>,
    /// The torn tail of the log, which was never acknowledged.
    pub torn: Option<TornTail>,
    /// The corruption and read errors that were found.
    pub damages: Vec<LogError>,
}

/// A summary of one segment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentSurvey {
    pub sequence: u32,
    pub file: String,
    pub len_bytes: u64,
    /// LSN of the first record.
    pub first_record: u64,
    /// Number of valid records.
    pub records: u64,
    /// Offset just past the last valid record.
    pub end: u64,
}

/// A segment and its records.
#[derive(Debug)]
pub struct SegmentDump {
    pub file: String,
    pub len_bytes: u64,
    pub sequence: u32,
    pub nonce: u64,
    /// LSN of the first record.
    pub first_record: u64,
    /// The state of the log before the first record.
    pub state: LogState,
    pub records: Vec<RecordDump>,
    /// Offset just past the last valid record.
    pub end: u64,
    /// Classification of the bytes after `end`: unused, torn or corrupt.
    pub tail: Result<Option<TornTail>, LogError>,
}

/// A record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordDump {
    pub offset: u64,
    /// The record's LSN.
    pub number: u64,
    /// All records up to this LSN were durable when this one was written.
    pub synced: u64,
    pub kind: &'static str,
    pub id: Option<LogId>,
    pub payload_bytes: usize,
}

/// Reads all segments.
pub fn survey(disk: &dyn Disk) -> Result<LogSurvey, LogError> {
    let names = disk.list().map_err(|error| LogError::io("list", disk.locate(""), 0, error))?;
    let recorded = Recorded::read(disk, &names)?;
    let (sequences, spares) = find_files(names);
    let (leftover, chain) = newest_chain(&sequences);
    let mut survey =
        LogSurvey { leftover: leftover.to_vec(), spares: spares.len(), ..LogSurvey::default() };
    let mut replay = Replay::default();
    for &sequence in chain {
        let (loaded, header) = match load(disk, sequence) {
            Ok(loaded) => loaded,
            Err(error @ LogError::OtherVersion { .. }) => return Err(error),
            Err(error) => {
                survey.restart_replay(&mut replay, error);
                continue;
            }
        };
        if let Err(error) = replay.begin_segment(&loaded.segment, &header) {
            survey.restart_replay(&mut replay, error);
            replay.begin_segment(&loaded.segment, &header)?;
        }
        if !survey.damages.is_empty() {
            replay.missing_below = None; // those segments are corrupt and already reported
        }
        let segment = loaded.segment.clone();
        let result = replay.read_records(loaded);
        let end = replay.segments.last().map_or(0, |loaded| loaded.end as u64);
        survey.segments.push(SegmentSurvey {
            sequence,
            file: segment.location.clone(),
            len_bytes: segment.len_bytes,
            first_record: header.first_lsn.0,
            records: (replay.last_lsn.0 + 1).saturating_sub(header.first_lsn.0),
            end,
        });
        if let Err(error) = result {
            survey.restart_replay(&mut replay, error);
        }
    }
    if !replay.segments.is_empty() {
        survey.state = replay.view.state().clone();
        match replay.verify(&recorded) {
            Ok(torn) => survey.torn = torn,
            Err(error) => survey.damages.push(error),
        }
        let is_complete = survey.damages.is_empty() && replay.view.entries() > 0;
        survey.first_index = is_complete.then(|| replay.view.first_index());
    }
    Ok(survey)
}

impl LogSurvey {
    /// Records a corruption and restarts the replay at the next segment header.
    fn restart_replay(&mut self, replay: &mut Replay, error: LogError) {
        if !replay.segments.is_empty() {
            self.state = replay.view.state().clone();
        }
        self.damages.push(error);
        *replay = Replay::default();
    }
}

/// Reads one segment. Returns `None` if no segment has this sequence number.
pub fn dump(disk: &dyn Disk, sequence: u32) -> Result<Option<SegmentDump>, LogError> {
    let names = disk.list().map_err(|error| LogError::io("list", disk.locate(""), 0, error))?;
    if !find_files(names).0.contains(&sequence) {
        return Ok(None);
    }
    let (mut loaded, header) = load(disk, sequence)?;
    let SegmentHeader { nonce, first_lsn, state, .. } = header;
    let mut last = Lsn(first_lsn.0.saturating_sub(1));
    let mut records = Vec::new();
    while let Some((header, record)) = loaded.next_record(last) {
        let (kind, id) = match &record {
            Record::Entry(id) => ("entry", Some(*id)),
            Record::Vote(_) => ("vote", None),
            Record::Truncate(last) => ("truncate", Some(*last)),
            Record::Clear => ("clear", None),
            Record::Purge(upto) => ("purge", Some(*upto)),
            Record::Mark => ("mark", None),
        };
        records.push(RecordDump {
            offset: loaded.end as u64,
            number: header.lsn.0,
            synced: header.synced.0,
            kind,
            id,
            payload_bytes: header.payload_bytes,
        });
        last = header.lsn;
        loaded.end += header.len_bytes();
    }
    Ok(Some(SegmentDump {
        file: loaded.segment.location.clone(),
        len_bytes: loaded.segment.len_bytes,
        sequence,
        nonce,
        first_record: first_lsn.0,
        state,
        records,
        end: loaded.end as u64,
        tail: loaded.classify_tail(last),
    }))
}
