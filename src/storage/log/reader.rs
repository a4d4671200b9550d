//! Reading entries: recent ones from the cache, older ones from their segments.
//!
//! A read plans the locations of its entries under the lock, releases the lock, and then reads the disk. In between,
//! the log may be purged and a planned segment recycled. Its records then fail their checksums, although nothing is
//! corrupt. So before it reports an error, the read checks in the view that the entries are still at their planned
//! locations. If they are not, it starts over.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::record::{Record, decode, record_bytes};
use super::segment::Segment;
use super::view::EntryLocation;
use super::{Inner, LogEntry, LogError, Shared};
use crate::knobs;
use crate::storage::encryption::BLOCK_BYTES as PROBE_BYTES;
use crate::storage::pages::preload::Preloader;
use crate::types::LogId;

/// The locations of the entries of a read: first those on disk, then those in memory.
struct ReadPlan {
    on_disk: Vec<Run>,
    cached: Vec<LogEntry>,
}

/// Contiguous records, read with one call.
struct Run {
    segment: Arc<Segment>,
    offset: u32,
    len_bytes: usize,
    /// The entries expected there, in order.
    entries: Vec<(LogId, EntryLocation)>,
}

/// Entries that have to be read from disk.
pub struct ColdEntries(Vec<Run>);

impl ColdEntries {
    /// Returns the entries of a read that are neither in the log's cache nor in the kernel's, if any.
    pub(super) fn find(shared: &Shared, range: Range<u64>, max_bytes: u64) -> Option<ColdEntries> {
        // The cache holds the newest entries.
        let inner = Some(shared.lock()).filter(|inner| inner.view.cached(range.start).is_none())?;
        let mut runs = inner.plan(range, max_bytes).on_disk;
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
        (!runs.is_empty()).then_some(ColdEntries(runs))
    }

    /// Returns whether loading them makes the thread wait for a real disk.
    pub fn may_block(&self) -> bool {
        self.0[0].segment.file.device().is_some_and(|device| device.host().is_real())
    }

    /// Loads them into the kernel's page cache, at a pace that lets flushes go first. The read that follows reports any error.
    pub fn preload(self) {
        knobs::probe("log_preloaded");
        for Run { segment, offset, len_bytes, .. } in self.0 {
            let range = u64::from(offset)..u64::from(offset) + len_bytes as u64;
            Preloader::new(segment.file.clone()).load_range(range);
        }
    }
}

pub(super) fn read(
    shared: &Shared,
    range: Range<u64>,
    max_bytes: u64,
) -> Result<Vec<LogEntry>, LogError> {
    loop {
        let plan = shared.lock().plan(range.clone(), max_bytes);
        let mut entries = Vec::new();
        match plan.on_disk.iter().try_for_each(|run| run.load(&mut entries)) {
            Ok(()) => {
                entries.extend(plan.cached);
                return Ok(entries);
            }
            Err(error) => {
                let inner = shared.lock();
                let unchanged = |run: &Run| {
                    run.entries
                        .iter()
                        .all(|(id, location)| inner.view.location(id.index) == Some(*location))
                };
                if plan.on_disk.iter().all(unchanged) {
                    return Err(error);
                }
            }
        }
    }
}

impl Inner {
    fn plan(&self, range: Range<u64>, max_bytes: u64) -> ReadPlan {
        let mut plan = ReadPlan { on_disk: Vec::new(), cached: Vec::new() };
        let mut bytes = 0;
        let range = range.start.max(self.view.first_index())..range.end.min(self.view.end_index());
        for index in range.clone() {
            let cached = self.view.cached(index);
            let location = self.view.location(index).expect("the range is within the log");
            bytes += match (&cached, location) {
                (Some(entry), _) => entry.payload.len() as u64,
                (None, EntryLocation::Written { payload_bytes, .. }) => u64::from(payload_bytes),
                (None, EntryLocation::Staged(_)) => {
                    unreachable!("staged entries are always cached")
                }
            };
            if bytes > max_bytes && index > range.start {
                break;
            }
            match cached {
                Some(entry) => plan.cached.push(entry),
                None => {
                    let term = self.view.term_at(index).expect("the range is within the log");
                    self.plan_disk_read(&mut plan.on_disk, LogId { term, index }, location);
                }
            }
        }
        plan
    }

    /// Adds an entry to the last run if it directly follows that run, or else starts a new run.
    fn plan_disk_read(&self, runs: &mut Vec<Run>, id: LogId, location: EntryLocation) {
        let EntryLocation::Written { sequence, offset, payload_bytes } = location else {
            unreachable!("staged entries are always cached");
        };
        let len_bytes = record_bytes(payload_bytes as usize);
        if let Some(run) = runs.last_mut()
            && run.segment.sequence == sequence
            && run.offset as usize + run.len_bytes == offset as usize
        {
            run.len_bytes += len_bytes;
            run.entries.push((id, location));
            return;
        }
        let segment = self.segment(sequence).expect("a segment outlives its entries").clone();
        runs.push(Run { segment, offset, len_bytes, entries: vec![(id, location)] });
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
        for (id, _) in &self.entries {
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
