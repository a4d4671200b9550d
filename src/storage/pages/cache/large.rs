//! The cache for pages with a span above one: large values, and nodes with very long keys.
//!
//! These pages are few and large, so a locked map is sufficient. Each is reference-counted, so a reader can keep a
//! value for as long as it needs, regardless of eviction. Dirty pages are not evicted. Clean pages are kept in what those leave of a
//! byte limit, with CLOCK eviction: a page that was read since the hand last passed gets a second chance.

use std::collections::{BTreeMap, HashMap};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockWriteGuard};

use foldhash::fast::FixedState;

use super::frames::prefetch;
use crate::storage::pages::page::{PAGE_BYTES, Page, PageRef};
use crate::sync::Mutex;

/// Number of shards, selected by the low bits of the page number, to reduce lock contention between readers.
const SHARDS: usize = 16;

/// A page larger than `1 / MAX_PAGE_DIVISOR` of the limit is not cached, because it would evict all others.
const MAX_PAGE_DIVISOR: usize = 4;

/// A read prefetches the first `PREFETCH_BYTES` of this many memory pages, which raises the throughput of gets by 10%
/// for values of 4 to 256 KiB.
const PREFETCH_PAGES: usize = 2;
const PREFETCH_BYTES: usize = 1024;

type Shard = HashMap<u64, CachedPage, FixedState>;

/// The cached large pages, by number. Lock order: lock `clock` before modifying a shard.
#[derive(Default)]
pub(crate) struct LargePages {
    shards: [RwLock<Shard>; SHARDS],
    clock: Mutex<Clock>,
}

struct CachedPage {
    page: Arc<Page>,
    /// The address of the page's bytes. With it, a read can prefetch the bytes without first waiting for the cache miss
    /// on the `Arc`.
    address: usize,
    /// Read since the clock's hand last passed.
    referenced: AtomicBool,
    /// The position of a clean page in the ring.
    position: Option<u64>,
}

/// The CLOCK ring. It contains exactly the cached clean pages. A freed page is removed at once, because it would
/// otherwise still count against the limit and displace a live page.
#[derive(Default)]
struct Clock {
    /// Page numbers, in the order in which the hand visits them.
    ring: BTreeMap<u64, u64>,
    next_position: u64,
    bytes: usize,
    /// The size of the cached pages that are not in the ring.
    dirty_bytes: usize,
}

impl Clock {
    /// Moves a page to the position that the hand visits last.
    fn move_to_back(&mut self, number: u64, cached: &mut CachedPage) {
        self.unlink(cached);
        cached.position = Some(self.next_position);
        self.ring.insert(self.next_position, number);
        self.next_position += 1;
        self.bytes += cached.page.bytes().len();
    }

    /// Stops counting a page, which must then be dropped or moved.
    fn unlink(&mut self, cached: &mut CachedPage) {
        if let Some(position) = cached.position.take() {
            self.ring.remove(&position);
            self.bytes -= cached.page.bytes().len();
        } else {
            self.dirty_bytes -= cached.page.bytes().len();
        }
    }
}

impl LargePages {
    pub(crate) fn get(&self, number: u64) -> Option<Arc<Page>> {
        let shard = self.shard(number).read().unwrap_or_else(PoisonError::into_inner);
        let cached = shard.get(&number)?;
        cached.referenced.store(true, Ordering::Relaxed);
        // The hardware prefetcher stops at each memory page boundary.
        for index in 0..PREFETCH_PAGES {
            prefetch(ptr::without_provenance(cached.address + index * PAGE_BYTES), PREFETCH_BYTES);
        }
        Some(Arc::clone(&cached.page))
    }

    /// Returns whether exactly the page `at` is cached and dirty.
    pub(crate) fn is_dirty(&self, at: PageRef) -> bool {
        let shard = self.shard(at.number).read().unwrap_or_else(PoisonError::into_inner);
        let cached = shard.get(&at.number);
        cached.is_some_and(|cached| cached.position.is_none() && cached.page.reference() == at)
    }

    /// Inserts a dirty page, and evicts clean ones in its place.
    pub(crate) fn publish(&self, number: u64, page: Arc<Page>, limit_bytes: usize) {
        let mut clock = self.clock.lock();
        self.insert(&mut clock, number, page);
        self.evict(&mut clock, limit_bytes);
    }

    /// Inserts a page read from disk, unless it is too large to cache.
    pub(crate) fn install(&self, number: u64, page: Arc<Page>, limit_bytes: usize) {
        if page.bytes().len() <= limit_bytes / MAX_PAGE_DIVISOR {
            let (mut clock, birth) = (self.clock.lock(), page.reference().birth);
            self.insert(&mut clock, number, page);
            self.admit(&mut clock, number, birth, limit_bytes);
        }
    }

    /// Makes a dirty page evictable once it is on disk.
    pub(crate) fn mark_clean(&self, number: u64, birth: u64, limit_bytes: usize) {
        self.admit(&mut self.clock.lock(), number, birth, limit_bytes);
    }

    /// Drops a page that no root contains any more.
    pub(crate) fn remove(&self, number: u64) {
        let mut clock = self.clock.lock();
        if let Some(mut cached) = self.write_shard(number).remove(&number) {
            clock.unlink(&mut cached);
        }
    }

