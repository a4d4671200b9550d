//! The allocator of the programs, and which pages of memory it gets.
//!
//! One thread allocates for a request and another one frees, which costs the C library's allocator a seventh of a node's
//! processor time. So the programs use mimalloc, which asks for huge pages.
//!
//! * What requests allocate is better in small pages. The allocator gives parts of huge ones back and takes them again, which
//!   costs 5 % of the writes and 27 MB of a node.
//! * Gigabytes of long values are better in huge ones. Linux frees a process's memory before it closes its sockets, by which
//!   followers learn that their leader is gone. That takes 130 ms for a gibibyte of small pages, and 9 ms for huge ones.
//!
//! So the heap begins with small pages, and what grows beyond them gets huge ones.

use std::ffi::{c_int, c_long};

pub use mimalloc::MiMalloc as Allocator;

/// For so long freed memory waits to be used again, before the system gets it back. With the allocator's own 10 ms most long
/// values lie in pages that were just given back, and their faults are a fifth of a node's processor time.
const PURGE_DELAY_MS: c_long = 250;

/// `mi_option_purge_delay` of `mimalloc.h`. The crate has no name for it.
const PURGE_DELAY: c_int = 15;

unsafe extern "C" {
    fn mi_option_set_default(option: c_int, value: c_long);
}

/// Has the [`Allocator`] keep freed memory for a moment, unless `MIMALLOC_PURGE_DELAY` is set. To be called before there is a second
/// thread.
pub fn keep_freed_memory() {
    // SAFETY: it checks the option, and stores a number that says when memory is given back and not which.
    unsafe { mi_option_set_default(PURGE_DELAY, PURGE_DELAY_MS) }
}

/// The allocator gives each thread a segment of this size, at a multiple of it. The first 32 follow each other in one mapping.
const SEGMENT_BYTES: usize = 32 << 20;

/// Leaves room in small pages for so many threads, at most 32. To be called first in a program that has the [`Allocator`], while
/// its heap is one segment.
pub fn begin_with_small_pages(threads: usize) {
    let allocated = Box::new(0_u8);
    let start = std::ptr::from_ref(&*allocated).map_addr(|at| at - at % SEGMENT_BYTES);
    let advice = rustix::mm::Advice::LinuxNoHugepage;
    // SAFETY: the advice changes no byte and no right to one, whatever lies in the range. Where it is refused, huge pages serve too.
    let _ =
        unsafe { rustix::mm::madvise(start.cast_mut().cast(), threads * SEGMENT_BYTES, advice) };
}

#[cfg(test)]
mod tests {
    use super::*;

    unsafe extern "C" {
        safe fn mi_option_get(option: c_int) -> c_long;
    }

    /// Another version of the allocator may number its options otherwise.
    #[test]
    fn the_option_that_is_set_is_the_one_of_ten_milliseconds() {
        let around = || [-1, 0, 1].map(|beside| mi_option_get(PURGE_DELAY + beside));
        assert_eq!(around(), [1, 10, 0]);
        keep_freed_memory();
        assert_eq!(around(), [1, PURGE_DELAY_MS, 0]);
    }
}
