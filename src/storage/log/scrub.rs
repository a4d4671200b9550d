//! The log scrub: incrementally reads and verifies records that would otherwise not be read.
//!
//! Only full segments are scrubbed: the header, and every record before the first LSN of the next segment. The last
//! segment is still being written, and every startup reads it. A segment may be recycled during the scrub; errors in it
//! are then not corruption.

use std::sync::Arc;

use bytes::Bytes;

use super::record::{HEADER_BYTES, decode, decode_header};
use super::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use super::{Log, LogError, Lsn};

/// Size of one read. Only a longer record causes a larger read.
const CHUNK_BYTES: u64 = 256 << 10;

/// The position of a scrub pass. A new pass starts at or before the first segment.
#[derive(Debug, Default)]
pub struct LogScrub {
    /// Segments before this one are verified.
    sequence: u32,
    cursor: Option<SegmentCursor>,
}

/// The position within the segment being scrubbed.
#[derive(Debug)]
struct SegmentCursor {
    segment: Arc<Segment>,
    offset: u64,
    next_lsn: Lsn,
    /// LSN of the next segment's first record.
    end_lsn: Lsn,
}

/// The result of one step.
#[derive(Debug, Default)]
pub struct LogScrubReport {
    pub read_bytes: u64,
    /// The corruption and read errors that were found.
    pub damages: Vec<LogError>,
    /// Whether all full segments have been read. The next step then starts a new pass.
    pub is_pass_done: bool,
}

impl LogScrub {
    /// Continues a pass at the start of a segment.
    pub fn at(sequence: u32) -> LogScrub {
        LogScrub { sequence, cursor: None }
    }

    /// Returns the first segment that this pass has not verified completely.
    pub fn segment(&self) -> u32 {
        self.sequence
    }

    /// Verifies records until about `budget_bytes` were read.
    pub fn step(&mut self, log: &Log, budget_bytes: u64) -> LogScrubReport {
        let mut report = LogScrubReport::default();
        while report.read_bytes < budget_bytes {
            let Some(sequence) = log.full_segment(self.sequence) else {
                *self = LogScrub::default();
                report.is_pass_done = true;
                return report;
            };
            if sequence != self.sequence {
                *self = LogScrub::at(sequence);
            }
            let is_finished = match self.verify_chunk(log, &mut report.read_bytes) {
                Ok(is_finished) => is_finished,
                Err(error) => {
                    // Ignore the error if the segment was recycled during the read.
                    if log.needs_segment(sequence) {
                        log.record_corruption(&error);
                        report.damages.push(error);
                    }
                    true
                }
            };
            if is_finished {
                *self = LogScrub { sequence: self.sequence + 1, cursor: None };
            }
        }
        report
    }

    /// Verifies one chunk of a segment. Returns whether it was the last.
    fn verify_chunk(&mut self, log: &Log, read_bytes: &mut u64) -> Result<bool, LogError> {
        let cursor = match &mut self.cursor {
            Some(cursor) => cursor,
            None => {
                let Some((segment, end_lsn)) = log.shared.open_full_segment(self.sequence)? else {
                    return Ok(true);
                };
                let next_lsn = read_header(&segment, read_bytes)?.first_lsn;
                let offset = SEGMENT_HEADER_BYTES as u64;
                self.cursor.insert(SegmentCursor { segment, offset, next_lsn, end_lsn })
            }
        };
        let segment = &cursor.segment.clone();
        let remaining_bytes = segment.len_bytes - cursor.offset;
        let mut len_bytes = remaining_bytes.min(CHUNK_BYTES);
        loop {
            let bytes = load(segment, cursor.offset, len_bytes, read_bytes)?;
            let used_bytes = cursor.advance(segment, &bytes);
            if cursor.next_lsn == cursor.end_lsn {
                return Ok(true);
            }
            if used_bytes > 0 {
                return Ok(false);
            }
            // Not even one record was decoded: it is longer than the chunk, or corrupt.
            let header = decode_header(&segment.seed, cursor.offset, &bytes);
            let expected = header.filter(|header| header.lsn == cursor.next_lsn);
            match expected.map(|header| header.len_bytes() as u64) {
                Some(record_bytes)
                    if record_bytes > len_bytes && record_bytes <= remaining_bytes =>
                {
                    len_bytes = record_bytes
                }
                _ => {
                    let problem = "an acknowledged record is corrupt";
                    return Err(segment.corrupt(cursor.offset, None, problem));
                }
            }
        }
    }
}

impl SegmentCursor {
    /// Advances past the valid records at the start of `bytes`, and returns their total size.
    fn advance(&mut self, segment: &Segment, bytes: &Bytes) -> usize {
        let mut at = 0;
        while self.next_lsn < self.end_lsn
            && at + HEADER_BYTES <= bytes.len()
            && let Some((header, ..)) = decode(&segment.seed, self.offset, bytes, at)
            && header.lsn == self.next_lsn
        {
            at += header.len_bytes();
            self.next_lsn = self.next_lsn.next();
        }
        self.offset += at as u64;
        at
    }
}

fn read_header(segment: &Segment, read_bytes: &mut u64) -> Result<SegmentHeader, LogError> {
    let bytes = load(segment, 0, SEGMENT_HEADER_BYTES as u64, read_bytes)?;
    match SegmentHeader::decode(&bytes) {
        Ok(header) if header.sequence == segment.sequence => Ok(header),
        Ok(_) => Err(segment.corrupt(0, None, "the header belongs to another segment")),
        Err(problem) => Err(segment.corrupt(0, None, problem)),
    }
}

fn load(
    segment: &Segment,
    offset: u64,
    len_bytes: u64,
    read_bytes: &mut u64,
) -> Result<Bytes, LogError> {
    let mut bytes = vec![0; len_bytes as usize];
    *read_bytes += len_bytes;
    match segment.file.read_at(offset, &mut bytes) {
        Ok(()) => Ok(bytes.into()),
        Err(error) => Err(segment.io("read", offset, error)),
    }
}

impl Log {
    /// Returns the first full segment whose sequence number is at least `from`.
    fn full_segment(&self, from: u32) -> Option<u32> {
        let inner = self.shared.lock();
        let at = inner.segments.partition_point(|segment| segment.sequence < from);
        inner.segments.get(at + 1).map(|_| inner.segments[at].sequence)
    }

    /// Returns whether a full segment is certainly not being recycled. Its file goes before it leaves the list.
    fn needs_segment(&self, sequence: u32) -> bool {
        let inner = self.shared.lock();
        inner.segment(sequence).is_some_and(|listed| {
            listed.open.is_some() || inner.view.closed_indexes(sequence).is_some()
        })
    }
}
