//! Restores a backup into the data directory of a new cluster.
//!
//! The directory gets a new identity and a store with the current state from the backup: records, their revisions and
//! deadlines, and sessions. It does not keep:
//!
//! * The history. Revisions restart far above any that clients may remember (`revisions`).
//! * The log and the membership. The new cluster has this node as its only member, and its log starts after the last
//!   index in the state. A node that joins later therefore gets a snapshot, as it must: no log contains the data of the
//!   backup.
//!
//! Sessions are kept because a client may still retry an earlier write. It gets the outcome recorded in the state, or,
//! if the write came after the backup, the write is executed again. A key whose TTL has run out in the meantime expires
//! immediately; a lease keeps its remaining time.
//!
//! # Order of writes
//!
//! ```text
//! 1. identity "restoring"   a node refuses to start; the next restore first removes what this one left
//! 2. the store              complete, synced and renamed into place
//! 3. identity "founder"     the directory is now an ordinary data directory
//! ```

use std::io::{self, Read};
use std::sync::Arc;

use bytes::Bytes;

use super::etcd::EtcdError;
use super::file::{BackupError, BackupHeader, BackupReader};
use super::replay::Replay;
use super::{Import, ImportError};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::identity::{self, Identity, IdentityError, Standing};
use crate::storage::kv::KvSnapshot;
use crate::storage::store::StoreOptions;
use crate::types::{ClusterId, NodeId, Revision};

/// Derives the encoded list of the clusters that a new one replaces, if any, from the backup's state and cluster.
pub type Predecessors<'a> = &'a dyn Fn(&KvSnapshot, ClusterId) -> io::Result<Option<Vec<u8>>>;

/// The [`Predecessors`] of a cluster that replaces none.
pub const NO_PREDECESSORS: Predecessors<'static> = &|_, _| Ok(None);

/// The identity of the restored node.
#[derive(Debug, Clone)]
pub struct NewNode {
    pub name: String,
    pub node_id: NodeId,
    pub cluster_id: ClusterId,
    /// The encoded membership entry with this node as the only member. Opaque here.
    pub membership: Bytes,
    /// The current time, which separates this store's revisions from those of other restores of the same backup.
    pub now_ms: u64,
}

/// The result of a restore.
#[derive(Debug, Clone, Copy)]
pub struct Restored {
    /// The header of the backup.
    pub about: BackupHeader,
    /// The first revision of the new store. Earlier revisions can no longer be read.
    pub revision: Revision,
    /// Whether the backup is of an eventually consistent (KVS) node, in which case the restored node is one too.
    pub is_eventual: bool,
}

/// An error while restoring a backup.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(
        "{directory} is not empty (it contains {found}); to prevent data loss, a backup can only be restored \
         into an empty directory. Move the contents away, or choose another directory"
    )]
    NotEmpty { directory: String, found: String },
    #[error("cannot restore the backup: {0}")]
    Backup(#[from] BackupError),
    #[error("cannot import the etcd snapshot: {0}")]
    Etcd(#[from] EtcdError),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("{directory}: {source}")]
    Directory { directory: String, source: io::Error },
}

/// Restores a backup into an empty directory, and records the clusters that the new one replaces, if any. After an error the directory
/// is empty again.
pub fn restore(
    disk: &Arc<dyn Disk>,
    options: StoreOptions,
    node: &NewNode,
    backup: impl Read,
    predecessors: Predecessors<'_>,
) -> Result<Restored, RestoreError> {
    prepare_directory(disk)?;
    let mut reader = BackupReader::open(backup).map_err(RestoreError::Backup)?;
    initialize_directory(disk, node, || {
        let (revision, is_eventual) = build(disk, options, node, &mut reader, predecessors)?;
        Ok((Restored { about: *reader.header(), revision, is_eventual }, is_eventual))
    })
}

/// Turns a directory that [`prepare_directory`] has emptied into the data directory of `node`. `build` creates the store and also
/// returns whether it is eventually consistent.
pub(super) fn initialize_directory<T>(
    disk: &Arc<dyn Disk>,
    node: &NewNode,
    build: impl FnOnce() -> Result<(T, bool), RestoreError>,
) -> Result<T, RestoreError> {
    let directory = NewDirectory::begin(disk, node)?;
    let (built, is_eventual) = build()?;
    directory.finish(is_eventual).map(|()| built)
}

/// A data directory whose store is being built. Dropping it empties the directory.
pub struct NewDirectory<'a> {
    disk: &'a Arc<dyn Disk>,
    node: &'a NewNode,
    is_finished: bool,
}

