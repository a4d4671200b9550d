//! Messages between the node and the caller that takes a backup.

use actix::prelude::*;
use bytes::Bytes;

use super::archive::{GetInventory, RestorePast};
use super::{Read, RequestError, Trace};
use crate::storage::encryption::{Keyring, stream};
use crate::types::{ClusterId, LogId, Revision};

/// Requests a snapshot of the whole store in the backup format (docs/FORMAT.md).
#[derive(Debug, Clone, Message)]
#[rtype(result = "Result<Backup, RequestError>")]
pub struct TakeBackup {
    /// The read options, such as the consistency level, with which the snapshot is pinned.
    pub of: Read,
    pub trace: Trace,
}

/// The response to [`TakeBackup`]. It keeps the state pinned until it is dropped.
pub struct Backup {
    pub cluster_id: ClusterId,
    pub revision: Revision,
    /// The last log entry that the backup includes.
    pub applied: LogId,
    pub chunks: Chunks,
}

/// The bytes of a backup, in chunks of bounded size. Fetching a chunk blocks on disk I/O. The iterator stops after the
/// first error, and the preceding chunks are then not a valid backup.
pub type Chunks = Box<dyn Iterator<Item = Result<Bytes, RequestError>> + Send>;

/// Requests a snapshot of the whole store as an etcd database file.
#[derive(Clone, Message)]
#[rtype(result = "Result<EtcdFile, RequestError>")]
pub struct TakeEtcdFile {
    /// The read options, such as the consistency level, with which the snapshot is pinned.
    pub of: Read,
    pub trace: Trace,
}

/// The response to [`TakeEtcdFile`]: a function that scans the store to compute the file's length, and returns it with
/// the chunks. The state stays pinned until both the function and the chunks are dropped.
pub type EtcdFile = Box<dyn FnOnce() -> Result<(u64, Chunks), RequestError> + Send>;

/// The HTTP layer's handle on a node's backups.
#[derive(Clone, Default)]
pub struct Backups {
    pub keys: Keyring,
    /// Both are set if the node has a backup location.
    pub inventory: Option<Recipient<GetInventory>>,
    pub restore: Option<Recipient<RestorePast>>,
}

impl Backups {
    /// Encrypts a backup file if the node has a key.
    pub fn encrypt(&self, chunks: Chunks) -> Chunks {
        stream::encrypt(chunks, self.keys.clone())
    }
}
