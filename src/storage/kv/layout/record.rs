//! The encoding of records, the entries of the `KV` tree.

use bytes::{Buf, BufMut, Bytes};

use super::{BadBytes, lease_id, put_stamp, take_stamp};
use crate::eventual::Stamp;
use crate::storage::StoredValue;
use crate::storage::compression::EncodedValue;
use crate::storage::record_head::{
    self, AUTHORSHIP_BYTES, FLAG_AUTHORSHIP, FLAG_COMPRESSED, FLAG_DELETED, FLAG_EXPIRES,
    FLAG_LEASE, FLAG_ORDINAL, FLAG_REISSUED, FLAG_STAMP, FLAG_WIDE, NARROW_BYTES, PLAIN_LEN_BYTES,
    TIME_BYTES, USER_ID_BYTES, WIDE_BYTES, has_authorship, head_len,
};
use crate::types::{Authorship, Expiry, Record, Revision};

/// The length of a record head that is not wide and has no optional fields.
pub const RECORD_HEAD_BYTES: usize = 1 + NARROW_BYTES;

/// An entry of the `KV` tree: a key's record or its tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// For a tombstone only `mod_revision` is meaningful: it is the revision of the delete.
    pub record: Record,
    /// The position, within its revision, of the change that wrote this record.
    pub ordinal: u32,
    pub is_deleted: bool,
    /// The source of [`Record::authorship`], which decoding leaves unknown.
    pub authorship: Option<StoredAuthorship>,
}

/// The time and the user of a version, as they are stored (`kv::authorship`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StoredAuthorship {
    pub time_ms: u64,
    /// 0 if the version has no user.
    pub user_id: u32,
}

impl StoredRecord {
    /// Creates the tombstone of a deleted key.
    pub fn tombstone(
        revision: Revision,
        ordinal: u32,
        authorship: Option<StoredAuthorship>,
    ) -> StoredRecord {
        let record = Record { mod_revision: revision, ..Record::default() };
        StoredRecord { record, ordinal, is_deleted: true, authorship }
    }

    /// Returns the record, unless this is a tombstone.
    pub fn live(self) -> Option<Record> {
        (!self.is_deleted).then_some(self.record)
    }
}

impl From<Record> for StoredRecord {
    fn from(record: Record) -> StoredRecord {
        StoredRecord { record, ordinal: 0, is_deleted: false, authorship: None }
    }
}

/// A record with all its fields as they are stored, from which it can be written again.
pub(crate) struct EncodedRecord {
    /// The record without its value.
    pub stored: StoredRecord,
    pub stamp: Option<Stamp>,
    pub value: EncodedValue,
}

impl EncodedRecord {
    /// Parses an entry. The value shares its buffers.
    #[inline]
    pub(crate) fn parse(
        StoredValue { mut head, body }: StoredValue,
    ) -> Result<EncodedRecord, BadBytes> {
        let plain_len = record_head::plain_len(&head);
        let (stored, stamp) = decode_stamped_head(&mut head)?;
        let value = EncodedValue { bytes: remaining_value(head, body)?, plain_len };
        Ok(EncodedRecord { stored, stamp, value })
    }

    pub(crate) fn head(&self) -> Vec<u8> {
        let mut head = Vec::new();
        append_head(&mut head, &self.stored, self.stamp.as_ref(), self.value.plain_len);
        head
    }
}

/// Encodes a whole record head into the empty vector `head`.
#[inline]
pub(crate) fn append_head(
    head: &mut Vec<u8>,
    stored: &StoredRecord,
    stamp: Option<&Stamp>,
    plain_len: Option<u32>,
) {
    let (bytes, len) = encode_record_head(stored);
    head.extend_from_slice(&bytes[..len]);
    if let Some(stamp) = stamp {
        add_stamp(head, stamp);
    }
    if let Some(plain_len) = plain_len {
        head[0] |= FLAG_COMPRESSED;
        head.put_u32_le(plain_len);
    }
}

/// The maximum length of a record head, excluding the authorship, the stamp and the plain length.
pub const MAX_RECORD_HEAD_BYTES: usize = 1 + WIDE_BYTES + 8 + 4;

/// The same with the authorship.
const HEAD_BUFFER_BYTES: usize = MAX_RECORD_HEAD_BYTES + AUTHORSHIP_BYTES;

/// Encodes the head of an uncompressed record without the stamp. Returns the buffer and the length used.
pub fn encode_record_head(stored: &StoredRecord) -> ([u8; HEAD_BUFFER_BYTES], usize) {
    let StoredRecord { record, ordinal, is_deleted, authorship } = stored;
    let flag = |flag, is_set| if is_set { flag } else { 0 };
    let narrow = narrow_fields(record);
    let mut head = [0; HEAD_BUFFER_BYTES];
    let mut out = &mut head[..];
    out.put_u8(
        flag(FLAG_EXPIRES, matches!(record.end, Expiry::At { .. }))
            | flag(FLAG_LEASE, matches!(record.end, Expiry::WithLease(_)))
            | flag(FLAG_DELETED, *is_deleted)
            | flag(FLAG_ORDINAL, *ordinal != 0)
            | flag(FLAG_AUTHORSHIP, authorship.is_some())
            | flag(FLAG_WIDE, narrow.is_none()),
    );
    match narrow {
        Some((since_created, version)) => {
            out.put_uint_le(record.create_revision, 6);
            out.put_u32_le(since_created);
            out.put_u16_le(version);
        }
        None => {
            out.put_u64_le(record.create_revision);
            out.put_u64_le(record.mod_revision);
            out.put_u64_le(record.version);
        }
    }
    match record.end {
        Expiry::Never => {}
        Expiry::At { ms } => out.put_u64_le(ms),
        Expiry::WithLease(id) => out.put_u64_le(id.number()),
    }
    if *ordinal != 0 {
        out.put_u32_le(*ordinal);
    }
    if let Some(StoredAuthorship { time_ms, user_id }) = *authorship {
        out.put_slice(&time_ms.to_le_bytes()[..TIME_BYTES]);
        out.put_slice(&user_id.to_le_bytes()[..USER_ID_BYTES]);
    }
    let len = HEAD_BUFFER_BYTES - out.len();
    (head, len)
}

