//! The in-memory view of the log: its state, the location of each entry, and a cache of recent entries.
//!
//! The view reflects staged records immediately, so it is never behind the disk. The index has a 24-byte slot for every
//! entry of the open segments, and only the ranges of those in closed ones (`closed.rs`). The cache holds a suffix of the entries. When over budget it evicts its oldest entry, but only if
//! that entry is durable, so an entry that is not yet on the disk is always cached.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::Bytes;

use super::record::Record;
use super::{LogEntry, LogError, LogState, Lsn};
use crate::types::LogId;

/// Maximum number of cached durable entries: twice the number that may be in flight to a follower. Entries for a
/// follower that lags further behind are read from the segment files.
const MAX_CACHED_ENTRIES: usize = 64;

/// So few entries may each fill the cache's budget. Otherwise the store and each follower would read a large one from the file.
const FEW_ENTRIES: usize = 3;

/// The location of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EntryLocation {
    /// Only in the cache, staged as the record with this LSN.
    Staged(Lsn),
    Written {
        sequence: u32,
        offset: u32,
        payload_bytes: u32,
    },
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    term: u64,
    location: EntryLocation,
}

const _: () = assert!(size_of::<Slot>() == 24);

/// Consecutive entries of one term in a closed segment.
struct ClosedRun {
    sequence: u32,
    term: u64,
    indexes: Range<u64>,
}

#[derive(Default)]
pub(super) struct View {
    state: LogState,
    /// The entries before the first slot. No run is empty.
    closed: VecDeque<ClosedRun>,
    /// Index of the first slot. If there are no slots, the index of the next entry, if known.
    first_index: u64,
    slots: VecDeque<Slot>,
    /// The payloads of the last slots.
    cache: VecDeque<Bytes>,
    cache_bytes: usize,
}

impl View {
    /// Creates a view of a log in this state, whose existing entries are unknown.
    pub(crate) fn starting_at(state: LogState) -> View {
        View { first_index: state.next_index().unwrap_or(0), state, ..View::default() }
    }

    pub(crate) fn state(&self) -> &LogState {
        &self.state
    }

    /// Returns the index of the first entry, or the next index if there are no entries.
    pub(crate) fn first_index(&self) -> u64 {
        self.closed.front().map_or(self.first_index, |run| run.indexes.start)
    }

    /// Returns the index after the entries of the closed segments.
    pub(crate) fn first_located_index(&self) -> u64 {
        self.first_index
    }

    pub(crate) fn end_index(&self) -> u64 {
        self.first_index + self.slots.len() as u64
    }

    pub(crate) fn entries(&self) -> u64 {
        self.end_index() - self.first_index()
    }

    /// Returns the number of entries that have a [location](View::location).
    pub(crate) fn located_entries(&self) -> usize {
        self.slots.len()
    }

    pub(crate) fn term_at(&self, index: u64) -> Option<u64> {
        match self.state.purged {
            Some(purged) if purged.index == index => Some(purged.term),
            _ => self
                .slot(index)
                .map(|slot| slot.term)
                .or_else(|| Some(self.closed_run(index)?.term)),
        }
    }

    /// Returns the segment of an entry that has been written.
    pub(crate) fn sequence_of(&self, index: u64) -> Option<u32> {
        match self.location(index) {
            Some(EntryLocation::Written { sequence, .. }) => Some(sequence),
            _ => self.closed_run(index).map(|run| run.sequence),
        }
    }

    /// Returns the entries that the log has in a closed segment, if there are any.
    pub(crate) fn closed_indexes(&self, sequence: u32) -> Option<Range<u64>> {
        let first = self.closed.partition_point(|run| run.sequence < sequence);
        let runs = self.closed.range(first..).take_while(|run| run.sequence == sequence);
        runs.map(|run| run.indexes.clone()).reduce(|earlier, later| earlier.start..later.end)
    }

    /// Returns the index after the first `count` runs of closed entries, if there are more.
    pub(crate) fn end_of_closed_run(&self, count: usize) -> Option<u64> {
        self.closed.get(count).map(|run| run.indexes.start)
    }

    /// Forgets the locations of the entries in the oldest open segment.
    pub(crate) fn close_segment(&mut self, closed: u32) {
        while let Some(&Slot { term, location: EntryLocation::Written { sequence, .. } }) =
            self.slots.front()
            && sequence <= closed
        {
            let index = self.first_index;
            match self.closed.back_mut().filter(|run| (run.sequence, run.term) == (sequence, term))
            {
                Some(run) => run.indexes.end = index + 1,
                None => {
                    self.closed.push_back(ClosedRun { sequence, term, indexes: index..index + 1 })
                }
            }
            self.pop_slot();
        }
    }

    /// Applies a closed segment without reading it. It only appends entries of the last one's term, and leads to the state `after`.
    pub(crate) fn skip_segment(&mut self, sequence: u32, after: LogState) {
        assert!(self.slots.is_empty(), "the closed segments precede the open ones");
        let last = after.last.expect("a log with a term has a last entry");
        let indexes = self.first_index..last.index + 1;
        self.first_index = indexes.end;
        if !indexes.is_empty() {
            self.closed.push_back(ClosedRun { sequence, term: last.term, indexes });
        }
        if let Some(purged) = after.purged {
            self.purge_up_to(purged.index);
        }
        self.state = after;
    }

