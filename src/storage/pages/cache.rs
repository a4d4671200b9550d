//! The page cache: bounded, with lock-free reads, and never modified under a reader.
//!
//! Most pages are 4 KiB long (their *span* is one) and are held in [`frames`], the fixed-size buffers of a buffer pool.
//! Longer pages are held in [`large`]. For the pages in frames, a page table has one entry per page number, with the
//! page's frame and its state:
//!
//! ```text
//! bits 0..29     frame number plus one; 0 if the page is not in memory
//! 29 REFERENCED  read since the clock hand last passed (second-chance eviction)
//! 30 DIRTY       committed but not yet written to the file; never evicted
//! 31 PRIVATE     belongs to an uncommitted transaction; visible to the writer only
//! ```
//!
//! # Why a reader never sees a frame change
//!
//! Frames are protected by epoch-based reclamation. A reader pins an epoch ([`pin`]), loads a public (non-private)
//! entry, and may read the frame for as long as it stays pinned. A frame is written in only two situations, and in both
//! it is unreachable from any public entry:
//!
//! * The writer modifies it under a private entry, which readers treat as absent. There is only one [`CacheWriter`],
//!   and it returns the bytes as a borrow of itself.
//! * A reader fills a frame that it took from the pool, before it installs the frame in the table.
//!
//! A frame whose entry was public returns to the pool only through epoch-based reclamation. One atomic exchange decides
//! which thread removes the entry, and that thread defers the return until every reader that was pinned at that moment
//! has unpinned. This argument does not depend on valid page numbers, roots or references, so a corrupt file cannot
//! break it.
//!
//! # Bounds
//!
//! The pool allocates frames up to its configured size, then evicts clean pages slightly ahead of demand. Dirty and
//! private pages may exceed that size, because a commit must not fail for lack of memory. Instead the store reports its
//! dirty bytes, and the caller begins a checkpoint in time. As long as at most three quarters of its frames are dirty,
//! the pool exceeds its size by at most a tenth. Large pages count against the same limit. Memory whose pages are not
//! being read is returned to the OS ([`cold`]).
//!
//! No evicted frame returns while one thread stays pinned, for example because it waits for the CPU or the disk. Other readers then
//! enlarge the pool by at most an eighth, and beyond that read their pages without caching them.

mod array;
mod cold;
mod frames;
mod large;
mod pool;
#[cfg(test)]
mod tests;
mod writer;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

pub(crate) use crossbeam_epoch::{Guard, pin};

use self::array::Array;
pub use self::cold::KEPT_CACHE_BYTES;
use self::frames::{BLOCK_FRAMES, FrameId};
use self::large::LargePages;
use self::pool::{FrameMemory, Pool};
pub(crate) use self::writer::CacheWriter;
use crate::storage::pages::page::{self, PAGE_BYTES, Page, PageRef};

const ID_MASK: u32 = (1 << 29) - 1;
const REFERENCED: u32 = 1 << 29;
const DIRTY: u32 = 1 << 30;
const PRIVATE: u32 = 1 << 31;

/// Frames evicted per batch, to amortize the cost of the lock and the epoch.
const EVICTION_BATCH: usize = 64;

/// A full pool keeps `1 / RESERVE_DIVISOR` of its frames, at most `MAX_RESERVED_FRAMES`, either free or evicted and
/// waiting for readers to unpin. This margin is needed because the clock hand may spend a full revolution clearing
/// `REFERENCED` bits before it finds a page to evict.
const RESERVE_DIVISOR: usize = 32;
const MAX_RESERVED_FRAMES: usize = 1_024;

/// Bytes that a search reads first: the header, and the slots of a leaf with typical entries.
const SEARCH_PREFETCH_BYTES: usize = 256;

/// Page table entries that the clock hand examines (*probes*) per requested frame, which bounds how long a commit waits
/// for frames. If all those pages were read since the hand last passed, none is evicted and the pool grows instead, up
/// to the limit set by `OVERSIZE_DIVISOR`.
const PROBES_PER_FRAME: usize = 16;

