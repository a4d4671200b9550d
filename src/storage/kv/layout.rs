//! The on-disk encoding of the state machine's metadata, records and index keys.
//!
//! Integers are little-endian, except in keys, where big-endian makes byte order match numeric order. See also
//! docs/FORMAT.md, "state machine".
//!
//! ```text
//! metadata (64 bytes in the root)
//!   flags u64 (bit 0: an entry was applied; bit 1: a client compacted to `trimmed` + 1;
//!   bit 2: changes up to `trimmed` remain; bits 16 to 31: the encoded protocol level) ·
//!   applied term u64 · applied index u64 · revision u64 · sessions u64 (count) ·
//!   trimmed u64 (last revision whose changes are gone) ·
//!   change bytes u64 (values of tree 4 as if uncompressed; the tree counts its own entries) · clock_ms u64
//! tree 0, records: key → record
//!   flags u8 · create_revision u48 · mod_revision minus create_revision u32 · version u16 ·
//!   [expires_at_ms u64, or lease u64] · [ordinal u32] · [stamp, see `stamp`] ·
//!   [time_ms u48 · user ID u24, see `authorship`] · [plain length u32] · value
//!   If the value is too large for a leaf, the fields before it stay in the leaf. If one of the
//!   three numbers does not fit, all are u64 ("wide"), with mod_revision in full. Widths are
//!   fixed so that an overwrite does not split a full leaf for one more byte.
//!   flags: bit 0 expires · bit 1 tombstone (create_revision and version are 0) ·
//!   bit 2 nonzero ordinal · bit 3 attached to a lease (excludes bit 0) ·
//!   bit 4 stamped, like every record of an eventually consistent store ·
//!   bit 5 with bit 4: the stamp is that of a reissued version; without: has a time and a user ·
//!   bit 6 the value is a zstd frame · bit 7 wide
//! tree 1, system: "membership" → term u64 · index u64 · the membership entry, opaque
//!   "incarnations" → current and former members, see `incarnations` ·
//!   "terms" → the first entry of each recent term, see `terms` ·
//!   "retention" → history limits · "mark/" revision u64 big-endian → time, see `retention` ·
//!   "compression/"… → dictionaries and savings of this node, see `values` ·
//!   "user-id/", "user-name/" → see `authorship` · "quota/" → see `quotas` · "member-quotas" ·
//!   "held/" → see `holdings` · "token/" → see `token_details`
//! tree 2, sessions: client name → session
//!   sequence u64 · used_at u64 (log index, plus 2^63 for an opaque key; see `sessions`) · outcome, see `outcome`
//! tree 3, session ages: used_at u64 big-endian · client name → nothing
//! tree 4, changes: revision u64 big-endian · ordinal u32 big-endian → change, see `change`
//!   kind u8 (0 put of a new record, 1 put over a record, 2 delete, 3 expiry) · key length u16 ·
//!   [head of the replaced record, unless kind is 0] · key · [value of the replaced record]
//!   If the value is too large for a leaf, the fields before it stay in the leaf, except for a
//!   key that could make them longer than 255 bytes.
//! tree 5, deadlines: expires_at_ms u64 big-endian · kind u8 · subject → nothing
//!   subject: kind 0, a record's key; kind 1, a lease id u64 big-endian
//!   Leases on the lease clock follow in a section of their own, see `deadlines`.
//! tree 6, leases: id u64 big-endian → ttl_ms u64 · expires_at_ms u64 · keys u64
//! tree 7, lease-keys: id u64 big-endian · key → nothing
//! trees 8 and 9, stamps and replica: only in an eventually consistent store, see `replica`
//! ```

mod record;
mod stamp;

use bytes::{Buf, BufMut, Bytes};

pub(crate) use self::record::{EncodedRecord, append_head, remaining_value};
pub use self::record::{
    MAX_RECORD_HEAD_BYTES, RECORD_HEAD_BYTES, StoredAuthorship, StoredRecord, add_stamp,
    decode_record, decode_record_head, decode_stamped, decode_stamped_head, encode_record_head,
};
pub use self::stamp::{put_stamp, take_stamp};
use crate::storage::error::UNSUPPORTED_LEVEL;
use crate::storage::migrate::decode_level;
use crate::storage::pages::page::MAX_TXN;
pub use crate::storage::record_head::stamp_len;
use crate::storage::{METADATA_BYTES, Metadata};
use crate::types::{Lease, LeaseId, Level, LogId, NEWEST_LEVEL, Revision};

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
        decode_level(self.raised)
    }

    /// Returns the oldest readable revision.
    pub fn oldest(&self) -> Revision {
        self.trimmed + u64::from(self.is_compacted)
    }

    /// Records that a change of `revision`, and all changes before it, have been removed.
    pub(crate) fn trim_to(&mut self, revision: Revision) {
        if revision > self.trimmed {
            self.trimmed = revision;
            (self.is_compacted, self.has_leftover) = (false, false);
        }
    }

    /// Asserts that a commit which began with the metadata `before` takes nothing back.
    pub fn assert_follows(&self, before: &KvMetadata) {
        let index = |metadata: &KvMetadata| metadata.applied.map(|id| id.index);
        assert!(index(self) >= index(before), "the applied index has decreased");
        assert!(self.revision >= before.revision, "the revision has decreased");
        assert!(self.raised >= before.raised, "the protocol level has decreased");
        assert!(self.trimmed >= before.trimmed, "trimmed history has returned");
        assert!(self.oldest() <= self.revision, "the current revision is not readable");
    }

    /// Checks that the metadata describes a reachable state, so that arithmetic on it cannot overflow.
    pub fn check(&self) -> Result<(), BadBytes> {
        let applied_index = self.applied.map_or(0, |applied| applied.index);
        let is_valid = self.trimmed.max(self.revision).max(applied_index) < MAX_TXN
            && self.oldest() <= self.revision;
        if self.level() > NEWEST_LEVEL {
            return Err(BadBytes(UNSUPPORTED_LEVEL));
        }
        is_valid.ok_or(BadBytes("the root has an invalid revision or log index"))
    }
}

