//! A disk backed by a real directory.
//!
//! One process owns the directory as long as a [`FileDisk`] or any file opened through it exists, enforced by an
//! exclusive lock (`flock`) on the file `LOCK`. The kernel releases the lock when the process exits, so there is never
//! a stale lock to remove; the file itself remains and has no meaning.
//!
//! A directory can also be opened read-only ([`FileDisk::open_read_only`]). Nothing is then created, not even `LOCK`,
//! the lock is shared with other readers, and every modification fails.
//!
//! Every error includes the path and the operation, and keeps the [`io::ErrorKind`] of the OS error, which callers
//! match on (`StorageFull`, `UnexpectedEof`).
//!
//! Direct I/O is not used. Buffered writes followed by `fdatasync` give the same guarantee, and the OS page cache
//! serves subsequent reads.

// This is the layer that accesses real files; everything above it uses only `Disk`.
#![allow(clippy::disallowed_methods)]

use std::fs::{self, File, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rustix::fs::fstatvfs;
use rustix::io::Errno;

use super::device::{Device, Host};
use super::{Disk, DiskFile, LOCK, check_name};
use crate::storage::node_file::NodeFile;
use crate::storage::platform;

/// Chunk size for writing zeros where the file system cannot reserve blocks. 1 MiB keeps the number of calls low and
/// the buffer small.
const ZEROS_BYTES: usize = 1024 * 1024;

/// Only the user that runs the node may read keys and values. Existing files and directories keep their mode.
const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The error message for a file system that cannot sync directories.
const DIR_SYNC_UNSUPPORTED: &str = "the file system does not support syncing directories, which is typical of network shares and of folders shared with a Windows \
    or macOS host; keep the data on a local disk or in a container volume";

static MEMORY_BYTES: AtomicU64 = AtomicU64::new(0);

/// Sets the memory that this process may use. Until then, no file is expected to fit into the kernel's page cache.
pub fn set_memory_bytes(bytes: u64) {
    MEMORY_BYTES.store(bytes, Ordering::Relaxed);
}

struct RealHost(Instant);

impl Host for RealHost {
    fn now(&self) -> Duration {
        self.0.elapsed()
    }

    /// The node's own cache takes up to a quarter of the memory by default, and the log passes through the kernel's too.
    fn cache_bytes(&self) -> u64 {
        MEMORY_BYTES.load(Ordering::Relaxed) / 3
    }

    fn is_real(&self) -> bool {
        true
    }
}

/// A directory on a real file system, locked for this process.
pub struct FileDisk {
    device: Arc<Device>,
    directory: Arc<Directory>,
}

/// The locked directory. Open files share it, so the lock is held until the last of them is closed.
struct Directory {
    path: PathBuf,
    /// A handle on the directory itself, for fsync.
    handle: File,
    /// `None` if the directory was opened read-only and has no `LOCK` file.
    lock: Option<File>,
    is_read_only: bool,
}

impl Drop for Directory {
    /// Releases the lock explicitly. Merely closing the file would not release it while a child process, between `fork`
    /// and `exec`, has a copy of the descriptor.
    fn drop(&mut self) {
        if let Some(lock) = &self.lock {
            let _ = lock.unlock();
        }
    }
}

struct OpenFile {
    device: Arc<Device>,
    directory: Arc<Directory>,
    name: String,
    file: File,
}

impl FileDisk {
    /// Opens the directory at `path`, creating it when missing, and locks it.
    ///
    /// Fails with [`io::ErrorKind::ResourceBusy`] when another process (or another `FileDisk` of this
    /// one) holds the lock.
    pub fn open(path: impl Into<PathBuf>) -> io::Result<FileDisk> {
        let path = path.into();
        create_directory(&path).map_err(|error| with_context("create directory", &path, error))?;
        let lock_path = path.join(LOCK);
        let lock = File::options()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(FILE_MODE)
            .open(&lock_path)
            .map_err(|error| with_context("open", &lock_path, error))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Err(in_use_error(&path)),
            Err(TryLockError::Error(error)) => return Err(with_context("lock", &lock_path, error)),
        }
        FileDisk::from_parts(path, Some(lock), false)
    }

    /// Opens the directory at `path` read-only. Fails with [`io::ErrorKind::ResourceBusy`] while a writer has it open,
    /// and keeps writers out as long as the disk exists.
    pub fn open_read_only(path: impl Into<PathBuf>) -> io::Result<FileDisk> {
        let path = path.into();
        let lock_path = path.join(LOCK);
        let lock = match File::open(&lock_path) {
            // Every writer creates the lock file, so there is no writer.
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            opened => Some(opened.map_err(|error| with_context("open", &lock_path, error))?),
        };
        match lock.as_ref().map_or(Ok(()), File::try_lock_shared) {
            Ok(()) => FileDisk::from_parts(path, lock, true),
            Err(TryLockError::WouldBlock) => Err(in_use_error(&path)),
            Err(TryLockError::Error(error)) => Err(with_context("lock", &lock_path, error)),
        }
    }

    fn from_parts(path: PathBuf, lock: Option<File>, is_read_only: bool) -> io::Result<FileDisk> {
        let handle =
            File::open(&path).map_err(|error| with_context("open directory", &path, error))?;
        let device = Arc::new(Device::new(Arc::new(RealHost(Instant::now()))));
        Ok(FileDisk { device, directory: Arc::new(Directory { path, handle, lock, is_read_only }) })
    }

    /// Paces the I/O of this directory together with that of `other`, if both are on one file system.
    pub(super) fn sharing_device_with(self, other: &FileDisk) -> FileDisk {
        let id = |disk: &FileDisk| disk.directory.handle.metadata().ok().map(|it| it.dev());
        if id(&self) == id(other) {
            FileDisk { device: other.device.clone(), ..self }
        } else {
            self
        }
    }

    fn check_writable(&self, action: &'static str, path: &Path) -> io::Result<()> {
        match self.directory.is_read_only {
            true => Err(with_context(action, path, io::ErrorKind::ReadOnlyFilesystem.into())),
            false => Ok(()),
        }
    }

    fn path_of(&self, name: &str) -> io::Result<PathBuf> {
        check_name(name)?;
        Ok(self.directory.path.join(name))
    }
}