/// Once the pool exceeds its size by `1 / OVERSIZE_DIVISOR`, the probe limit of an eviction scan is raised to at least
/// `MIN_OVERSIZE_PROBES`, so that the pool does not keep growing merely because scans give up early.
const OVERSIZE_DIVISOR: usize = 16;
const MIN_OVERSIZE_PROBES: usize = 4_096;

/// While evicted frames are on their way back, readers enlarge a full pool by at most `1 / OVERDRAFT_DIVISOR`, or by one block.
const OVERDRAFT_DIVISOR: usize = 8;

/// Skipping this many frames without an evictable page counts as one probe.
const FRAMES_PER_PROBE: u32 = 256;

/// A view of a page, valid while the reader stays pinned.
pub enum PageView<'g> {
    Frame(&'g [u8; PAGE_BYTES]),
    Large(Arc<Page>),
}

impl Deref for PageView<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            PageView::Frame(bytes) => *bytes,
            PageView::Large(page) => page.bytes(),
        }
    }
}

/// The page cache of one file.
pub struct Cache {
    memory: Arc<FrameMemory>,
    /// The page table, indexed by page number.
    table: Array,
    large: LargePages,
    pool_bytes: usize,
}

/// The result of one eviction scan.
struct EvictionResult {
    frames: Vec<FrameId>,
    /// Whether the hand passed all frames since it last saw an evictable page.
    is_exhausted: bool,
}

/// An exclusively owned frame to be filled. It returns to the pool when dropped.
pub struct FreeFrame<'c> {
    memory: &'c FrameMemory,
    id: FrameId,
}

impl Deref for FreeFrame<'_> {
    type Target = [u8; PAGE_BYTES];

    fn deref(&self) -> &[u8; PAGE_BYTES] {
        // SAFETY: the frame was taken from the pool and no table entry points to it, so `self` is the only way to reach
        // it; writing requires `&mut self`.
        unsafe { self.memory.frames.bytes(self.id) }
    }
}

impl DerefMut for FreeFrame<'_> {
    fn deref_mut(&mut self) -> &mut [u8; PAGE_BYTES] {
        // SAFETY: as above, and `self` is borrowed mutably.
        unsafe { self.memory.frames.bytes_mut(self.id) }
    }
}

impl Drop for FreeFrame<'_> {
    fn drop(&mut self) {
        self.memory.pool().free.push(self.id);
    }
}

impl Cache {
    /// Creates an empty cache of about `pool_bytes`, and its writer.
    pub fn new(pool_bytes: usize) -> (Arc<Cache>, CacheWriter) {
        let cache = Arc::new(Cache {
            memory: Arc::new(FrameMemory::new()),
            table: Array::new(),
            large: LargePages::default(),
            pool_bytes,
        });
        (Arc::clone(&cache), CacheWriter::new(cache))
    }

    /// Returns the cached, committed page whose number is `at.number`, if there is one. The caller must check that the
    /// page also matches the birth and span of `at`.
    #[inline]
    pub fn get<'g>(&'g self, at: PageRef, _: &'g Guard) -> Option<PageView<'g>> {
        if at.span > 1 {
            return self.large.get(at.number).map(PageView::Large);
        }
        let slot = self.table.get(at.number as usize)?;
        let entry = slot.load(Ordering::Acquire);
        if entry & ID_MASK == 0 || entry & PRIVATE != 0 {
            return None;
        }
        self.memory.frames.prefetch((entry & ID_MASK) - 1, SEARCH_PREFETCH_BYTES);
        if entry & REFERENCED == 0 {
            // Write the entry only if the bit is clear, that is, once per revolution of the clock hand. Otherwise
            // readers on different CPUs would keep invalidating its cache line.
            let _ = slot.compare_exchange(
                entry,
                entry | REFERENCED,
                Ordering::Relaxed,
                Ordering::Relaxed,
            );
        }
        // SAFETY: the entry was public when it was loaded under the guard, so the frame cannot return to the pool
        // before the guard is dropped, and a frame is never written once it is public (see the module documentation).
        Some(PageView::Frame(unsafe { self.memory.frames.bytes((entry & ID_MASK) - 1) }))
    }

