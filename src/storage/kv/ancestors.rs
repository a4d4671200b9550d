//! The clusters from which a store was restored or recovered. It may continue their backups.

use bytes::Bytes;

use super::batch::Batch;
use super::{KvSnapshot, SYSTEM};
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::types::{ClusterId, Outcome};

/// The key in the system tree. The value is a list of little-endian cluster ids, newest first. An etcd snapshot does
/// not name its cluster, and adds [`ClusterId::NONE`].
const KEY: &[u8] = b"restored-from";
const MAX_BYTES: usize = 16 * size_of::<ClusterId>();

/// The key for the clusters that a recovered store replaces. A plain restore replaces none. The value is opaque here.
pub(in crate::storage) const PREDECESSORS: &[u8] = b"recovered-from";

/// The key for the decision of a recovered cluster: one byte, which is 0 for a rehearsal and 1 for a successor.
pub(in crate::storage) const RECOVERY_DECISION: &[u8] = b"recovery-decision";

/// The key for the first revision of a restored store and the time of the restore, both little-endian.
pub(in crate::storage) const REVISION_CEILING: &[u8] = b"revision-ceiling";

impl KvSnapshot {
    /// Returns whether no key has changed since this store was restored from a backup or recovered.
    pub fn is_at_first_revision(&self) -> Result<bool, StorageError> {
        let stored = self.snapshot.get(SYSTEM, REVISION_CEILING)?;
        Ok(stored.is_some_and(|bytes| bytes.starts_with(&self.revision().to_le_bytes())))
    }

    pub fn predecessors(&self) -> Result<Option<Bytes>, StorageError> {
        self.snapshot.get(SYSTEM, PREDECESSORS)
    }

    /// Returns whether this recovered cluster replaces its predecessors, if that has been recorded.
    pub fn is_successor(&self) -> Result<Option<bool>, StorageError> {
        Ok(self.snapshot.get(SYSTEM, RECOVERY_DECISION)?.map(|stored| *stored == [1]))
    }

    pub fn ancestors(&self) -> Result<Vec<ClusterId>, StorageError> {
        let stored = self.snapshot.get(SYSTEM, KEY)?.unwrap_or_default();
        Ok(stored.as_chunks().0.iter().map(|id| ClusterId(u128::from_le_bytes(*id))).collect())
    }
}

impl Batch<'_> {
    pub(super) fn decide_recovery(&mut self, is_successor: bool) -> Result<Outcome, StorageError> {
        if is_successor || self.txn.get(SYSTEM, RECOVERY_DECISION)?.is_none() {
            self.txn.put(SYSTEM, RECOVERY_DECISION, &[u8::from(is_successor)])?;
        }
        Ok(Outcome::None)
    }
}

pub(in crate::storage) fn add_ancestor(
    txn: &mut WriteTxn<'_>,
    id: ClusterId,
) -> Result<(), StorageError> {
    let mut ids = [&id.0.to_le_bytes(), &txn.get(SYSTEM, KEY)?.unwrap_or_default()[..]].concat();
    ids.truncate(MAX_BYTES);
    txn.put(SYSTEM, KEY, &ids).map(drop)
}