/// Fails for a link or a directory in the place of a file with data, which must not be taken for a missing file.
fn refuse_if_data_file(name: &str) -> io::Result<()> {
    if NodeFile::from_name(name).is_some_and(NodeFile::is_irreplaceable) {
        return Err(io::Error::other(format!(
            "{name} is not a regular file; put the file itself there"
        )));
    }
    Ok(())
}

impl Disk for FileDisk {
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.path_of(name)?;
        let is_writable = !self.directory.is_read_only;
        let file = File::options()
            .create(is_writable)
            .truncate(false)
            .read(true)
            .write(is_writable)
            .mode(FILE_MODE)
            .open(&path)
            .map_err(|error| with_context("open", &path, error))?;
        let (device, directory) = (self.device.clone(), self.directory.clone());
        Ok(Arc::new(OpenFile { device, directory, name: name.to_owned(), file }))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let path = &self.directory.path;
        let names = || -> io::Result<Vec<String>> {
            let (current, opened) = (fs::metadata(path)?, self.directory.handle.metadata()?);
            if (current.dev(), current.ino()) != (opened.dev(), opened.ino()) {
                return Err(io::Error::new(
                    io::ErrorKind::NotFound,
                    "the directory was replaced while it was in use",
                ));
            }
            let mut names = Vec::new();
            for entry in fs::read_dir(path)? {
                let entry = entry?;
                if !entry.file_type()?.is_file() {
                    refuse_if_data_file(&entry.file_name().to_string_lossy())?;
                    continue;
                }
                // A name that is not UTF-8 was not created through this type, and cannot be opened through it.
                if let Ok(name) = entry.file_name().into_string()
                    && name != LOCK
                {
                    names.push(name);
                }
            }
            names.sort();
            Ok(names)
        };
        names().map_err(|error| with_context("list directory", path, error))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let (from, to) = (self.path_of(from)?, self.path_of(to)?);
        self.check_writable("rename", &from)?;
        fs::rename(&from, &to).map_err(|error| with_context("rename", &from, error))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let path = self.path_of(name)?;
        self.check_writable("remove", &path)?;
        fs::remove_file(&path).map_err(|error| with_context("remove", &path, error))
    }

    fn sync_dir(&self) -> io::Result<()> {
        let directory = &self.directory;
        self.check_writable("sync directory", &directory.path)?;
        sync_directory(&directory.handle)
            .map_err(|error| with_context("sync directory", &directory.path, error))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let directory = &self.directory;
        let stat = fstatvfs(&directory.handle).map_err(io::Error::from);
        let stat =
            stat.map_err(|error| with_context("query the free space of", &directory.path, error))?;
        // The blocks available to unprivileged users.
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn free_files(&self) -> Option<u64> {
        fstatvfs(&self.directory.handle)
            .ok()
            .filter(|stat| stat.f_files > 0)
            .map(|stat| stat.f_ffree)
    }

    #[cfg(feature = "rocksdb")]
    fn directory(&self) -> io::Result<PathBuf> {
        Ok(self.directory.path.clone())
    }

    fn locate(&self, name: &str) -> String {
        match name {
            "" => self.directory.path.display().to_string(),
            name => self.directory.path.join(name).display().to_string(),
        }
    }
}