    /// Returns whether a page with the number of `at` is in memory.
    pub fn contains(&self, at: PageRef) -> bool {
        if at.span > 1 {
            return self.large.get(at.number).is_some();
        }
        let slot = self.table.get(at.number as usize);
        slot.is_some_and(|slot| slot.load(Ordering::Relaxed) & ID_MASK != 0)
    }

    /// Prefetches a cached page into the CPU cache: all of it, or only the part that a search reads first.
    pub fn prefetch(&self, at: PageRef, whole_page: bool) {
        let entry =
            self.table.get(at.number as usize).map_or(0, |slot| slot.load(Ordering::Relaxed));
        if at.span == 1 && entry & ID_MASK != 0 {
            let len_bytes = if whole_page { PAGE_BYTES } else { SEARCH_PREFETCH_BYTES };
            self.memory.frames.prefetch((entry & ID_MASK) - 1, len_bytes);
        }
    }

    /// Takes an unused frame to read a page into. Returns `None` if the pool would grow too far for it.
    pub(crate) fn free_frame(&self, guard: &Guard) -> Option<FreeFrame<'_>> {
        if self.is_overdrawn() {
            guard.flush();
            return None;
        }
        let mut ids = Vec::with_capacity(1);
        self.take_frames(1, &mut ids, guard);
        Some(FreeFrame { memory: &self.memory, id: ids[0] })
    }

    /// Installs a page that was read from disk and verified. Returns the page that the table then holds, which another
    /// reader may have installed first.
    pub fn install<'g>(
        &'g self,
        at: PageRef,
        frame: FreeFrame<'g>,
        guard: &'g Guard,
    ) -> Option<PageView<'g>> {
        let slot = self.table.get_or_alloc(at.number as usize);
        self.memory.frames.set_page(frame.id, at.number);
        let entry = frame.id + 1;
        let previous = slot.load(Ordering::Relaxed);
        let swap =
            || slot.compare_exchange(previous, entry, Ordering::Release, Ordering::Relaxed).is_ok();
        if previous & ID_MASK != 0 || !swap() {
            return self.get(at, guard);
        }
        // The table owns the frame now. The first read does not set `REFERENCED`.
        let id = std::mem::ManuallyDrop::new(frame).id;
        // SAFETY: the frame was installed under the guard, and is not written while it is public.
        Some(PageView::Frame(unsafe { self.memory.frames.bytes(id) }))
    }

    /// Installs a large page that was read from disk and verified.
    pub(crate) fn install_large(&self, page: &Arc<Page>) {
        self.large.install(page.reference().number, Arc::clone(page), self.large_limit());
    }

    /// Marks a committed page as written to the file, and thus evictable.
    pub(crate) fn mark_clean(&self, at: PageRef) {
        if at.span > 1 {
            self.large.mark_clean(at.number, at.birth, self.large_limit());
        } else if let Some(slot) = self.table.get(at.number as usize) {
            if let Some(id) = (slot.load(Ordering::Relaxed) & ID_MASK).checked_sub(1) {
                self.memory.frames.set_page(id, at.number);
            }
            slot.fetch_and(!DIRTY, Ordering::AcqRel);
        }
    }

    /// Returns whether a committed page exists only in memory. Always `true` for a large page.
    pub(crate) fn is_dirty(&self, at: PageRef) -> bool {
        let slot = self.table.get(at.number as usize);
        at.span > 1 || slot.is_some_and(|slot| slot.load(Ordering::Relaxed) & DIRTY != 0)
    }

    /// Returns whether exactly the page `at`, which may have been freed, is committed and exists only in memory.
    pub fn is_unwritten(&self, at: PageRef) -> bool {
        if at.span > 1 {
            return self.large.is_dirty(at);
        }
        self.is_dirty(at) && self.holds(at)
    }

    /// Returns whether exactly the page `at`, which may have been freed, is committed and in memory.
    pub fn holds(&self, at: PageRef) -> bool {
        self.get(at, &pin()).is_some_and(|it| page::reference(&it) == at)
    }

    pub fn pool_bytes(&self) -> usize {
        self.pool_bytes
    }

    /// Prefaults memory for `frames` additional frames, up to the pool's capacity. Otherwise their first user would
    /// wait for the page faults: milliseconds per 2 MiB on a virtual machine whose host must fault the memory in too.
    pub(crate) fn prefault(&self, frames: usize) {
        let capacity = self.capacity();
        let mut pool = self.memory.pool();
        let from = pool.allocated.max(pool.prefaulted);
        // Count only frames that use memory (`pool.len()`): blocks that were returned to the OS are reused before the
        // pool grows.
        let to = (pool.len() + frames).min(capacity).min(ID_MASK as usize) as u32;
        pool.prefaulted = to.max(from);
        drop(pool); // do not block other threads while prefaulting
        self.memory.frames.prefault(from..to);
    }

    /// Returns the bytes that may be filled with pages that nobody has asked for yet.
    pub(crate) fn optional_bytes(&self) -> u64 {
        self.pool_bytes as u64 / 4 * 3
    }

    /// Returns the bytes used by cached pages and by the pool's unused frames.
    pub fn used_bytes(&self) -> usize {
        self.memory.pool().len() * PAGE_BYTES + self.large.total_bytes()
    }

    /// Returns the number of never-used frames that are prefaulted or being prefaulted.
    #[cfg(test)]
    pub(crate) fn prefaulted_frames(&self) -> u32 {
        let pool = self.memory.pool();
        pool.prefaulted.saturating_sub(pool.allocated)
    }

    /// Waits until all frames pending release are back in the pool. All caches of a process share the epochs, so a test
    /// must wait for the readers of other tests, which may be descheduled.
    #[cfg(test)]
    pub(crate) fn wait_for_releases(&self) {
        for _ in 0..10_000_000 {
            if self.memory.pool().pending_release == 0 {
                return;
            }
            pin().flush();
            std::thread::yield_now();
        }
        panic!("timed out waiting for pinned readers to unpin");
    }

    /// Returns the byte limit for large pages: the memory not used by frames, but at least an eighth of the pool.
    fn large_limit(&self) -> usize {
        let frames_bytes = self.memory.pool().len() * PAGE_BYTES;
        self.pool_bytes.saturating_sub(frames_bytes).max(self.pool_bytes / 8)
    }

    /// Appends `count` unused frames to `out`, and evicts pages if the pool is full.
    fn take_frames(&self, count: usize, out: &mut Vec<FrameId>, guard: &Guard) {
        let capacity = self.capacity();
        let reserved = (capacity / RESERVE_DIVISOR).clamp(EVICTION_BATCH, MAX_RESERVED_FRAMES);
        let mut pool = self.memory.pool();
        // Evict ahead of demand, because evicted frames return with a delay. Count the frames pending release, or more
        // pages would be evicted than necessary.
        if pool.free.len() + pool.pending_release < count + reserved
            && pool.len() + count > capacity
        {
            self.evict_batch(&mut pool, count, capacity, guard);
        }
        out.extend((0..count).map(|_| pool.take(&self.memory.frames)));
        let is_low = pool.pending_release > 0 && pool.free.len() < reserved;
        drop(pool); // deferred releases take this lock
        if is_low {
            guard.flush();
        }
    }

    /// Evicts pages from a full pool, unless it is backing off after a scan that found too few.
    fn evict_batch(&self, pool: &mut Pool, count: usize, capacity: usize, guard: &Guard) {
        if pool.backoff == 0 {
            let is_oversized = pool.len() > capacity + capacity / OVERSIZE_DIVISOR;
            let min_probes = if is_oversized { MIN_OVERSIZE_PROBES } else { 0 };
            let max_probes = (PROBES_PER_FRAME * (count + EVICTION_BATCH)).max(min_probes);
            let EvictionResult { frames, is_exhausted } =
                self.evict(pool, count + EVICTION_BATCH, max_probes);
            let found_too_few = frames.len() < count;
            pool.backoff =
                if found_too_few && (is_exhausted || !is_oversized) { EVICTION_BATCH } else { 0 };
            self.memory.release_later(pool, frames, guard);
        }
        pool.backoff = pool.backoff.saturating_sub(count);
    }

    /// Returns whether the pool is well above its size, and has no free frame only because a pinned thread delays their release.
    fn is_overdrawn(&self) -> bool {
        let (capacity, pool) = (self.capacity(), self.memory.pool());
        let overdraft = (capacity / OVERDRAFT_DIVISOR).max(BLOCK_FRAMES as usize);
        pool.free.is_empty() && pool.pending_release > 0 && pool.len() >= capacity + overdraft
    }

    /// Returns the number of frames that the pool may have.
    fn capacity(&self) -> usize {
        self.pool_bytes.saturating_sub(self.large.total_bytes()) / PAGE_BYTES
    }

    /// Evicts up to `count` clean pages that were not read recently. Examines at most `max_probes` page table entries.
    fn evict(&self, pool: &mut Pool, count: usize, max_probes: usize) -> EvictionResult {
        let frames = &self.memory.frames;
        let mut evicted = Vec::with_capacity(count);
        // Frames passed since the last evictable one.
        let mut skipped = 0;
        for _ in 0..max_probes {
            if evicted.len() == count || skipped >= pool.allocated {
                break;
            }
            let range = pool.hand..pool.allocated.min(pool.hand + FRAMES_PER_PROBE);
            let Some((id, number)) = frames.first_evictable(range.clone()) else {
                skipped += range.end - range.start;
                pool.hand = range.end % pool.allocated;
                continue;
            };
            skipped = 0;
            pool.hand = (id + 1) % pool.allocated;
            let Some((slot, entry)) = self.clean_entry(id, number) else { continue };
            if entry & REFERENCED != 0 {
                clear_referenced(slot, entry);
            } else if self.try_evict(id, slot, entry) {
                evicted.push(id);
            }
        }
        EvictionResult { frames: evicted, is_exhausted: skipped >= pool.allocated }
    }

    /// Returns the table slot and entry of page `number`, if that page is clean and still in frame `id`. The frame may
    /// hold another page by now, or none; the entry is authoritative.
    fn clean_entry(&self, id: FrameId, number: u64) -> Option<(&AtomicU32, u32)> {
        let slot = self.table.get(number as usize)?;
        let entry = slot.load(Ordering::Relaxed);
        (entry & ID_MASK == id + 1 && entry & (PRIVATE | DIRTY) == 0).then_some((slot, entry))
    }

    /// Removes a clean page from the table, unless its entry has changed. Readers may still be using its frame.
    fn try_evict(&self, id: FrameId, slot: &AtomicU32, entry: u32) -> bool {
        let is_evicted =
            slot.compare_exchange(entry, 0, Ordering::AcqRel, Ordering::Relaxed).is_ok();
        if is_evicted {
            self.memory.frames.clear_evictable(id);
        }
        is_evicted
    }
}

/// Clears a page's `REFERENCED` bit, unless its entry has changed.
fn clear_referenced(slot: &AtomicU32, entry: u32) -> bool {
    slot.compare_exchange(entry, entry & !REFERENCED, Ordering::AcqRel, Ordering::Relaxed).is_ok()
}
