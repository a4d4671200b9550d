//! The encoding of changes in the `CHANGES` tree: the kind of change, the key, and the replaced record.
//!
//! The head of the replaced record comes first, then the key, then the value. With a large value, everything but the
//! value thus stays in the leaf, and scans of the change index need not read values. A key that is too long for the
//! leaf is stored with the value instead. `layout` documents the bytes.

use bytes::{Buf, BufMut, Bytes};

use super::layout::{self, BadBytes, MAX_RECORD_HEAD_BYTES, StoredRecord};
use crate::storage::StoredValue;
use crate::types::Revision;

const PUT_NEW: u8 = 0;
const PUT_OVERWRITE: u8 = 1;
const DELETE: u8 = 2;
const EXPIRE: u8 = 3;

/// The length of the fields before the replaced record.
pub const FIXED_BYTES: usize = 1 + 2;

/// The longest key that fits into the head of a stored value.
const MAX_INLINE_KEY_BYTES: usize = MAX_HEAD_BYTES - FIXED_BYTES - MAX_RECORD_HEAD_BYTES;
const MAX_HEAD_BYTES: usize = 255;

/// The kind of a change to a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChangeKind {
    Put,
    Delete,
    Expire,
}

impl ChangeKind {
    /// Returns the name that clients see.
    pub fn name(self) -> &'static str {
        match self {
            ChangeKind::Put => "put",
            ChangeKind::Delete => "delete",
            ChangeKind::Expire => "expire",
        }
    }
}

/// The id of a change: its revision, and its position within that revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChangeId {
    pub revision: Revision,
    pub ordinal: u32,
}

impl ChangeId {
    pub const ENCODED_BYTES: usize = 12;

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

/// A decoded change. If only its head was read, the replaced record has no value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeEntry<K> {
    pub kind: ChangeKind,
    pub key: K,
    pub replaced: Option<StoredRecord>,
}

/// Returns the length of the change that replaces a record of `stored_len` bytes.
pub fn change_len(key: &[u8], stored_len: usize) -> u64 {
    (FIXED_BYTES + key.len() + stored_len) as u64
}

/// Estimates the additional disk space for the change that deletes a record of `stored_len` bytes. A large value is
/// moved, not copied. The result decides whether history records a write, which all nodes must agree on, so it must not
/// change within a protocol level.
pub fn disk_cost(key: &[u8], stored_len: usize) -> u64 {
    const OVERHEAD_BYTES: usize = 64;
    const MIN_MOVED_BYTES: usize = 4_096;
    let is_moved = stored_len >= MIN_MOVED_BYTES && key_fits_head(key);
    (OVERHEAD_BYTES + 2 * key.len() + if is_moved { 0 } else { stored_len }) as u64
}

/// Returns whether `key` fits into the head of its change. The body is then only the replaced value, whose overflow
/// pages can be moved to the change without copying.
pub fn key_fits_head(key: &[u8]) -> bool {
    key.len() <= MAX_INLINE_KEY_BYTES
}

/// Appends a delete of the record with the encoded `record_head`, up to its value. Returns the length of the change's head.
#[inline]
pub fn append_delete(out: &mut Vec<u8>, key: &[u8], record_head: &[u8]) -> usize {
    let [low, high] = (key.len() as u16).to_le_bytes();
    out.extend_from_slice(&[DELETE, low, high]);
    out.extend_from_slice(record_head);
    out.extend_from_slice(key);
    FIXED_BYTES + record_head.len() + if key_fits_head(key) { key.len() } else { 0 }
}

/// The value of a replaced record.
#[derive(Clone)]
pub enum ReplacedValue<'a> {
    /// A value in the leaf.
    Inline(&'a [u8]),
    Overflow(Bytes),
    /// A value whose overflow pages are moved to the change without copying. The key must satisfy [`key_fits_head`].
    Moved,
}

/// A reusable buffer that encodes a change into its two stored parts, head and body.
pub struct ChangeBuffer {
    head: [u8; MAX_HEAD_BYTES],
    head_len: usize,
    body: Vec<u8>,
    /// A large value, which is not copied. If it is set, `body` is empty.
    overflow: Bytes,
}

impl ChangeBuffer {
    pub fn new() -> ChangeBuffer {
        let (body, overflow) = (Vec::new(), Bytes::new());
        ChangeBuffer { head: [0; MAX_HEAD_BYTES], head_len: 0, body, overflow }
    }

