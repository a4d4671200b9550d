//! The on-disk encoding of the state machine's metadata, records and index keys.
//!
//! Integers are little-endian, except in keys, where big-endian makes byte order match numeric order. See also
//! docs/FORMAT.md, "state machine".
//!
//! ```text
//! metadata (64 bytes in the root)
//!   flags u64 (bit 0: an entry was applied; bit 1: a client compacted to `trimmed` + 1;
//!   bit 2: changes up to `trimmed` remain; bits 16 to 31: protocol level minus `FIRST_LEVEL`) ·
//!   applied term u64 · applied index u64 · revision u64 · sessions u64 (count) ·
//!   trimmed u64 (last revision whose changes are gone) ·
//!   change bytes u64 (values of tree 4; the tree counts its own entries) · clock_ms u64
//! tree 0, records: key → record
//!   flags u8 · create_revision u48 · mod_revision minus create_revision u32 · version u16 ·
//!   [expires_at_ms u64, or lease u64] · [ordinal u32] · [stamp, see `stamp`] · value
//!   If the value is too large for a leaf, the fields before it stay in the leaf. If one of the
//!   three numbers does not fit, all are u64 ("wide"), with mod_revision in full. Widths are
//!   fixed so that an overwrite does not split a full leaf for one more byte.
//!   flags: bit 0 expires · bit 1 tombstone (create_revision and version are 0) ·
//!   bit 2 nonzero ordinal · bit 3 attached to a lease (excludes bit 0) ·
//!   bit 4 stamped, like every record of an eventually consistent store ·
//!   bit 5 the stamp is that of a reissued version · bit 7 wide
//! tree 1, system: "membership" → term u64 · index u64 · the membership entry, opaque
//!   "incarnations" → current and former members, see `incarnations` ·
//!   "retention" → history limits · "mark/" revision u64 big-endian → time, see `retention`
//! tree 2, sessions: client name → session
//!   sequence u64 · used_at u64 (log index, plus 2^63 for an opaque key) · outcome, see `outcome`
//! tree 3, session ages: used_at u64 big-endian · client name → nothing
//! tree 4, changes: revision u64 big-endian · ordinal u32 big-endian → change, see `change`
//!   kind u8 (0 put of a new record, 1 put over a record, 2 delete, 3 expiry) · key length u16 ·
//!   [head of the replaced record, unless kind is 0] · key · [value of the replaced record]
//!   If the value is too large for a leaf, the fields before it stay in the leaf, except for a
//!   key that could make them longer than 255 bytes.
//! tree 5, deadlines: expires_at_ms u64 big-endian · kind u8 · subject → nothing
//!   subject: kind 0, a record's key; kind 1, a lease id u64 big-endian
//!   From protocol level 8 on, leases follow in a section of their own, see `deadlines`.
//! tree 6, leases: id u64 big-endian → ttl_ms u64 · expires_at_ms u64 · keys u64
//! tree 7, lease-keys: id u64 big-endian · key → nothing
//! trees 8 and 9, stamps and replica: only in an eventually consistent store, see `replica`
//! ```

mod stamp;

use bytes::{Buf, BufMut, Bytes};

pub use self::stamp::{put_stamp, take_stamp};
#[doc(hidden)]
pub use crate::compat::names::storage_kv_layout::*;
use crate::eventual::Stamp;
use crate::storage::error::UNSUPPORTED_LEVEL;
use crate::storage::pages::page::MAX_TXN;
pub use crate::storage::record_head::stamp_len;
use crate::storage::record_head::{
    FLAG_DELETED, FLAG_EXPIRES, FLAG_LEASE, FLAG_ORDINAL, FLAG_REISSUED, FLAG_STAMP, FLAG_WIDE,
    NARROW_BYTES, WIDE_BYTES, head_len,
};
use crate::storage::{METADATA_BYTES, Metadata, StoredValue};
use crate::types::{
    Expiry, FIRST_LEVEL, Lease, LeaseId, Level, LogId, NEWEST_LEVEL, Record, Revision,
};

/// The length of a record head that is not wide and has no optional fields.
pub const RECORD_HEAD_BYTES: usize = 1 + NARROW_BYTES;

