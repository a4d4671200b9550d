//! The in-memory view of the log: its state, the location of each entry, and a cache of recent entries.
//!
//! The view reflects staged records immediately, so it is never behind the disk. The index has a 24-byte slot for every
//! entry of the log. The cache holds a suffix of the entries. When over budget it evicts its oldest entry, but only if
//! that entry is durable, so an entry that is not yet on the disk is always cached.

use std::collections::VecDeque;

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

#[derive(Default)]
pub(super) struct View {
    state: LogState,
    /// Index of the first slot. If there are no slots, the index of the next entry, if known.
    first_index: u64,
    slots: VecDeque<Slot>,
    /// The payloads of the last slots.
    cache: VecDeque<Bytes>,
    cache_bytes: usize,
}

impl View {
    /// Creates a view of a log in this state, whose existing entries are unknown.
    pub fn starting_at(state: LogState) -> View {
        View { first_index: state.next_index().unwrap_or(0), state, ..View::default() }
    }

    pub fn state(&self) -> &LogState {
        &self.state
    }

    /// Returns the index of the first entry, or the next index if there are no entries.
    pub fn first_index(&self) -> u64 {
        self.first_index
    }

    pub fn end_index(&self) -> u64 {
        self.first_index + self.slots.len() as u64
    }

    pub fn entries(&self) -> u64 {
        self.slots.len() as u64
    }

    pub fn term_at(&self, index: u64) -> Option<u64> {
        match self.state.purged {
            Some(purged) if purged.index == index => Some(purged.term),
            _ => self.slot(index).map(|slot| slot.term),
        }
    }

    pub fn location(&self, index: u64) -> Option<EntryLocation> {
        self.slot(index).map(|slot| slot.location)
    }

    /// Returns the entry at `index` if it is cached.
    pub fn cached(&self, index: u64) -> Option<LogEntry> {
        let term = self.slot(index)?.term;
        let payload = self.cache.get(index.checked_sub(self.first_cached_index())? as usize)?;
        Some(LogEntry { id: LogId { term, index }, payload: payload.clone() })
    }

    /// Checks that the entries continue the log.
    pub fn check_contiguous(&self, entries: &[LogEntry]) -> Result<(), LogError> {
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
    pub fn stage(&mut self, entry: LogEntry, lsn: Lsn) {
        self.push(entry.id, EntryLocation::Staged(lsn));
        self.cache_bytes += entry.payload.len();
        self.cache.push_back(entry.payload);
    }

    /// Adds an entry to the index, but not to the cache.
    pub fn push(&mut self, id: LogId, location: EntryLocation) {
        let next = self.state.next_index();
        assert!(next.is_none_or(|next| next == id.index), "the entry does not continue the log");
        if self.slots.is_empty() {
            self.first_index = id.index;
        }
        self.slots.push_back(Slot { term: id.term, location });
        self.state.last = Some(id);
    }

    /// Applies a record other than an entry.
    pub fn apply(&mut self, record: &Record) {
        match record {
            Record::Entry(_) => unreachable!("entries are added by `push`, with their location"),
            Record::Truncate(last) => self.truncate_from(last.index + 1),
            Record::Clear => self.truncate_from(self.first_index),
            Record::Purge(upto) => self.purge_up_to(upto.index),
            Record::Vote(_) | Record::Mark => {}
        }
        self.state.apply(record);
    }

    /// Records the disk location of the entry staged as `lsn`, which is now durable. Does nothing if the entry has
    /// since been removed from the log.
    pub fn mark_written(&mut self, index: u64, lsn: Lsn, location: EntryLocation) {
        if let Some(at) = index.checked_sub(self.first_index)
            && let Some(slot) = self.slots.get_mut(at as usize)
            && slot.location == EntryLocation::Staged(lsn)
        {
            slot.location = location;
        }
    }

    /// Evicts durable entries until the cache is within its budget.
    pub fn evict(&mut self, budget_bytes: usize) {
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

    fn first_cached_index(&self) -> u64 {
        self.end_index() - self.cache.len() as u64
    }

    fn truncate_from(&mut self, from: u64) {
        // `from` is below the first index only during recovery of a log whose older segments are gone (`recovery.rs`).
        let keep = from.saturating_sub(self.first_index) as usize;
        while self.slots.len() > keep {
            self.slots.pop_back();
            if let Some(payload) = self.cache.pop_back() {
                self.cache_bytes -= payload.len();
            }
        }
        self.first_index = self.first_index.min(from);
    }

    fn purge_up_to(&mut self, index: u64) {
        while self.first_index <= index && !self.slots.is_empty() {
            if self.cache.len() == self.slots.len() {
                self.evict_oldest();
            }
            self.slots.pop_front();
            self.first_index += 1;
        }
        self.first_index = self.first_index.max(index + 1);
    }

    fn evict_oldest(&mut self) {
        if let Some(payload) = self.cache.pop_front() {
            self.cache_bytes -= payload.len();
        }
    }
}
