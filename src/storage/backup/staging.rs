//! A store under construction: a separate file that replaces the current store with one atomic rename. A crash leaves
//! either the old state or the new one.

use std::io;
use std::sync::Arc;

use crate::storage::disk::Disk;
use crate::storage::engine::Store;
use crate::storage::error::StorageError;
use crate::storage::kv;
use crate::storage::store::StoreOptions;

/// Dirty bytes after which a checkpoint is written, so that memory stays bounded.
const CHECKPOINT_BYTES: u64 = 32 * 1024 * 1024;

const TEMP_FILE_PREFIX: &str = "incoming-";

/// A store under construction. Dropping it removes its file.
pub struct StagingStore {
    disk: Arc<dyn Disk>,
    /// The file being built; `None` once it is in place.
    name: Option<String>,
    pub store: Store,
}

impl StagingStore {
    /// Creates an empty store; `number` is part of the name of its temporary file.
    pub fn begin(
        disk: &Arc<dyn Disk>,
        options: StoreOptions,
        number: u64,
    ) -> Result<StagingStore, StorageError> {
        let name = temp_file_name(number);
        let opened = Store::open(disk, &name, options);
        if opened.is_err() {
            let _ = disk.remove(&name);
        }
        Ok(StagingStore { disk: disk.clone(), name: Some(name), store: opened? })
    }

    /// Writes a checkpoint if too much is dirty. Call it after each commit.
    pub fn checkpoint_if_needed(&mut self) -> Result<(), StorageError> {
        if self.store.dirty_bytes() >= CHECKPOINT_BYTES { self.checkpoint() } else { Ok(()) }
    }

    /// Makes all commits durable.
    pub fn checkpoint(&mut self) -> Result<(), StorageError> {
        if let Some(checkpoint) = self.store.begin_checkpoint()? {
            self.store.finish_checkpoint(checkpoint.write())?;
        }
        Ok(())
    }

    /// Durably renames the file to the name of the store.
    pub fn move_into_place(mut self) -> Result<(), StorageError> {
        let Some(name) = self.name.take() else { return Ok(()) };
        let io = |action, source: io::Error| StorageError::Io {
            file: self.disk.locate(&name),
            action,
            offset: 0,
            source,
        };
        let renamed = self.disk.rename(&name, kv::FILE);
        renamed.map_err(|source| io("rename the snapshot into place", source))?;
        self.disk.sync_dir().map_err(|source| io("sync its directory", source))
    }
}

impl Drop for StagingStore {
    fn drop(&mut self) {
        if let Some(name) = &self.name {
            // If this fails, the file is removed at the next start.
            let _ = self.disk.remove(name);
        }
    }
}

/// Returns a name for a temporary file that is cleaned up if its writer does not finish.
pub fn temp_file_name(label: impl std::fmt::Display) -> String {
    format!("{TEMP_FILE_PREFIX}{label}.db")
}

/// Removes the temporary files of unfinished imports.
pub fn remove_temp_files(disk: &dyn Disk) -> Result<(), StorageError> {
    let io = |source: io::Error| StorageError::Io {
        file: disk.locate(TEMP_FILE_PREFIX),
        action: "remove the temporary files of an unfinished transfer",
        offset: 0,
        source,
    };
    for name in disk.list().map_err(io)? {
        if name.starts_with(TEMP_FILE_PREFIX) {
            disk.remove(&name).map_err(io)?;
        }
    }
    Ok(())
}
