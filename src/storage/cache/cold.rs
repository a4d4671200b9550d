//! Memory that nobody reads goes back to the system.
//!
//! A burst of writes leaves the pool full of pages that may never be read. The file has them, and the system's own cache of the file
//! as long as nobody needs the memory. So a sweep passes over the pool, a step at a time:
//!
//! 1. A block in which few pages were read since the last pass loses all its clean pages. Those that are read again come back
//!    into the lowest free frames, close together.
//! 2. A block whose frames have all come back gives its memory to the system.
//!
//! Memory goes in whole blocks, since a part of one would break its huge page up.

use super::frames::{BLOCK_FRAMES, FrameId, frames_of};
use super::{Cache, REFERENCED, pin, unmark};
use crate::storage::page::PAGE_BYTES;

/// What is never given back, of frames and of large pages each: little beside a node's own memory, and the branches of any store.
pub const KEPT_CACHE_BYTES: usize = 32 << 20;
const KEPT_BLOCKS: u32 = (KEPT_CACHE_BYTES / PAGE_BYTES) as u32 / BLOCK_FRAMES;

/// Steps of a pass, unless the pool is so large that each would go beyond the bounds below: commits wait for a step.
const STEPS: u32 = 6;
const MOST_BLOCKS: u32 = 256;
const MOST_LARGE_PAGES: usize = 32_768;

/// A block stays as it is while this part of its frames is read between two passes.
const WARM_PART: u32 = 8;

/// Frames come back when the epoch has moved on twice. A node at rest has nobody else who moves it.
const EPOCHS: usize = 3;

/// Where the sweep goes on.
#[derive(Default)]
pub struct Sweep {
    block: u32,
}

impl Sweep {
    pub fn step(&mut self, cache: &Cache) {
        cache.large.drop_cold(STEPS as usize, MOST_LARGE_PAGES, KEPT_CACHE_BYTES);
        let blocks = cache.complete_blocks().saturating_sub(KEPT_BLOCKS);
        if blocks == 0 {
            return;
        }
        let mut evicted = Vec::new();
        for _ in 0..blocks.div_ceil(STEPS).min(MOST_BLOCKS) {
            self.block = (self.block + 1) % blocks;
            cache.evict_if_cold(KEPT_BLOCKS + self.block, &mut evicted);
        }
        // Pinned before the pool is locked, and for longer: a pin may bring frames back.
        let guard = pin();
        cache.memory.release_later(&mut cache.memory.pool(), evicted, &guard);
        drop(guard);
        (0..EPOCHS).for_each(|_| pin().flush());
        cache.give_back_free_blocks();
    }
}

impl Cache {
    /// Makes free frames of the memory that was in no use yet, unless the pool is small. Says how many blocks there are.
    fn complete_blocks(&self) -> u32 {
        let mut pool = self.memory.pool();
        let blocks = pool.made.max(pool.prepared).div_ceil(BLOCK_FRAMES);
        while blocks > KEPT_BLOCKS && pool.made < blocks * BLOCK_FRAMES {
            let id = pool.make(&self.memory.frames);
            pool.free.push(id);
        }
        blocks
    }

    /// Takes the marks of a block's pages away, and its clean pages out of the table if few had one.
    fn evict_if_cold(&self, block: u32, evicted: &mut Vec<FrameId>) {
        let frames = &self.memory.frames;
        let clean = || {
            let pages = frames_of(block).filter_map(|id| frames.evictable(id..id + 1));
            pages.filter_map(|(id, number)| Some((id, self.clean_entry(id, number)?)))
        };
        let mut read = 0;
        for (_, (slot, entry)) in clean().filter(|(_, (_, entry))| entry & REFERENCED != 0) {
            read += u32::from(unmark(slot, entry));
        }
        if read >= BLOCK_FRAMES / WARM_PART {
            return;
        }
        for (id, (slot, entry)) in clean() {
            if self.take_out(id, slot, entry) {
                evicted.push(id);
            }
        }
    }

    /// Gives the memory of blocks back whose frames are all free, and has the lowest of the other frames taken first.
    fn give_back_free_blocks(&self) {
        let mut blocks = Vec::new();
        let mut pool = self.memory.pool();
        let mut free = std::mem::take(&mut pool.free);
        free.sort_unstable_by(|a, b| b.cmp(a));
        for frames in free.chunk_by(|a, b| a / BLOCK_FRAMES == b / BLOCK_FRAMES) {
            let block = frames[0] / BLOCK_FRAMES;
            let is_whole = frames.len() == BLOCK_FRAMES as usize;
            match is_whole && block >= KEPT_BLOCKS && blocks.len() < MOST_BLOCKS as usize {
                true => blocks.push(block),
                false => pool.free.extend(frames),
            }
        }
        drop(pool); // which nobody should wait for
        for &block in &blocks {
            // SAFETY: all its frames were free, so no entry leads to them and no reader is at them. They are in no list now, so
            // nobody takes one.
            unsafe { self.memory.frames.give_back(block) };
        }
        self.memory.pool().given_back.extend(blocks);
    }
}