/// The flags of the metadata.
const APPLIED: u64 = 1;
const COMPACTED: u64 = 2;
const COMPACTED_CHANGES_REMAIN: u64 = 4;
/// The bit position of the protocol level (`raised`) within the flags.
const LEVEL_SHIFT: u32 = 16;

/// The kinds of subject in the deadline index.
const SUBJECT_RECORD: u8 = 0;
const SUBJECT_LEASE: u8 = 1;

/// Malformed stored bytes: a bug, or corruption that the checksums did not detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadBytes(pub &'static str);

/// The state machine's metadata. It is stored in the root, together with the data that it describes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct KvMetadata {
    /// The last log entry applied.
    pub applied: Option<LogId>,
    /// The cluster's protocol level minus the first level.
    pub raised: Level,
    /// Revision of the last write.
    pub revision: Revision,
    /// The number of client sessions.
    pub sessions: u64,
    /// The last revision whose changes have been trimmed or compacted, wholly or in part.
    pub trimmed: Revision,
    /// Whether a client's history compaction set `trimmed`. If so, the oldest readable revision is `trimmed + 1`;
    /// otherwise it is `trimmed` itself.
    pub is_compacted: bool,
    /// Whether some compacted changes have yet to be removed.
    pub has_leftover: bool,
    /// The total size of the retained changes.
    pub change_bytes: u64,
    /// The log clock: the latest leader timestamp that a command carried.
    pub clock_ms: u64,
}

impl KvMetadata {
    pub fn encode(&self) -> Metadata {
        let mut metadata = [0; METADATA_BYTES];
        let mut out = &mut metadata[..];
        let flag = |is_set, flag| if is_set { flag } else { 0 };
        let flags = flag(self.applied.is_some(), APPLIED)
            | flag(self.is_compacted, COMPACTED)
            | flag(self.has_leftover, COMPACTED_CHANGES_REMAIN);
        out.put_u64_le(flags | u64::from(self.raised) << LEVEL_SHIFT);
        let applied = self.applied.unwrap_or(LogId { term: 0, index: 0 });
        out.put_u64_le(applied.term);
        out.put_u64_le(applied.index);
        out.put_u64_le(self.revision);
        out.put_u64_le(self.sessions);
        out.put_u64_le(self.trimmed);
        out.put_u64_le(self.change_bytes);
        out.put_u64_le(self.clock_ms);
        metadata
    }

    pub fn decode(metadata: &Metadata) -> KvMetadata {
        let mut bytes = &metadata[..];
        let flags = bytes.get_u64_le();
        let is_applied = flags & APPLIED != 0;
        let applied = LogId { term: bytes.get_u64_le(), index: bytes.get_u64_le() };
        KvMetadata {
            applied: is_applied.then_some(applied),
            raised: (flags >> LEVEL_SHIFT) as Level,
            revision: bytes.get_u64_le(),
            sessions: bytes.get_u64_le(),
            trimmed: bytes.get_u64_le(),
            is_compacted: flags & COMPACTED != 0,
            has_leftover: flags & COMPACTED_CHANGES_REMAIN != 0,
            change_bytes: bytes.get_u64_le(),
            clock_ms: bytes.get_u64_le(),
        }
    }

    /// Returns the cluster's protocol level.
    pub fn level(&self) -> Level {
        FIRST_LEVEL.saturating_add(self.raised)
    }

    /// Returns the oldest readable revision.
    pub fn oldest(&self) -> Revision {
        self.trimmed + u64::from(self.is_compacted)
    }

    /// Records that a change of `revision`, and all changes before it, have been removed.
    pub fn trim_to(&mut self, revision: Revision) {
        if revision > self.trimmed {
            self.trimmed = revision;
            (self.is_compacted, self.has_leftover) = (false, false);
        }
    }

    /// Checks that the metadata describes a reachable state, so that arithmetic on it cannot overflow.
    pub fn check(&self) -> Result<(), BadBytes> {
        let applied_index = self.applied.map_or(0, |applied| applied.index);
        let is_valid = self.trimmed.max(self.revision).max(applied_index) < MAX_TXN
            && self.oldest() <= self.revision;
        if self.level() > NEWEST_LEVEL {
            return Err(BadBytes(UNSUPPORTED_LEVEL));
        }
        is_valid.then_some(()).ok_or(BadBytes("the root has an invalid revision or log index"))
    }
}

