//! A shortcut for a new leader's search for the end of each follower's log.
//!
//! openraft finds that position by a binary search over the whole log, with one round trip per step, and commits
//! nothing until it has. But a voter has already reported its last log id with its vote. If that id has the term of the
//! candidate's last entry, the voter's log is a prefix of the candidate's (Raft's log matching property). It is durable,
//! because the vote is flushed after it, and only this or a later leader can change it.
//!
//! The steps of the search that lie within that prefix are therefore answered locally. The answer acknowledges only the
//! request's previous log id, none of its entries: openraft counts an acknowledged entry as proof that the peer still
//! follows this leader, and reads rely on that proof. Nothing is committed by such an answer, since the prefix has no
//! entry of the leader's term.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use openraft::raft::{AppendEntriesRequest, VoteResponse};

use crate::actors::raft::types::{RaftLogId, TypeConfig};
use crate::types::NodeId;

/// The last log index of each peer that voted for this node, kept until entries are first sent to that peer. Cheap to
/// clone.
#[derive(Clone, Default)]
pub(super) struct VoterLogs(Arc<Mutex<BTreeMap<NodeId, VoterLog>>>);

struct VoterLog {
    /// The term in which the peer voted for this node.
    term: u64,
    last_index: u64,
    /// The previous log index of the last request that was answered locally.
    answered: Option<u64>,
}

/// The decision for one append request to a peer whose log is known to match the leader's up to `last_index`.
pub(super) struct Shortcut {
    pub(super) last_index: u64,
    /// Whether to answer the request locally instead of sending it.
    pub(super) is_answered_locally: bool,
}

impl VoterLogs {
    /// Records the response of `peer` to a vote request for `term`, whose last log id was `own_last`.
    pub(super) fn note_vote(
        &self,
        peer: NodeId,
        term: u64,
        own_last: Option<RaftLogId>,
        response: &VoteResponse<TypeConfig>,
    ) {
        let mut logs = self.logs();
        logs.retain(|_, log| log.term >= term);
        if let Some((own, last)) = own_last.zip(response.last_log_id)
            && response.vote_granted
            && last.leader_id == own.leader_id
            && last.index <= own.index
        {
            logs.insert(peer, VoterLog { term, last_index: last.index, answered: None });
        }
    }

    /// Decides whether `request` can be answered locally. If not, removes from it the entries that `peer` already has.
    /// Returns `None` if the peer's log is not known.
    pub(super) fn shorten(
        &self,
        peer: NodeId,
        request: &mut AppendEntriesRequest<TypeConfig>,
    ) -> Option<Shortcut> {
        let last_sent = request.entries.last()?.log_id.index;
        let mut logs = self.logs();
        let log = logs.get_mut(&peer).filter(|log| log.term == request.vote.leader_id.term)?;
        let (last_index, prev_index) = (log.last_index, request.prev_log_id.map(|id| id.index));
        // If the previous log index has not advanced since the last local answer, send the request: another local
        // answer would make openraft repeat it forever.
        let is_answered_locally = last_sent <= last_index && prev_index > log.answered;
        if is_answered_locally {
            log.answered = prev_index;
        } else {
            logs.remove(&peer);
            let known = request.entries.partition_point(|entry| entry.log_id.index <= last_index);
            let last_known = request.entries.drain(..known).next_back();
            request.prev_log_id = last_known.map(|entry| entry.log_id).or(request.prev_log_id);
        }
        Some(Shortcut { last_index, is_answered_locally })
    }

    fn logs(&self) -> MutexGuard<'_, BTreeMap<NodeId, VoterLog>> {
        // Poisoning is harmless: no update can panic halfway through.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