/// Appends a stamp to the record head at the start of `head`.
pub fn add_stamp(head: &mut Vec<u8>, stamp: &Stamp) {
    assert!(!has_authorship(head[0]), "a stamped record has no authorship");
    head[0] |= FLAG_STAMP | if stamp.told.is_some() { FLAG_REISSUED } else { 0 };
    put_stamp(head, stamp);
}

/// Returns the revisions since creation and the version, if the record fits the narrow encoding.
fn narrow_fields(record: &Record) -> Option<(u32, u16)> {
    let since_created = record.mod_revision.checked_sub(record.create_revision)?;
    let fits_48_bits = record.create_revision >> 48 == 0;
    let narrow = (u32::try_from(since_created).ok()?, u16::try_from(record.version).ok()?);
    fits_48_bits.then_some(narrow)
}

/// Decodes a record, unless its value needs a dictionary. A `KvSnapshot` reads those too.
pub fn decode_record(stored: StoredValue) -> Result<StoredRecord, BadBytes> {
    Ok(decode_stamped(stored)?.0)
}

/// Works like [`decode_record`], and also returns the stamp of an eventually consistent store.
pub fn decode_stamped(stored: StoredValue) -> Result<(StoredRecord, Option<Stamp>), BadBytes> {
    let EncodedRecord { mut stored, stamp, value } = EncodedRecord::parse(stored)?;
    stored.record.value = value.decode(None).map_err(BadBytes)?;
    Ok((stored, stamp))
}

/// Returns the value that remains after the head was decoded. It must be entirely in `head` or entirely in `body`.
pub(crate) fn remaining_value(head: Bytes, body: Bytes) -> Result<Bytes, BadBytes> {
    match (head.is_empty(), body.is_empty()) {
        (_, true) => Ok(head),
        (true, false) => Ok(body),
        (false, false) => Err(BadBytes("a record's value is split between its head and its body")),
    }
}

/// Decodes a record head and advances `bytes` past it.
pub fn decode_record_head(bytes: &mut impl Buf) -> Result<StoredRecord, BadBytes> {
    Ok(decode_stamped_head(bytes)?.0)
}

/// Decodes a record head and, in an eventually consistent store, its stamp.
#[inline(always)]
pub fn decode_stamped_head(
    bytes: &mut impl Buf,
) -> Result<(StoredRecord, Option<Stamp>), BadBytes> {
    const TRUNCATED: BadBytes = BadBytes("a record is too short");
    if !bytes.has_remaining() {
        return Err(TRUNCATED);
    }
    let flags = bytes.get_u8();
    let has = |flag| flags & flag != 0;
    if has(FLAG_COMPRESSED) && has(FLAG_DELETED) {
        return Err(BadBytes("a record has invalid flags"));
    }
    if 1 + bytes.remaining() < head_len(flags) {
        return Err(TRUNCATED);
    }
    let (create_revision, mod_revision, version) = if has(FLAG_WIDE) {
        (bytes.get_u64_le(), bytes.get_u64_le(), bytes.get_u64_le())
    } else {
        let create_revision = u64::from(bytes.get_u32_le()) | u64::from(bytes.get_u16_le()) << 32;
        let mod_revision = create_revision + u64::from(bytes.get_u32_le());
        (create_revision, mod_revision, bytes.get_u16_le().into())
    };
    let expiry = match (has(FLAG_EXPIRES), has(FLAG_LEASE)) {
        (false, false) => Expiry::Never,
        (true, false) => Expiry::At { ms: bytes.get_u64_le() },
        (false, true) => Expiry::WithLease(lease_id(bytes.get_u64_le())?),
        (true, true) => return Err(BadBytes("a record has both a TTL and a lease")),
    };
    let ordinal = if has(FLAG_ORDINAL) { bytes.get_u32_le() } else { 0 };
    let stamp = has(FLAG_STAMP).then(|| take_stamp(bytes, has(FLAG_REISSUED)));
    let authorship = has_authorship(flags).then(|| StoredAuthorship {
        time_ms: u64::from(bytes.get_u32_le()) | u64::from(bytes.get_u16_le()) << 32,
        user_id: u32::from(bytes.get_u16_le()) | u32::from(bytes.get_u8()) << 16,
    });
    if has(FLAG_COMPRESSED) {
        bytes.advance(PLAIN_LEN_BYTES);
    }
    let value = Bytes::new();
    let record = Record {
        create_revision,
        mod_revision,
        version,
        end: expiry,
        value,
        authorship: Authorship::default(),
    };
    Ok((StoredRecord { record, ordinal, is_deleted: has(FLAG_DELETED), authorship }, stamp))
}