/// An entry of the `KV` tree: a key's record or its tombstone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredRecord {
    /// For a tombstone only `mod_revision` is meaningful: it is the revision of the delete.
    pub record: Record,
    /// The position, within its revision, of the change that wrote this record.
    pub ordinal: u32,
    pub is_deleted: bool,
}

impl StoredRecord {
    /// Creates the tombstone of a deleted key.
    pub fn tombstone(revision: Revision, ordinal: u32) -> StoredRecord {
        let record = Record {
            create_revision: 0,
            mod_revision: revision,
            version: 0,
            end: Expiry::Never,
            value: Bytes::new(),
        };
        StoredRecord { record, ordinal, is_deleted: true }
    }

    /// Returns the record, unless this is a tombstone.
    pub fn live(self) -> Option<Record> {
        (!self.is_deleted).then_some(self.record)
    }
}

impl From<Record> for StoredRecord {
    fn from(record: Record) -> StoredRecord {
        StoredRecord { record, ordinal: 0, is_deleted: false }
    }
}

/// The maximum length of a record head, excluding the stamp.
pub const MAX_RECORD_HEAD_BYTES: usize = 1 + WIDE_BYTES + 8 + 4;

/// Encodes a record head without the stamp. Returns the buffer and the length used.
pub fn encode_record_head(stored: &StoredRecord) -> ([u8; MAX_RECORD_HEAD_BYTES], usize) {
    let StoredRecord { record, ordinal, is_deleted } = stored;
    let flag = |flag, is_set| if is_set { flag } else { 0 };
    let narrow = narrow_fields(record);
    let mut head = [0; MAX_RECORD_HEAD_BYTES];
    let mut out = &mut head[..];
    out.put_u8(
        flag(FLAG_EXPIRES, matches!(record.end, Expiry::At { .. }))
            | flag(FLAG_LEASE, matches!(record.end, Expiry::WithLease(_)))
            | flag(FLAG_DELETED, *is_deleted)
            | flag(FLAG_ORDINAL, *ordinal != 0)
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
    let len = MAX_RECORD_HEAD_BYTES - out.len();
    (head, len)
}

/// Appends a stamp to the record head at the start of `head`.
pub fn add_stamp(head: &mut Vec<u8>, stamp: &Stamp) {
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

/// Decodes a record. The value shares the buffers of `stored`.
pub fn decode_record(stored: StoredValue) -> Result<StoredRecord, BadBytes> {
    Ok(decode_stamped(stored)?.0)
}

/// Decodes a record and, in an eventually consistent store, its stamp.
pub fn decode_stamped(stored: StoredValue) -> Result<(StoredRecord, Option<Stamp>), BadBytes> {
    let StoredValue { head: mut bytes, body } = stored;
    let (mut stored, stamp) = decode_stamped_head(&mut bytes)?;
    stored.record.value = remaining_value(bytes, body)?;
    Ok((stored, stamp))
}

/// Returns the value that remains after the head was decoded. It must be entirely in `head` or entirely in `body`.
pub(super) fn remaining_value(head: Bytes, body: Bytes) -> Result<Bytes, BadBytes> {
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
    const RECORD_FLAGS: u8 = FLAG_EXPIRES | FLAG_DELETED | FLAG_ORDINAL | FLAG_LEASE | FLAG_WIDE;
    if flags & !(RECORD_FLAGS | FLAG_STAMP | FLAG_REISSUED) != 0
        || has(FLAG_REISSUED) && !has(FLAG_STAMP)
    {
        return Err(BadBytes("a record has unknown flags"));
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
    let value = Bytes::new();
    let record = Record { create_revision, mod_revision, version, end: expiry, value };
    Ok((StoredRecord { record, ordinal, is_deleted: has(FLAG_DELETED) }, stamp))
}

/// Converts a stored number to a lease id.
pub(super) fn lease_id(number: u64) -> Result<LeaseId, BadBytes> {
    LeaseId::new(number).ok_or(BadBytes("a lease ID is zero"))
}

/// Returns a key of the session age index, which sorts oldest first.
pub fn age_key(used_at: u64, client: &str) -> Vec<u8> {
    [&used_at.to_be_bytes()[..], client.as_bytes()].concat()
}

/// Returns the client name in a key of the session age index.
pub fn age_client(key: &[u8]) -> Result<&[u8], BadBytes> {
    key.get(8..).ok_or(BadBytes("a session age key is too short"))
}

/// The subject of a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due<'a> {
    /// The record of this key.
    Record(&'a [u8]),
    Lease(LeaseId),
}

/// Returns a key of the deadline index, which sorts earliest first.
pub fn deadline_key(deadline_ms: u64, due: Due<'_>) -> Vec<u8> {
    let deadline = deadline_ms.to_be_bytes();
    match due {
        Due::Record(key) => [&deadline[..], &[SUBJECT_RECORD], key].concat(),
        Due::Lease(id) => [&deadline[..], &[SUBJECT_LEASE], &id.number().to_be_bytes()].concat(),
    }
}

/// Splits a key of the deadline index into the deadline and its subject.
pub fn split_deadline(bytes: &[u8]) -> Result<(u64, Due<'_>), BadBytes> {
    let (deadline, due) = bytes.split_first_chunk().ok_or(BadBytes("a deadline is too short"))?;
    let due = match due.split_first() {
        Some((&SUBJECT_RECORD, key)) => Due::Record(key),
        Some((&SUBJECT_LEASE, id)) => Due::Lease(decode_lease_id(id)?),
        _ => return Err(BadBytes("a deadline has an unknown kind")),
    };
    Ok((u64::from_be_bytes(*deadline), due))
}

/// Encodes a lease id as a key of the `LEASES` tree, which is also its key prefix in `LEASE_KEYS`.
pub fn encode_lease_id(id: LeaseId) -> [u8; 8] {
    id.number().to_be_bytes()
}

fn decode_lease_id(bytes: &[u8]) -> Result<LeaseId, BadBytes> {
    let number = bytes.try_into().map_err(|_| BadBytes("a lease ID has an invalid length"))?;
    lease_id(u64::from_be_bytes(number))
}

/// Returns the key in the `LEASE_KEYS` tree that attaches `key` to a lease.
pub fn lease_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    [&encode_lease_id(id)[..], key].concat()
}

/// Returns the client's key in a key of the `LEASE_KEYS` tree.
pub fn key_of_lease(bytes: &[u8]) -> Result<&[u8], BadBytes> {
    bytes.get(8..).ok_or(BadBytes("a lease's key is too short"))
}

/// Encodes a lease without its id.
pub fn encode_lease(lease: &Lease) -> [u8; 24] {
    let mut bytes = [0; 24];
    let mut out = &mut bytes[..];
    out.put_u64_le(lease.ttl_ms);
    out.put_u64_le(lease.expires_at_ms);
    out.put_u64_le(lease.keys);
    bytes
}

/// Decodes a lease.
pub fn decode_lease(id: &[u8], mut bytes: &[u8]) -> Result<Lease, BadBytes> {
    if bytes.len() != 24 {
        return Err(BadBytes("a lease has an invalid length"));
    }
    let id = decode_lease_id(id)?;
    let (ttl_ms, expires_at_ms) = (bytes.get_u64_le(), bytes.get_u64_le());
    Ok(Lease { id, ttl_ms, expires_at_ms, keys: bytes.get_u64_le() })
}

/// Encodes a log id.
pub fn encode_log_id(id: LogId) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&id.term.to_le_bytes());
    bytes[8..].copy_from_slice(&id.index.to_le_bytes());
    bytes
}

/// Decodes a log id, and returns it with the remaining bytes.
pub fn decode_log_id(bytes: &Bytes) -> Result<(LogId, Bytes), BadBytes> {
    let mut bytes = bytes.clone();
    if bytes.len() < 16 {
        return Err(BadBytes("a log id is too short"));
    }
    let id = LogId { term: bytes.get_u64_le(), index: bytes.get_u64_le() };
    Ok((id, bytes))
}

#[cfg(test)]
pub(super) mod tests;
