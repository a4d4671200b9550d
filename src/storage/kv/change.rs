//! The encoding of changes in the `CHANGES` tree: the kind of change, the key, and the replaced record.
//!
//! The head of the replaced record comes first, then the key, then the value. With a large value, everything but the
//! value thus stays in the leaf, and scans of the change index need not read values. A key that is too long for the
//! leaf is stored with the value instead. `layout` documents the bytes.

use bytes::{Buf, Bytes};

use super::layout::{self, BadBytes, KvMetadata, MAX_RECORD_HEAD_BYTES, StoredRecord};
use crate::storage::StoredValue;
use crate::storage::btree::node::remainder_len;
use crate::storage::compression::EncodedValue;
use crate::storage::pages::page::PAGE_BYTES;
use crate::storage::record_head::{self, AUTHORSHIP_BYTES, PLAIN_LEN_BYTES};
use crate::types::Revision;

const PUT_NEW: u8 = 0;
const PUT_OVERWRITE: u8 = 1;
const DELETE: u8 = 2;
const EXPIRE: u8 = 3;

/// The length of the fields before the replaced record.
pub(crate) const FIXED_BYTES: usize = 1 + 2;

/// The maximum length of the head of a stored value.
const MAX_HEAD_BYTES: usize = 255;

/// The kind of a change to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum ChangeKind {
    Put,
    Delete,
    Expire,
}

impl ChangeKind {
    /// Returns the name that clients see.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The id of a change: its revision, and its position within that revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeId {
    pub revision: Revision,
    pub ordinal: u32,
}

impl ChangeId {
    pub(crate) const ENCODED_BYTES: usize = 12;

    /// Returns the id of the change that wrote `stored`, which may be a current or a replaced record.
    pub fn of(stored: &StoredRecord) -> ChangeId {
        ChangeId { revision: stored.record.mod_revision, ordinal: stored.ordinal }
    }

    /// Returns the first id after `revision`.
    pub fn after_revision(revision: Revision) -> ChangeId {
        ChangeId { revision: revision.saturating_add(1), ordinal: 0 }
    }

    /// Returns the next id of the same revision. No such change need exist.
    pub fn next(self) -> ChangeId {
        ChangeId { ordinal: self.ordinal.saturating_add(1), ..self }
    }

    pub fn encode(self) -> [u8; ChangeId::ENCODED_BYTES] {
        let mut key = [0; ChangeId::ENCODED_BYTES];
        key[..8].copy_from_slice(&self.revision.to_be_bytes());
        key[8..].copy_from_slice(&self.ordinal.to_be_bytes());
        key
    }

    /// Returns the smallest tree key after that of this change.
    pub fn end(self) -> [u8; ChangeId::ENCODED_BYTES + 1] {
        let mut end = [0; ChangeId::ENCODED_BYTES + 1];
        end[..ChangeId::ENCODED_BYTES].copy_from_slice(&self.encode());
        end
    }

    pub fn decode(mut key: &[u8]) -> Result<ChangeId, BadBytes> {
        if key.len() != ChangeId::ENCODED_BYTES {
            return Err(BadBytes("a change ID has an invalid length"));
        }
        Ok(ChangeId { revision: key.get_u64(), ordinal: key.get_u32() })
    }
}

/// A decoded change. The replaced record has its value only if `KvSnapshot::change` returned it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ChangeEntry<K> {
    pub kind: ChangeKind,
    pub key: K,
    pub replaced: Option<StoredRecord>,
}

/// Returns the length of the change that replaces a record of `stored_len` bytes.
pub(crate) fn change_len(key: &[u8], stored_len: usize) -> u64 {
    (FIXED_BYTES + key.len() + stored_len) as u64
}

/// Returns the maximum length of a record head in this state, excluding the stamp and the plain length.
pub(crate) fn max_record_head_len(metadata: &KvMetadata) -> usize {
    MAX_RECORD_HEAD_BYTES + if metadata.rules().records_authorship { AUTHORSHIP_BYTES } else { 0 }
}

