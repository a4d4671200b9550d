//! File and memory calls of Linux.

use std::ffi::c_void;
use std::fs::File;
use std::io::{self, IoSliceMut};
use std::num::NonZeroU64;
use std::os::fd::AsRawFd;
use std::ptr::NonNull;

use rustix::fs::{self, FallocateFlags};
use rustix::io::{Errno, ReadWriteFlags, preadv2};
use rustix::mm::{Advice, madvise};

/// Fills `buf` from the kernel's page cache, and returns whether that succeeded. Some file systems lack `RWF_NOWAIT`.
pub(crate) fn read_cached(file: &File, offset: u64, buf: &mut [u8]) -> bool {
    preadv2(file, &mut [IoSliceMut::new(buf)], offset, ReadWriteFlags::NOWAIT) == Ok(buf.len())
}

/// Starts reading a range into the kernel's page cache.
pub(crate) fn read_ahead(file: &File, offset: u64, len: u64) {
    // Without a length, the advice would cover the rest of the file.
    if let Some(len) = NonZeroU64::new(len) {
        let _ = fs::fadvise(file, offset, Some(len), fs::Advice::WillNeed);
    }
}

/// Switches the kernel's own read-ahead for this handle on or off.
pub(crate) fn allow_read_ahead(file: &File, is_allowed: bool) {
    let _ = fs::fadvise(
        file,
        0,
        None,
        if is_allowed { fs::Advice::Normal } else { fs::Advice::Random },
    );
}

/// Writes the modified pages of a file to the device. Unlike an fsync, it needs no requests for the file system's journal.
pub(crate) fn write_back(file: &File) -> io::Result<()> {
    let flags = libc::SYNC_FILE_RANGE_WAIT_BEFORE
        | libc::SYNC_FILE_RANGE_WRITE
        | libc::SYNC_FILE_RANGE_WAIT_AFTER;
    // SAFETY: the call takes no pointers, and the descriptor is open.
    if unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, flags) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    match Errno::from_io_error(&error) {
        // The call was not carried out, as in some sandboxes. The next sync writes the pages.
        Some(Errno::NOSYS | Errno::PERM) => Ok(()),
        _ => Err(error),
    }
}

/// Reserves the blocks of a range, and extends the file over it.
pub(crate) fn reserve_blocks(file: &File, offset: u64, len: u64) -> Result<(), Errno> {
    fs::fallocate(file, FallocateFlags::empty(), offset, len)
}

/// Asks for huge pages. If that is refused, normal pages work too, only more slowly.
pub(crate) fn prefer_huge_pages(start: NonNull<c_void>, len: usize) {
    // SAFETY: the advice changes no bytes, whatever is mapped in the range.
    let _ = unsafe { madvise(start.as_ptr(), len, Advice::LinuxHugepage) };
}

/// Backs a range with memory now. Linux before 5.14 refuses, and does so on first access.
pub(crate) fn prefault(start: NonNull<c_void>, len: usize) {
    // SAFETY: the advice changes no bytes, whatever is mapped in the range.
    let _ = unsafe { madvise(start.as_ptr(), len, Advice::LinuxPopulateWrite) };
}

/// Returns memory to the system. It stays mapped, and reads as zeros.
///
/// # Safety
/// The range must be whole pages of a private anonymous mapping, and must not be in use.
pub(crate) unsafe fn release_memory(start: NonNull<c_void>, len: usize) {
    // SAFETY: guaranteed by the caller. If the call fails, the memory stays allocated.
    let _ = unsafe { madvise(start.as_ptr(), len, Advice::LinuxDontNeed) };
}
