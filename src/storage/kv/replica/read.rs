//! Reads for replication: the versions that other nodes are missing, and the tombstones to purge.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::resync::key_bounds;
use super::version_meta::decode_tombstone;
use super::write::split_expiry_key;
use super::{EXPIRY_PREFIX, REPLICA, Replica, STAMPS, VersionMeta};
use crate::eventual::step::{Content, ReplicatedRecord};
use crate::eventual::{GcHorizon, Stamp, SyncState, Vector, may_undo_delete};
use crate::storage::TreeId;
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::kv::layout::BadBytes;
use crate::storage::kv::view::KvSnapshot;
use crate::storage::kv::{KV, bad_value};
use crate::storage::store::cursor::Bounds;
use crate::types::Key;

/// The limits on one chunk of a scan.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The maximum bytes of keys and values. The last version may exceed it.
    pub bytes: usize,
    /// The maximum number of versions scanned, whether or not they are returned.
    pub looked_at: usize,
}

/// One chunk of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScanChunk {
    pub records: Vec<ReplicatedRecord>,
    /// The last key scanned, or `None` if the scan is complete.
    pub to: Option<Key>,
}

/// A stored version, borrowed during a scan.
pub(super) struct Version<'a> {
    pub key: &'a [u8],
    pub meta: VersionMeta,
    /// Its record, if it has one.
    entry: Option<&'a EntryRef<'a>>,
}

impl Version<'_> {
    /// Converts the version to a replicated record, which omits the value unless `with_value` is set.
    fn to_replicated(
        &self,
        state: &KvSnapshot,
        with_value: bool,
    ) -> Result<ReplicatedRecord, StorageError> {
        let VersionMeta { stamp, is_deleted, end_ms } = self.meta;
        let content = match self.entry {
            _ if !is_deleted && !with_value => Content::Left,
            Some(entry) => {
                Content::Value(state.decode_record(self.key, entry.value()?)?.0.record.value)
            }
            None => self.meta.tombstone_content(),
        };
        Ok(ReplicatedRecord { key: copy_key(self.key)?, stamp, end_ms, content })
    }
}

fn is_not_covered(vector: &Vector) -> impl Fn(&VersionMeta) -> bool {
    |meta| !vector.covers(meta.stamp.dot())
}

pub(super) fn copy_key(bytes: &[u8]) -> Result<Key, StorageError> {
    checked_key(Bytes::copy_from_slice(bytes))
}

pub(super) fn checked_key(bytes: Bytes) -> Result<Key, StorageError> {
    Key::new(bytes).map_err(|_| bad_value(BadBytes("a stamp's key has an invalid length")))
}

impl KvSnapshot {
    /// Returns the stamp of a key's current version.
    pub fn stamp(&self, key: &Key) -> Result<Option<Stamp>, StorageError> {
        Ok(self.raw_version_meta(key.as_bytes())?.map(|meta| meta.stamp))
    }

    /// Returns the metadata of a key's version, even if it is within the GC horizon.
    fn raw_version_meta(&self, key: &[u8]) -> Result<Option<VersionMeta>, StorageError> {
        match self.version_meta_in(KV, key)? {
            None => self.version_meta_in(STAMPS, key),
            meta => Ok(meta),
        }
    }

