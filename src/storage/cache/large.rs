//! Pages of several pages' length in memory: values, and nodes of giant keys.
//!
//! They are few and long, so a map under a lock serves; each is reference-counted, and a reader
//! keeps its value for as long as it likes, whatever happens here. Dirty ones stay until they are
//! clean; of the clean ones a ring keeps as many as the limit allows, giving each that was read since the
//! hand last passed another round.

use std::collections::{BTreeMap, HashMap};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};

use foldhash::fast::FixedState;

use super::frames::prefetch;
use crate::storage::page::{PAGE_BYTES, Page};

/// Maps by the lowest bits of the page number, so that readers seldom meet at one lock.
const SHARDS: usize = 16;

/// A page larger than this part of the limit is not kept: one such value would drive out all others.
const LARGEST_PART: usize = 4;

/// A reader has the first bytes of so many pages of memory fetched at once: a tenth more gets of 4 to 256 KiB.
const PREFETCH_PAGES: usize = 2;
const PREFETCH_BYTES: usize = 1024;

type Shard = HashMap<u64, Cached, FixedState>;

/// The large pages in memory, by number. Whoever changes a shard locks the clock first.
#[derive(Default)]
pub struct LargePages {
    shards: [RwLock<Shard>; SHARDS],
    clock: Mutex<Clock>,
}

struct Cached {
    page: Arc<Page>,
    /// Where its bytes lie, so that they are fetched beside the page's count of references, and not after it.
    address: usize,
    /// Read since the clock's hand last passed.
    referenced: AtomicBool,
    /// Where a clean page is in the ring.
    turn: Option<u64>,
}

/// The clean pages and no others: a freed page that still counted would take the room of a live one.
#[derive(Default)]
struct Clock {
    /// Page numbers, in the order in which the hand meets them.
    ring: BTreeMap<u64, u64>,
    next_turn: u64,
    bytes: usize,
}

impl Clock {
    /// Puts a page where the hand comes last.
    fn enter(&mut self, number: u64, cached: &mut Cached) {
        self.leave(cached);
        cached.turn = Some(self.next_turn);
        self.ring.insert(self.next_turn, number);
        self.next_turn += 1;
        self.bytes += cached.page.bytes().len();
    }

    fn leave(&mut self, cached: &mut Cached) {
        if let Some(turn) = cached.turn.take() {
            self.ring.remove(&turn);
            self.bytes -= cached.page.bytes().len();
        }
    }
}

impl LargePages {
    pub fn get(&self, number: u64) -> Option<Arc<Page>> {
        let shard = self.shard(number).read().unwrap_or_else(PoisonError::into_inner);
        let cached = shard.get(&number)?;
        cached.referenced.store(true, Ordering::Relaxed);
        // The processor's own prefetching stops at the end of each page of memory.
        for part in 0..PREFETCH_PAGES {
            prefetch(ptr::without_provenance(cached.address + part * PAGE_BYTES), PREFETCH_BYTES);
        }
        Some(Arc::clone(&cached.page))
    }

    /// Enters a dirty page.
    pub fn publish(&self, number: u64, page: Arc<Page>) {
        self.insert(&mut self.clock(), number, page);
    }

    /// Enters a page read from the disk, unless it is too large to be kept.
    pub fn install(&self, number: u64, page: Arc<Page>, limit_bytes: usize) {
        if page.bytes().len() <= limit_bytes / LARGEST_PART {
            let (mut clock, birth) = (self.clock(), page.reference().birth);
            self.insert(&mut clock, number, page);
            self.admit(&mut clock, number, birth, limit_bytes);
        }
    }

    /// Hands a dirty page that is on the disk now to the clock.
    pub fn mark_clean(&self, number: u64, birth: u64, limit_bytes: usize) {
        self.admit(&mut self.clock(), number, birth, limit_bytes);
    }

    /// Drops a page that nobody holds any more.
    pub fn forget(&self, number: u64) {
        let mut clock = self.clock();
        if let Some(mut cached) = self.change(number).remove(&number) {
            clock.leave(&mut cached);
        }
    }

    /// Has the hand pass a part of the clean pages, at most so many, and drops those that were not read, down to `kept_bytes`.
    pub fn drop_cold(&self, part: usize, most: usize, kept_bytes: usize) {
        let pages = self.clock().ring.len().div_ceil(part).min(most);
        for _ in 0..pages {
            let mut clock = self.clock();
            if clock.bytes <= kept_bytes {
                return;
            }
            self.pass_one(&mut clock, u64::MAX);
        }
    }

    /// Bytes of the clean pages kept.
    pub fn clean_bytes(&self) -> usize {
        self.clock().bytes
    }

