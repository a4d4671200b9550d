//! Disk space reserved for when the disk is full.
//!
//! A full disk must not stop a node. Its log must still accept votes, membership changes and the deletes that free
//! space, and the B-tree needs a checkpoint before log entries and old pages can be released. A node therefore keeps a
//! preallocated file with no data. When the disk is full, the file is removed to free its space for the log and the
//! B-tree. It is recreated once there is enough space.
//!
//! The file records no state: a node draws no conclusions from its contents or from whether it exists. A crash may
//! leave it truncated, so [`Reserve::take`] always allocates its full length again, which costs nothing for blocks that
//! are already allocated.

use std::io;
use std::sync::Arc;

use super::disk::Disk;

/// The name of the file.
pub const FILE: &str = "reserve";

/// Removes the reserve file that a previous process left, for a node that otherwise lacks the space to start. Returns
/// whether there was one.
pub fn remove_leftover(disk: &dyn Disk) -> io::Result<bool> {
    if !disk.list()?.iter().any(|name| name == FILE) {
        return Ok(false);
    }
    disk.remove(FILE)?;
    disk.sync_dir()?;
    Ok(true)
}

/// A handle to the reserve file.
pub struct Reserve {
    disk: Arc<dyn Disk>,
    len_bytes: u64,
    held: bool,
}

impl Reserve {
    /// Creates a handle for a reserve of `len_bytes`, without allocating it.
    pub fn new(disk: Arc<dyn Disk>, len_bytes: u64) -> Reserve {
        Reserve { disk, len_bytes, held: false }
    }

    pub fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    pub fn is_held(&self) -> bool {
        self.held
    }

    /// Allocates the reserve unless it is already held. On failure, removes the partial file if possible.
    pub fn take(&mut self) -> io::Result<()> {
        if self.held {
            return Ok(());
        }
        let allocate = || {
            let file = self.disk.open(FILE)?;
            file.allocate(self.len_bytes)?;
            file.sync_data()?;
            self.disk.sync_dir()
        };
        if let Err(error) = allocate() {
            // Try to release the space; a second error from the same disk is not worth reporting.
            let _ = self.disk.remove(FILE);
            return Err(error);
        }
        self.held = true;
        Ok(())
    }

    /// Releases the reserve and returns whether it was held.
    pub fn release(&mut self) -> io::Result<bool> {
        if !std::mem::take(&mut self.held) {
            return Ok(false);
        }
        self.disk.remove(FILE)?;
        self.disk.sync_dir()?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::disk::{Calls, Fault, MemDisk};

    #[test]
    fn take_and_release_are_idempotent() {
        let disk = MemDisk::new();
        disk.set_capacity(Some(1000));
        let mut reserve = Reserve::new(Arc::new(disk.clone()), 600);
        for _ in 0..2 {
            reserve.take().unwrap();
            reserve.take().unwrap();
            assert_eq!(disk.free_bytes().unwrap(), 400);
            assert!(reserve.release().unwrap());
            assert!(!reserve.release().unwrap());
            assert_eq!(disk.free_bytes().unwrap(), 1000);
        }
    }

    #[test]
    fn failed_allocation_leaves_no_file() {
        let disk = MemDisk::new();
        disk.set_capacity(Some(1000));
        let mut reserve = Reserve::new(Arc::new(disk.clone()), 1001);
        assert_eq!(reserve.take().unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert_eq!(disk.list().unwrap(), Vec::<String>::new());
        let mut reserve = Reserve::new(Arc::new(disk.clone()), 500);
        disk.fail(Calls::Sync, 0, Fault::Error(io::ErrorKind::Other));
        assert!(reserve.take().is_err());
        assert_eq!(disk.free_bytes().unwrap(), 1000);
        assert!(!reserve.release().unwrap());
    }

    #[test]
    fn truncated_reserve_is_reallocated() {
        let disk = MemDisk::new();
        disk.open(FILE).unwrap().allocate(10).unwrap();
        Reserve::new(Arc::new(disk.clone()), 500).take().unwrap();
        assert_eq!(disk.contents()[FILE].len(), 500);
    }
}
