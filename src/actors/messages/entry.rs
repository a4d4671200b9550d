//! Log entries in the form in which they are passed to the state machine.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError, decode_next};
use crate::storage::kv::{Entry, Payload};
use crate::types::{AccessChange, Command, LeadershipId, LogId, Operation, Outcome, shared};

/// The concatenated commands of one log entry. They are encoded once, when proposed, and the log, the peers and the
/// state machine all receive these bytes. openraft treats them as opaque; they are decoded when applied.
///
/// An entry may also contain proposal ids. An id before a command identifies that command.
/// An id at the end identifies the whole entry. A leader's first entry has only its leadership ID.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[display("commands of {} bytes", _0.len())]
pub struct EncodedBatch(#[serde(deserialize_with = "shared::deserialize")] Bytes);

impl EncodedBatch {
    /// Wraps commands that were concatenated by [`codec::encode_append`].
    pub fn new(commands: Vec<u8>) -> EncodedBatch {
        EncodedBatch(commands.into())
    }

    /// Creates the first entry of a leadership.
    pub fn opening(LeadershipId(id): LeadershipId) -> EncodedBatch {
        EncodedBatch::new([&[OPENING_TAG][..], &id.to_le_bytes()].concat())
    }

    /// Returns the leadership that this entry opens, if it is such an entry.
    pub fn leadership(&self) -> Option<LeadershipId> {
        let [OPENING_TAG, id @ ..] = &*self.0 else { return None };
        Some(LeadershipId(u64::from_le_bytes(id.try_into().ok()?)))
    }

    /// Decodes the commands.
    pub fn open(&self) -> Result<Vec<Command>, CodecError> {
        let mut commands = Vec::new();
        if self.leadership().is_some() {
            return Ok(commands);
        }
        shared::within(&self.0, |mut bytes| {
            while !bytes.is_empty() {
                if next_proposal_id(&mut bytes)?.is_none() {
                    commands.push(decode_next(&mut bytes)?);
                }
            }
            Ok(commands)
        })
    }

    pub fn len_bytes(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Debug for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The id by which a node recognizes its own proposal in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProposalId {
    pub origin: u64,
    pub sequence: u64,
}

impl ProposalId {
    /// Appends this id to the payload of an entry.
    pub(crate) fn append_to(self, payload: &mut Vec<u8>) {
        codec::encode_append(&(PROPOSAL_ID_TAG, self), payload)
            .expect("three integers are within the encoder's limit");
    }
}

/// The result of applying one log entry.
pub struct AppliedEntry {
    pub outcomes: Vec<Outcome>,
    /// The proposal ids in the entry, each with the number of commands that precede it.
    pub proposals: Vec<(ProposalId, usize)>,
}

/// A committed entry. Its commands are decoded on the thread that applies and drops them, because freeing memory on
/// another thread costs several times as much.
pub enum Committed {
    Commands { id: LogId, batch: EncodedBatch },
    Decoded(Entry),
}

impl Committed {
    /// Decodes this entry: appends one state machine entry per command to `entries`, and returns their number.
    pub fn open_into(self, entries: &mut Vec<Entry>) -> Result<usize, CodecError> {
        self.open_with_proposals(entries, &mut Vec::new())
    }

    /// Like `open_into`, and also collects [`AppliedEntry::proposals`].
    pub(crate) fn open_with_proposals(
        self,
        entries: &mut Vec<Entry>,
        proposals: &mut Vec<(ProposalId, usize)>,
    ) -> Result<usize, CodecError> {
        let before = entries.len();
        match self {
            Committed::Commands { id, batch } => shared::within(&batch.0, |mut bytes| {
                while !bytes.is_empty() {
                    match next_proposal_id(&mut bytes)? {
                        Some(proposal) => proposals.push((proposal, entries.len() - before)),
                        None => entries.push(Entry { id, payload: next_payload(&mut bytes)? }),
                    }
                }
                Ok::<(), CodecError>(())
            })?,
            Committed::Decoded(entry) => entries.push(entry),
        }
        Ok(entries.len() - before)
    }
}

/// Returns whether `entry` may change users, roles or tokens.
pub(crate) fn changes_access(entry: &Entry) -> bool {
    match &entry.payload {
        Payload::Command(command) | Payload::Judged { command, .. } => {
            // An extension takes nothing away, so a node that lacks it admits nobody wrongly.
            matches!(&command.operation, Operation::Access(change) if !matches!(**change, AccessChange::ExtendTokens(_)))
        }
        Payload::Blank | Payload::Opening(_) | Payload::Membership { .. } => false,
    }
}

/// The byte that precedes a proposal id. A command begins with a bincode varint, whose first byte is never 0xff.
const PROPOSAL_ID_TAG: u8 = 0xff;

/// The first byte of a leader's first entry. The time with which a command begins is too small a varint to have it.
const OPENING_TAG: u8 = 0xfe;

/// Decodes the next item of an entry if it is a proposal id.
fn next_proposal_id(bytes: &mut &[u8]) -> Result<Option<ProposalId>, CodecError> {
    let [PROPOSAL_ID_TAG, rest @ ..] = *bytes else { return Ok(None) };
    *bytes = rest;
    decode_next(bytes).map(Some)
}

/// The first byte of an encoded [`crate::types::Operation::Judged`]: its variant index.
const AUTHORIZED_TAG: u8 = 13;

/// Decodes the next command directly into the form that [`Payload::from`] produces. Decoding it whole would cost an
/// allocation per authenticated write on every node.
fn next_payload(bytes: &mut &[u8]) -> Result<Payload, CodecError> {
    let (time_ms, request_id) = decode_next(bytes)?;
    let command = |operation| Command { time_ms, request_id, operation };
    let [AUTHORIZED_TAG, rest @ ..] = *bytes else {
        return Ok(Payload::Command(command(decode_next(bytes)?)));
    };
    *bytes = rest;
    let (epoch, caller) = decode_next(bytes)?;
    Ok(Payload::Judged { epoch, caller, command: command(decode_next(bytes)?) })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::types::{AuthorizedOperation, Caller, Condition, Key, Operation, RequestId};

    #[test]
    fn incremental_decoding_matches_full_decoding_at_every_length() {
        let delete =
            Operation::Delete { key: Key::new("k").unwrap(), condition: Condition::Present };
        let as_user = |user: &str, operation| {
            let caller = Caller { user: user.into(), is_admin: true };
            Operation::Judged(Arc::new(AuthorizedOperation { epoch: 300, caller, operation }))
        };
        let nested = as_user("ada", as_user("bob", Operation::Expire));
        let mut bytes = Vec::new();
        for operation in
            [delete.clone(), as_user(&"long".repeat(16), delete), nested, Operation::Expire]
        {
            let request_id =
                Some(RequestId { client: "c".into(), sequence: AUTHORIZED_TAG.into() });
            let command = Command { time_ms: AUTHORIZED_TAG.into(), request_id, operation };
            codec::encode_append(&command, &mut bytes).expect("the command is small");
            ProposalId { origin: u64::MAX, sequence: 255 }.append_to(&mut bytes);
        }
        let id = LogId { term: 1, index: 2 };
        for end in 0..=bytes.len() {
            let (batch, mut entries) = (EncodedBatch::new(bytes[..end].to_vec()), Vec::new());
            let entry = |command: Command| Entry { id, payload: command.into() };
            let whole = batch.open().map(|commands| commands.into_iter().map(entry).collect());
            let opened = Committed::Commands { id, batch }.open_into(&mut entries);
            assert_eq!(opened.ok().map(|_| entries), whole.ok(), "truncated at {end}");
        }
    }
}