/// Estimates the additional disk space for the change that deletes a record of `record_len` plain bytes, of which `value_len` are
/// its value. The result decides whether history records a write, which all nodes must agree on, so it must not change within a
/// protocol level.
pub(crate) fn disk_cost(
    key: &[u8],
    record_len: usize,
    value_len: usize,
    metadata: &KvMetadata,
) -> u64 {
    const OVERHEAD_BYTES: usize = 64;
    const MIN_MOVED_BYTES: usize = 4_096;
    let may_be_compressed = metadata.rules().compresses_values;
    let head_len =
        max_record_head_len(metadata) + if may_be_compressed { PLAIN_LEN_BYTES } else { 0 };
    // The overflow pages of a large value are moved. What it has in the leaf is copied, which may be all of a compressed one.
    let remainder = remainder_len(value_len, metadata.format());
    let copied_bytes = match record_len >= MIN_MOVED_BYTES && key_fits_head(key, head_len) {
        true if may_be_compressed => PAGE_BYTES / 2,
        true => remainder,
        false => record_len + remainder,
    };
    (OVERHEAD_BYTES + 2 * key.len() + copied_bytes) as u64
}

/// Returns whether `key` fits into the head of its change, after a record head of this length. The body is then only the replaced
/// value, whose overflow pages can be moved to the change without copying.
#[inline]
pub(crate) fn key_fits_head(key: &[u8], record_head_len: usize) -> bool {
    FIXED_BYTES + record_head_len.max(MAX_RECORD_HEAD_BYTES) + key.len() <= MAX_HEAD_BYTES
}

/// The position of the replaced record in a stored change.
pub(crate) struct ReplacedSpan<'a> {
    pub key_len: usize,
    /// The bytes that begin with the record's head.
    pub head: &'a [u8],
    /// The length of that head and of the stored value.
    pub stored_len: usize,
}

/// Locates the replaced record in a change of `stored_len` bytes that begins with `head`.
#[inline]
pub(crate) fn replaced_span(head: &[u8], stored_len: usize) -> Option<ReplacedSpan<'_>> {
    let (&[kind, low, high], head) = head.split_first_chunk()?;
    let key_len = usize::from(u16::from_le_bytes([low, high]));
    let stored_len = stored_len.checked_sub(FIXED_BYTES + key_len)?;
    (kind != PUT_NEW).then_some(ReplacedSpan { key_len, head, stored_len })
}

/// Returns by how much a change would be longer without compression.
#[inline]
pub(crate) fn saved_bytes(head: &[u8], stored_len: usize) -> usize {
    replaced_span(head, stored_len).map_or(0, |it| record_head::saved_bytes(it.head, it.stored_len))
}

/// Appends a delete of the record with the encoded `record_head`, up to its value. Returns the length of the change's head.
#[inline]
pub(crate) fn append_delete(out: &mut Vec<u8>, key: &[u8], record_head: &[u8]) -> usize {
    let [low, high] = (key.len() as u16).to_le_bytes();
    out.extend_from_slice(&[DELETE, low, high]);
    out.extend_from_slice(record_head);
    out.extend_from_slice(key);
    FIXED_BYTES
        + record_head.len()
        + if key_fits_head(key, record_head.len()) { key.len() } else { 0 }
}

/// The record that a change replaces.
pub(crate) struct Replaced<'a> {
    /// The record without its value.
    pub stored: StoredRecord,
    /// See [`EncodedValue::plain_len`].
    pub plain_len: Option<u32>,
    pub value: ReplacedValue<'a>,
}

/// The stored value of a replaced record.
pub(crate) enum ReplacedValue<'a> {
    /// A value in the leaf.
    Inline(&'a [u8]),
    Overflow(Bytes),
    /// A value whose overflow pages are moved to the change without copying. The key must satisfy [`key_fits_head`].
    Moved,
}

