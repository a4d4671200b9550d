//! The bytes of openraft's types on the wire and on disk.
//!
//! Each type is converted to a record of our own, which [`codec`] encodes field by field. A new release of the library thus
//! changes at most a conversion, never the bytes. `rpc/golden.txt` has an example of each. Decoding also refuses the values that
//! no node writes, because the library assumes that they do not occur.
//!
//! This file has the records that are stored, and `messages` those that are only sent. A field of a message selects its record
//! with `#[serde(with = "format")]`.

mod messages;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use openraft::EntryPayload;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::types::{
    EncodedBatch, Entry, Membership, PeerNode, RaftLogId, Vote, expected_bytes, log_id, raft_log_id,
};
use crate::codec::{self, CodecError};
use crate::storage::log::LogEntry;
use crate::types::{LogId, NodeId};

/// No cluster reaches this term or index, and counting on from it cannot overflow.
const MAX_TERM_OR_INDEX: u64 = 1 << 63;

/// A type of openraft, and the record that defines its bytes.
pub(super) trait Format: Sized {
    type Record: Serialize + DeserializeOwned;

    fn to_record(&self) -> Self::Record;

    fn from_record(record: Self::Record) -> Result<Self, Invalid>;
}

/// A value that no correct node writes.
#[derive(Debug, thiserror::Error)]
#[error("invalid Raft data: {0}")]
pub(super) struct Invalid(pub &'static str);

pub(super) fn require(holds: bool, problem: &'static str) -> Result<(), Invalid> {
    if holds { Ok(()) } else { Err(Invalid(problem)) }
}

pub(super) fn encode(value: &impl Format) -> Result<Bytes, CodecError> {
    codec::encode(&value.to_record()).map(Bytes::from)
}

/// Decodes a value, which shares its large parts with `bytes`.
pub(super) fn decode<T: Format>(bytes: &Bytes) -> io::Result<T> {
    T::from_record(codec::decode_shared(bytes).map_err(io::Error::other)?).map_err(io::Error::other)
}

pub(super) fn encode_entry(entry: &Entry) -> io::Result<LogEntry> {
    let payload = codec::encode_expecting(&entry.to_record(), expected_bytes([entry]));
    Ok(LogEntry { id: log_id(&entry.log_id), payload: payload.map_err(io::Error::other)?.into() })
}

pub(super) fn decode_entry(stored: &LogEntry) -> io::Result<Entry> {
    let entry: Entry = decode(&stored.payload)?;
    require(log_id(&entry.log_id) == stored.id, "an entry is stored under another id")
        .map_err(io::Error::other)?;
    Ok(entry)
}

pub(super) fn serialize<S: Serializer>(
    value: &impl Format,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    value.to_record().serialize(serializer)
}

pub(super) fn deserialize<'de, T: Format, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    T::from_record(T::Record::deserialize(deserializer)?).map_err(D::Error::custom)
}

impl<T: Format> Format for Option<T> {
    type Record = Option<T::Record>;

    fn to_record(&self) -> Self::Record {
        self.as_ref().map(T::to_record)
    }

    fn from_record(record: Self::Record) -> Result<Self, Invalid> {
        record.map(T::from_record).transpose()
    }
}

impl<T: Format> Format for Vec<T> {
    type Record = Vec<T::Record>;

    fn to_record(&self) -> Self::Record {
        self.iter().map(T::to_record).collect()
    }

    fn from_record(record: Self::Record) -> Result<Self, Invalid> {
        record.into_iter().map(T::from_record).collect()
    }
}

impl Format for RaftLogId {
    type Record = LogId;

    fn to_record(&self) -> LogId {
        log_id(self)
    }

    fn from_record(id: LogId) -> Result<Self, Invalid> {
        require(id.term.max(id.index) < MAX_TERM_OR_INDEX, "a log id is out of range")?;
        Ok(raft_log_id(id))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct VoteRecord {
    term: u64,
    /// Always present.
    candidate: Option<NodeId>,
    is_elected: bool,
}

impl Format for Vote {
    type Record = VoteRecord;

    fn to_record(&self) -> VoteRecord {
        let Vote { leader_id, committed } = *self;
        VoteRecord {
            term: leader_id.term,
            candidate: Some(leader_id.voted_for),
            is_elected: committed,
        }
    }

    fn from_record(
        VoteRecord { term, candidate, is_elected }: VoteRecord,
    ) -> Result<Self, Invalid> {
        require(term < MAX_TERM_OR_INDEX, "a term is out of range")?;
        let candidate = candidate.ok_or(Invalid("a vote has no candidate"))?;
        Ok(Vote { committed: is_elected, ..Vote::new(term, candidate) })
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct MembershipRecord {
    /// Two sets during joint consensus, and otherwise one.
    voters: Vec<BTreeSet<NodeId>>,
    nodes: BTreeMap<NodeId, PeerNode>,
}

impl Format for Membership {
    type Record = MembershipRecord;

    fn to_record(&self) -> MembershipRecord {
        let nodes = self.nodes().map(|(id, node)| (*id, node.clone())).collect();
        MembershipRecord { voters: self.get_joint_config().clone(), nodes }
    }

    fn from_record(MembershipRecord { voters, nodes }: MembershipRecord) -> Result<Self, Invalid> {
        let has_voters = !voters.is_empty() && !voters.iter().any(BTreeSet::is_empty);
        require(has_voters, "a membership has no voters")?;
        Membership::new(voters, nodes).map_err(|_| Invalid("a voter is not a member"))
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct EntryRecord {
    id: LogId,
    payload: PayloadRecord,
}

#[derive(Serialize, Deserialize)]
enum PayloadRecord {
    Blank,
    Commands(EncodedBatch),
    Membership(MembershipRecord),
}

impl Format for Entry {
    type Record = EntryRecord;

    fn to_record(&self) -> EntryRecord {
        let payload = match &self.payload {
            EntryPayload::Blank => PayloadRecord::Blank,
            EntryPayload::Normal(batch) => PayloadRecord::Commands(batch.clone()),
            EntryPayload::Membership(membership) => {
                PayloadRecord::Membership(membership.to_record())
            }
        };
        EntryRecord { id: self.log_id.to_record(), payload }
    }

    fn from_record(record: EntryRecord) -> Result<Self, Invalid> {
        let payload = match record.payload {
            PayloadRecord::Blank => EntryPayload::Blank,
            PayloadRecord::Commands(batch) => EntryPayload::Normal(batch),
            PayloadRecord::Membership(record) => {
                EntryPayload::Membership(Format::from_record(record)?)
            }
        };
        Ok(Entry { log_id: Format::from_record(record.id)?, payload })
    }
}