    fn insert(&self, clock: &mut Clock, number: u64, page: Arc<Page>) {
        let address = page.bytes().as_ptr().addr();
        let cached = Cached { page, address, referenced: AtomicBool::new(false), turn: None };
        if let Some(mut former) = self.change(number).insert(number, cached) {
            clock.leave(&mut former);
        }
    }

    /// Enters a clean page in the ring, or drops it if it is too large.
    fn admit(&self, clock: &mut Clock, number: u64, birth: u64, limit_bytes: usize) {
        let mut shard = self.change(number);
        let cached = shard.get_mut(&number).filter(|it| it.page.reference().birth == birth);
        let Some(cached) = cached else { return }; // freed since
        if cached.page.bytes().len() > limit_bytes / LARGEST_PART {
            clock.leave(cached);
            shard.remove(&number);
            return;
        }
        clock.enter(number, cached);
        drop(shard);
        self.evict(clock, limit_bytes);
    }

    /// Drops pages until the limit is kept. Each gets at most one more round, so that readers cannot keep the hand going.
    fn evict(&self, clock: &mut Clock, limit_bytes: usize) {
        let second_round = clock.next_turn;
        while clock.bytes > limit_bytes {
            self.pass_one(clock, second_round);
        }
    }

    /// Drops the page at the hand, unless it was read and has a turn before `second_round`. There is one, as the clock has bytes.
    fn pass_one(&self, clock: &mut Clock, second_round: u64) {
        let (&turn, &number) = clock.ring.first_key_value().expect("bytes are of pages");
        let mut shard = self.change(number);
        let cached = shard.get_mut(&number).expect("pages leave the ring with their shard");
        if std::mem::take(cached.referenced.get_mut()) && turn < second_round {
            clock.enter(number, cached);
        } else {
            clock.leave(cached);
            shard.remove(&number);
        }
    }

    fn shard(&self, number: u64) -> &RwLock<Shard> {
        &self.shards[number as usize % SHARDS]
    }

    fn change(&self, number: u64) -> RwLockWriteGuard<'_, Shard> {
        self.shard(number).write().unwrap_or_else(PoisonError::into_inner)
    }

    fn clock(&self) -> MutexGuard<'_, Clock> {
        // Nothing panics under the lock half way through a change.
        self.clock.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::page::{PageKind, PageRef};

    const LIMIT: usize = 16 * PAGE_BYTES;

    fn page(number: u64) -> Arc<Page> {
        Arc::new(Page::new(PageKind::Value, PageRef { number, birth: 1, span: 2 }))
    }

    #[test]
    fn clean_pages_stay_within_the_limit_and_those_read_stay() {
        let pages = LargePages::default();
        pages.install(7, page(7), LIMIT);
        for number in 100..300 {
            pages.install(number, page(number), LIMIT);
            assert!(pages.clean_bytes() <= LIMIT);
            assert!(pages.get(7).is_some(), "read on every round, dropped at {number}");
        }
        assert!(pages.get(100).is_none());
    }

    #[test]
    fn a_value_that_is_overwritten_again_and_again_drives_no_others_out() {
        let pages = LargePages::default();
        (0..7).for_each(|number| pages.install(number, page(number), LIMIT));
        for number in 100..200 {
            pages.publish(number, page(number));
            pages.mark_clean(number, 1, LIMIT);
            pages.forget(number);
        }
        // Two readers may bring the same page.
        pages.install(0, page(0), LIMIT);
        assert_eq!(pages.clean_bytes(), 14 * PAGE_BYTES);
        assert!((0..7).all(|number| pages.get(number).is_some()));
    }

    #[test]
    fn cold_pages_go_down_to_what_is_kept_and_those_read_stay() {
        let pages = LargePages::default();
        (0..100).for_each(|number| pages.install(number, page(number), usize::MAX));
        for _ in 0..100 {
            assert!(pages.get(7).is_some());
            pages.drop_cold(6, 10, LIMIT);
        }
        assert_eq!(pages.clean_bytes(), LIMIT);
    }

    #[test]
    fn dirty_pages_stay_until_they_are_clean() {
        let pages = LargePages::default();
        (0..50).for_each(|number| pages.publish(number, page(number)));
        (100..150).for_each(|number| pages.install(number, page(number), LIMIT));
        assert!((0..50).all(|number| pages.get(number).is_some()));
        (0..50).for_each(|number| pages.mark_clean(number, 1, LIMIT));
        assert_eq!((0..150).filter(|&number| pages.get(number).is_some()).count(), 8);
        let giant = PageRef { number: 500, birth: 1, span: 8 };
        pages.install(500, Arc::new(Page::new(PageKind::Value, giant)), LIMIT);
        assert!(pages.get(500).is_none(), "half of the limit is too much for one");
    }
}