    /// Returns the location of an entry, unless its segment is closed.
    pub(crate) fn location(&self, index: u64) -> Option<EntryLocation> {
        self.slot(index).map(|slot| slot.location)
    }

    /// Returns the entry at `index` if it is cached.
    pub(crate) fn cached(&self, index: u64) -> Option<LogEntry> {
        let term = self.slot(index)?.term;
        let payload = self.cache.get(index.checked_sub(self.first_cached_index())? as usize)?;
        Some(LogEntry { id: LogId { term, index }, payload: payload.clone() })
    }

    /// Checks that the entries continue the log.
    pub(crate) fn check_contiguous(&self, entries: &[LogEntry]) -> Result<(), LogError> {
        let mut next = self.state.next_index();
        for LogEntry { id, .. } in entries {
            if let Some(expected) = next
                && expected != id.index
            {
                return Err(LogError::Gap { expected, found: *id });
            }
            next = Some(id.index + 1);
        }
        Ok(())
    }

    /// Adds a staged entry to the index and the cache.
    pub(crate) fn stage(&mut self, entry: LogEntry, lsn: Lsn) {
        self.push(entry.id, EntryLocation::Staged(lsn));
        self.cache_bytes += entry.payload.len();
        self.cache.push_back(entry.payload);
    }

    /// Adds an entry to the index, but not to the cache.
    pub(crate) fn push(&mut self, id: LogId, location: EntryLocation) {
        let next = self.state.next_index();
        assert!(next.is_none_or(|next| next == id.index), "the entry does not continue the log");
        if self.slots.is_empty() {
            self.first_index = id.index;
        }
        self.slots.push_back(Slot { term: id.term, location });
        self.state.last = Some(id);
    }

    /// Applies a record other than an entry.
    pub(crate) fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry(_) => unreachable!("entries are added by `push`, with their location"),
            Record::Truncate(last) => self.truncate_from(last.index + 1),
            Record::Clear => self.truncate_from(self.first_index()),
            Record::Purge(upto) => self.purge_up_to(upto.index),
            Record::Vote(_) | Record::Mark => {}
        }
        self.state.apply(record);
    }

    /// Records the disk location of the entry staged as `lsn`, which is now durable. Does nothing if the entry has
    /// since been removed from the log.
    pub(crate) fn mark_written(&mut self, index: u64, lsn: Lsn, location: EntryLocation) {
        if let Some(at) = index.checked_sub(self.first_index)
            && let Some(slot) = self.slots.get_mut(at as usize)
            && slot.location == EntryLocation::Staged(lsn)
        {
            slot.location = location;
        }
    }

    /// Evicts durable entries until the cache is within its budget.
    pub(crate) fn evict(&mut self, budget_bytes: usize) {
        while self.is_cache_over(budget_bytes) {
            let oldest = self.slots[self.slots.len() - self.cache.len()];
            if matches!(oldest.location, EntryLocation::Staged(_)) {
                return;
            }
            self.evict_oldest();
        }
    }

    fn is_cache_over(&self, budget_bytes: usize) -> bool {
        let budgets = if self.cache.len() <= FEW_ENTRIES { FEW_ENTRIES } else { 1 };
        self.cache_bytes > budgets * budget_bytes || self.cache.len() > MAX_CACHED_ENTRIES
    }

    fn slot(&self, index: u64) -> Option<&Slot> {
        self.slots.get(index.checked_sub(self.first_index)? as usize)
    }

    fn closed_run(&self, index: u64) -> Option<&ClosedRun> {
        let run = self.closed.get(self.closed.partition_point(|run| run.indexes.end <= index))?;
        run.indexes.contains(&index).then_some(run)
    }

    fn first_cached_index(&self) -> u64 {
        self.end_index() - self.cache.len() as u64
    }

    fn truncate_from(&mut self, from: u64) {
        // `from` is below the first slot if it is in a closed segment, or during recovery of a log whose older segments are gone.
        let keep = from.saturating_sub(self.first_index) as usize;
        while self.slots.len() > keep {
            self.slots.pop_back();
            if let Some(payload) = self.cache.pop_back() {
                self.cache_bytes -= payload.len();
            }
        }
        self.first_index = self.first_index.min(from);
        self.closed.truncate(self.closed.partition_point(|run| run.indexes.start < from));
        if let Some(run) = self.closed.back_mut() {
            run.indexes.end = run.indexes.end.min(from);
        }
    }

    fn purge_up_to(&mut self, index: u64) {
        self.closed.drain(..self.closed.partition_point(|run| run.indexes.end <= index + 1));
        if let Some(run) = self.closed.front_mut() {
            run.indexes.start = run.indexes.start.max(index + 1);
        }
        while self.first_index <= index && !self.slots.is_empty() {
            self.pop_slot();
        }
        self.first_index = self.first_index.max(index + 1);
    }

    fn pop_slot(&mut self) {
        if self.cache.len() == self.slots.len() {
            self.evict_oldest();
        }
        self.slots.pop_front();
        self.first_index += 1;
    }

    fn evict_oldest(&mut self) {
        if let Some(payload) = self.cache.pop_front() {
            self.cache_bytes -= payload.len();
        }
    }
}