/// A reusable buffer that encodes a change into its two stored parts, head and body.
#[derive(Default)]
pub(crate) struct ChangeBuffer {
    /// The head of the replaced record.
    record_head: Vec<u8>,
    head: Vec<u8>,
    body: Vec<u8>,
    /// A large value, which is not copied. If it is set, `body` is empty.
    overflow: Bytes,
}

impl ChangeBuffer {
    /// Encodes a change, overwriting the previous one. A large value is copied only if its key is long.
    pub(crate) fn encode(&mut self, kind: ChangeKind, key: &[u8], replaced: Option<Replaced<'_>>) {
        self.record_head.clear();
        self.head.clear();
        self.body.clear();
        self.overflow = Bytes::new();
        let kind = match (kind, &replaced) {
            (ChangeKind::Put, None) => PUT_NEW,
            (ChangeKind::Put, Some(_)) => PUT_OVERWRITE,
            (ChangeKind::Delete, _) => DELETE,
            (ChangeKind::Expire, _) => EXPIRE,
        };
        let [low, high] = (key.len() as u16).to_le_bytes();
        self.head.extend_from_slice(&[kind, low, high]);
        if let Some(replaced) = &replaced {
            layout::append_head(&mut self.record_head, &replaced.stored, None, replaced.plain_len);
            self.head.extend_from_slice(&self.record_head);
        }
        if key_fits_head(key, self.record_head.len()) {
            self.head.extend_from_slice(key);
        } else {
            self.body.extend_from_slice(key);
        }
        match replaced.map(|replaced| replaced.value) {
            None | Some(ReplacedValue::Moved) => {}
            Some(ReplacedValue::Inline(value)) => self.body.extend_from_slice(value),
            Some(ReplacedValue::Overflow(value)) if self.body.is_empty() => self.overflow = value,
            Some(ReplacedValue::Overflow(value)) => self.body.extend_from_slice(&value),
        }
    }

    pub(crate) fn head(&self) -> &[u8] {
        &self.head
    }

    pub(crate) fn body(&self) -> &[u8] {
        if self.overflow.is_empty() { &self.body } else { &self.overflow }
    }
}

/// Parses a whole change into its fields and the stored value of the replaced record. Both share the buffers of `stored`.
pub(crate) fn parse_change(
    stored: StoredValue,
) -> Result<(ChangeEntry<Bytes>, EncodedValue), BadBytes> {
    let StoredValue { mut head, mut body } = stored;
    let plain_len = replaced_span(&head, head.len() + body.len())
        .and_then(|it| record_head::plain_len(it.head));
    let (kind, key_len, replaced) = decode_fixed(&mut head)?;
    let key_buffer = if head.is_empty() { &mut body } else { &mut head };
    if key_buffer.len() < key_len {
        return Err(BadBytes("a change's key is truncated"));
    }
    let key = key_buffer.split_to(key_len);
    let bytes = layout::remaining_value(head, body)?;
    if replaced.is_none() && !bytes.is_empty() {
        return Err(BadBytes("a change that replaced no record contains a value"));
    }
    Ok((ChangeEntry { kind, key, replaced }, EncodedValue { bytes, plain_len }))
}

/// Returns the key of a change, without decoding its value.
pub(crate) fn decode_key(stored: StoredValue) -> Result<Bytes, BadBytes> {
    Ok(parse_change(stored)?.0.key)
}

/// Decodes the part of a change that is in the leaf. The value is omitted, and so is a key that is stored with the
/// value.
pub(crate) fn decode_change_head(mut head: &[u8]) -> Result<ChangeEntry<Option<&[u8]>>, BadBytes> {
    let (kind, key_len, replaced) = decode_fixed(&mut head)?;
    Ok(ChangeEntry { kind, key: head.get(..key_len), replaced })
}

