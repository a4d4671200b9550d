//! Dirty pages that commits have replaced, but that snapshots can still see.
//!
//! They belong to no root that will be made durable, and most are freed within milliseconds. But every slow reader pins another
//! root, and together they could keep any amount in memory. Once there are many, they therefore count as dirty, and the next
//! checkpoint writes them so that they can be evicted.

use crate::storage::pages::cache::Cache;
use crate::storage::pages::page::PageRef;

/// The pages are many if they amount to the size of the cache divided by this.
const CACHE_DIVISOR: u64 = 16;

#[derive(Default)]
pub(super) struct PinnedPages {
    /// Some of them may have been freed since they were added.
    pages: Vec<PageRef>,
    /// The size of the pages that were added since the last count.
    uncounted_bytes: u64,
    /// The result of the last count if the pages were many, and otherwise 0.
    due_bytes: u64,
}

impl PinnedPages {
    pub(crate) fn add(&mut self, page: PageRef) {
        self.pages.push(page);
        self.uncounted_bytes += page.len_bytes() as u64;
    }

    /// Returns the bytes that the next checkpoint is expected to write.
    pub(crate) fn due_bytes(&self) -> u64 {
        self.due_bytes
    }

    /// Counts the pages if many were added. Counting is thus a constant cost for each page.
    pub(crate) fn count_if_grown(&mut self, cache: &Cache) {
        if self.uncounted_bytes >= cache.pool_bytes() as u64 / CACHE_DIVISOR {
            self.count(cache);
        }
    }

    /// Removes and returns the pages if they are many.
    pub(crate) fn take_due(&mut self, cache: &Cache) -> Vec<PageRef> {
        self.count(cache);
        if self.due_bytes == 0 { Vec::new() } else { std::mem::take(self).pages }
    }

    fn count(&mut self, cache: &Cache) {
        self.pages.retain(|&page| cache.is_unwritten(page));
        let bytes = self.pages.iter().map(|page| page.len_bytes() as u64).sum();
        let are_many = bytes >= cache.pool_bytes() as u64 / CACHE_DIVISOR;
        (self.uncounted_bytes, self.due_bytes) = (0, if are_many { bytes } else { 0 });
    }
}
