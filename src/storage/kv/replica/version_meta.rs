//! Storage of version metadata: in the head of the key's record or, if it has no record, in the tombstone tree
//! (`STAMPS`).

use bytes::{Buf, BufMut};

use super::{EXPIRY_PREFIX, REPLICA, STAMPS};
use crate::eventual::step::Content;
use crate::eventual::{GcHorizon, HybridTimestamp, Stamp};
use crate::storage::TreeId;
use crate::storage::error::StorageError;
use crate::storage::kv::batch::Batch;
use crate::storage::kv::layout::{
    self, BadBytes, EncodedRecord, StoredRecord, put_stamp, stamp_len, take_stamp,
};
use crate::storage::kv::{KV, bad_value};
use crate::types::Expiry;

/// The stored metadata of a version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct VersionMeta {
    pub stamp: Stamp,
    pub is_deleted: bool,
    /// The expiry time in milliseconds since the Unix epoch, if the version has a TTL.
    pub end_ms: Option<u64>,
}

impl VersionMeta {
    /// Decodes the metadata from the head of an entry of the `KV` or `STAMPS` tree. Returns `None` for the tombstones
    /// that history keeps in the `KV` tree, which have no stamp.
    pub(super) fn from_entry(
        tree: TreeId,
        mut head: &[u8],
    ) -> Result<Option<VersionMeta>, BadBytes> {
        match tree {
            KV => Ok(VersionMeta::from_record(&layout::decode_stamped_head(&mut head)?)),
            _ => decode_tombstone(head).map(Some),
        }
    }

    pub(super) fn from_record(
        (stored, stamp): &(StoredRecord, Option<Stamp>),
    ) -> Option<VersionMeta> {
        stamp.map(|stamp| VersionMeta::for_live_record(stamp, stored.record.end))
    }

    /// Returns the metadata of a live version with expiry `expiry`.
    pub(super) fn for_live_record(stamp: Stamp, expiry: Expiry) -> VersionMeta {
        let end_ms = if let Expiry::At { ms } = expiry { Some(ms) } else { None };
        VersionMeta { stamp, is_deleted: false, end_ms }
    }

    /// Returns the content to replicate for a version without a record.
    pub(super) fn tombstone_content(&self) -> Content {
        if self.is_deleted { Content::Deleted } else { Content::Ended }
    }

    /// Returns whether this version may be stored in the tombstone tree.
    fn may_have_tombstone(&self) -> bool {
        self.is_deleted || self.end_ms.is_some()
    }

    /// Returns whether this version is within `horizon`, and so treated as absent even if it is still stored.
    pub fn is_purged(&self, horizon: &GcHorizon) -> bool {
        horizon.removes(&self.stamp, self.is_deleted, self.end_ms.map(HybridTimestamp::at_ms))
    }

    /// Returns the version's key in the expiry index of the `REPLICA` tree, if it is deleted or has a TTL.
    fn expiry_key(&self, key: &[u8]) -> Option<Vec<u8>> {
        let end_ms = if self.is_deleted { 0 } else { self.end_ms? };
        Some([&[EXPIRY_PREFIX], &end_ms.to_be_bytes()[..], key].concat())
    }
}

const FLAG_DELETED: u8 = 1;
const FLAG_EXPIRES: u8 = 2;
const FLAG_REISSUED: u8 = 4;

/// Encodes an entry of the tombstone tree. The layout is in docs/FORMAT.md, "state machine".
pub(in crate::storage::kv) fn encode_tombstone(meta: &VersionMeta) -> Vec<u8> {
    let VersionMeta { stamp, is_deleted, end_ms } = meta;
    let flag = |flag, is_set| if is_set { flag } else { 0 };
    let mut bytes = Vec::with_capacity(64);
    bytes.put_u8(
        flag(FLAG_DELETED, *is_deleted)
            | flag(FLAG_EXPIRES, end_ms.is_some())
            | flag(FLAG_REISSUED, stamp.told.is_some()),
    );
    if let Some(end_ms) = end_ms {
        bytes.put_u64_le(*end_ms);
    }
    put_stamp(&mut bytes, stamp);
    bytes
}

