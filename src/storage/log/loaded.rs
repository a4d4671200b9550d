//! A segment in memory, during recovery (`recovery.rs`).

use std::sync::Arc;

use bytes::Bytes;

use super::record::{ALIGNMENT, HEADER_BYTES, Header, Record, decode, decode_header};
use super::segment::{SEGMENT_HEADER_BYTES, Segment, SegmentHeader};
use super::{LogError, Lsn, TornTail};
use crate::storage::disk::Disk;

/// A segment whose valid records were applied.
pub(super) struct LoadedSegment {
    pub segment: Arc<Segment>,
    pub nonce: u64,
    pub content: Bytes,
    /// Offset just past the last valid record.
    pub end: usize,
    pub max_index: Option<u64>,
    /// Whether the segment ends with a mark, which proves that all earlier records are durable, or has no records.
    pub is_marked: bool,
}

impl LoadedSegment {
    /// Returns a segment whose records have not been read.
    pub(crate) fn new(segment: Segment, nonce: u64) -> LoadedSegment {
        LoadedSegment {
            segment: Arc::new(segment),
            nonce,
            content: Bytes::new(),
            end: SEGMENT_HEADER_BYTES,
            max_index: None,
            is_marked: true,
        }
    }

    /// Returns the record at `end`, if it is valid and its LSN directly follows `last_lsn`.
    pub(crate) fn next_record(&self, last_lsn: Lsn) -> Option<(Header, Record)> {
        let (header, record, _) = decode(&self.segment.seed, 0, &self.content, self.end)?;
        (header.lsn == last_lsn.next()).then_some((header, record))
    }

    /// Returns the torn tail if a flush was interrupted after the last valid record. Fails if the unreadable record
    /// there had been acknowledged.
    pub(crate) fn classify_tail(&self, last_lsn: Lsn) -> Result<Option<TornTail>, LogError> {
        let unreadable = last_lsn.next();
        let mut torn = false;
        let mut at = self.end;
        // A record header is never all zeros.
        let zeros_start = self.zeros_start();
        while at < zeros_start {
            let Some(header) = decode_header(&self.segment.seed, at as u64, &self.content[at..])
            else {
                at += ALIGNMENT;
                continue;
            };
            if header.synced >= unreadable {
                let problem = "an acknowledged record is corrupt";
                return Err(self.segment.corrupt(self.end as u64, None, problem));
            }
            torn = true;
            at += header.len_bytes();
        }
        let tail = || TornTail { segment: self.segment.location.clone(), offset: self.end as u64 };
        Ok(torn.then(tail))
    }

    /// Returns an offset from which the segment contains only zeros. It is `end` if nothing follows the last record.
    fn zeros_start(&self) -> usize {
        // Most of a preallocated segment is zeros, and comparing blocks is much faster than comparing bytes.
        static ZEROS: [u8; 4_096] = [0; 4_096];
        let mut blocks = self.content[self.end..].chunks(ZEROS.len());
        let last_written = blocks.rposition(|block| block != &ZEROS[..block.len()]);
        let written_bytes = last_written.map_or(0, |index| (index + 1) * ZEROS.len());
        self.content.len().min(self.end + written_bytes)
    }

    /// Makes the segment durable as it was read, with only zeros after its last record.
    pub(crate) fn repair(&self) -> Result<(), LogError> {
        let (records, rest) =
            self.content[SEGMENT_HEADER_BYTES..].split_at(self.end - SEGMENT_HEADER_BYTES);
        let is_clean = self.is_marked && self.zeros_start() == self.end;
        // A segment without records has no mark to rewrite. Its header already proves that all earlier records are
        // durable.
        let skipped = if is_clean { records.len().saturating_sub(HEADER_BYTES) } else { 0 };
        let mut bytes = records[skipped..].to_vec();
        if !is_clean {
            bytes.resize(bytes.len() + rest.len(), 0);
        }
        let (file, offset) = (&self.segment.file, (SEGMENT_HEADER_BYTES + skipped) as u64);
        let written = file.write_at(offset, &bytes);
        written.map_err(|error| self.segment.io("repair", offset, error))?;
        file.sync_data().map_err(|error| self.segment.io("sync", offset, error))
    }
}

/// Reads a whole segment and validates its header, but not yet its records.
pub(super) fn load(
    disk: &dyn Disk,
    sequence: u32,
) -> Result<(LoadedSegment, SegmentHeader), LogError> {
    let (segment, header) = Segment::open(disk, sequence)?;
    let mut content = vec![0; segment.len_bytes as usize];
    segment.file.read_at(0, &mut content).map_err(|error| segment.io("read", 0, error))?;
    Ok((
        LoadedSegment { content: content.into(), ..LoadedSegment::new(segment, header.nonce) },
        header,
    ))
}
