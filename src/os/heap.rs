//! The allocator of the binaries, and its use of transparent huge pages.
//!
//! Memory for a request is allocated by one thread and freed by another, which with the C library's allocator costs a
//! seventh of a node's CPU time. The binaries therefore use mimalloc. It asks the kernel for transparent huge pages,
//! which help in one case and hurt in another:
//!
//! * Allocations for requests do better in small pages. The allocator repeatedly releases and reclaims parts of huge
//!   pages, which costs 5 % of write throughput and 27 MB per node.
//! * Gigabytes of large values do better in huge pages. Linux frees a process's memory before it closes its sockets,
//!   and followers detect the loss of their leader by that close. Freeing one GiB takes 130 ms in small pages and 9 ms
//!   in huge ones.
//!
//! The heap therefore starts with small pages, and uses huge pages once it grows beyond its first segments.
//!
//! A node with little memory also maps its large allocations separately (`large`).

mod large;

use std::ffi::{c_int, c_long, c_void};

pub use mimalloc::MiMalloc as Allocator;

pub use self::large::NodeAllocator;
use crate::platform;

/// The time for which freed memory is kept for reuse before it is returned to the system. With mimalloc's default of 10
/// ms, most large values land in pages that were just returned, and their page faults take a fifth of a node's CPU
/// time.
const PURGE_DELAY_MS: c_long = 250;

/// `mi_option_purge_delay` of `mimalloc.h`. The crate has no name for it.
const PURGE_DELAY_OPTION: c_int = 15;

unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
    safe fn mi_collect(force: bool);
    fn mi_arena_area(arena: c_int, size: *mut usize) -> *mut c_void;
    fn mi_reserve_os_memory_ex(
        size: usize,
        commit: bool,
        allow_large: bool,
        exclusive: bool,
        arena: *mut c_int,
    ) -> c_int;
}

/// Makes the [`Allocator`] keep freed memory briefly, unless `MIMALLOC_PURGE_DELAY` is set. Must be called before a
/// second thread is started.
pub fn keep_freed_memory() {
    // SAFETY: the function validates the option and stores a number that affects when memory is released, not which
    // memory.
    unsafe { mi_option_set_default(PURGE_DELAY_OPTION, PURGE_DELAY_MS) }
}

/// The least memory in which freed memory is kept. Under load, that is up to 50 MiB.
const MIN_MEMORY_FOR_PURGE_DELAY: u64 = 512 << 20;

/// Adapts the [`NodeAllocator`] to the memory that the process may use. Must be called before other threads allocate.
pub fn fit_into(total_bytes: u64) {
    NodeAllocator::set_memory_bytes(total_bytes);
    if total_bytes < MIN_MEMORY_FOR_PURGE_DELAY {
        // SAFETY: as in `keep_freed_memory`.
        unsafe { mi_option_set_default(PURGE_DELAY_OPTION, 0) }
    }
}

/// Returns the memory that this thread has freed to the system. The allocator does that only while a thread is busy.
pub fn release_freed_memory() {
    mi_collect(true);
}

/// The size and alignment of the segment that the allocator gives each thread. The first 32 segments are contiguous in
/// one mapping.
const SEGMENT_BYTES: usize = 32 << 20;

/// Disables huge pages for the first `threads` segments, one per expected thread. `threads` must be at most 32. Must be
/// called at the start of a binary that uses the [`Allocator`], while its heap is a single segment.
pub fn begin_with_small_pages(threads: usize) {
    let allocated = Box::new(0_u8);
    let start = std::ptr::from_ref(&*allocated).map_addr(|at| at - at % SEGMENT_BYTES);
    platform::avoid_huge_pages(start.cast_mut().cast(), threads * SEGMENT_BYTES);
}

/// The id of the allocator's first arena, the mapping that holds the first segments.
const FIRST_ARENA: c_int = 1;

/// Disables huge pages for the first `threads` segments, one per thread, and reserves a second arena if the first is
/// too small. A thread whose segment has huge pages takes 2 MiB even when idle. Must be called at most once, before
/// those threads are started.
pub fn extend_small_pages(threads: usize) {
    let wanted_bytes = threads * SEGMENT_BYTES;
    let missing_bytes = wanted_bytes - disable_huge_pages(FIRST_ARENA, wanted_bytes);
    if missing_bytes == 0 {
        return;
    }
    // The allocator fills its arenas in the order of their creation.
    let mut arena = 0;
    // SAFETY: the function only reserves address space, and `arena` is valid for writes.
    if unsafe { mi_reserve_os_memory_ex(missing_bytes, false, false, false, &raw mut arena) } == 0 {
        disable_huge_pages(arena, missing_bytes);
    }
}

/// Disables huge pages for up to `max_bytes` at the start of an arena. Returns the length of that range.
fn disable_huge_pages(arena: c_int, max_bytes: usize) -> usize {
    let mut arena_bytes = 0;
    // SAFETY: `arena_bytes` is valid for writes. It is set to 0 if there is no such arena.
    let start = unsafe { mi_arena_area(arena, &raw mut arena_bytes) };
    let len_bytes = max_bytes.min(arena_bytes);
    platform::avoid_huge_pages(start, len_bytes);
    len_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// Guards against another version of the allocator numbering its options differently.
    #[test]
    fn purge_delay_option_number_is_correct() {
        let neighbours = || [-1, 0, 1].map(|offset| mi_option_get(PURGE_DELAY_OPTION + offset));
        assert_eq!(neighbours(), [1, 10, 0]);
        keep_freed_memory();
        assert_eq!(neighbours(), [1, PURGE_DELAY_MS, 0]);
    }
}
