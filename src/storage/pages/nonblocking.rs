//! Reads that must not wait for the disk, because their thread serves other requests too.
//!
//! The mode belongs to the thread rather than to a snapshot, so that it covers every layer between the caller and the
//! pager. Inside [`without_blocking`], a page that is in neither this cache nor the kernel's fails with an I/O error.
//! The result is then discarded, whatever those layers made of the error.

use std::cell::Cell;
use std::io;

use crate::storage::disk::DiskFile;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Blocking,
    Nonblocking,
    /// Nonblocking, and a read has been refused.
    Missed,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::Blocking) };
}

/// Restores a mode when dropped, even by a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Runs `read`, which must have no side effects. Returns `None` if it would have waited for the disk.
pub fn without_blocking<T>(read: impl FnOnce() -> T) -> Option<T> {
    if MODE.get() == Mode::Missed {
        return None;
    }
    let _restore = Restore(MODE.replace(Mode::Nonblocking));
    let result = read();
    (MODE.get() != Mode::Missed).then_some(result)
}

/// Returns whether this thread may wait for the disk. If not, the read that it is running counts as refused.
pub(super) fn request_wait() -> bool {
    let is_blocking = MODE.get() == Mode::Blocking;
    if !is_blocking {
        MODE.set(Mode::Missed);
    }
    is_blocking
}

/// Reads from `file` in the mode of this thread.
pub(super) fn read_at(file: &dyn DiskFile, offset: u64, buf: &mut [u8]) -> io::Result<()> {
    match MODE.get() {
        Mode::Blocking => return file.read_at(offset, buf),
        Mode::Missed => return Err(io::ErrorKind::WouldBlock.into()),
        Mode::Nonblocking => {}
    }
    file.try_read_at(offset, buf).inspect_err(|error| {
        if error.kind() == io::ErrorKind::WouldBlock {
            MODE.set(Mode::Missed);
        }
    })
}
