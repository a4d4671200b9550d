//! Large allocations that go straight to the system.
//!
//! mimalloc gives each thread a heap of its own, which keeps what is freed until that thread next cleans up. Large values pass
//! through a dozen threads, and the peaks of all those heaps add up to twice what is in use. A mapping of its own costs page
//! faults, but is gone when it is freed. The less memory a process has, the smaller the allocations that get one.
//!
//! That size can change while allocations exist, so each large one has a header that tells where it came from.

use std::alloc::{GlobalAlloc, Layout};
use std::ptr;
use std::sync::atomic::{AtomicUsize, Ordering};

use mimalloc::MiMalloc;
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

use crate::platform;

/// Smaller allocations are never mapped, and have no header.
const MIN_LARGE_BYTES: usize = 64 << 10;

/// The length and the alignment of a header. Its first byte is 1 in a mapping.
const HEADER_BYTES: usize = 64;

/// An allocation is mapped if the process has memory for at most this many. That also bounds the number of mappings.
const MAX_MAPPINGS: u64 = 4_096;

static MIN_MAPPED_BYTES: AtomicUsize = AtomicUsize::new(usize::MAX);

/// The allocator of a node: mimalloc, and mappings for the allocations that are large for its memory.
pub struct NodeAllocator;

impl NodeAllocator {
    /// Sets the memory that the process may use. Until then, nothing is mapped.
    pub(super) fn set_memory_bytes(total_bytes: u64) {
        let min_bytes = usize::try_from(total_bytes / MAX_MAPPINGS).unwrap_or(usize::MAX);
        MIN_MAPPED_BYTES.store(min_bytes, Ordering::Relaxed);
    }
}

/// Returns the layout with a header, if an allocation has one.
#[inline]
fn with_header(layout: Layout) -> Option<Layout> {
    if layout.size() < MIN_LARGE_BYTES || layout.align() > HEADER_BYTES {
        return None;
    }
    Layout::from_size_align(layout.size() + HEADER_BYTES, HEADER_BYTES).ok()
}

fn should_map(layout: Layout) -> bool {
    layout.size() >= MIN_MAPPED_BYTES.load(Ordering::Relaxed)
}

/// Allocates `whole`, and returns the address after its header.
fn allocate_large(whole: Layout, is_zeroed: bool) -> *mut u8 {
    let access = ProtFlags::READ | ProtFlags::WRITE;
    // SAFETY: the system chooses the address, so no existing memory is affected.
    let map =
        || unsafe { mmap_anonymous(ptr::null_mut(), whole.size(), access, MapFlags::PRIVATE) };
    let mapping = should_map(whole).then(map).and_then(Result::ok);
    // SAFETY: `whole` is longer than its header, which is written only if the allocation has succeeded.
    unsafe {
        let start = match mapping {
            Some(mapping) => mapping.cast(),
            None if is_zeroed => MiMalloc.alloc_zeroed(whole),
            None => MiMalloc.alloc(whole),
        };
        if start.is_null() {
            return start;
        }
        start.write(mapping.is_some().into());
        start.add(HEADER_BYTES)
    }
}

// SAFETY: whether an allocation has a header depends only on its layout, which callers must pass unchanged. The header then says
// which of the two allocators owns it. Mappings are zeroed, and aligned to a page.
unsafe impl GlobalAlloc for NodeAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        with_header(layout)
            .map_or_else(|| unsafe { MiMalloc.alloc(layout) }, |whole| allocate_large(whole, false))
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promises are passed on.
        with_header(layout).map_or_else(
            || unsafe { MiMalloc.alloc_zeroed(layout) },
            |whole| allocate_large(whole, true),
        )
    }

    #[inline]
    unsafe fn dealloc(&self, address: *mut u8, layout: Layout) {
        // SAFETY: `address` was allocated with `layout`, so it follows a header if that layout has one.
        unsafe {
            let Some(whole) = with_header(layout) else { return MiMalloc.dealloc(address, layout) };
            let start = address.sub(HEADER_BYTES);
            if start.read() == 0 {
                return MiMalloc.dealloc(start, whole);
            }
            // It fails only at the system's limit on mappings, and then merely leaks.
            let _ = munmap(start.cast(), whole.size());
        }
    }

    #[inline]
    unsafe fn realloc(&self, address: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        // SAFETY: the caller promises that `address` has `layout`, and that the new size is valid for its alignment.
        unsafe {
            let new_layout = Layout::from_size_align_unchecked(new_size, layout.align());
            match (with_header(layout), with_header(new_layout)) {
                (None, None) => MiMalloc.realloc(address, layout, new_size),
                (Some(whole), Some(new))
                    if address.sub(HEADER_BYTES).read() == 0 && !should_map(new) =>
                {
                    let start = MiMalloc.realloc(address.sub(HEADER_BYTES), whole, new.size());
                    if start.is_null() { start } else { start.add(HEADER_BYTES) }
                }
                (Some(whole), Some(new))
                    if address.sub(HEADER_BYTES).read() == 1
                        && let Some(start) = platform::resize_mapping(
                            address.sub(HEADER_BYTES),
                            whole.size(),
                            new.size(),
                        ) =>
                {
                    start.add(HEADER_BYTES)
                }
                _ => {
                    let moved = self.alloc(new_layout);
                    if !moved.is_null() {
                        ptr::copy_nonoverlapping(address, moved, layout.size().min(new_size));
                        self.dealloc(address, layout);
                    }
                    moved
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn contents_survive_every_change_of_size_and_owner() {
        let layout = |size| Layout::from_size_align(size, 16).unwrap();
        let sizes = [100, 70_000, 200_000, 5 << 20, 6 << 20, 100, 3 << 20, 2 << 20, 50];
        // SAFETY: each call gets the current address and layout, and all accesses are within the smallest size.
        unsafe {
            let mut address = NodeAllocator.alloc_zeroed(layout(sizes[0]));
            address.add(49).write(7);
            for (step, pair) in sizes.windows(2).enumerate() {
                NodeAllocator::set_memory_bytes(if step == 4 { u64::MAX } else { 4 << 30 });
                address = NodeAllocator.realloc(address, layout(pair[0]), pair[1]);
                assert_eq!(
                    (address.read(), address.add(49).read(), address.addr() % 16),
                    (0, 7, 0)
                );
                if pair[1] >= MIN_LARGE_BYTES {
                    assert_eq!(address.sub(HEADER_BYTES).read() == 1, pair[1] > 1 << 20);
                }
            }
            NodeAllocator.dealloc(address, layout(50));
        }
    }
}