    pub(super) fn version_meta_in(
        &self,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<VersionMeta>, StorageError> {
        let read = |head: &[u8]| VersionMeta::from_entry(tree, head).map_err(bad_value);
        Ok(self.snapshot.read_head(tree, key, read)?.transpose()?.flatten())
    }

    /// Returns the metadata of a key's version, unless it is within the GC horizon.
    pub fn version_meta(
        &self,
        replica: &Replica,
        key: &Key,
    ) -> Result<Option<VersionMeta>, StorageError> {
        let meta = self.raw_version_meta(key.as_bytes())?;
        Ok(meta.filter(|meta| !meta.is_purged(&replica.standing.settled)))
    }

    /// Visits the records and tombstones within `bounds` in key order, including those within the GC horizon.
    fn visit_all<T>(
        &self,
        bounds: Bounds,
        mut visit: impl FnMut(Version<'_>) -> Result<ControlFlow<T>, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let mut tombstones = self.snapshot.range(STAMPS, bounds.clone());
        let mut next = tombstones.next().transpose()?;
        // Visits the tombstones that sort before `end`.
        let mut visit_tombstones = |end: Option<&[u8]>, visit: &mut dyn FnMut(Version<'_>) -> _| {
            while let Some((key, stamp)) =
                next.take_if(|(key, _)| end.is_none_or(|end| key[..] < *end))
            {
                let meta = decode_tombstone(&stamp).map_err(bad_value)?;
                if let ControlFlow::Break(value) = visit(Version { key: &key, meta, entry: None })?
                {
                    return Ok(ControlFlow::Break(value));
                }
                next = tombstones.next().transpose()?;
            }
            Ok(ControlFlow::Continue(()))
        };
        let mut visit_record = |entry: &EntryRef<'_>| {
            let meta = VersionMeta::from_entry(KV, entry.head()).map_err(bad_value)?;
            match (meta, visit_tombstones(Some(entry.key), &mut visit)?) {
                (Some(meta), ControlFlow::Continue(())) => {
                    visit(Version { key: entry.key, meta, entry: Some(entry) })
                }
                (_, flow) => Ok(flow),
            }
        };
        let visited =
            self.snapshot.range(KV, bounds).visit(|entry| match visit_record(&entry) {
                Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
                Ok(ControlFlow::Break(value)) => ControlFlow::Break(Ok(value)),
                Err(error) => ControlFlow::Break(Err(error)),
            })?;
        match visited {
            Some(stopped) => stopped.map(Some),
            None => Ok(visit_tombstones(None, &mut visit)?.break_value()),
        }
    }

    /// Visits versions like `visit_all`, but skips those within the GC horizon.
    pub(super) fn visit_retained<T>(
        &self,
        replica: &Replica,
        bounds: Bounds,
        mut visit: impl FnMut(Version<'_>) -> Result<ControlFlow<T>, StorageError>,
    ) -> Result<Option<T>, StorageError> {
        let horizon = &replica.standing.settled;
        self.visit_all(bounds, |version| match version.meta.is_purged(horizon) {
            true => Ok(ControlFlow::Continue(())),
            false => visit(version),
        })
    }

    /// Returns the versions after `after` that `covered` does not cover, in key order.
    pub fn uncovered_versions(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.scan(replica, key_bounds(after, &None), limits, is_not_covered(covered), |_| true)
    }

    /// Returns the same versions as `uncovered_versions`, without their values.
    pub fn uncovered_versions_without_values(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.scan(replica, key_bounds(after, &None), limits, is_not_covered(covered), |_| false)
    }

    /// Returns the keys in `(after, to]` whose values [may undo a delete](may_undo_delete) if a member in the state `remote` lacks them.
    pub fn outdated_values(
        &self,
        replica: &Replica,
        (after, to): (&Option<Key>, &Option<Key>),
        remote: &SyncState,
    ) -> Result<Vec<Key>, StorageError> {
        let mut keys = Vec::new();
        self.visit_retained(replica, key_bounds(after, to), |Version { key, meta, entry }| {
            if entry.is_some() && may_undo_delete(&meta.stamp, remote) {
                keys.push(copy_key(key)?);
            }
            Ok(ControlFlow::<()>::Continue(()))
        })?;
        Ok(keys)
    }

    /// Returns all versions after `after`, omitting the values of those that `covered` covers.
    pub fn all_versions(
        &self,
        replica: &Replica,
        after: &Option<Key>,
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.all_versions_between(replica, (after, &None), covered, limits)
    }

    /// Returns the same versions as `all_versions`, up to and including the key `to`.
    pub fn all_versions_between(
        &self,
        replica: &Replica,
        (after, to): (&Option<Key>, &Option<Key>),
        covered: &Vector,
        limits: Limits,
    ) -> Result<ScanChunk, StorageError> {
        self.scan(replica, key_bounds(after, to), limits, |_| true, is_not_covered(covered))
    }

    fn scan(
        &self,
        replica: &Replica,
        bounds: Bounds,
        limits: Limits,
        mut wanted: impl FnMut(&VersionMeta) -> bool,
        with_value: impl Fn(&VersionMeta) -> bool,
    ) -> Result<ScanChunk, StorageError> {
        let (mut records, mut bytes, mut scanned) = (Vec::new(), 0, 0);
        let stopped = self.visit_retained(replica, bounds, |version| {
            scanned += 1;
            let Version { key, ref meta, .. } = version;
            if wanted(meta) {
                let record = version.to_replicated(self, with_value(meta))?;
                // Count the stamp too: it is about as large as a short key.
                bytes += record.payload_bytes() + size_of::<Stamp>();
                records.push(record);
            }
            Ok(match bytes >= limits.bytes || scanned >= limits.looked_at {
                true => ControlFlow::Break(copy_key(key)?),
                false => ControlFlow::Continue(()),
            })
        })?;
        Ok(ScanChunk { records, to: stopped })
    }

    /// Returns the key at which to split `(after, to]`: that of its `max_count`th version, or `None` if it has fewer.
    /// Versions within the GC horizon count too.
    pub fn split(
        &self,
        after: &Option<Key>,
        to: &Option<Key>,
        max_count: usize,
    ) -> Result<Option<Key>, StorageError> {
        let mut count = 0;
        self.visit_all(key_bounds(after, to), |Version { key, .. }| {
            count += 1;
            Ok(match count >= max_count {
                true => ControlFlow::Break(copy_key(key)?),
                false => ControlFlow::Continue(()),
            })
        })
    }

    /// Returns up to `max_count` keys whose stored version is within the GC horizon `horizon`.
    pub fn purgeable_keys(
        &self,
        horizon: &GcHorizon,
        max_count: usize,
    ) -> Result<Vec<Key>, StorageError> {
        let mut keys = Vec::new();
        let start = Bound::Included(Bytes::from_static(&[EXPIRY_PREFIX]));
        for entry in self.snapshot.range(REPLICA, Bounds { start, end: Bound::Unbounded }).keys() {
            let entry = entry?;
            let malformed =
                || bad_value(BadBytes("an entry in the expiry index has an invalid key"));
            let (end_ms, key) = split_expiry_key(&entry).ok_or_else(malformed)?;
            if end_ms > horizon.time.ms() || keys.len() >= max_count {
                break;
            }
            if self.raw_version_meta(&key)?.is_some_and(|meta| meta.is_purged(horizon)) {
                keys.push(copy_key(&key)?);
            }
        }
        Ok(keys)
    }
}
