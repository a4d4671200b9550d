//! The encoding of sessions in the `SESSIONS` tree. A session holds the outcome of a client's last write.
//!
//! ```text
//! session   sequence u64 · used_at u64 (log index) ·
//!           [tag u8, always 12 · CRC-32 of the write u32, unless the rules had none] · outcome
//! outcome   kind u8 · its fields, u64 unless specified:
//!    0 none
//!    1 put: revision, create_revision, version
//!    2 deleted: count, revision
//!    3 condition failed, no such key: revision
//!    4 condition failed: the key's revision, revision
//!    5 superseded: last sequence
//!    6 transaction: succeeded u8, revision, number of results u16, results
//!    7 lease: id, ttl_ms, expires_at_ms, keys
//!    8 no such lease: id
//!    9 too many leases
//!   10 too many keys on a lease: id
//!   11 expired: keys, leases, revision
//!   13 request id reused for a different write
//!   14 stamped: time, base, the dot's origin, revision and ordinal, then another outcome
//!   15 lease of another user: id
//!   16 deleted up to a limit, and keys remain: count, revision
//!   17 modified: time left, whether the value follows, record head, value length u32, value
//!   18 not modified: index, revision, cause, its number or lease, time left
//!   19 quota exceeded: resource (0 bytes, 1 keys), used, limit, growth, prefix length, prefix
//!   20 too many leases of one user
//! result    kind u8 · its fields:
//!    0 put: create_revision u64, version u64
//!    1 deleted: count u64
//!    2 found: has_more u8, items u32, and for each item:
//!      key length u16, key, record head, value length u32, value
//!    3 read result discarded
//!    4 added: value i64, create_revision u64, version u64
//! ```
//!
//! Sessions are numerous, so the reads of a transaction are discarded if they exceed [`MAX_SESSION_READ_BYTES`].

use bytes::{Buf, BufMut, Bytes};

use super::layout::{self, BadBytes, StoredRecord};
use crate::eventual::{Dot, HybridTimestamp, Origin, Stamp};
use crate::types::{
    Key, Lease, LeaseLimit, Modified, ModifyRefusal, NotOwner, Outcome, QuotaExceeded,
    QuotaResource, Record, TxnResult,
};

/// The maximum size of the read results that a session keeps.
pub(crate) const MAX_SESSION_READ_BYTES: usize = 4 * 1024;

/// The stored state of a client's last write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Session {
    pub sequence: u64,
    /// Log index of the write; orders sessions by age.
    pub used_at: u64,
    /// A checksum of the write, or `None` if the rules of its entry had none.
    pub digest: Option<u32>,
    pub outcome: Outcome,
}

/// The tag that precedes a digest, in the position of an outcome's kind.
const DIGEST: u8 = 12;

/// The time left of a key without a TTL.
const NO_TTL: u64 = u64::MAX;

/// Encodes a session.
pub(crate) fn encode_session(session: &Session) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(48);
    bytes.put_u64_le(session.sequence);
    bytes.put_u64_le(session.used_at);
    if let Some(digest) = session.digest {
        bytes.put_u8(DIGEST);
        bytes.put_u32_le(digest);
    }
    put_outcome(&mut bytes, &session.outcome);
    bytes
}

