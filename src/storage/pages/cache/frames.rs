//! Frames: the 4 KiB buffers that hold cached pages. Longer pages are cached in `large.rs` instead.
//!
//! Frames are carved from mappings of one or more huge pages. In a tree larger than the CPU caches, a search waits as
//! long for TLB misses as for the data itself (measured on 1,000,000 keys: 20% more lookups per second than with 4 KiB
//! pages). The mappings double in size and are never moved or unmapped while the pool exists, so a frame is located by
//! its number without a lock. The OS backs the memory on first access, and again after it was returned. The frames of
//! one huge page form a *block*.
//!
//! This module only locates frames. [`super`] defines who may access them.

use std::ops::Range;
use std::ptr::NonNull;
use std::sync::OnceLock;
use std::sync::atomic::Ordering;

use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

use super::array::{Array, locate};
use crate::storage::pages::page::PAGE_BYTES;
use crate::storage::platform;

/// Number of a frame.
pub(crate) type FrameId = u32;

/// Frames in the first mapping: one huge page of 2 MiB.
const FIRST_MAPPING_FRAMES: usize = 512;
const HUGE_PAGE_BYTES: usize = FIRST_MAPPING_FRAMES * PAGE_BYTES;

/// Frames per block.
pub(crate) const BLOCK_FRAMES: u32 = FIRST_MAPPING_FRAMES as u32;

pub(crate) fn frames_of(block: u32) -> Range<FrameId> {
    block * BLOCK_FRAMES..(block + 1) * BLOCK_FRAMES
}

/// Number of mappings. Together they hold 2^29 frames, the most that a page table entry can address.
const MAPPINGS: usize = 20;

/// Index of the first mapping that uses huge pages. The earlier mappings use normal pages, because otherwise even a
/// small store, of which tests may have many, would zero 2 MiB to use a few frames.
const FIRST_HUGE_MAPPING: usize = 2;

/// Frames per word of [`Frames::evictable`].
const FRAMES_PER_WORD: usize = 32;

/// Returns the mask of a frame's bit in its word.
fn bit(id: FrameId) -> u32 {
    1 << (id as usize % FRAMES_PER_WORD)
}

#[cfg(target_arch = "x86_64")]
const CACHE_LINE_BYTES: usize = 64;