    /// Advances the hand over `1 / divisor` of the clean pages, at most `max_pages`, and evicts those that were not
    /// read. Stops when no more than `retained_bytes` remain.
    pub(crate) fn evict_cold(&self, divisor: usize, max_pages: usize, retained_bytes: usize) {
        let pages = self.clock.lock().ring.len().div_ceil(divisor).min(max_pages);
        for _ in 0..pages {
            let mut clock = self.clock.lock();
            if clock.bytes <= retained_bytes {
                return;
            }
            self.advance_hand(&mut clock, u64::MAX);
        }
    }

    /// Returns the total size of the cached clean pages.
    #[cfg(test)]
    pub(crate) fn clean_bytes(&self) -> usize {
        self.clock.lock().bytes
    }

    /// Returns the total size of all cached pages.
    pub(crate) fn total_bytes(&self) -> usize {
        let clock = self.clock.lock();
        clock.bytes + clock.dirty_bytes
    }

    fn insert(&self, clock: &mut Clock, number: u64, page: Arc<Page>) {
        clock.dirty_bytes += page.bytes().len();
        let address = page.bytes().as_ptr().addr();
        let cached =
            CachedPage { page, address, referenced: AtomicBool::new(false), position: None };
        if let Some(mut previous) = self.write_shard(number).insert(number, cached) {
            clock.unlink(&mut previous);
        }
    }

    /// Adds a clean page to the ring, or drops it if it is too large.
    fn admit(&self, clock: &mut Clock, number: u64, birth: u64, limit_bytes: usize) {
        let mut shard = self.write_shard(number);
        let cached = shard.get_mut(&number).filter(|entry| entry.page.reference().birth == birth);
        let Some(cached) = cached else { return }; // freed meanwhile
        if cached.page.bytes().len() > limit_bytes / MAX_PAGE_DIVISOR {
            clock.unlink(cached);
            shard.remove(&number);
            return;
        }
        clock.move_to_back(number, cached);
        drop(shard);
        self.evict(clock, limit_bytes);
    }

    /// Evicts pages until the limit is met. Each page gets at most one second chance, so that readers cannot keep the
    /// loop running.
    fn evict(&self, clock: &mut Clock, limit_bytes: usize) {
        let second_round = clock.next_position;
        while clock.bytes > limit_bytes.saturating_sub(clock.dirty_bytes) {
            self.advance_hand(clock, second_round);
        }
    }

    /// Evicts the page at the hand, unless it gets a second chance: it was read, and its position in the ring is before
    /// `second_round`. The ring must not be empty, which holds whenever `clock.bytes` is not zero.
    fn advance_hand(&self, clock: &mut Clock, second_round: u64) {
        let (&position, &number) = clock
            .ring
            .first_key_value()
            .expect("the ring is not empty while it accounts for bytes");
        let mut shard = self.write_shard(number);
        let cached = shard.get_mut(&number).expect("every page in the ring is in its shard");
        if std::mem::take(cached.referenced.get_mut()) && position < second_round {
            clock.move_to_back(number, cached);
        } else {
            clock.unlink(cached);
            shard.remove(&number);
        }
    }

    fn shard(&self, number: u64) -> &RwLock<Shard> {
        &self.shards[number as usize % SHARDS]
    }

    fn write_shard(&self, number: u64) -> RwLockWriteGuard<'_, Shard> {
        self.shard(number).write().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::pages::page::{PageKind, PageRef};

    const LIMIT: usize = 16 * PAGE_BYTES;

    fn page(number: u64) -> Arc<Page> {
        Arc::new(Page::new(PageKind::Value, PageRef { number, birth: 1, span: 2 }))
    }

    #[test]
    fn eviction_respects_limit_and_keeps_hot_pages() {
        let pages = LargePages::default();
        pages.install(7, page(7), LIMIT);
        for number in 100..300 {
            pages.install(number, page(number), LIMIT);
            assert!(pages.clean_bytes() <= LIMIT);
            assert!(pages.get(7).is_some(), "a page read in every round was evicted at {number}");
        }
        assert!(pages.get(100).is_none());
    }

    #[test]
    fn repeated_overwrites_evict_no_other_pages() {
        let pages = LargePages::default();
        (0..7).for_each(|number| pages.install(number, page(number), LIMIT));
        for number in 100..200 {
            pages.publish(number, page(number), LIMIT);
            pages.mark_clean(number, 1, LIMIT);
            pages.remove(number);
        }
        // Two readers may install the same page.
        pages.install(0, page(0), LIMIT);
        assert_eq!(pages.clean_bytes(), 14 * PAGE_BYTES);
        assert!((0..7).all(|number| pages.get(number).is_some()));
    }

    #[test]
    fn cold_eviction_stops_at_retained_bytes() {
        let pages = LargePages::default();
        (0..100).for_each(|number| pages.install(number, page(number), usize::MAX));
        for _ in 0..100 {
            assert!(pages.get(7).is_some());
            pages.evict_cold(6, 10, LIMIT);
        }
        assert_eq!(pages.clean_bytes(), LIMIT);
    }

    #[test]
    fn dirty_pages_are_not_evicted() {
        let pages = LargePages::default();
        (0..50).for_each(|number| pages.publish(number, page(number), LIMIT));
        (100..150).for_each(|number| pages.install(number, page(number), LIMIT));
        assert!((0..50).all(|number| pages.get(number).is_some()));
        (0..50).for_each(|number| pages.mark_clean(number, 1, LIMIT));
        assert_eq!((0..150).filter(|&number| pages.get(number).is_some()).count(), 8);
        let oversized = PageRef { number: 500, birth: 1, span: 8 };
        pages.install(500, Arc::new(Page::new(PageKind::Value, oversized)), LIMIT);
        assert!(pages.get(500).is_none(), "a page of half the limit must not be cached");
    }
}
