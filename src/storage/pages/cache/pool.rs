//! The frame pool: free frames, and frames whose release is deferred.

use std::sync::{Arc, MutexGuard};

use super::frames::{BLOCK_FRAMES, FrameId, Frames, frames_of};
use super::{Guard, ID_MASK};
use crate::sync::Mutex;

/// The frames and their pool. Deferred releases may keep this alive after the cache is dropped.
pub(crate) struct FrameMemory {
    pub frames: Frames,
    pool: Mutex<Pool>,
}

#[derive(Default)]
pub(crate) struct Pool {
    /// Unused frames, taken in LIFO order.
    pub free: Vec<FrameId>,
    /// Unused blocks whose memory was returned to the OS.
    pub released_blocks: Vec<u32>,
    /// Number of frames that will be released once the currently pinned readers have unpinned.
    pub pending_release: usize,
    /// Frames below this number exist.
    pub allocated: u32,
    /// The clock hand: the frame at which eviction resumes.
    pub hand: u32,
    /// Backoff after an eviction scan that found too few pages: the number of frames to take before the next scan.
    pub backoff: usize,
    /// Frames below this number are prefaulted or being prefaulted.
    pub prefaulted: u32,
}

impl Pool {
    /// Returns the number of frames that use memory.
    pub(crate) fn len(&self) -> usize {
        self.allocated as usize - self.released_blocks.len() * BLOCK_FRAMES as usize
    }

    /// Takes an unused frame, preferring one that is already backed by memory.
    pub(crate) fn take(&mut self, frames: &Frames) -> FrameId {
        if self.free.is_empty()
            && let Some(block) = self.released_blocks.pop()
        {
            self.free.extend(frames_of(block).rev());
        }
        self.free.pop().unwrap_or_else(|| self.allocate(frames))
    }

    /// Allocates a frame that was never used before.
    pub(crate) fn allocate(&mut self, frames: &Frames) -> FrameId {
        let id = self.allocated;
        assert!(id < ID_MASK, "the page cache exceeds 2^29 frames (2 TiB)");
        frames.ensure_mapped(id);
        self.allocated += 1;
        id
    }
}

impl FrameMemory {
    pub(crate) fn new() -> FrameMemory {
        FrameMemory { frames: Frames::new(), pool: Mutex::default() }
    }

    /// Returns frames to the pool once no reader can be using them.
    pub(crate) fn release_later(
        self: &Arc<FrameMemory>,
        pool: &mut Pool,
        frames: Vec<FrameId>,
        guard: &Guard,
    ) {
        if frames.is_empty() {
            return;
        }
        pool.pending_release += frames.len();
        let memory = Arc::clone(self);
        guard.defer(move || {
            let mut pool = memory.pool();
            pool.pending_release -= frames.len();
            pool.free.extend(frames);
        });
    }

    pub(crate) fn pool(&self) -> MutexGuard<'_, Pool> {
        self.pool.lock()
    }
}
