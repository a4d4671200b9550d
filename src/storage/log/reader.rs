//! Reading entries: recent ones from the cache, older ones from their segments.
//!
//! A read plans the locations of its entries under the lock, releases the lock, and then reads the disk. In between,
//! the log may be purged and a planned segment recycled. Its records then fail their checksums, although nothing is
//! corrupt. So before it reports an error, the read checks in the view that the entries are still at their planned
//! locations. If they are not, it starts over.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::closed::ScannedSegment;
use super::record::{Record, decode, record_bytes};
use super::segment::Segment;
use super::view::EntryLocation;
use super::{Inner, LogEntry, LogError, Shared};
use crate::knobs;
use crate::storage::encryption::BLOCK_BYTES as PROBE_BYTES;
use crate::storage::pages::preload::Preloader;
use crate::types::LogId;

/// The locations of the entries of a read: first those on disk, then those in memory.
#[derive(Default)]
struct ReadPlan {
    on_disk: Vec<Run>,
    cached: Vec<LogEntry>,
    /// A closed segment that must be scanned before the plan can be completed.
    unscanned: Option<u32>,
}

/// Contiguous records, read with one call.
struct Run {
    segment: Arc<Segment>,
    offset: u32,
    len_bytes: usize,
    /// The entries expected there, in order.
    entries: Vec<LogId>,
}

/// Entries that have to be read from disk.
pub struct ColdEntries {
    runs: Vec<Run>,
    /// A closed segment that holds some of them.
    unscanned: Option<(Arc<Shared>, u32)>,
    may_block: bool,
}

impl ColdEntries {
    /// Returns the entries of a read that are neither in the log's cache nor in the kernel's, if any.
    pub(super) fn find(
        shared: &Arc<Shared>,
        range: Range<u64>,
        max_bytes: u64,
    ) -> Option<ColdEntries> {
        // The cache holds the newest entries.
        let inner = Some(shared.lock()).filter(|inner| inner.view.cached(range.start).is_none())?;
        let ReadPlan { on_disk: mut runs, unscanned, .. } = inner.plan(range, max_bytes, &[]);
        let active = inner.segments.back()?.open.clone()?;
        drop(inner);
        // Without the marks between them, the runs of a segment are one range.
        runs.dedup_by(|next, run| {
            let is_same = next.segment.sequence == run.segment.sequence;
            if is_same {
                run.len_bytes = (next.offset - run.offset) as usize + next.len_bytes;
            }
            is_same
        });
        runs.retain(|Run { segment, offset, len_bytes, .. }| {
            let last = (u64::from(*offset) + *len_bytes as u64 - 1) / PROBE_BYTES as u64
                * PROBE_BYTES as u64;
            segment.file.device().is_some()
                && segment.file.try_read_at(last, &mut [0; PROBE_BYTES]).is_err()
        });
        let may_block = active.file.device()?.host().is_real();
        let unscanned = unscanned.map(|sequence| (shared.clone(), sequence));
        (!runs.is_empty() || unscanned.is_some()).then_some(ColdEntries {
            runs,
            unscanned,
            may_block,
        })
    }

    /// Returns whether loading them makes the thread wait for a real disk.
    pub fn may_block(&self) -> bool {
        self.may_block
    }

    /// Loads them into the kernel's page cache, at a pace that lets flushes go first. The read that follows reports any error.
    pub fn preload(self) {
        knobs::probe("log_preloaded");
        for Run { segment, offset, len_bytes, .. } in self.runs {
            let range = u64::from(offset)..u64::from(offset) + len_bytes as u64;
            Preloader::new(segment.file.clone()).load_range(range);
        }
        if let Some((shared, sequence)) = self.unscanned
            && let Ok(Some((segment, _))) = shared.open_full_segment(sequence)
        {
            Preloader::new(segment.file.clone()).load_range(0..segment.len_bytes);
            let _ = shared.scan(sequence);
        }
    }
}

