//! Local writes: those of clients, and versions that this node reissues because no other node will deliver them.

use bytes::Bytes;

use super::{EXPIRY_PREFIX, LOCAL_WRITES_PREFIX, LOCAL_WRITES_RETAINED, REPLICA, VersionMeta};
use crate::eventual::{Dot, HybridTimestamp, Origin, Stamp};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::error::StorageError;
use crate::storage::kv::batch::Batch;
use crate::storage::kv::change::ChangeKind;
use crate::types::{Expiry, Key, Record};

/// Returns the key of an entry in the index of local writes, in the `REPLICA` tree.
pub(super) fn local_write_key(revision: u64, ordinal: u16) -> [u8; 11] {
    let mut bytes = [LOCAL_WRITES_PREFIX; 11];
    bytes[1..9].copy_from_slice(&revision.to_be_bytes());
    bytes[9..].copy_from_slice(&ordinal.to_be_bytes());
    bytes
}

impl Batch<'_> {
    /// Applies a client's put and stamps the new version.
    pub(in crate::storage::kv) fn put_stamped(
        &mut self,
        key: &Key,
        value: &Bytes,
        expiry: Expiry,
    ) -> Result<Record, StorageError> {
        let previous = self.raw_version_meta(key.as_bytes())?;
        let stamp = self.next_stamp(previous.as_ref());
        let record = self.put_record(key, value, expiry, Some(&stamp))?;
        self.consume_dot(stamp.name);
        let meta = VersionMeta::for_live_record(stamp, expiry);
        self.index_stamped_record(key.as_bytes(), previous.as_ref(), &meta)?;
        self.index_local_write(key.as_bytes(), stamp.name)?;
        self.command.stamp = Some(stamp);
        Ok(record)
    }

    /// Writes the tombstone for a client's delete. Deleting an absent key also leaves one, because a write of that key
    /// may still be in flight from another node.
    pub(in crate::storage::kv) fn stamp_delete(
        &mut self,
        key: &[u8],
        has_existed: bool,
    ) -> Result<(), StorageError> {
        let previous = self.raw_version_meta(key)?;
        let stamp = self.next_stamp(previous.as_ref());
        self.consume_dot(stamp.name);
        let meta = VersionMeta { stamp, is_deleted: true, end_ms: None };
        self.set_tombstone_stamp(key, previous.as_ref(), Some(&meta))?;
        self.index_local_write(key, stamp.name)?;
        if !has_existed && planted(PlantedBug::NothingBuried) {
            self.set_tombstone_stamp(key, Some(&meta), None)?;
        }
        self.command.stamp = Some(stamp);
        Ok(())
    }

    /// Returns the stamp for a client write that replaces `previous`. Its timestamp is the wall-clock time of the
    /// command, or later if that is needed to win over `previous`.
    fn next_stamp(&mut self, previous: Option<&VersionMeta>) -> Stamp {
        let clock = HybridTimestamp::at_ms(self.metadata.clock_ms);
        let previous = previous.filter(|meta| !self.is_purged(meta)).map(|meta| meta.stamp);
        Stamp::for_write(previous.as_ref(), clock, self.peek_dot())
    }

    /// Returns the next dot of the current origin without consuming it.
    fn peek_dot(&self) -> Dot {
        let origin = self.replica.as_ref().map_or(Origin::from_number(0), |replica| replica.origin);
        Dot { origin, revision: self.command_revision(), ordinal: self.command.next_dot }
    }

    /// Consumes the next dot and advances the version vector to cover it.
    fn consume_dot(&mut self, dot: Dot) {
        self.assign_revision();
        self.command.next_dot += 1;
        debug_assert_eq!(dot.revision, self.metadata.revision);
        self.replica_mut().standing.vector.advance(dot.origin, dot.revision);
    }

    /// Allocates a dot of the current origin.
    fn new_dot(&mut self) -> Dot {
        let dot = self.peek_dot();
        self.consume_dot(dot);
        dot
    }

    /// Adds a version with a new dot to the index of local writes, from which it is streamed to the members.
    fn index_local_write(&mut self, key: &[u8], dot: Dot) -> Result<(), StorageError> {
        let Dot { revision, ordinal, .. } = dot;
        self.txn.put(REPLICA, &local_write_key(revision, ordinal), key)?;
        if revision - self.replica_mut().since > LOCAL_WRITES_RETAINED {
            // Trim in batches: deleting many entries at the left edge costs about as much as deleting one.
            let since = revision - LOCAL_WRITES_RETAINED + LOCAL_WRITES_RETAINED / 64;
            self.txn.delete_below(REPLICA, &local_write_key(since + 1, 0))?;
            self.replica_mut().since = since;
        }
        Ok(())
    }

    /// Reissues the current version of a key under a new dot, with the timestamp `time`.
    pub(super) fn reissue_version(
        &mut self,
        key: &[u8],
        meta: &VersionMeta,
        time: HybridTimestamp,
    ) -> Result<(), StorageError> {
        let dot = self.new_dot();
        self.replace_stamp(key, meta, Stamp { time, ..meta.stamp.reissue(dot) })?;
        self.index_local_write(key, dot)
    }

    /// Reissues those of `versions` that are still current. Does nothing and returns false during a full resync.
    pub(super) fn reissue_versions(
        &mut self,
        versions: &[(Key, Dot)],
    ) -> Result<bool, StorageError> {
        if self.replica_mut().before.is_some() {
            return Ok(false);
        }
        for (key, dot) in versions {
            let meta = self.raw_version_meta(key.as_bytes())?;
            let is_current = |meta: &VersionMeta| meta.stamp.dot() == *dot && !self.is_purged(meta);
            if let Some(meta) = meta.filter(is_current) {
                self.reissue_version(key.as_bytes(), &meta, meta.stamp.time)?;
            }
        }
        Ok(true)
    }

    /// Writes a tombstone that beats another node's version `remote`.
    pub(super) fn write_tombstone_over(
        &mut self,
        key: &[u8],
        remote: &Stamp,
    ) -> Result<(), StorageError> {
        // A record that expired within the GC horizon may still be stored.
        self.remove_record(key, ChangeKind::Expire)?;
        let previous = self.raw_version_meta(key)?;
        let stamp = Stamp::for_write(Some(remote), HybridTimestamp::default(), self.new_dot());
        let meta = VersionMeta { stamp, is_deleted: true, end_ms: None };
        self.set_tombstone_stamp(key, previous.as_ref(), Some(&meta))?;
        self.index_local_write(key, stamp.name)
    }

    /// Removes the stored versions of these keys if they are within the GC horizon.
    pub(super) fn purge(&mut self, keys: &[Key]) -> Result<(), StorageError> {
        for key in keys {
            let meta = self.raw_version_meta(key.as_bytes())?;
            if let Some(meta) = meta.filter(|meta| self.is_purged(meta)) {
                // The record may still exist if this node's clock lags behind the horizon.
                self.remove_record(key.as_bytes(), ChangeKind::Expire)?;
                self.set_tombstone_stamp(key.as_bytes(), Some(&meta), None)?;
            }
        }
        Ok(())
    }

    /// Removes the record of a key, if it has one.
    pub(super) fn remove_record(
        &mut self,
        key: &[u8],
        kind: ChangeKind,
    ) -> Result<(), StorageError> {
        self.replace_with_tombstone(kind, key)?;
        Ok(())
    }
}

/// Splits a key of the expiry index in the `REPLICA` tree into the expiry time and the client's key. A time of 0 means
/// that the key was deleted.
pub(super) fn split_expiry_key(entry: &Bytes) -> Option<(u64, Bytes)> {
    let (end_ms, key) = entry.strip_prefix(&[EXPIRY_PREFIX])?.split_first_chunk()?;
    Some((u64::from_be_bytes(*end_ms), entry.slice_ref(key)))
}
