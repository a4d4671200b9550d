//! The first pass of an import, which finds the last change of each key and sorts the keys.

use std::io::{Read, Seek};
use std::sync::Arc;

use bytes::{Buf, BufMut};

use super::corrupt;
use super::limits::{LimitViolations, LongKeys};
use crate::storage::backup::restore::RestoreError;
use crate::storage::bolt::read::{BoltError, BoltFile, Span};
use crate::storage::bolt::{MAX_KEY_OFFSET, locate_key};
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::external_sort::{ExternalSorter, SortSpace, SortedEntries};
use crate::types::{MAX_KEY_BYTES, Revision};

/// The memory in which keys are sorted.
const SORT_BYTES: usize = 32 << 20;

/// The location of a key's last change. `bytes` is 0 for a deleted key.
pub(crate) struct ValueLocation {
    pub offset: u64,
    pub bytes: u32,
    /// The position of this change within its revision.
    pub ordinal: u32,
}

/// The keys that exist, in key order.
pub(crate) struct LiveKeys(SortedEntries);

impl LiveKeys {
    pub(crate) fn next(&mut self) -> Result<Option<(Vec<u8>, ValueLocation)>, StorageError> {
        while let Some((key, encoded)) = self.0.next()? {
            let location = ValueLocation::decode(&encoded);
            if location.bytes > 0 {
                return Ok(Some((key, location)));
            }
        }
        Ok(None)
    }
}

impl ValueLocation {
    fn encode(&self) -> [u8; 16] {
        let mut encoded = [0; 16];
        let mut rest = &mut encoded[..];
        rest.put_u64_le(self.offset);
        rest.put_u32_le(self.bytes);
        rest.put_u32_le(self.ordinal);
        encoded
    }

    fn decode(mut encoded: &[u8]) -> ValueLocation {
        ValueLocation {
            offset: encoded.get_u64_le(),
            bytes: encoded.get_u32_le(),
            ordinal: encoded.get_u32_le(),
        }
    }
}

/// The sorted keys, the last revision, and the keys that are too long.
pub(crate) struct SortedKeys {
    pub keys: LiveKeys,
    pub revision: Revision,
    pub violations: LimitViolations,
}

/// Splits a key of etcd's bucket `key` into revision, sub-revision and tombstone marker.
fn split_revision_key(revision_key: &[u8]) -> Option<(Revision, u32, &[u8])> {
    let (revision, rest) = revision_key.split_first_chunk()?;
    let (ordinal, rest) = rest.strip_prefix(b"_")?.split_first_chunk()?;
    let ordinal = u64::from_be_bytes(*ordinal).try_into().ok()?;
    Some((u64::from_be_bytes(*revision), ordinal, rest))
}

/// Finds the last change of each key, and the revision of the store. `saved_revision` is that of the snapshot, if known.
pub(crate) fn sort_keys<F: Read + Seek>(
    disk: &Arc<dyn Disk>,
    file: &mut BoltFile<F>,
    saved_revision: Revision,
) -> Result<SortedKeys, RestoreError> {
    let space = SortSpace { disk: disk.clone(), memory_bytes: SORT_BYTES, min_free_bytes: 0 };
    let mut sorter = ExternalSorter::new(space)?;
    let mut long_keys = LongKeys::default();
    // The revision of an empty etcd.
    let mut revision = 1;
    let mut previous = 0;
    let mut changes = file.bucket(b"key")?.ok_or(BoltError::Foreign)?;
    while let Some(change) = changes.next()? {
        let span = change.value;
        let (change_revision, ordinal, kind) =
            split_revision_key(&change.key).ok_or(corrupt(span, "a change has no revision"))?;
        let step =
            change_revision.saturating_sub(std::mem::replace(&mut previous, change_revision));
        revision = revision.max(change_revision);
        // `etcdutl snapshot restore --bump-revision` writes a change with an empty value, which only raises the
        // revision. It counts from the previous change, and ConureDB's snapshots omit deletes.
        if span.bytes == 0 {
            revision = revision.max(saved_revision.saturating_add(step));
            continue;
        }
        let prefix = Span { bytes: span.bytes.min(MAX_KEY_OFFSET as u32), ..span };
        let located = locate_key(changes.file().read(prefix)?);
        let located = located
            .filter(|(key_offset, len)| key_offset.saturating_add(*len) <= span.bytes.into());
        let (key_offset, len) = located.ok_or(corrupt(span, "a change has no key"))?;
        let key =
            changes.file().read(Span { offset: span.offset + key_offset, bytes: len as u32 })?;
        let is_tombstone = kind == b"t";
        if key.len() > MAX_KEY_BYTES {
            long_keys.apply(key, is_tombstone);
        } else {
            let bytes = if is_tombstone { 0 } else { span.bytes };
            sorter.push(key, &ValueLocation { offset: span.offset, bytes, ordinal }.encode())?;
        }
    }
    // A compaction removes deletes, so the store's revision may be higher than that of any remaining change. It is
    // then the compacted revision.
    let mut bucket = file.bucket(b"meta")?.ok_or(BoltError::Foreign)?;
    while let Some(entry) = bucket.next()? {
        if matches!(&entry.key[..], b"scheduledCompactRev" | b"finishedCompactRev") {
            let compacted = split_revision_key(bucket.file().read(entry.value)?).map(|(id, ..)| id);
            revision = revision
                .max(compacted.ok_or(corrupt(entry.value, "the compacted revision is invalid"))?);
        }
    }
    Ok(SortedKeys {
        keys: LiveKeys(sorter.into_sorted()?),
        revision,
        violations: long_keys.into_violations(),
    })
}
