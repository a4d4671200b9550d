//! Reads that must not load a large value, because many of them run at once.
//!
//! As in [`super::nonblocking`], the mode belongs to the thread. A refused read fails with an I/O error, and its result is
//! discarded. The caller can repeat it once it has the memory.

use std::cell::Cell;
use std::io;

use crate::storage::error::StorageError;

/// The largest value that any read may load or decompress.
const MAX_SMALL_BYTES: usize = 128 * 1024;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    AnySize,
    SmallOnly,
    /// As before, and a value has been refused.
    Refused,
}

thread_local! {
    static MODE: Cell<Mode> = const { Cell::new(Mode::AnySize) };
}

/// Restores a mode when dropped, even by a panic.
struct Restore(Mode);

impl Drop for Restore {
    fn drop(&mut self) {
        MODE.set(self.0);
    }
}

/// Runs `read`, which must have no side effects. Returns `None` if it would have allocated memory for a large value.
pub fn without_large_values<T>(read: impl FnOnce() -> T) -> Option<T> {
    let _restore = Restore(MODE.replace(Mode::SmallOnly));
    let result = read();
    (MODE.get() != Mode::Refused).then_some(result)
}

/// Fails if this thread may not allocate `len_bytes` for a value.
#[inline]
pub(crate) fn check(len_bytes: usize) -> Result<(), StorageError> {
    if len_bytes <= MAX_SMALL_BYTES || MODE.get() == Mode::AnySize {
        return Ok(());
    }
    MODE.set(Mode::Refused);
    let source = io::ErrorKind::OutOfMemory.into();
    Err(StorageError::Io { file: String::new(), action: "load a large value", offset: 0, source })
}