pub(in crate::storage::kv) fn decode_tombstone(mut bytes: &[u8]) -> Result<VersionMeta, BadBytes> {
    let flags = bytes.first().copied().unwrap_or_default();
    let has = |flag| flags & flag != 0;
    let len = 1 + if has(FLAG_EXPIRES) { 8 } else { 0 } + stamp_len(has(FLAG_REISSUED));
    if bytes.len() != len || flags & !(FLAG_DELETED | FLAG_EXPIRES | FLAG_REISSUED) != 0 {
        return Err(BadBytes("a stamp has an invalid length or unknown flags"));
    }
    bytes.advance(1);
    let end_ms = has(FLAG_EXPIRES).then(|| bytes.get_u64_le());
    let stamp = take_stamp(&mut bytes, has(FLAG_REISSUED));
    Ok(VersionMeta { stamp, is_deleted: has(FLAG_DELETED), end_ms })
}

impl Batch<'_> {
    /// Returns the metadata of a key's version, even if it is within the GC horizon.
    pub(super) fn raw_version_meta(&self, key: &[u8]) -> Result<Option<VersionMeta>, StorageError> {
        match self.version_meta_in(KV, key)? {
            None => self.version_meta_in(STAMPS, key),
            meta => Ok(meta),
        }
    }

    fn version_meta_in(
        &self,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<VersionMeta>, StorageError> {
        let read = |head: &[u8]| VersionMeta::from_entry(tree, head).map_err(bad_value);
        Ok(self.txn.read_head(tree, key, read)?.transpose()?.flatten())
    }

    /// Returns whether a version is within the GC horizon, and so treated as absent.
    pub(super) fn is_purged(&self, meta: &VersionMeta) -> bool {
        let horizon = self.replica.as_ref().map(|replica| &replica.standing.settled);
        horizon.is_some_and(|horizon| meta.is_purged(horizon))
    }

    /// Copies the stamp of a record that is about to be removed to the tombstone tree. The version may still have to be
    /// replicated, or compared with another.
    pub(in crate::storage::kv) fn copy_stamp_to_tombstones(
        &mut self,
        key: &[u8],
    ) -> Result<(), StorageError> {
        if self.replica.is_some()
            && let Some(meta) = self.version_meta_in(KV, key)?
        {
            self.txn.put(STAMPS, key, &encode_tombstone(&meta))?;
        }
        Ok(())
    }

    /// Replaces `previous` with the tombstone `meta`, or with nothing if that is `None`. The key must have no record.
    pub(super) fn set_tombstone_stamp(
        &mut self,
        key: &[u8],
        previous: Option<&VersionMeta>,
        meta: Option<&VersionMeta>,
    ) -> Result<(), StorageError> {
        self.update_replica_expiry_index(key, previous, meta)?;
        match meta {
            Some(meta) => self.txn.put(STAMPS, key, &encode_tombstone(meta))?,
            None => self.txn.delete(STAMPS, key)?,
        };
        Ok(())
    }

    /// Updates the expiry index and the tombstone tree after a stamped record has replaced `previous`.
    pub(super) fn index_stamped_record(
        &mut self,
        key: &[u8],
        previous: Option<&VersionMeta>,
        meta: &VersionMeta,
    ) -> Result<(), StorageError> {
        self.update_replica_expiry_index(key, previous, Some(meta))?;
        if previous.is_some_and(VersionMeta::may_have_tombstone) {
            self.txn.delete(STAMPS, key)?;
        }
        Ok(())
    }

    /// Replaces the stamp of a key's current version, and leaves everything else unchanged.
    pub(super) fn replace_stamp(
        &mut self,
        key: &[u8],
        meta: &VersionMeta,
        stamp: Stamp,
    ) -> Result<(), StorageError> {
        let stored = self.txn.get_stored(KV, key)?;
        let stored = stored.map(EncodedRecord::parse).transpose().map_err(bad_value)?;
        let Some(mut record) = stored.filter(|record| record.stamp.is_some()) else {
            self.txn.put(STAMPS, key, &encode_tombstone(&VersionMeta { stamp, ..*meta }))?;
            return Ok(());
        };
        record.stamp = Some(stamp);
        self.txn.put_parts(KV, key, &record.head(), &record.value.bytes)?;
        Ok(())
    }

    /// Updates the expiry index when `meta` replaces `previous`.
    fn update_replica_expiry_index(
        &mut self,
        key: &[u8],
        previous: Option<&VersionMeta>,
        meta: Option<&VersionMeta>,
    ) -> Result<(), StorageError> {
        let old_key = previous.and_then(|meta| meta.expiry_key(key));
        let new_key = meta.and_then(|meta| meta.expiry_key(key));
        if old_key != new_key {
            old_key.map_or(Ok(false), |old_key| self.txn.delete(REPLICA, &old_key))?;
            new_key.map_or(Ok(false), |new_key| self.txn.put(REPLICA, &new_key, &[]))?;
        }
        Ok(())
    }
}
