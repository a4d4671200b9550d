//! The counterparts of the calls in `linux.rs` for any Unix system. Hints do nothing.

use std::ffi::c_void;
use std::fs::File;
use std::io;
use std::ptr::NonNull;

use rustix::io::Errno;
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous};

/// Returns false, because any read might wait for the disk.
pub(crate) fn read_cached(_file: &File, _offset: u64, _buf: &mut [u8]) -> bool {
    false
}

pub(crate) fn read_ahead(_file: &File, _offset: u64, _len: u64) {}

pub(crate) fn allow_read_ahead(_file: &File, _is_allowed: bool) {}

pub(crate) fn write_back(_file: &File) -> io::Result<()> {
    Ok(())
}

/// Fails as on a file system that cannot reserve blocks, so that the caller writes zeros.
pub(crate) fn reserve_blocks(_file: &File, _offset: u64, _len: u64) -> Result<(), Errno> {
    Err(Errno::OPNOTSUPP)
}

pub(crate) fn prefer_huge_pages(_start: NonNull<c_void>, _len: usize) {}

pub(crate) fn prefault(_start: NonNull<c_void>, _len: usize) {}

/// Replaces the range with a new mapping. On macOS, `MADV_DONTNEED` would keep the contents.
///
/// # Safety
/// The range must be whole pages of a private anonymous mapping, and must not be in use.
///
/// # Panics
/// If the system refuses, because the range may then be unmapped.
pub(crate) unsafe fn release_memory(start: NonNull<c_void>, len: usize) {
    let flags = MapFlags::PRIVATE | MapFlags::NORESERVE | MapFlags::FIXED;
    // SAFETY: guaranteed by the caller.
    unsafe { mmap_anonymous(start.as_ptr(), len, ProtFlags::READ | ProtFlags::WRITE, flags) }
        .expect("failed to map memory for the page cache");
}
