//! The pages of history that are in the cache although nobody may ever read them.
//!
//! Every write adds to history, and few reads need it. Its new pages, and the values that move there, are therefore evicted once a
//! checkpoint has written them. Otherwise they would fill the cache, however small the records are.

use crate::storage::pages::cache::{Cache, CacheWriter};
use crate::storage::pages::page::PageRef;

/// New pages are counted when they amount to this size. Most are copies of the last leaf, which are soon replaced.
const COUNT_STEP_BYTES: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct HistoryPages {
    counted: Vec<PageRef>,
    counted_bytes: u64,
    /// What was left of `counted_bytes` when the pages were last checked. Trimming frees them.
    checked_bytes: u64,
    new: Vec<PageRef>,
    new_bytes: u64,
}

impl HistoryPages {
    /// Returns about how much memory the next checkpoint will release.
    pub(crate) fn len_bytes(&self) -> u64 {
        self.counted_bytes
    }

    /// Adds the pages of a commit. `counts` tells whether a page is still in use and in the cache.
    pub(crate) fn extend(
        &mut self,
        pages: impl Iterator<Item = PageRef>,
        counts: impl Fn(PageRef) -> bool,
    ) {
        for page in pages {
            self.new.push(page);
            self.new_bytes += page.len_bytes() as u64;
        }
        if self.new_bytes < COUNT_STEP_BYTES {
            return;
        }
        self.new_bytes = 0;
        for page in self.new.drain(..).filter(|&page| counts(page)) {
            self.counted.push(page);
            self.counted_bytes += page.len_bytes() as u64;
        }
        if self.counted_bytes > self.checked_bytes + self.checked_bytes / 4 {
            self.counted.retain(|&page| counts(page));
            self.counted_bytes = self.counted.iter().map(|page| page.len_bytes() as u64).sum();
            self.checked_bytes = self.counted_bytes;
        }
    }

    /// Removes the counted pages, for a checkpoint that will write those that are dirty.
    pub(crate) fn take(&mut self) -> Vec<PageRef> {
        (self.counted_bytes, self.checked_bytes) = (0, 0);
        std::mem::take(&mut self.counted)
    }
}

/// Evicts those of `pages` that are clean.
pub(super) fn evict(pages: Vec<PageRef>, cache: &Cache, writer: &mut CacheWriter) {
    for page in pages.into_iter().filter(|&page| cache.holds(page) && !cache.is_unwritten(page)) {
        writer.remove(page);
    }
}