impl<'a> NewDirectory<'a> {
    /// Claims an empty directory.
    pub fn create(disk: &'a Arc<dyn Disk>, node: &'a NewNode) -> Result<Self, RestoreError> {
        prepare_directory(disk)?;
        NewDirectory::begin(disk, node)
    }

    /// Completes the directory with a state of the cluster `origin` that was replayed in it, and records the clusters that
    /// the new one replaces, if any.
    pub fn fill(
        self,
        replay: Replay,
        origin: ClusterId,
        predecessors: Predecessors<'_>,
    ) -> Result<Restored, RestoreError> {
        let predecessors = predecessors(&replay.state(), origin).map_err(|source| {
            RestoreError::Directory { directory: self.disk.locate(""), source }
        })?;
        let (mut import, restored) =
            replay.finish(origin, &self.node.membership, self.node.now_ms)?;
        if let Some(predecessors) = predecessors {
            import.set_predecessors(&predecessors)?;
            import.staging.checkpoint()?;
        }
        import.move_into_place()?;
        self.finish(restored.is_eventual).map(|()| restored)
    }

    fn begin(disk: &'a Arc<dyn Disk>, node: &'a NewNode) -> Result<Self, RestoreError> {
        let directory = NewDirectory { disk, node, is_finished: false };
        directory.store_identity(Standing::Restoring, false)?;
        Ok(directory)
    }

    fn finish(mut self, is_eventual: bool) -> Result<(), RestoreError> {
        self.store_identity(Standing::Founder, is_eventual)?;
        self.is_finished = true;
        Ok(())
    }

    fn store_identity(&self, standing: Standing, is_eventual: bool) -> Result<(), IdentityError> {
        let NewNode { name, node_id, cluster_id, .. } = self.node.clone();
        Identity { name, node_id, cluster_id, standing, is_eventual }.store(self.disk)
    }
}

impl Drop for NewDirectory<'_> {
    fn drop(&mut self) {
        if !self.is_finished {
            // If the cleanup fails too, the identity file remains and tells the next restore what the directory holds.
            let _ = clear(self.disk, |_| true);
        }
    }
}

/// Checks that the directory is empty or holds only the leftovers of an unfinished restore, and removes those.
pub(super) fn prepare_directory(disk: &Arc<dyn Disk>) -> Result<(), RestoreError> {
    let directory_error = |source| RestoreError::Directory { directory: disk.locate(""), source };
    let names = disk.list().map_err(directory_error)?;
    // Ignore an identity file that was being written and has not been renamed into place.
    let found = names.iter().find(|name| *name != identity::NEW_FILE);
    let Some(found) = found else { return Ok(()) };
    let status = Identity::load(disk).ok().flatten().map(|identity| identity.standing);
    if status != Some(Standing::Restoring) {
        let (directory, found) = (disk.locate(""), found.clone());
        return Err(RestoreError::NotEmpty { directory, found });
    }
    clear(disk, |name| name != identity::FILE).map_err(directory_error)
}

fn clear(disk: &Arc<dyn Disk>, should_remove: impl Fn(&str) -> bool) -> io::Result<()> {
    // Remove the identity file last: while it exists, it identifies the other files as leftovers.
    let (last, first): (Vec<String>, Vec<String>) = disk
        .list()?
        .into_iter()
        .filter(|name| should_remove(name))
        .partition(|name| name == identity::FILE);
    first.iter().try_for_each(|name| disk.remove(name))?;
    disk.sync_dir()?;
    last.iter().try_for_each(|name| disk.remove(name))?;
    disk.sync_dir()
}

/// Builds the store. Returns its first revision and whether it is eventually consistent.
fn build(
    disk: &Arc<dyn Disk>,
    options: StoreOptions,
    node: &NewNode,
    reader: &mut BackupReader<impl Read>,
    predecessors: Predecessors<'_>,
) -> Result<(Revision, bool), RestoreError> {
    let mut import = Import::for_restore(disk, options)?;
    reader.for_each_chunk(|number, chunk| import.apply_chunk(number, chunk))?;
    let predecessors =
        predecessors(&KvSnapshot::new(import.staging.store.snapshot()), reader.header().cluster_id)
            .map_err(|source| RestoreError::Directory { directory: disk.locate(""), source })?;
    let revision =
        import.start_new_log(reader.header().cluster_id, &node.membership, node.now_ms)?;
    if let Some(predecessors) = predecessors {
        import.set_predecessors(&predecessors)?;
    }
    import.finish().map_err(|error| match error {
        ImportError::Storage(error) => RestoreError::Storage(error),
        error => {
            let what = error.to_string();
            RestoreError::Backup(BackupError::Damaged { offset: 0, what })
        }
    })?;
    let is_eventual = import.is_eventual()?;
    import.move_into_place()?;
    Ok((revision, is_eventual))
}
