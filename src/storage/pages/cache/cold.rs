//! Returning the memory of cold pages to the OS.
//!
//! A burst of writes fills the pool with pages that may never be read. They are in the file, and also in the OS page
//! cache until that memory is needed elsewhere. An incremental sweep therefore passes over the pool, one *block* (the
//! frames of one 2 MiB huge page) at a time:
//!
//! 1. If few pages of a block were read since the last pass, all its clean pages are evicted. Those that are read again
//!    are reloaded into the lowest free frames, close together.
//! 2. Once all frames of a block are free, its memory is returned to the OS.
//!
//! Memory is returned in whole blocks, because returning part of one would split its huge page.

use super::frames::{BLOCK_FRAMES, FrameId, frames_of};
use super::{Cache, REFERENCED, clear_referenced, pin};
use crate::storage::pages::page::PAGE_BYTES;

/// The amount of cache memory that is never returned to the OS. It applies separately to frames and to large pages. It
/// is small compared with a node's other memory, yet enough for the branch nodes of any store.
pub const KEPT_CACHE_BYTES: usize = 32 << 20;
const RETAINED_BLOCKS: u32 = (KEPT_CACHE_BYTES / PAGE_BYTES) as u32 / BLOCK_FRAMES;

/// The number of steps in which the sweep normally passes over the pool. Commits wait while a step runs, so the two
/// limits below bound the size of a step, and a very large pool takes more steps.
const STEPS_PER_PASS: u32 = 6;
const MAX_BLOCKS_PER_STEP: u32 = 256;
const MAX_LARGE_PAGES_PER_STEP: usize = 32_768;

/// A block is kept if at least `1 / WARM_DIVISOR` of its frames are read between two passes.
const WARM_DIVISOR: u32 = 8;

/// The number of attempts per step to advance the reclamation epoch. Evicted frames return to the pool only after the
/// epoch has advanced twice, and on an idle node nothing else advances it.
const EPOCH_FLUSHES: usize = 3;

/// The position of the sweep.
#[derive(Default)]
pub(crate) struct Sweep {
    block: u32,
}

impl Sweep {
    pub(crate) fn step(&mut self, cache: &Cache) {
        cache.large.evict_cold(STEPS_PER_PASS as usize, MAX_LARGE_PAGES_PER_STEP, KEPT_CACHE_BYTES);
        let blocks = cache.allocate_to_block_boundary().saturating_sub(RETAINED_BLOCKS);
        if blocks == 0 {
            return;
        }
        let mut evicted = Vec::new();
        for _ in 0..blocks.div_ceil(STEPS_PER_PASS).min(MAX_BLOCKS_PER_STEP) {
            self.block = (self.block + 1) % blocks;
            cache.evict_if_cold(RETAINED_BLOCKS + self.block, &mut evicted);
        }
        // Pin before locking the pool and unpin after unlocking it: pinning may run deferred releases, which take that
        // lock.
        let guard = pin();
        cache.memory.release_later(&mut cache.memory.pool(), evicted, &guard);
        drop(guard);
        (0..EPOCH_FLUSHES).for_each(|_| pin().flush());
        cache.release_free_blocks();
    }
}

impl Cache {
    /// Adds all never-used frames of the blocks that are partly used or prefaulted to the free list, so that those
    /// blocks can become completely free. Skips this for a small pool. Returns the number of blocks.
    fn allocate_to_block_boundary(&self) -> u32 {
        let mut pool = self.memory.pool();
        let blocks = pool.allocated.max(pool.prefaulted).div_ceil(BLOCK_FRAMES);
        while blocks > RETAINED_BLOCKS && pool.allocated < blocks * BLOCK_FRAMES {
            let id = pool.allocate(&self.memory.frames);
            pool.free.push(id);
        }
        blocks
    }

    /// Clears the `REFERENCED` bits of a block's pages, and evicts its clean pages if few had the bit set.
    fn evict_if_cold(&self, block: u32, evicted: &mut Vec<FrameId>) {
        let frames = &self.memory.frames;
        let clean_pages = || {
            let pages = frames_of(block).filter_map(|id| frames.first_evictable(id..id + 1));
            pages.filter_map(|(id, number)| Some((id, self.clean_entry(id, number)?)))
        };
        let mut referenced = 0;
        for (_, (slot, entry)) in clean_pages().filter(|(_, (_, entry))| entry & REFERENCED != 0) {
            referenced += u32::from(clear_referenced(slot, entry));
        }
        if referenced >= BLOCK_FRAMES / WARM_DIVISOR {
            return;
        }
        for (id, (slot, entry)) in clean_pages() {
            if self.try_evict(id, slot, entry) {
                evicted.push(id);
            }
        }
    }

    /// Returns the memory of completely free blocks to the OS, and orders the remaining free frames so that the lowest
    /// are used first.
    fn release_free_blocks(&self) {
        let mut blocks = Vec::new();
        let mut pool = self.memory.pool();
        let mut free = std::mem::take(&mut pool.free);
        free.sort_unstable_by(|a, b| b.cmp(a));
        for frames in free.chunk_by(|a, b| a / BLOCK_FRAMES == b / BLOCK_FRAMES) {
            let block = frames[0] / BLOCK_FRAMES;
            let is_all_free = frames.len() == BLOCK_FRAMES as usize;
            match is_all_free
                && block >= RETAINED_BLOCKS
                && blocks.len() < MAX_BLOCKS_PER_STEP as usize
            {
                true => blocks.push(block),
                false => pool.free.extend(frames),
            }
        }
        drop(pool); // do not block other threads during the system calls
        for &block in &blocks {
            // SAFETY: all frames of the block were free, so no entry points to them and no reader is using them. They
            // are now in no list, so no thread can take one.
            unsafe { self.memory.frames.release_block(block) };
        }
        self.memory.pool().released_blocks.extend(blocks);
    }
}