    /// Encodes a change, overwriting the previous one. A large value is copied only if its key is long.
    pub fn encode(
        &mut self,
        kind: ChangeKind,
        key: &[u8],
        replaced: Option<(&StoredRecord, ReplacedValue<'_>)>,
    ) {
        self.body.clear();
        self.overflow = Bytes::new();
        let mut out = &mut self.head[..];
        out.put_u8(match (kind, &replaced) {
            (ChangeKind::Put, None) => PUT_NEW,
            (ChangeKind::Put, Some(_)) => PUT_OVERWRITE,
            (ChangeKind::Delete, _) => DELETE,
            (ChangeKind::Expire, _) => EXPIRE,
        });
        out.put_u16_le(key.len() as u16);
        if let Some((record, _)) = &replaced {
            let (head, len) = layout::encode_record_head(record);
            out.put_slice(&head[..len]);
        }
        if key_fits_head(key) {
            out.put_slice(key);
        } else {
            self.body.extend_from_slice(key);
        }
        self.head_len = MAX_HEAD_BYTES - out.len();
        match replaced {
            None | Some((_, ReplacedValue::Moved)) => {}
            Some((_, ReplacedValue::Inline(value))) => self.body.extend_from_slice(value),
            Some((_, ReplacedValue::Overflow(value))) if self.body.is_empty() => {
                self.overflow = value
            }
            Some((_, ReplacedValue::Overflow(value))) => self.body.extend_from_slice(&value),
        }
    }

    pub fn head(&self) -> &[u8] {
        &self.head[..self.head_len]
    }

    pub fn body(&self) -> &[u8] {
        if self.overflow.is_empty() { &self.body } else { &self.overflow }
    }
}

/// Decodes a whole change. The key and the value share the buffers of `stored`.
pub fn decode_change(stored: StoredValue) -> Result<ChangeEntry<Bytes>, BadBytes> {
    let StoredValue { mut head, mut body } = stored;
    let (kind, key_len, mut replaced) = decode_fixed(&mut head)?;
    let key_buffer = if head.is_empty() { &mut body } else { &mut head };
    if key_buffer.len() < key_len {
        return Err(BadBytes("a change's key is truncated"));
    }
    let key = key_buffer.split_to(key_len);
    let value = layout::remaining_value(head, body)?;
    match &mut replaced {
        Some(replaced) => replaced.record.value = value,
        None if value.is_empty() => {}
        None => return Err(BadBytes("a change that replaced no record contains a value")),
    }
    Ok(ChangeEntry { kind, key, replaced })
}

/// Decodes the part of a change that is in the leaf. The value is omitted, and so is a key that is stored with the
/// value.
pub fn decode_change_head(mut head: &[u8]) -> Result<ChangeEntry<Option<&[u8]>>, BadBytes> {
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
    use super::super::layout::tests::expiries;
    use super::*;
    use crate::types::Record;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn changes_round_trip_inline_and_with_overflow(
            key in proptest::collection::vec(any::<u8>(), 1..400),
            value in proptest::collection::vec(any::<u8>(), 0..64),
            (kind, ordinal, is_overflow) in any::<(u8, u32, bool)>(),
            end in expiries(),
        ) {
            let record = Record {
                create_revision: 7, mod_revision: 8, version: 9, end, value: value.into()
            };
            let replaced = StoredRecord { record, ordinal, is_deleted: kind == 3 };
            let (kind, replaced) = match kind % 4 {
                0 => (ChangeKind::Put, None),
                1 => (ChangeKind::Put, Some(replaced)),
                2 => (ChangeKind::Delete, Some(replaced)),
                _ => (ChangeKind::Expire, Some(replaced)),
            };
            let mut encoded = ChangeBuffer::new();
            encoded.encode(ChangeKind::Delete, b"another", None);
            let borrowed = replaced.as_ref().map(|stored| {
                let value = &stored.record.value;
                (stored, if is_overflow { ReplacedValue::Overflow(value.clone()) } else { ReplacedValue::Inline(value) })
            });
            encoded.encode(kind, &key, borrowed);
            let change = ChangeEntry { kind, key: Bytes::from(key.clone()), replaced: replaced.clone() };
            let whole = [encoded.head(), encoded.body()].concat();
            let stored_len = whole.len() - FIXED_BYTES - key.len();
            prop_assert_eq!(change_len(&key, stored_len), whole.len() as u64);
            let inline = StoredValue { head: whole.into(), body: Bytes::new() };
            prop_assert_eq!(decode_change(inline), Ok(change.clone()));
            let overflowed = StoredValue {
                head: Bytes::copy_from_slice(encoded.head()),
                body: Bytes::copy_from_slice(encoded.body()),
            };
            prop_assert_eq!(decode_change(overflowed), Ok(change));
            let inline_key = decode_change_head(encoded.head()).unwrap().key;
            prop_assert_eq!(inline_key, (key.len() <= MAX_INLINE_KEY_BYTES).then_some(&key[..]));
        }

        #[test]
        fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
            let _ = ChangeId::decode(&bytes);
            let _ = decode_change_head(&bytes);
            let (head, body) = bytes.split_at(bytes.len() / 2);
            let (head, body) = (Bytes::copy_from_slice(head), Bytes::copy_from_slice(body));
            let _ = decode_change(StoredValue { head, body });
        }
    }
}