fn put_outcome(bytes: &mut Vec<u8>, outcome: &Outcome) {
    let mut put = |kind, fields: &[u64]| {
        bytes.put_u8(kind);
        fields.iter().for_each(|field| bytes.put_u64_le(*field));
    };
    match outcome {
        // Apart from `None`, these outcomes are never stored in a session.
        Outcome::None
        | Outcome::Stepped(_)
        | Outcome::Outdated
        | Outcome::AccessRefused(_)
        | Outcome::Nested(_)
        | Outcome::PartRefused(_)
        | Outcome::Compacted { .. }
        | Outcome::AlreadyCompacted
        | Outcome::Renewals(_)
        | Outcome::QuotaRefused(_)
        | Outcome::RevisionToCome => put(0, &[]),
        Outcome::Put { revision, create_revision, version } => {
            put(1, &[*revision, *create_revision, *version])
        }
        Outcome::Deleted { count, revision } => put(2, &[*count, *revision]),
        Outcome::PartlyDeleted { count, revision } => put(16, &[*count, *revision]),
        Outcome::ConditionFailed { current: None, revision } => put(3, &[*revision]),
        Outcome::ConditionFailed { current: Some(current), revision } => {
            put(4, &[*current, *revision])
        }
        Outcome::Superseded { last_sequence } => put(5, &[*last_sequence]),
        Outcome::Txn { succeeded, revision, results } => {
            bytes.put_u8(6);
            bytes.put_u8((*succeeded).into());
            bytes.put_u64_le(*revision);
            bytes.put_u16_le(results.len() as u16);
            let keeps_reads =
                results.iter().map(read_result_bytes).sum::<usize>() <= MAX_SESSION_READ_BYTES;
            results.iter().for_each(|result| put_result(bytes, result, keeps_reads));
        }
        Outcome::Lease(Lease { id, ttl_ms, expires_at_ms, keys }) => {
            put(7, &[id.number(), *ttl_ms, *expires_at_ms, *keys])
        }
        Outcome::NoLease(id) => put(8, &[id.number()]),
        Outcome::LeaseLimit(LeaseLimit::Leases) => put(9, &[]),
        Outcome::LeaseLimit(LeaseLimit::Keys(id)) => put(10, &[id.number()]),
        Outcome::Expired { keys, leases, revision } => put(11, &[*keys, *leases, *revision]),
        Outcome::Modified(modified) => {
            put(17, &[modified.ttl_ms.unwrap_or(NO_TTL), modified.has_value.into()]);
            put_record(bytes, &modified.record);
        }
        Outcome::NotModified { cause, index, revision } => {
            let (kind, number, ttl_ms) = match *cause {
                ModifyRefusal::NoKey => (0, 0, None),
                ModifyRefusal::Leased(id) => (1, id.number(), None),
                ModifyRefusal::TargetExists => (2, 0, None),
                ModifyRefusal::NotAnInteger => (3, 0, None),
                ModifyRefusal::Overflow { current } => (4, current as u64, None),
                ModifyRefusal::OutOfBounds { current, ttl_ms } => (5, current as u64, ttl_ms),
            };
            put(18, &[*index as u64, *revision, kind, number, ttl_ms.unwrap_or(NO_TTL)]);
        }
        Outcome::QuotaExceeded(exceeded) => {
            let QuotaExceeded { ref prefix, resource, used, limit, growth } = **exceeded;
            let is_keys = resource == QuotaResource::Keys;
            put(19, &[is_keys.into(), used, limit, growth, prefix.len() as u64]);
            bytes.put_slice(prefix);
        }
        Outcome::LeaseLimit(LeaseLimit::Share) => put(20, &[]),
        Outcome::KeyReused => put(13, &[]),
        Outcome::NotOwner(NotOwner(id)) => put(15, &[id.number()]),
        Outcome::Stamped { stamp, outcome } => {
            let Stamp { time, base, name, .. } = stamp;
            let (time, base, origin) = (time.number(), base.number(), name.origin.number());
            put(14, &[time, base, origin, name.revision, name.ordinal.into()]);
            put_outcome(bytes, outcome);
        }
    }
}

/// Estimates the encoded size of the reads in a result.
fn read_result_bytes(result: &TxnResult) -> usize {
    let TxnResult::Found { items, .. } = result else { return 0 };
    items.iter().map(|(key, record)| 50 + key.as_bytes().len() + record.value.len()).sum()
}

