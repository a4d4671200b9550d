//! Which frames are in no use, and which are on their way to that.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::frames::{BLOCK_FRAMES, FrameId, Frames, frames_of};
use super::{Guard, ID_MASK};

/// The frames and which of them are unused; kept by the epochs' garbage beyond the cache's own life.
pub struct Memory {
    pub frames: Frames,
    pool: Mutex<Pool>,
}

#[derive(Default)]
pub struct Pool {
    /// Frames that are in no use. The last is taken first.
    pub free: Vec<FrameId>,
    /// Blocks of frames that are in no use, and whose memory the system has got back.
    pub given_back: Vec<u32>,
    /// Frames that come back when the readers of this moment are gone.
    pub returning: usize,
    /// Frames below this number exist.
    pub made: u32,
    /// Where eviction goes on.
    pub hand: u32,
    /// The last round found too little: so many frames are taken before the next one begins.
    pub rest: usize,
    /// The system has made memory for frames below this number, or is about to.
    pub prepared: u32,
}

impl Pool {
    /// Frames that take memory.
    pub fn len(&self) -> usize {
        self.made as usize - self.given_back.len() * BLOCK_FRAMES as usize
    }

    /// An unused frame: one that has memory already, if there is one.
    pub fn take(&mut self, frames: &Frames) -> FrameId {
        if self.free.is_empty()
            && let Some(block) = self.given_back.pop()
        {
            self.free.extend(frames_of(block).rev());
        }
        self.free.pop().unwrap_or_else(|| self.make(frames))
    }

    /// A frame that was in no use yet.
    pub fn make(&mut self, frames: &Frames) -> FrameId {
        let id = self.made;
        assert!(id < ID_MASK, "2^29 frames are 2 TiB of memory");
        frames.reserve(id);
        self.made += 1;
        id
    }
}

impl Memory {
    pub fn new() -> Memory {
        Memory { frames: Frames::new(), pool: Mutex::default() }
    }

    /// Gives frames back to the pool when no reader can be at them any more.
    pub fn release_later(self: &Arc<Memory>, pool: &mut Pool, frames: Vec<FrameId>, guard: &Guard) {
        if frames.is_empty() {
            return;
        }
        pool.returning += frames.len();
        let memory = Arc::clone(self);
        guard.defer(move || {
            let mut pool = memory.pool();
            pool.returning -= frames.len();
            pool.free.extend(frames);
        });
    }

    pub fn pool(&self) -> MutexGuard<'_, Pool> {
        // Nothing panics under the lock half way through a change.
        self.pool.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
