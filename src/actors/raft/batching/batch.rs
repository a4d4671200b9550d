//! The batch of commands that forms one log entry, and its size limits.

use tokio::sync::oneshot;

use crate::actors::messages::RequestError;
use crate::actors::raft::tracker::ProposalTag;
use crate::actors::raft::types::ENVELOPE_BYTES;
use crate::actors::raft::write::Attempt;
use crate::codec;
use crate::types::Command;

/// The maximum number of commands per entry, so that applying one takes only milliseconds.
const MAX_ENTRY_COMMANDS: usize = 512;

/// The maximum size of an entry with several commands. It bounds how long other writes wait for an entry to be written
/// and sent.
const MAX_ENTRY_BYTES: usize = 256 * 1024;

/// The size at which a batch is proposed even if it holds fewer commands than are uncommitted. Above this size, the
/// cost of an entry is mostly proportional to its bytes.
const LARGE_BATCH_BYTES: usize = 64 * 1024;

/// A batch of several commands uses at most `1 / RECORD_LIMIT_DIVISOR` of the log's record limit, because sizes are
/// only estimated before encoding.
const RECORD_LIMIT_DIVISOR: usize = 2;

/// The maximum overhead of an entry and the request that replicates it.
const REQUEST_OVERHEAD_BYTES: usize = 1024;

/// A command and the channel for its outcome.
pub(crate) struct Proposal {
    pub command: Command,
    pub reply: oneshot::Sender<Attempt>,
}

/// The encoded commands of one entry and their reply channels.
pub(crate) struct Batch {
    payload: Vec<u8>,
    waiting: Vec<oneshot::Sender<Attempt>>,
    /// The size of the largest entry that the log accepts.
    max_record_bytes: usize,
    /// The only term in which the entry may be appended, if it has a tracked command.
    term: Option<u64>,
}

