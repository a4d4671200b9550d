//! Entries of the log on their way to the state machine.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError, decode_next};
use crate::storage::kv::{Entry, Payload};
use crate::types::{Command, LogId, shared};

/// The commands of an entry, one behind the other, encoded once, where they are proposed: the log, the peers and the
/// state machine get these bytes. openraft never looks inside; whoever applies them opens them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EncodedBatch(#[serde(deserialize_with = "shared::deserialize")] Bytes);

impl EncodedBatch {
    /// Takes commands that [`codec::encode_behind`] put one behind the other.
    pub fn new(commands: Vec<u8>) -> EncodedBatch {
        EncodedBatch(commands.into())
    }

    pub fn open(&self) -> Result<Vec<Command>, CodecError> {
        shared::within(&self.0, codec::decode_all)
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

impl fmt::Display for EncodedBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "commands of {} bytes", self.0.len())
    }
}

/// A committed entry. Its commands are decoded by the thread that applies and drops them: memory that another thread frees
/// costs several times as much.
pub enum Committed {
    Commands { id: LogId, batch: EncodedBatch },
    Decoded(Entry),
}

impl Committed {
    /// Puts it behind `steps` as the state machine takes it, a step for each command, and says how many these are.
    pub fn open_into(self, steps: &mut Vec<Entry>) -> Result<usize, CodecError> {
        let before = steps.len();
        match self {
            Committed::Commands { id, batch } => shared::within(&batch.0, |mut bytes| {
                while !bytes.is_empty() {
                    steps.push(Entry { id, payload: next_payload(&mut bytes)? });
                }
                Ok::<(), CodecError>(())
            })?,
            Committed::Decoded(step) => steps.push(step),
        }
        Ok(steps.len() - before)
    }
}

/// The byte that an encoded [`crate::types::Operation::Judged`] begins with: its place among the variants.
const JUDGED: u8 = 13;

/// Decodes the next command as [`Payload::from`] takes it apart. Decoded whole, each write of a user would be allocated on each node.
fn next_payload(bytes: &mut &[u8]) -> Result<Payload, CodecError> {
    let (time_ms, request_id) = decode_next(bytes)?;
    let command = |operation| Command { time_ms, request_id, operation };
    let [JUDGED, rest @ ..] = *bytes else {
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
    use crate::types::{Caller, Condition, Judged, Key, Operation, RequestId};

    #[test]
    fn commands_are_taken_apart_as_if_they_were_decoded_whole_wherever_the_bytes_end() {
        let delete =
            Operation::Delete { key: Key::new("k").expect("a key"), condition: Condition::Present };
        let by = |user: &str, operation| {
            let caller = Caller { user: user.into(), is_admin: true };
            Operation::Judged(Arc::new(Judged { epoch: 300, caller, operation }))
        };
        let twice = by("ada", by("bob", Operation::Expire));
        let mut bytes = Vec::new();
        for operation in [delete.clone(), by(&"long".repeat(16), delete), twice, Operation::Expire]
        {
            let request_id = Some(RequestId { client: "c".into(), sequence: JUDGED.into() });
            let command = Command { time_ms: JUDGED.into(), request_id, operation };
            codec::encode_behind(&command, &mut bytes).expect("it is short");
        }
        let id = LogId { term: 1, index: 2 };
        for end in 0..=bytes.len() {
            let (batch, mut steps) = (EncodedBatch::new(bytes[..end].to_vec()), Vec::new());
            let step = |command: Command| Entry { id, payload: command.into() };
            let whole = batch.open().map(|commands| commands.into_iter().map(step).collect());
            let opened = Committed::Commands { id, batch }.open_into(&mut steps);
            assert_eq!(opened.ok().map(|_| steps), whole.ok(), "cut at {end}");
        }
    }
}