/// Converts a stored number to a lease id.
pub(super) fn lease_id(number: u64) -> Result<LeaseId, BadBytes> {
    LeaseId::new(number).ok_or(BadBytes("a lease ID is zero"))
}

/// Returns a key of the session age index, which sorts oldest first.
pub(crate) fn age_key(used_at: u64, client: &str) -> Vec<u8> {
    [&used_at.to_be_bytes()[..], client.as_bytes()].concat()
}

/// Splits a key of the session age index into the age and the client name.
pub(crate) fn split_age_key(key: &[u8]) -> Result<(u64, String), BadBytes> {
    let parts = key.split_first_chunk().and_then(|(used_at, client)| {
        Some((u64::from_be_bytes(*used_at), String::from_utf8(client.to_vec()).ok()?))
    });
    parts.ok_or(BadBytes("a session age key is invalid"))
}

/// The subject of a deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due<'a> {
    /// The record of this key.
    Record(&'a [u8]),
    Lease(LeaseId),
}

/// Returns a key of the deadline index, which sorts earliest first.
pub(crate) fn deadline_key(deadline_ms: u64, due: Due<'_>) -> Vec<u8> {
    let deadline = deadline_ms.to_be_bytes();
    match due {
        Due::Record(key) => [&deadline[..], &[SUBJECT_RECORD], key].concat(),
        Due::Lease(id) => [&deadline[..], &[SUBJECT_LEASE], &id.number().to_be_bytes()].concat(),
    }
}

/// Splits a key of the deadline index into the deadline and its subject.
pub(crate) fn split_deadline(bytes: &[u8]) -> Result<(u64, Due<'_>), BadBytes> {
    let (deadline, due) = bytes.split_first_chunk().ok_or(BadBytes("a deadline is too short"))?;
    let due = match due.split_first() {
        Some((&SUBJECT_RECORD, key)) => Due::Record(key),
        Some((&SUBJECT_LEASE, id)) => Due::Lease(decode_lease_id(id)?),
        _ => return Err(BadBytes("a deadline has an unknown kind")),
    };
    Ok((u64::from_be_bytes(*deadline), due))
}

/// Encodes a lease id as a key of the `LEASES` tree, which is also its key prefix in `LEASE_KEYS`.
pub(crate) fn encode_lease_id(id: LeaseId) -> [u8; 8] {
    id.number().to_be_bytes()
}

fn decode_lease_id(bytes: &[u8]) -> Result<LeaseId, BadBytes> {
    let number = bytes.try_into().map_err(|_| BadBytes("a lease ID has an invalid length"))?;
    lease_id(u64::from_be_bytes(number))
}

/// Returns the key in the `LEASE_KEYS` tree that attaches `key` to a lease.
pub(crate) fn lease_key(id: LeaseId, key: &[u8]) -> Vec<u8> {
    [&encode_lease_id(id)[..], key].concat()
}

/// Returns the client's key in a key of the `LEASE_KEYS` tree.
pub(crate) fn key_of_lease(bytes: &[u8]) -> Result<&[u8], BadBytes> {
    bytes.get(8..).ok_or(BadBytes("a lease's key is too short"))
}

/// Encodes a lease without its id.
pub(crate) fn encode_lease(lease: &Lease) -> [u8; 24] {
    let mut bytes = [0; 24];
    let mut out = &mut bytes[..];
    out.put_u64_le(lease.ttl_ms);
    out.put_u64_le(lease.expires_at_ms);
    out.put_u64_le(lease.keys);
    bytes
}

/// Decodes a lease.
pub(crate) fn decode_lease(id: &[u8], mut bytes: &[u8]) -> Result<Lease, BadBytes> {
    if bytes.len() != 24 {
        return Err(BadBytes("a lease has an invalid length"));
    }
    let id = decode_lease_id(id)?;
    let (ttl_ms, expires_at_ms) = (bytes.get_u64_le(), bytes.get_u64_le());
    Ok(Lease { id, ttl_ms, expires_at_ms, keys: bytes.get_u64_le() })
}

/// Encodes a log id.
pub(crate) fn encode_log_id(id: LogId) -> [u8; 16] {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&id.term.to_le_bytes());
    bytes[8..].copy_from_slice(&id.index.to_le_bytes());
    bytes
}

/// Decodes a log id, and returns it with the remaining bytes.
pub(crate) fn decode_log_id(bytes: &Bytes) -> Result<(LogId, Bytes), BadBytes> {
    let mut bytes = bytes.clone();
    if bytes.len() < 16 {
        return Err(BadBytes("a log id is too short"));
    }
    let id = LogId { term: bytes.get_u64_le(), index: bytes.get_u64_le() };
    Ok((id, bytes))
}

#[cfg(test)]
pub(super) mod tests;
