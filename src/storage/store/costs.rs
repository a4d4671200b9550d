//! The decisions of a store that depend on the cost of disk requests.

use std::sync::Arc;
use std::time::Duration;

use super::Store;
use super::compact::STEP_PAGES;
use super::snapshot::Snapshot;
use crate::storage::disk::device::{Device, cost};
use crate::storage::pages::page::PAGE_BYTES;

/// The fewest pages of a compaction step: the leaves that are merged at once.
const MIN_STEP_PAGES: u64 = 16;

/// The least cached history for which a checkpoint is taken.
const MIN_EVICTED_HISTORY_BYTES: u64 = 8 << 20;

impl Store {
    /// Sets whether the disk has too little space to spend any on saving requests.
    pub(crate) fn set_space_low(&mut self, is_low: bool) {
        self.is_space_low = is_low;
    }

    /// Returns the number of cache misses that have waited for the disk since the file was opened.
    pub(crate) fn slow_misses(&self) -> u64 {
        self.pager.slow_misses()
    }

    /// Returns whether a checkpoint is worth its writes for the history that it would evict. That must be much of the cache and of the
    /// dirty pages, so that the records are not written much more often.
    pub(crate) fn has_much_cached_history(&self) -> bool {
        let history_bytes = self.history_pages.len_bytes();
        history_bytes >= MIN_EVICTED_HISTORY_BYTES
            && history_bytes
                >= (self.dirty.bytes() / 2).max(self.pager.cache().used_bytes() as u64 / 4)
    }

    /// Estimates the bytes of live pages that a write may have to read.
    ///
    /// Writes do not read evicted history. So a cache that has room left, and is as large as the records, lacks nothing.
    pub(crate) fn uncached_bytes(&self) -> u64 {
        let cache = self.pager.cache();
        let cached_bytes = cache.used_bytes() as u64;
        match self.record_page_bytes {
            Some(records) if (records..cache.optional_bytes()).contains(&cached_bytes) => 0,
            _ => (self.freemap().live_pages() * PAGE_BYTES as u64).saturating_sub(cached_bytes),
        }
    }

    /// Returns the pages of a compaction step. Commits wait for it, so one that may read the disk is no larger than a slice.
    pub(crate) fn compaction_step_pages(&self) -> u32 {
        if !self.pager.are_misses_slow() {
            return STEP_PAGES;
        }
        (self.pager.device().slice_cost() / cost(PAGE_BYTES as u64)).max(MIN_STEP_PAGES) as u32
    }

    /// Estimates the time that a replay from the newest checkpoint would need if it read each page separately.
    pub(crate) fn replay_read_time(&self) -> Duration {
        // A page that a write has read is both replaced and dirty. Appends raise only one of these counts, and trims the other.
        let pages = self.freemap().held_pages().min(self.dirty.bytes() / PAGE_BYTES as u64);
        self.pager.device().time_to_transfer(PAGE_BYTES as u64).mul_f64(pages as f64)
    }

    /// Returns whether replaced pages stay cached until they are free, so that a checkpoint can fill its gaps without reads.
    pub(super) fn keeps_replaced_pages(&self) -> bool {
        let cache = self.pager.cache();
        self.pager.are_misses_slow()
            && !self.pager.device().is_fast()
            && (cache.used_bytes() as u64) < cache.optional_bytes()
    }
}

impl Snapshot {
    /// Returns the size of the page cache, by which work on this state sizes its own buffers.
    pub(crate) fn cache_bytes(&self) -> usize {
        self.pager().cache().pool_bytes()
    }

    pub(crate) fn device(&self) -> Option<&Arc<Device>> {
        self.pager().file().device()
    }
}
