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

pub use mimalloc::MiMalloc as Allocator;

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