/// Prefetches a range of bytes into the CPU cache. Loading one cache line after another would stall on each.
#[inline]
pub(crate) fn prefetch(start: *const u8, len: usize) {
    #[cfg(target_arch = "x86_64")]
    for at in (0..len).step_by(CACHE_LINE_BYTES) {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
        // SAFETY: a prefetch changes nothing and cannot fault, whatever its address.
        unsafe { _mm_prefetch::<_MM_HINT_T0>(start.wrapping_add(at).cast()) };
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = (start, len);
}

/// All frames of a pool.
pub(crate) struct Frames {
    mappings: [OnceLock<Mapping>; MAPPINGS],
    /// For each frame, the last evictable page that it held. Eviction checks in the page table whether it still does.
    pages: Array,
    /// A bitmap with 32 frames per word, whose bit is set while the frame's page is evictable. It lets eviction skip
    /// tens of thousands of dirty frames in a microsecond.
    evictable: Array,
}

struct Mapping {
    /// The first frame, aligned to the huge page size.
    base: NonNull<u8>,
    map: NonNull<u8>,
    map_bytes: usize,
}

// SAFETY: a mapping is plain memory that belongs to the process, not to a thread. Each read and write of a frame has
// its own safety argument.
unsafe impl Send for Mapping {}
// SAFETY: as above; the fields never change.
unsafe impl Sync for Mapping {}

impl Frames {
    pub(crate) fn new() -> Frames {
        let (pages, evictable) = (Array::new(), Array::new());
        Frames { mappings: [const { OnceLock::new() }; MAPPINGS], pages, evictable }
    }

    /// Records that the frame holds page `number` and is evictable.
    pub(crate) fn set_page(&self, id: FrameId, number: u64) {
        self.pages.get_or_alloc(id as usize).store(number as u32, Ordering::Relaxed);
        self.evictable
            .get_or_alloc(id as usize / FRAMES_PER_WORD)
            .fetch_or(bit(id), Ordering::Relaxed);
    }

    /// Marks the frame as not evictable.
    pub(crate) fn clear_evictable(&self, id: FrameId) {
        // The bit is usually clear already, and a load is cheaper than an atomic read-modify-write.
        if let Some(word) = self.evictable.get(id as usize / FRAMES_PER_WORD)
            && word.load(Ordering::Relaxed) & bit(id) != 0
        {
            word.fetch_and(!bit(id), Ordering::Relaxed);
        }
    }

    /// Returns the first evictable frame in `range`, and the number of its page.
    pub(crate) fn first_evictable(&self, range: Range<FrameId>) -> Option<(FrameId, u64)> {
        let mut at = range.start;
        while at < range.end {
            let word = self.evictable.get(at as usize / FRAMES_PER_WORD);
            let remaining_bits =
                word.map_or(0, |word| word.load(Ordering::Relaxed)) & !(bit(at) - 1);
            let first = at & !(FRAMES_PER_WORD as u32 - 1);
            if remaining_bits != 0 {
                let id = first + remaining_bits.trailing_zeros();
                let page = self.pages.get_or_alloc(id as usize).load(Ordering::Relaxed);
                return (id < range.end).then_some((id, page.into()));
            }
            at = first + FRAMES_PER_WORD as u32;
        }
        None
    }

    /// Prefaults the memory of these frames, so that the first write to them does not wait for it.
    pub(crate) fn prefault(&self, frames: Range<FrameId>) {
        for id in huge_pages(frames) {
            let (bucket, at) = locate(id as usize, FIRST_MAPPING_FRAMES);
            if bucket >= FIRST_HUGE_MAPPING {
                self.ensure_mapped(id);
                let mapping = self.mappings[bucket].get().expect("the frame was just mapped");
                mapping.prefault(at / FIRST_MAPPING_FRAMES * HUGE_PAGE_BYTES);
            }
        }
    }

    /// Returns the memory of a block to the OS. Its frames then read as zeros.
    ///
    /// # Safety
    /// The frames must be mapped, and must not be read or written during the call.
    pub(crate) unsafe fn release_block(&self, block: u32) {
        let start = self.pointer(frames_of(block).start).cast();
        // SAFETY: mappings consist of whole blocks, which are aligned for any page size; the caller guarantees the rest.
        unsafe { platform::release_memory(start, HUGE_PAGE_BYTES) };
    }

    /// Ensures that the frame is mapped.
    ///
    /// # Panics
    /// If the OS provides no address space, as for any allocation.
    pub(crate) fn ensure_mapped(&self, id: FrameId) {
        let (bucket, _) = locate(id as usize, FIRST_MAPPING_FRAMES);
        self.mappings[bucket].get_or_init(|| Mapping::new(bucket));
    }

    /// Prefetches the first `len` bytes of a mapped frame into the CPU cache.
    #[inline]
    pub(crate) fn prefetch(&self, id: FrameId, len: usize) {
        prefetch(self.pointer(id).as_ptr().cast(), len.min(PAGE_BYTES));
    }

    /// Returns the address of a mapped frame.
    #[inline]
    fn pointer(&self, id: FrameId) -> NonNull<[u8; PAGE_BYTES]> {
        let (bucket, at) = locate(id as usize, FIRST_MAPPING_FRAMES);
        let mapping = self.mappings[bucket].get().expect("a frame must be mapped before use");
        // SAFETY: bucket `bucket` has `FIRST_MAPPING_FRAMES << bucket` frames, `locate` returns an `at` below that,
        // and `Mapping::new` maps that many frames from `base` on.
        unsafe { mapping.base.add(at * PAGE_BYTES).cast() }
    }

    /// Returns the frame's bytes.
    ///
    /// # Safety
    /// The frame must be mapped, and must not be written while the reference lives.
    pub(crate) unsafe fn bytes(&self, id: FrameId) -> &[u8; PAGE_BYTES] {
        // SAFETY: the memory is mapped while `self` lives, is initialized (zeros or earlier writes) and needs an
        // alignment of one; the caller guarantees the rest.
        unsafe { self.pointer(id).as_ref() }
    }

    /// Returns the frame's bytes for writing.
    ///
    /// # Safety
    /// The frame must be mapped, and must not be accessed in any other way while the reference lives.
    #[allow(clippy::mut_from_ref)] // the safety contract guarantees exclusive access
    pub(crate) unsafe fn bytes_mut(&self, id: FrameId) -> &mut [u8; PAGE_BYTES] {
        // SAFETY: as for `bytes`.
        unsafe { self.pointer(id).as_mut() }
    }
}

/// Returns the first frame of each huge page that contains any of `frames`.
fn huge_pages(frames: Range<FrameId>) -> impl Iterator<Item = FrameId> {
    let start = frames.start - frames.start % FIRST_MAPPING_FRAMES as FrameId;
    (start..frames.end).step_by(FIRST_MAPPING_FRAMES)
}

impl Mapping {
    fn new(bucket: usize) -> Mapping {
        let len = HUGE_PAGE_BYTES << bucket;
        let map_bytes = len + HUGE_PAGE_BYTES;
        // SAFETY: a new mapping at an address of the system's choice touches no existing memory.
        let map = unsafe {
            let access = ProtFlags::READ | ProtFlags::WRITE;
            let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
            mmap_anonymous(std::ptr::null_mut(), map_bytes, access, flags)
        };
        let map = map.ok().and_then(|map| NonNull::new(map.cast::<u8>()));
        let map = map.expect("failed to map memory for the page cache");
        let padding = map.align_offset(HUGE_PAGE_BYTES);
        // SAFETY: the mapping is one huge page longer than needed, and `padding` is less than that.
        let base = unsafe { map.add(padding) };
        if bucket >= FIRST_HUGE_MAPPING {
            platform::prefer_huge_pages(base.cast(), len);
        }
        Mapping { base, map, map_bytes }
    }

    /// Prefaults the huge page that begins `offset` bytes after the first frame.
    fn prefault(&self, offset: usize) {
        // SAFETY: `offset` was derived from the number of a frame in this mapping, so the huge page is within it.
        platform::prefault(unsafe { self.base.add(offset) }.cast(), HUGE_PAGE_BYTES);
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `self` owns the mapping, and all references into it borrow from the `Frames` that is being dropped.
        let unmapped = unsafe { munmap(self.map.as_ptr().cast(), self.map_bytes) };
        debug_assert!(unmapped.is_ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_disjoint_and_zeroed() {
        let frames = Frames::new();
        let ids = [0, 1, 511, 512, 513, 1_535, 1_536, 4_000];
        for id in ids {
            frames.ensure_mapped(id);
            // SAFETY: only this test uses the pool, and it holds one reference at a time.
            let bytes = unsafe { frames.bytes_mut(id) };
            assert!(bytes.iter().all(|&byte| byte == 0));
            bytes.fill(id as u8 | 1);
        }
        for id in ids {
            // SAFETY: there are no more writes.
            let bytes = unsafe { frames.bytes(id) };
            assert!(bytes.iter().all(|&byte| byte == id as u8 | 1), "frame {id}");
        }
    }

    #[test]
    fn released_block_is_zeroed_and_its_neighbours_are_kept() {
        let (frames, block) = (Frames::new(), frames_of(4));
        let ids = [block.start - 1, block.start, block.end - 1, block.end];
        frames.ensure_mapped(block.start);
        // SAFETY: the frames are in one mapping. Only this test uses it, and it holds one reference at a time.
        unsafe {
            ids.iter().for_each(|id| frames.bytes_mut(*id).fill(7));
            frames.release_block(4);
            assert_eq!(ids.map(|id| frames.bytes(id)[0]), [7, 0, 0, 7]);
        }
    }

    #[test]
    fn first_evictable_searches_any_range() {
        let frames = Frames::new();
        assert_eq!(frames.first_evictable(0..100_000), None);
        for id in [0, 31, 32, 70, 40_000, 40_001] {
            frames.set_page(id, u64::from(id) + 1);
        }
        frames.clear_evictable(70);
        frames.clear_evictable(99_999);
        let found = |range| frames.first_evictable(range).map(|(id, page)| (id, page - 1));
        assert_eq!(found(0..1), Some((0, 0)));
        assert_eq!(found(1..31), None);
        assert_eq!(found(1..32), Some((31, 31)));
        assert_eq!(found(32..33), Some((32, 32)));
        assert_eq!(found(33..40_000), None);
        assert_eq!(found(33..40_001), Some((40_000, 40_000)));
        assert_eq!(found(40_001..50_000), Some((40_001, 40_001)));
        assert_eq!(found(40_002..100_000), None);
    }

    #[test]
    fn prefault_preserves_frame_contents() {
        let frames = Frames::new();
        let used = 2_000;
        frames.ensure_mapped(used);
        // SAFETY: only this test uses the pool, and it holds one reference at a time.
        unsafe { frames.bytes_mut(used) }.fill(7);
        assert!(huge_pages(2_000..2_100).eq([1_536, 2_048]));
        assert_eq!(huge_pages(2_100..2_100).count(), 1);
        frames.prefault(1..6_000);
        for (id, byte) in [(used, 7), (1_536, 0), (5_999, 0)] {
            // SAFETY: there are no more writes.
            let bytes = unsafe { frames.bytes(id) };
            assert!(bytes.iter().all(|&found| found == byte), "frame {id}");
        }
    }
}
