//! A store under construction: a separate file that replaces the current store with one atomic rename. A crash leaves
//! either the old state or the new one.

use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use super::resume::is_resumable_file;
use crate::storage::disk::Disk;
use crate::storage::engine::Store;
use crate::storage::error::StorageError;
use crate::storage::kv::{self, KvSnapshot};
use crate::storage::node_file::{INCOMING_PREFIX, NodeFile, temp_file_name};
use crate::storage::store::StoreOptions;

/// Dirty bytes after which a checkpoint is written, so that memory stays bounded.
const MAX_CHECKPOINT_BYTES: u64 = 32 * 1024 * 1024;

/// Returns the dirty bytes after which a store under construction, with a cache of this size, writes a checkpoint.
pub(crate) fn checkpoint_bytes(cache_bytes: u64) -> u64 {
    (cache_bytes / 2).min(MAX_CHECKPOINT_BYTES)
}

/// The number of tombstones that are deleted in one commit.
const BATCH_KEYS: usize = 1_024;

/// A store under construction. Dropping it removes its file.
pub(crate) struct StagingStore {
    pub file: TempFile,
    pub store: Store,
    /// See [`checkpoint_bytes`].
    pub checkpoint_bytes: u64,
}

pub(crate) struct TempFile {
    pub disk: Arc<dyn Disk>,
    /// `None` once the file is in place.
    name: Option<String>,
    /// Whether the file stays when this is dropped, for the next process.
    pub is_kept: bool,
}

impl StagingStore {
    /// Creates an empty store; `label` is part of the name of its temporary file.
    pub(crate) fn begin(
        disk: &Arc<dyn Disk>,
        options: StoreOptions,
        label: impl std::fmt::Display,
    ) -> Result<StagingStore, StorageError> {
        let name = temp_file_name(label);
        // An earlier attempt may have failed to remove its file, whose records would then join the new ones.
        if let Err(source) = disk.remove(&name)
            && source.kind() != io::ErrorKind::NotFound
        {
            let action = "remove the file of an earlier attempt";
            return Err(StorageError::Io { file: disk.locate(&name), action, offset: 0, source });
        }
        StagingStore::open(disk, options, name)
    }

    /// Opens the store in the file `name`, or creates it.
    pub(crate) fn open(
        disk: &Arc<dyn Disk>,
        options: StoreOptions,
        name: String,
    ) -> Result<StagingStore, StorageError> {
        let file = TempFile { disk: disk.clone(), name: Some(name.clone()), is_kept: false };
        let checkpoint_bytes = checkpoint_bytes(options.cache_bytes as u64);
        Ok(StagingStore { store: Store::open(disk, &name, options)?, file, checkpoint_bytes })
    }

    /// Deletes the entries that belong to the history only.
    pub(crate) fn drop_history(&mut self) -> Result<(), StorageError> {
        let mut txn = self.store.begin();
        txn.clear(kv::CHANGES)?;
        txn.commit()?;
        for tree in [kv::SYSTEM, kv::KV] {
            let mut entries = KvSnapshot::new(self.store.snapshot()).uncached().entries(tree);
            let mut has_more = true;
            while has_more {
                let mut keys = Vec::new();
                let stopped = entries.visit(|entry| {
                    match kv::is_history_entry(tree, entry.key, entry.head()) {
                        Ok(is_history) => keys.extend(is_history.then(|| entry.key.to_vec())),
                        Err(error) => return ControlFlow::Break(Err(error)),
                    }
                    if keys.len() < BATCH_KEYS {
                        ControlFlow::Continue(())
                    } else {
                        ControlFlow::Break(Ok(()))
                    }
                });
                has_more = stopped?.transpose()?.is_some();
                let mut txn = self.store.begin();
                keys.iter().try_for_each(|key| txn.delete(tree, key).map(drop))?;
                txn.commit()?;
                self.checkpoint_if_needed()?;
            }
        }
        Ok(())
    }

    /// Writes a checkpoint if too much is dirty. Call it after each commit.
    pub(crate) fn checkpoint_if_needed(&mut self) -> Result<(), StorageError> {
        if self.store.dirty_bytes() >= self.checkpoint_bytes { self.checkpoint() } else { Ok(()) }
    }

    /// Makes all commits durable.
    pub(crate) fn checkpoint(&mut self) -> Result<(), StorageError> {
        if let Some(checkpoint) = self.store.begin_checkpoint()? {
            self.store.finish_checkpoint(checkpoint.write())?;
        }
        Ok(())
    }

    /// Durably renames the file to the name of the store.
    pub(crate) fn move_into_place(mut self) -> Result<(), StorageError> {
        let Some(name) = self.file.name.take() else { return Ok(()) };
        let io = |action, source: io::Error| StorageError::Io {
            file: self.file.disk.locate(&name),
            action,
            offset: 0,
            source,
        };
        let renamed = self.file.disk.rename(&name, kv::FILE);
        renamed.map_err(|source| io("rename the snapshot into place", source))?;
        self.file.disk.sync_dir().map_err(|source| io("sync its directory", source))
    }
}

impl Drop for TempFile {
    fn drop(&mut self) {
        if let Some(name) = self.name.as_ref().filter(|_| !self.is_kept) {
            // If this fails, the file is removed at the next start.
            let _ = self.disk.remove(name);
        }
    }
}

/// Removes the temporary files of unfinished imports, except those that can be resumed.
pub(crate) fn remove_temp_files(disk: &dyn Disk) -> Result<(), StorageError> {
    let io = |source: io::Error| StorageError::Io {
        file: disk.locate(INCOMING_PREFIX),
        action: "remove the temporary files of an unfinished transfer",
        offset: 0,
        source,
    };
    for name in disk.list().map_err(io)? {
        if NodeFile::from_any_name(&name) == Some(NodeFile::Incoming) && !is_resumable_file(&name) {
            disk.remove(&name).map_err(io)?;
        }
    }
    Ok(())
}