fn decode_fixed(
    bytes: &mut impl Buf,
) -> Result<(ChangeKind, usize, Option<StoredRecord>), BadBytes> {
    if bytes.remaining() < FIXED_BYTES {
        return Err(BadBytes("a change is too short"));
    }
    let (kind, key_len) = (bytes.get_u8(), bytes.get_u16_le().into());
    let kind = match kind {
        PUT_NEW => return Ok((ChangeKind::Put, key_len, None)),
        PUT_OVERWRITE => ChangeKind::Put,
        DELETE => ChangeKind::Delete,
        EXPIRE => ChangeKind::Expire,
        _ => return Err(BadBytes("a change has an unknown kind")),
    };
    Ok((kind, key_len, Some(layout::decode_record_head(bytes)?)))
}

#[cfg(test)]
mod tests {
    use super::super::layout::tests::{authorships, expiries};
    use super::*;
    use crate::types::Record;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn changes_round_trip_inline_and_with_overflow(
            key in proptest::collection::vec(any::<u8>(), 1..400).prop_union(proptest::collection::vec(any::<u8>(), 209..217)),
            value in proptest::collection::vec(any::<u8>(), 0..64),
            (kind, ordinal, is_overflow, is_wide) in any::<(u8, u32, bool, bool)>(),
            plain_len in proptest::option::of(128..1_u32 << 21),
            (end, authorship) in (expiries(), authorships()),
        ) {
            let version = if is_wide { 1 << 16 } else { 9 };
            let record = Record { create_revision: 7, mod_revision: 8, version, end, ..Record::default() };
            let replaced = StoredRecord { record, ordinal, is_deleted: kind == 3, authorship };
            let (kind, replaced) = match kind % 4 {
                0 => (ChangeKind::Put, None),
                1 => (ChangeKind::Put, Some(replaced)),
                2 => (ChangeKind::Delete, Some(replaced)),
                _ => (ChangeKind::Expire, Some(replaced)),
            };
            let value = match &replaced {
                Some(stored) if !stored.is_deleted => EncodedValue { bytes: value.into(), plain_len },
                _ => EncodedValue::default(),
            };
            let mut encoded = ChangeBuffer::default();
            encoded.encode(ChangeKind::Delete, b"another", None);
            encoded.encode(kind, &key, replaced.clone().map(|stored| Replaced {
                stored,
                plain_len: value.plain_len,
                value: if is_overflow { ReplacedValue::Overflow(value.bytes.clone()) } else { ReplacedValue::Inline(&value.bytes) },
            }));
            prop_assert!(encoded.head().len() <= MAX_HEAD_BYTES);
            let whole = [encoded.head(), encoded.body()].concat();
            let head_len = replaced.as_ref().map_or(0, |stored| layout::encode_record_head(stored).1);
            let value_len = value.plain_len.map_or(value.bytes.len(), |len| len as usize);
            prop_assert_eq!(change_len(&key, head_len + value_len), (whole.len() + saved_bytes(encoded.head(), whole.len())) as u64);
            let inline_key = decode_change_head(encoded.head()).unwrap().key;
            let max_key_len = 215.min(if value.plain_len.is_some() { 248 } else { 252 } - head_len);
            prop_assert_eq!(inline_key, (key.len() <= max_key_len).then_some(&key[..]));
            let parsed = Ok((ChangeEntry { kind, key: Bytes::from(key.clone()), replaced }, value));
            prop_assert_eq!(&parse_change(StoredValue { head: whole.into(), body: Bytes::new() }), &parsed);
            let overflowed = StoredValue {
                head: Bytes::copy_from_slice(encoded.head()),
                body: Bytes::copy_from_slice(encoded.body()),
            };
            prop_assert_eq!(parse_change(overflowed), parsed);
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = ChangeId::decode(&bytes);
            let _ = decode_change_head(&bytes);
            saved_bytes(&bytes, bytes.len());
            let (head, body) = bytes.split_at(bytes.len() / 2);
            let (head, body) = (Bytes::copy_from_slice(head), Bytes::copy_from_slice(body));
            let _ = parse_change(StoredValue { head, body });
        }
    }
}