fn put_result(bytes: &mut Vec<u8>, result: &TxnResult, with_reads: bool) {
    match result {
        TxnResult::Put { create_revision, version } => {
            bytes.put_u8(0);
            bytes.put_u64_le(*create_revision);
            bytes.put_u64_le(*version);
        }
        TxnResult::Deleted { count } => {
            bytes.put_u8(1);
            bytes.put_u64_le(*count);
        }
        TxnResult::Found { items, has_more } if with_reads => {
            bytes.put_u8(2);
            bytes.put_u8((*has_more).into());
            bytes.put_u32_le(items.len() as u32);
            for (key, record) in items {
                bytes.put_u16_le(key.as_bytes().len() as u16);
                bytes.put_slice(key.as_bytes());
                put_record(bytes, record);
            }
        }
        TxnResult::Found { .. } | TxnResult::Forgotten => bytes.put_u8(3),
        TxnResult::Added { value, create_revision, version } => {
            bytes.put_u8(4);
            bytes.put_i64_le(*value);
            bytes.put_u64_le(*create_revision);
            bytes.put_u64_le(*version);
        }
    }
}

fn put_record(bytes: &mut Vec<u8>, record: &Record) {
    let (head, len) = layout::encode_record_head(&record.clone().into());
    bytes.put_slice(&head[..len]);
    bytes.put_u32_le(record.value.len() as u32);
    bytes.put_slice(&record.value);
}

const TRUNCATED: BadBytes = BadBytes("a session is too short");

/// Decodes a session.
pub(crate) fn decode_session(bytes: &Bytes) -> Result<Session, BadBytes> {
    let mut reader = Reader(bytes.clone());
    let (sequence, used_at) = (reader.read_u64()?, reader.read_u64()?);
    let digest = match reader.0.first() {
        Some(&DIGEST) => Some(reader.take(5)?.slice(1..).get_u32_le()),
        _ => None,
    };
    let outcome = read_outcome(&mut reader)?;
    match reader.0.is_empty() {
        true => Ok(Session { sequence, used_at, digest, outcome }),
        false => Err(BadBytes("a session has trailing bytes")),
    }
}

fn read_outcome(reader: &mut Reader) -> Result<Outcome, BadBytes> {
    Ok(match reader.read_u8()? {
        0 => Outcome::None,
        1 => Outcome::Put {
            revision: reader.read_u64()?,
            create_revision: reader.read_u64()?,
            version: reader.read_u64()?,
        },
        2 => Outcome::Deleted { count: reader.read_u64()?, revision: reader.read_u64()? },
        3 => Outcome::ConditionFailed { current: None, revision: reader.read_u64()? },
        4 => Outcome::ConditionFailed {
            current: Some(reader.read_u64()?),
            revision: reader.read_u64()?,
        },
        5 => Outcome::Superseded { last_sequence: reader.read_u64()? },
        6 => Outcome::Txn {
            succeeded: reader.read_u8()? != 0,
            revision: reader.read_u64()?,
            results: read_results(reader)?,
        },
        7 => Outcome::Lease(Lease {
            id: layout::lease_id(reader.read_u64()?)?,
            ttl_ms: reader.read_u64()?,
            expires_at_ms: reader.read_u64()?,
            keys: reader.read_u64()?,
        }),
        8 => Outcome::NoLease(layout::lease_id(reader.read_u64()?)?),
        9 => Outcome::LeaseLimit(LeaseLimit::Leases),
        10 => Outcome::LeaseLimit(LeaseLimit::Keys(layout::lease_id(reader.read_u64()?)?)),
        11 => Outcome::Expired {
            keys: reader.read_u64()?,
            leases: reader.read_u64()?,
            revision: reader.read_u64()?,
        },
        13 => Outcome::KeyReused,
        15 => Outcome::NotOwner(NotOwner(layout::lease_id(reader.read_u64()?)?)),
        16 => Outcome::PartlyDeleted { count: reader.read_u64()?, revision: reader.read_u64()? },
        17 => Outcome::Modified(Box::new(Modified {
            ttl_ms: reader.read_ttl()?,
            has_value: reader.read_u64()? != 0,
            record: read_record(reader)?,
        })),
        18 => Outcome::NotModified {
            index: reader.read_u64()? as usize,
            revision: reader.read_u64()?,
            cause: read_refusal(reader)?,
        },
        19 => Outcome::QuotaExceeded(Box::new(QuotaExceeded {
            resource: if reader.read_u64()? == 0 {
                QuotaResource::Bytes
            } else {
                QuotaResource::Keys
            },
            used: reader.read_u64()?,
            limit: reader.read_u64()?,
            growth: reader.read_u64()?,
            prefix: reader.read_u64().and_then(|len| reader.take(len as usize))?,
        })),
        20 => Outcome::LeaseLimit(LeaseLimit::Share),
        14 => Outcome::Stamped {
            stamp: Stamp {
                time: HybridTimestamp::from_number(reader.read_u64()?),
                base: HybridTimestamp::from_number(reader.read_u64()?),
                name: Dot {
                    origin: Origin::from_number(reader.read_u64()?),
                    revision: reader.read_u64()?,
                    ordinal: reader.read_u64()? as u16,
                },
                told: None,
            },
            outcome: match read_outcome(reader)? {
                Outcome::Stamped { .. } => return Err(BadBytes("an outcome is stamped twice")),
                outcome => Box::new(outcome),
            },
        },
        _ => return Err(BadBytes("a session has an unknown outcome")),
    })
}

