//! Closed segments: the old part of a long log, which costs neither a file descriptor nor memory for each entry.
//!
//! A log grows long while it is kept for a member that is behind. Only its newest segments stay open. Of the others, the view
//! remembers just the range of their entries. A read opens such a segment, and finds the entries by scanning its record headers.

use std::ops::Range;
use std::sync::Arc;

use super::record::{HEADER_BYTES, decode_header};
use super::segment::{SEGMENT_HEADER_BYTES, Segment};
use super::view::EntryLocation;
use super::{Inner, LogError, Lsn, Shared};
use crate::knobs;

/// The segments that stay open. A log that is purged as usual has fewer.
const MAX_OPEN_SEGMENTS: usize = 16;

/// Segments are also closed while the view locates more entries than this, at 24 bytes each.
const MAX_LOCATED_ENTRIES: usize = 250_000;

/// The scanned segments that are cached. Each member that catches up reads one at a time.
const CACHED_SCANS: usize = 4;

/// The size of a read during a scan.
const CHUNK_BYTES: u64 = 256 << 10;

/// A segment of the log.
pub(super) struct ListedSegment {
    pub sequence: u32,
    pub len_bytes: u64,
    pub first_lsn: Lsn,
    /// `None` once it is closed. The closed segments precede the open ones.
    pub open: Option<Arc<Segment>>,
}

impl ListedSegment {
    pub(crate) fn new(segment: Arc<Segment>) -> ListedSegment {
        let Segment { sequence, len_bytes, first_lsn, .. } = *segment;
        ListedSegment { sequence, len_bytes, first_lsn, open: Some(segment) }
    }
}

/// A closed segment that has been opened for reading.
pub(super) struct ScannedSegment {
    pub segment: Arc<Segment>,
    first_index: u64,
    /// The offset and the payload size of each entry.
    records: Vec<(u32, u32)>,
}

impl ScannedSegment {
    pub(crate) fn location(&self, index: u64) -> EntryLocation {
        let (offset, payload_bytes) = self.records[(index - self.first_index) as usize];
        EntryLocation::Written { sequence: self.segment.sequence, offset, payload_bytes }
    }

    /// Finds the entries of `indexes` among the records before `end_lsn`. Their payloads are verified when they are read.
    fn scan(
        segment: Arc<Segment>,
        indexes: Range<u64>,
        end_lsn: Lsn,
    ) -> Result<ScannedSegment, LogError> {
        let mut records = vec![(0, 0); (indexes.end - indexes.start) as usize];
        let (mut chunk, mut chunk_start) = (Vec::new(), 0);
        let mut offset = SEGMENT_HEADER_BYTES as u64;
        for lsn in segment.first_lsn.0..end_lsn.0 {
            if offset + HEADER_BYTES as u64 > chunk_start + chunk.len() as u64 {
                chunk_start = offset.min(segment.len_bytes);
                chunk.resize(CHUNK_BYTES.min(segment.len_bytes - chunk_start) as usize, 0);
                let read = segment.file.read_at(chunk_start, &mut chunk);
                read.map_err(|error| segment.io("read", offset, error))?;
            }
            let bytes = chunk.get((offset - chunk_start) as usize..).unwrap_or_default();
            let header = decode_header(&segment.seed, offset, bytes).filter(|it| it.lsn.0 == lsn);
            let header = header.ok_or_else(|| {
                segment.corrupt(offset, None, "an acknowledged record is corrupt")
            })?;
            // An index occurs again after a truncation, and its last record counts.
            if let Some(id) = header.entry().filter(|id| indexes.contains(&id.index)) {
                records[(id.index - indexes.start) as usize] =
                    (offset as u32, header.payload_bytes as u32);
            }
            offset += header.len_bytes() as u64;
        }
        if let Some(missing) = records.iter().position(|(offset, _)| *offset == 0) {
            let index = Some(indexes.start + missing as u64);
            return Err(segment.corrupt(offset, index, "an acknowledged record is missing"));
        }
        Ok(ScannedSegment { segment, first_index: indexes.start, records })
    }
}

/// Returns the number of segments that stay open, including the active one.
pub(super) fn max_open_segments() -> usize {
    knobs::get().open_log_segments.unwrap_or(MAX_OPEN_SEGMENTS)
}

impl Inner {
    /// Closes the oldest full segments, until the open ones are within their limits.
    pub(super) fn close_old_segments(&mut self) {
        let first_open = self.segments.partition_point(|segment| segment.open.is_none());
        for position in first_open..self.segments.len() - 1 {
            if self.segments.len() - position <= max_open_segments()
                && self.view.located_entries() <= MAX_LOCATED_ENTRIES
            {
                return;
            }
            knobs::probe("log_segment_closed");
            self.view.close_segment(self.segments[position].sequence);
            self.segments[position].open = None;
        }
    }

    /// Forgets the oldest segments, which have been recycled.
    pub(super) fn remove_segments(&mut self, count: usize) {
        self.segments.drain(..count);
        let first = self.segments.front().map(|segment| segment.sequence);
        self.scans.retain(|scanned| Some(scanned.segment.sequence) >= first);
    }
}

impl Shared {
    /// Returns a segment with an open file, and the LSN after its last record. `None` unless it is a full segment of the log.
    ///
    /// The segment may be recycled at any time, so the caller must check that it still exists before it reports an error.
    pub(super) fn open_full_segment(
        &self,
        sequence: u32,
    ) -> Result<Option<(Arc<Segment>, Lsn)>, LogError> {
        let inner = self.lock();
        let Some((listed, next)) = inner.segment(sequence).zip(inner.segment(sequence + 1)) else {
            return Ok(None);
        };
        let (open, end_lsn) = (listed.open.clone(), next.first_lsn);
        drop(inner);
        let segment = match open {
            Some(segment) => segment,
            None => Arc::new(Segment::open(&*self.disk, sequence)?.0),
        };
        Ok(Some((segment, end_lsn)))
    }

    /// Scans a closed segment, unless it is cached. Returns `None` if the log no longer has entries in it.
    pub(super) fn scan(&self, sequence: u32) -> Result<Option<Arc<ScannedSegment>>, LogError> {
        let indexes = {
            let inner = self.lock();
            if let Some(cached) = inner.scans.iter().find(|it| it.segment.sequence == sequence) {
                return Ok(Some(cached.clone()));
            }
            let Some(indexes) = inner.view.closed_indexes(sequence) else { return Ok(None) };
            indexes
        };
        let scanned = self.open_full_segment(sequence).and_then(|opened| {
            let scan = |(segment, end_lsn)| ScannedSegment::scan(segment, indexes, end_lsn);
            opened.map(scan).transpose()
        });
        let mut inner = self.lock();
        if inner.view.closed_indexes(sequence).is_none() {
            return Ok(None);
        }
        let scanned = Arc::new(scanned?.expect("a segment outlives its entries"));
        knobs::probe("closed_log_segment_read");
        inner.scans.truncate(CACHED_SCANS - 1);
        inner.scans.push_front(scanned.clone());
        Ok(Some(scanned))
    }
}