pub(super) fn read(
    shared: &Shared,
    range: Range<u64>,
    max_bytes: u64,
) -> Result<Vec<LogEntry>, LogError> {
    // A long read may need more scans than the log caches.
    let mut scans = Vec::new();
    loop {
        let plan = shared.lock().plan(range.clone(), max_bytes, &scans);
        if let Some(sequence) = plan.unscanned {
            scans.extend(shared.scan(sequence)?);
            continue;
        }
        let mut entries = Vec::new();
        match plan.on_disk.iter().try_for_each(|run| run.load(&mut entries)) {
            Ok(()) => {
                entries.extend(plan.cached);
                return Ok(entries);
            }
            Err(error) => {
                let inner = shared.lock();
                let unchanged = |run: &Run| {
                    let sequence = Some(run.segment.sequence);
                    run.entries.iter().all(|id| inner.view.sequence_of(id.index) == sequence)
                };
                if plan.on_disk.iter().all(unchanged) {
                    return Err(error);
                }
            }
        }
    }
}

impl Inner {
    fn plan(&self, range: Range<u64>, max_bytes: u64, scans: &[Arc<ScannedSegment>]) -> ReadPlan {
        let (mut plan, mut bytes) = (ReadPlan::default(), 0);
        let range = range.start.max(self.view.first_index())..range.end.min(self.view.end_index());
        let mut fits = |index, payload_bytes| {
            bytes += payload_bytes;
            bytes <= max_bytes || index == range.start
        };
        for index in range.clone() {
            if let Some(entry) = self.view.cached(index) {
                if !fits(index, entry.payload.len() as u64) {
                    break;
                }
                plan.cached.push(entry);
                continue;
            }
            let sequence = self.view.sequence_of(index).expect("staged entries are always cached");
            let Some((segment, EntryLocation::Written { offset, payload_bytes, .. })) =
                self.locate(index, sequence, scans)
            else {
                plan.unscanned = Some(sequence);
                break;
            };
            if !fits(index, u64::from(payload_bytes)) {
                break;
            }
            let term = self.view.term_at(index).expect("the range is within the log");
            plan.add(segment, LogId { term, index }, offset, record_bytes(payload_bytes as usize));
        }
        plan
    }

    /// Returns the location of an entry of the segment `sequence`, unless that is closed and has not been scanned.
    fn locate<'a>(
        &'a self,
        index: u64,
        sequence: u32,
        scans: &'a [Arc<ScannedSegment>],
    ) -> Option<(&'a Arc<Segment>, EntryLocation)> {
        if let Some(open) = &self.segment(sequence).expect("a segment outlives its entries").open {
            return Some((open, self.view.location(index).expect("the segment is open")));
        }
        let scanned = self.scans.iter().chain(scans).find(|it| it.segment.sequence == sequence)?;
        Some((&scanned.segment, scanned.location(index)))
    }
}

impl ReadPlan {
    /// Adds an entry to the last run if it directly follows that run, or else starts a new run.
    fn add(&mut self, segment: &Arc<Segment>, id: LogId, offset: u32, len_bytes: usize) {
        if let Some(run) = self.on_disk.last_mut()
            && run.segment.sequence == segment.sequence
            && run.offset as usize + run.len_bytes == offset as usize
        {
            run.len_bytes += len_bytes;
            run.entries.push(id);
        } else {
            self.on_disk.push(Run {
                segment: segment.clone(),
                offset,
                len_bytes,
                entries: vec![id],
            });
        }
    }
}

impl Run {
    /// Reads the entries; their payloads share one buffer.
    fn load(&self, entries: &mut Vec<LogEntry>) -> Result<(), LogError> {
        let segment = &self.segment;
        let base = u64::from(self.offset);
        let mut bytes = vec![0; self.len_bytes];
        segment.file.read_at(base, &mut bytes).map_err(|error| segment.io("read", base, error))?;
        let bytes = Bytes::from(bytes);
        let mut at = 0;
        for id in &self.entries {
            match decode(&segment.seed, base, &bytes, at) {
                Some((header, Record::Entry(found), payload)) if found == *id => {
                    at += header.len_bytes();
                    entries.push(LogEntry { id: *id, payload });
                }
                _ => {
                    let problem = "the record does not match the entry that was written there";
                    return Err(segment.corrupt(base + at as u64, Some(id.index), problem));
                }
            }
        }
        Ok(())
    }
}