impl Batch {
    pub(crate) fn new(max_record_bytes: usize) -> Batch {
        Batch { payload: Vec::new(), waiting: Vec::new(), max_record_bytes, term: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn has_room_for(&self, command: &Command) -> bool {
        let len_bytes = command.operation.payload_bytes() + ENVELOPE_BYTES;
        let max_bytes = MAX_ENTRY_BYTES.min(self.max_record_bytes / RECORD_LIMIT_DIVISOR);
        self.is_empty()
            || self.len() < MAX_ENTRY_COMMANDS && self.payload.len() + len_bytes <= max_bytes
    }

    /// Returns whether the batch is large enough to propose without waiting, given `uncommitted` commands in flight.
    pub(crate) fn is_large_enough(&self, uncommitted: usize) -> bool {
        self.len() >= uncommitted.min(MAX_ENTRY_COMMANDS) || self.is_large()
    }

    pub(super) fn is_large(&self) -> bool {
        self.payload.len() >= LARGE_BATCH_BYTES
    }

    /// Estimates how many more commands of the current average size would make `is_large_enough` true.
    pub(crate) fn missing_commands(&self, uncommitted: usize) -> usize {
        let by_bytes = (LARGE_BATCH_BYTES * self.len()).div_ceil(self.payload.len().max(1));
        uncommitted.min(MAX_ENTRY_COMMANDS).min(by_bytes).saturating_sub(self.len())
    }

    /// Adds a command, or replies with an error if it cannot be encoded or is too large. `has_room_for` must be true.
    /// The node which forwarded it may be tracking it by `tag`.
    pub(super) fn add(&mut self, proposal: Proposal, tag: Option<ProposalTag>) {
        let Proposal { command, reply } = proposal;
        // The caller has given up and reported an unknown outcome, so the command can be dropped. A renewal
        // still shows that the holder was alive.
        if reply.is_closed() && !command.operation.is_renewal() {
            return;
        }
        let before = self.payload.len();
        self.payload.reserve(command.operation.payload_bytes() + ENVELOPE_BYTES);
        if let Some(tag) = tag {
            if self.term.is_some_and(|term| term != tag.term) {
                let _ = reply.send(Attempt::leadership_changing());
                return;
            }
            tag.id.append_to(&mut self.payload);
        }
        let encoded = codec::encode_append(&command, &mut self.payload);
        match encoded.map_err(|error| error.to_string()).and_then(|()| self.check_len(before)) {
            Ok(()) => {
                self.term = self.term.or(tag.map(|tag| tag.term));
                self.waiting.push(reply);
            }
            Err(detail) => {
                self.payload.truncate(before);
                let _ = reply.send(Attempt::Refused(RequestError::Refused { detail }));
            }
        }
    }

    /// Rejects an oversized entry. A failed append would stop Raft on this node, and an entry larger than a frame
    /// cannot be replicated.
    fn check_len(&self, before: usize) -> Result<(), String> {
        let max_bytes = self.max_record_bytes.saturating_sub(REQUEST_OVERHEAD_BYTES);
        if self.payload.len() <= max_bytes {
            return Ok(());
        }
        Err(format!(
            "the command is too large: it has {} bytes, and a log entry holds at most {max_bytes}",
            self.payload.len() - before
        ))
    }

    /// Takes all commands out. The next batch is likely to be similar, so the same capacity is reserved for it.
    pub(crate) fn take(&mut self) -> Batch {
        let payload = Vec::with_capacity(MAX_ENTRY_BYTES.min(self.payload.len() + ENVELOPE_BYTES));
        let waiting = Vec::with_capacity(self.len());
        std::mem::replace(self, Batch { payload, waiting, ..Batch::new(self.max_record_bytes) })
    }

    /// Returns the only term in which the entry may be appended, if there is one.
    pub(super) fn term(&self) -> Option<u64> {
        self.term
    }

    /// Returns the entry's payload and the reply channels.
    pub(crate) fn into_parts(self) -> (Vec<u8>, Vec<oneshot::Sender<Attempt>>) {
        (self.payload, self.waiting)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use openraft::EntryPayload;
    use openraft::raft::AppendEntriesRequest;

    use super::*;
    use crate::actors::messages::entry::ProposalId;
    use crate::actors::raft::rpc::Request;
    use crate::actors::raft::types::{EncodedBatch, Entry, Vote, raft_log_id};
    use crate::types::{Condition, Key, Lifetime, LogId, Operation};

    fn put(len_bytes: usize) -> (Proposal, oneshot::Receiver<Attempt>) {
        let operation = Operation::Put {
            key: Key::new(Bytes::from_static(b"key")).unwrap(),
            value: Bytes::from(vec![7; len_bytes]),
            condition: Condition::None,
            lifetime: Lifetime::Unbounded,
        };
        let (reply, response) = oneshot::channel();
        (Proposal { command: Command { time_ms: 0, request_id: None, operation }, reply }, response)
    }

    #[test]
    fn refused_command_does_not_bind_the_batch_to_its_term() {
        let tag = |term| Some(ProposalTag { id: ProposalId { origin: 1, sequence: term }, term });
        let mut batch = Batch::new(4 << 10);
        let ((too_long, _refused), (short, _response)) = (put(4 << 10), put(10));
        batch.add(too_long, tag(1));
        batch.add(short, tag(2));
        assert_eq!((batch.len(), batch.term), (1, Some(2)));
    }

    #[test]
    fn oversized_command_is_refused_and_leaves_the_batch_empty() {
        let mut batch = Batch::new(4 << 10);
        let (longest, mut longest_response) =
            put((4 << 10) - REQUEST_OVERHEAD_BYTES - ENVELOPE_BYTES);
        assert!(batch.has_room_for(&longest.command));
        batch.add(longest, None);
        assert!(
            longest_response.try_recv().is_err(),
            "the reply is sent only once the command is applied"
        );
        let payload_bytes = batch.into_parts().0.len();
        assert!(payload_bytes + REQUEST_OVERHEAD_BYTES <= 4 << 10);

        let mut batch = Batch::new(4 << 10);
        let (too_long, mut response) = put(4 << 10);
        batch.add(too_long, None);
        match response.try_recv() {
            Ok(Attempt::Refused(RequestError::Refused { detail })) => {
                assert!(detail.contains("at most 3072"), "{detail}");
            }
            _ => panic!("the command must be refused"),
        }
        assert!(batch.is_empty());
        let (short, _response) = put(10);
        assert!(batch.has_room_for(&short.command));
        batch.add(short, None);
        let (payload, waiting) = batch.into_parts();
        assert_eq!(waiting.len(), 1);
        assert!(payload.len() < 10 + ENVELOPE_BYTES, "{} bytes", payload.len());
    }

    #[test]
    fn the_longest_entry_fits_into_a_request_to_a_peer() {
        // These numbers have the longest encoding.
        let max_id = LogId { term: 1 << 62, index: 1 << 62 };
        let payload = EncodedBatch::new(vec![7; codec::MAX_ENCODED_BYTES - REQUEST_OVERHEAD_BYTES]);
        let request = Request::Append(AppendEntriesRequest {
            vote: Vote::new_committed(max_id.term, u64::MAX),
            prev_log_id: Some(raft_log_id(LogId { index: max_id.index - 1, ..max_id })),
            entries: vec![Entry {
                log_id: raft_log_id(max_id),
                payload: EntryPayload::Normal(payload),
            }],
            leader_commit: Some(raft_log_id(max_id)),
        });
        let encoded = codec::encode(&request).unwrap();
        let decoded: Request =
            codec::decode(&encoded).expect("the request is within the decoder's limit too");
        assert!(matches!(decoded, Request::Append(append) if append.entries.len() == 1));
    }
}