fn read_refusal(reader: &mut Reader) -> Result<ModifyRefusal, BadBytes> {
    let (kind, number, ttl_ms) = (reader.read_u64()?, reader.read_u64()?, reader.read_ttl()?);
    Ok(match kind {
        0 => ModifyRefusal::NoKey,
        1 => ModifyRefusal::Leased(layout::lease_id(number)?),
        2 => ModifyRefusal::TargetExists,
        3 => ModifyRefusal::NotAnInteger,
        4 => ModifyRefusal::Overflow { current: number as i64 },
        5 => ModifyRefusal::OutOfBounds { current: number as i64, ttl_ms },
        _ => return Err(BadBytes("a session has an unknown refusal")),
    })
}

fn read_results(reader: &mut Reader) -> Result<Vec<TxnResult>, BadBytes> {
    let count = reader.take(2)?.get_u16_le();
    (0..count)
        .map(|_| {
            Ok(match reader.read_u8()? {
                0 => TxnResult::Put {
                    create_revision: reader.read_u64()?,
                    version: reader.read_u64()?,
                },
                1 => TxnResult::Deleted { count: reader.read_u64()? },
                2 => {
                    let has_more = reader.read_u8()? != 0;
                    let count = reader.take(4)?.get_u32_le();
                    let items = (0..count).map(|_| read_item(reader)).collect::<Result<_, _>>()?;
                    TxnResult::Found { items, has_more }
                }
                3 => TxnResult::Forgotten,
                4 => TxnResult::Added {
                    value: reader.read_u64()? as i64,
                    create_revision: reader.read_u64()?,
                    version: reader.read_u64()?,
                },
                _ => return Err(BadBytes("a session has an unknown result")),
            })
        })
        .collect()
}

fn read_item(reader: &mut Reader) -> Result<(Key, Record), BadBytes> {
    let key_len = reader.take(2)?.get_u16_le();
    let key = Key::new(reader.take(key_len.into())?);
    let key = key.map_err(|_| BadBytes("a key in a session has an invalid length"))?;
    Ok((key, read_record(reader)?))
}

fn read_record(reader: &mut Reader) -> Result<Record, BadBytes> {
    let StoredRecord { mut record, .. } = layout::decode_record_head(&mut reader.0)?;
    let value_len = reader.take(4)?.get_u32_le();
    record.value = reader.take(value_len as usize)?;
    Ok(record)
}

/// A bounds-checked cursor over encoded bytes.
struct Reader(Bytes);

impl Reader {
    fn take(&mut self, len: usize) -> Result<Bytes, BadBytes> {
        if len > self.0.len() {
            return Err(TRUNCATED);
        }
        Ok(self.0.split_to(len))
    }

    fn read_u8(&mut self) -> Result<u8, BadBytes> {
        Ok(self.take(1)?[0])
    }

    fn read_ttl(&mut self) -> Result<Option<u64>, BadBytes> {
        Ok(Some(self.read_u64()?).filter(|ms| *ms != NO_TTL))
    }

    fn read_u64(&mut self) -> Result<u64, BadBytes> {
        Ok(self.take(8)?.get_u64_le())
    }
}

#[cfg(test)]
mod tests;