impl OpenFile {
    /// Adds the path and the operation to an error.
    fn with_context(&self, action: &'static str, error: io::Error) -> io::Error {
        with_context(action, &self.directory.path.join(&self.name), error)
    }

    /// Extends the file to `len` by writing zeros, for file systems that cannot reserve blocks.
    ///
    /// Holes below the current length are left alone: filling them would race with writers.
    fn write_zeros_up_to(&self, len: u64) -> io::Result<()> {
        let zeros = vec![0; ZEROS_BYTES];
        let mut end = self.file.metadata()?.len();
        while end < len {
            let chunk = (len - end).min(ZEROS_BYTES as u64) as usize;
            self.file.write_all_at(&zeros[..chunk], end)?;
            end += chunk as u64;
        }
        Ok(())
    }
}

impl DiskFile for OpenFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        self.file.read_exact_at(buf, offset).map_err(|error| self.with_context("read", error))
    }

    /// Reads from the kernel's page cache only. Any failure is left to a blocking read, which reports the real error.
    fn try_read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<()> {
        platform::read_cached(&self.file, offset, buf).ok_or(io::ErrorKind::WouldBlock.into())
    }

    fn read_ahead(&self, offset: u64, len: u64) {
        platform::read_ahead(&self.file, offset, len);
    }

    fn allow_kernel_read_ahead(&self, is_allowed: bool) {
        platform::allow_read_ahead(&self.file, is_allowed);
    }

    fn write_back(&self) -> io::Result<()> {
        platform::write_back(&self.file).map_err(|error| self.with_context("write back", error))
    }

    fn device(&self) -> Option<&Arc<Device>> {
        Some(&self.device)
    }

    fn write_at(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.file.write_all_at(data, offset).map_err(|error| self.with_context("write", error))
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data().map_err(|error| self.with_context("sync", error))
    }

    fn len(&self) -> io::Result<u64> {
        let metadata = self.file.metadata().map_err(|error| self.with_context("stat", error))?;
        Ok(metadata.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len).map_err(|error| self.with_context("resize", error))
    }

    fn allocate(&self, len: u64) -> io::Result<()> {
        // Allocate only the new range: ZFS rejects a range larger than the free space, even if the file already has
        // those blocks.
        let current_len = self.len()?;
        if len <= current_len {
            return Ok(());
        }
        let reserved = loop {
            match platform::reserve_blocks(&self.file, current_len, len - current_len) {
                Err(Errno::INTR) => {}
                Err(Errno::OPNOTSUPP | Errno::NOSYS) => break self.write_zeros_up_to(len),
                result => break result.map_err(io::Error::from),
            }
        };
        reserved.map_err(|error| self.with_context("allocate", error))
    }
}

/// Durably creates the directory and its missing parents. A directory entry is stored in the parent, so the parent of
/// each new directory is synced.
fn create_directory(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    let parent = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    create_directory(parent)?;
    match fs::DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists && path.is_dir() => {}
        result => result?,
    }
    sync_directory(&File::open(parent)?)
}

/// Makes the entries of a directory durable.
pub(super) fn sync_directory(directory: &File) -> io::Result<()> {
    directory.sync_all().map_err(|error| match Errno::from_io_error(&error) {
        // macOS passes `F_FULLFSYNC` to the file system as an ioctl.
        Some(Errno::INVAL | Errno::NOTSUP | Errno::NOTTY) => {
            io::Error::new(io::ErrorKind::Unsupported, DIR_SYNC_UNSUPPORTED)
        }
        _ => error,
    })
}

fn in_use_error(path: &Path) -> io::Error {
    let message = format!(
        "data directory {} is in use by another process: stop that process, or give this one a \
         directory of its own",
        path.display()
    );
    io::Error::new(io::ErrorKind::ResourceBusy, message)
}

/// An OS error with the operation and the path.
#[derive(Debug, thiserror::Error)]
#[error("cannot {action} {}: {source}", path.display())]
struct PathError {
    action: &'static str,
    path: PathBuf,
    source: io::Error,
}

fn with_context(action: &'static str, path: &Path, source: io::Error) -> io::Error {
    let kind = source.kind();
    io::Error::new(kind, PathError { action, path: path.to_owned(), source })
}

#[cfg(test)]
mod tests;
