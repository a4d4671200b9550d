//! The disk abstraction of the storage layer: one flat directory of files.
//!
//! Everything below the state machine accesses the disk through [`Disk`], so that a simulated node can run on a memory
//! disk that loses unsynced writes, tears sectors and fails calls, all determined by a seed. Every method is
//! synchronous and blocks; callers either have a dedicated thread or are simulated.
//!
//! A [`DiskFile`] guarantees only what a file system does:
//! * A write is visible to reads immediately, but durable only after [`DiskFile::sync_data`].
//! * A power cut may keep any subset of the 512-byte sectors of the unsynced writes.
//! * Creating, renaming or removing a file is durable only after [`Disk::sync_dir`].
//!
//! There are four implementations. [`FileDisk`] is a real directory and [`MemDisk`] a simulated one. [`OverlayDisk`]
//! wraps either and keeps all changes in memory, and [`SplitDisk`] presents two disks as one. All pass the tests in
//! `conformance.rs`. Only the memory disk can be crashed deliberately, so the effects of a power cut are specified
//! there (`memory/image.rs`).
//!
//! `device` paces background I/O. `volume` adds a simulated page cache and the limits of a cloud volume to any disk.

#[cfg(test)]
mod conformance;
pub(crate) mod device;
mod file;
mod memory;
mod overlay;
mod replace;
mod split;
mod volume;

use std::io;
use std::sync::Arc;

pub use device::{Device, Requests};
pub use file::FileDisk;
pub use file::set_memory_bytes;
pub use memory::{Calls, Fault, MemDisk, PowerCut};
pub use overlay::OverlayDisk;
pub(super) use replace::replace_file;
pub use replace::replace_path;
pub use split::{SplitDisk, open_node, open_node_read_only};
pub use volume::{VolumeDisk, VolumeLimits};

use super::node_file::LOCK;

/// A directory of files with plain names (no separators).
pub trait Disk: Send + Sync + 'static {
    /// Opens `name`, creating an empty file when there is none.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Returns the names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Atomically renames a file, replacing any file named `to`.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file; an open handle keeps working.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;

    /// Waits for an fsync on the device of the store, if that may differ from the device of the log.
    fn probe_store_disk(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the free space. This is only a hint: other processes may use the space first, or a quota may apply.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Returns the number of files that can still be created, if the file system limits it.
    fn free_files(&self) -> Option<u64> {
        None
    }

    /// Returns the path of a real directory, for an engine that manages its own files.
    #[cfg(feature = "rocksdb")]
    fn directory(&self) -> io::Result<std::path::PathBuf> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Returns the location of `name` (the full path on a real disk), for messages only.
    fn locate(&self, name: &str) -> String;

    /// Returns whether this disk encrypts files, in which case a flipped bit garbles 16 bytes.
    fn is_encrypted(&self) -> bool {
        false
    }
}

/// An open file. All I/O is positional, so readers need no lock.
#[allow(clippy::len_without_is_empty)] // `len` is a fallible system call, and no caller needs `is_empty`
pub trait DiskFile: Send + Sync {
    /// Fills `buf` from `offset`. Fails with `UnexpectedEof` if the file is too short.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()>;

    /// Like `read_at`, but fails with `WouldBlock` if the read may have to wait for the device.
    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.read_at(offset, buf)
    }

    /// Starts to read a range from the device, without waiting for it. This is only a hint.
    fn read_ahead(&self, _offset: u64, _len: u64) {}

    /// Sets whether the kernel may read more than it is asked to, which it does at first. This is only a hint.
    fn allow_kernel_read_ahead(&self, _is_allowed: bool) {}

    /// Submits all writes to the device and waits for them, where the system supports that. It makes nothing durable. An error
    /// means the same as one of [`DiskFile::sync_data`], which may not report it again.
    fn write_back(&self) -> io::Result<()> {
        Ok(())
    }

    /// Returns the device that holds the file.
    fn device(&self) -> Option<&Arc<Device>> {
        None
    }

    /// Writes all of `data` at `offset`, growing the file when needed.
    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()>;

    /// Makes all writes and the length durable (`fdatasync`). After an error, nothing may be assumed about the writes
    /// since the last successful sync, and a retry proves nothing: the caller must stop.
    fn sync_data(&self) -> io::Result<()>;

    /// Returns the length in bytes.
    fn len(&self) -> io::Result<u64>;

    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;

    /// Extends the file to at least `len` and reserves blocks for the new range, so that the first writes there do not
    /// fail for lack of space. File systems that write in place guarantee this; copy-on-write file systems may not.
    fn allocate(&self, len: u64) -> io::Result<()>;

    /// Extends the file sparsely to `len`: the new range is a hole, which takes up space only where it is written.
    fn stretch(&self, len: u64) -> io::Result<()> {
        self.set_len(len)
    }
}

/// Checks that `name` is a plain file name and not that of the lock file.
fn check_name(name: &str) -> io::Result<()> {
    let plain = !matches!(name, "" | "." | "..") && !name.contains(['/', '\\', '\0']);
    if plain && name != LOCK {
        return Ok(());
    }
    Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        format!("invalid file name {name:?}: must be a plain name other than LOCK"),
    ))
}
