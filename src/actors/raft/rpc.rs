//! The RPC messages between nodes, carried as frame payloads.
//!
//! Besides Raft's own RPCs, they forward requests to the leader or introduce a node to a cluster. `format` defines the bytes of
//! openraft's types.
//! Every request fits in one frame; snapshots are sent in chunks.
//!
//! Bincode numbers variants by position. New variants must therefore be appended, and may be sent only at the protocol
//! level that introduced them or later ([`crate::types::Level`]).

mod leader_request;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteResponse,
};
use serde::{Deserialize, Serialize};

pub use self::leader_request::LeaderRequest;
use super::format;
use super::history::History;
use super::types::{ENVELOPE_BYTES, RaftLogId, SnapshotMeta, TypeConfig, Vote, expected_bytes};
use crate::actors::messages::diagnostics::Depth;
use crate::actors::messages::entry::ProposalId;
use crate::actors::messages::relay::NodeRequest;
use crate::actors::messages::snapshot::{ReceiverState, SnapshotOffer};
use crate::actors::messages::{Join, Members, Remove, RequestError, Trace, Transfer, WritePhases};
use crate::storage::backup::StreamPosition;
use crate::types::{AskedBy, ClusterId, LogId, NodeId, Operation, Outcome, RequestId};

/// A request to a peer.
#[derive(Serialize, Deserialize)]
pub enum Request {
    Append(#[serde(with = "format")] AppendEntriesRequest<TypeConfig>),
    Vote(VoteRequest),
    PreVote(VoteRequest),
    TransferLeader(#[serde(with = "format")] TransferLeaderRequest<TypeConfig>),
    /// Starts a snapshot transfer that cannot be resumed. Only release 0.8 sends it.
    SnapshotBegin,
    /// One chunk of a snapshot.
    SnapshotPiece {
        transfer: u64,
        sequence: u64,
        piece: Bytes,
    },
    SnapshotEnd {
        transfer: u64,
        #[serde(with = "format")]
        vote: Vote,
        #[serde(with = "format")]
        meta: SnapshotMeta,
    },
    /// A `ClientWrite` without tracking and connection. Only release 0.8 sends it.
    Write {
        operation: Operation,
        request_id: Option<RequestId>,
        timeout_ms: u64,
        trace: Trace,
    },
    /// Requests the read index from the leader.
    ReadIndex {
        timeout_ms: u64,
    },
    Join(Join),
    Remove(Remove),
    Transfer(Transfer),
    /// Invites a node into this cluster. It accepts if it has no cluster, has only an empty cluster of its own, or was
    /// removed from this one. In the last two cases it starts a new incarnation.
    Invite {
        cluster_id: ClusterId,
        /// The corrupt incarnation to replace. It is not a voter, or has been demoted, so it may discard its data.
        replaces: Option<NodeId>,
    },
    /// Queries whether `node_id` is a member.
    Standing {
        node_id: NodeId,
    },
    /// Notifies a node of its removal, so that it stops serving.
    Removed {
        node_id: NodeId,
    },
    /// Notifies a node that it is missing acknowledged entries, so that it stops participating.
    LogRegressed {
        node_id: NodeId,
        acknowledged: u64,
    },
    /// Requests the node's wall clock and log clock.
    AskClock,
    /// Queries whether the node would serve lease reads as leader.
    AskLease,
    /// Queries whether the node also considers `leader` failed, and requests the node's last log id.
    AskGone {
        leader: NodeId,
    },
    /// Requests a takeover vote: a vote for the sender as the successor of `leader`, which has failed.
    Succeed {
        leader: NodeId,
        vote: VoteRequest,
    },
    /// Requests the node's current term, as recorded with its vote in its log.
    AskTerm,
    /// A `ClientWrite` without a connection. Only release 0.8 sends it.
    TrackedWrite {
        operation: Operation,
        id: ProposalId,
        term: u64,
        timeout_ms: u64,
        trace: Trace,
    },
    /// Requests the read index from the leader. `term` is that of the sender's stored vote after the reads began, so the
    /// leader need not query it.
    ReadIndexInTerm {
        term: u64,
        timeout_ms: u64,
    },
    /// An empty append whose response includes the follower's promise not to vote.
    Heartbeat(#[serde(with = "format")] AppendEntriesRequest<TypeConfig>),
    /// A follower's periodic request for the read index, with the state of its disk. No read is waiting for the
    /// response.
    CheckIn {
        term: u64,
        is_full: bool,
    },
    /// A client's request about the receiving node.
    Relayed(NodeRequest),
    /// Tells the invited incarnation `claimant` to continue as `node_id`, which was reserved for it.
    AssignId {
        claimant: NodeId,
        node_id: NodeId,
    },
    /// A join request for the sender. `is_initial` is whether it has a `cluster` list.
    SelfJoin {
        voter: bool,
        asked_by: AskedBy,
        is_initial: bool,
    },
    /// Requests the node's member list.
    Members,
    /// Requests the node's report on itself.
    Report,
    /// Requests the clusters from which the node's cluster was recovered.
    Lineage,
    /// Asks how far the node has applied its log, and says whether the sender's store is stalled.
    AskApplied {
        is_stalled: bool,
    },
    /// Asks whether the node could connect to the voters, and start again.
    Outlook(Depth),
    /// Requests the first log entries of a range that the node has applied.
    ReadApplied {
        first: u64,
        end: u64,
    },
    /// A write forwarded to the leader. It is never forwarded twice: a node that is not the leader refuses it.
    ClientWrite {
        operation: Operation,
        request_id: Option<RequestId>,
        /// The id that the sender looks for in its own log if the response is lost, and the only term in which it may be appended.
        tracking: Option<(ProposalId, u64)>,
        /// The client's connection, by which the leader shares its capacity.
        connection: u64,
        /// The name of the write in a `Withdraw`.
        number: u64,
        timeout_ms: u64,
        trace: Trace,
    },
    /// Withdraws an abandoned `ClientWrite`, if it still waits for its permit. It may also overtake the write.
    Withdraw {
        number: u64,
    },
    /// Reports that a read has waited long for the sender to apply this index.
    ReadDelayed {
        index: u64,
    },
    /// Does nothing. It tests whether large packets arrive.
    Padding(Bytes),
    /// Asks the node to send a `Padding` of this size to each voter but the sender.
    TestLinks {
        len_bytes: u64,
        limit_ms: u64,
    },
    /// Starts a snapshot transfer. The chunks follow, and then `SnapshotEnd`.
    SnapshotOffer(SnapshotOffer),
    /// Requests the position at which the source of such a transfer continues.
    SnapshotResume {
        transfer: u64,
    },
    /// Asks what the node has applied, and which snapshot it is receiving.
    ReceiverState,
    /// Asks whether the node is still the source of a transfer.
    SnapshotSource {
        transfer: u64,
    },
    /// Makes the node drain for its removal, and asks how far it is.
    Drain,
    /// Requests the protections of a node that is about to be invited. From protocol version 14 on, at any level.
    Protections,
    /// A request that only a leader sends, with the end of its history. From level 14 on, it replaces the plain forms.
    FromLeader(History, LeaderRequest),
    /// Exchanges the whole histories of two nodes of one cluster.
    CompareHistory(History),
    /// Asks a node without a cluster what it is about to do. From protocol version 14 on, at any level.
    Intent,
}

/// The response to the corresponding [`Request`].
#[derive(Serialize, Deserialize)]
pub enum Response {
    Append(AppendEntriesResponse),
    Vote(#[serde(with = "format")] VoteResponse<TypeConfig>),
    TransferLeader(#[serde(with = "format")] TransferLeaderResponse<TypeConfig>),
    SnapshotBegun {
        transfer: u64,
    },
    /// The snapshot chunk was stored.
    SnapshotPieceTaken,
    SnapshotEnd(#[serde(with = "format")] SnapshotResponse<TypeConfig>),
    Written(Outcome),
    ReadIndex {
        index: u64,
    },
    Done,
    /// The incarnation with which the invited node joins.
    Invited {
        node_id: NodeId,
    },
    Standing(MemberStanding),
    /// The request failed.
    Failed(RequestError),
    /// The responder's wall clock, and its log clock if that is known.
    Clock {
        wall_ms: u64,
        log_ms: Option<u64>,
    },
    /// Whether the responder would serve lease reads as leader.
    Lease {
        reads: bool,
    },
    /// The responder also considers the leader failed. `last` is its last log id.
    Gone {
        last: Option<LogId>,
    },
    Term(u64),
    /// The responder helps to elect no other leader for `promise_ms` after it has accepted the heartbeat.
    Heartbeat {
        response: AppendEntriesResponse,
        promise_ms: u64,
    },
    /// A `CheckInWithLog` without the needs. Only release 0.8 sends it.
    CheckIn {
        index: u64,
        full_members: Vec<NodeId>,
    },
    /// Like `Gone`, from a node whose disk is full or whose store is stalled.
    GoneAndFull {
        last: Option<LogId>,
    },
    /// The document that answers a [`NodeRequest`].
    Relayed(String),
    /// The member list, or `None` if the responder has no cluster.
    Members(Option<Members>),
    /// The node's report, in JSON.
    Report(String),
    /// The node's lineage, in JSON.
    Lineage(String),
    /// The index after the last entry that the responder has applied.
    Applied {
        end: u64,
    },
    /// The node's outlook, in JSON.
    Outlook(String),
    /// The terms and payloads of consecutive log entries.
    Entries(Vec<(u64, Bytes)>),
    /// The voters that have received the padding in time.
    Reached(Vec<NodeId>),
    /// `None` if all chunks have arrived.
    SnapshotPosition(Option<StreamPosition>),
    ReceiverState(ReceiverState),
    SnapshotSource {
        has_it: bool,
    },
    /// The read index, the members whose disk is full, and the first log indexes that the members need (`log_needs`).
    CheckInWithLog {
        index: u64,
        full_members: Vec<NodeId>,
        needed_by_members: Vec<u64>,
        needed_after_snapshot: Option<u64>,
    },
    Drain {
        is_complete: bool,
    },
    /// The node's protections, in JSON.
    Protections(String),
    History(History),
    /// The responder lags by more terms than the leader has sent, and needs a `CompareHistory` first.
    HistoryNeeded,
    /// The responder has another history than the leader.
    Forked,
    /// The node's intent, in JSON.
    Intent(String),
    /// Like `Written`, with the times for which the write has waited.
    WrittenSlowly {
        outcome: Outcome,
        phases: Box<WritePhases>,
    },
}

/// A candidate's request for a vote or a pre-vote.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    #[serde(with = "format")]
    pub vote: Vote,
    #[serde(with = "format")]
    pub last_log_id: Option<RaftLogId>,
    /// Whether the candidate succeeds the leader of the previous term, so that voters need not wait for that leader's lease.
    pub leadership_transfer: bool,
}

impl VoteRequest {
    /// Creates the request of an ordinary election.
    pub fn new(vote: Vote, last_log_id: Option<RaftLogId>) -> VoteRequest {
        VoteRequest { vote, last_log_id, leadership_transfer: false }
    }
}

/// A follower's response to an append.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendEntriesResponse {
    /// The follower's log is durable up to the end of the request.
    Success,
    /// No node sends this.
    PartialSuccess(#[serde(with = "format")] Option<RaftLogId>),
    /// The follower lacks the entry before those of the request.
    Conflict,
    HigherVote(#[serde(with = "format")] Vote),
    /// A conflict, with some ids of the follower's log up to its last. They acknowledge nothing.
    ConflictWithHint(#[serde(with = "format")] Vec<RaftLogId>),
}

/// The result of a membership query.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MemberStanding {
    Member,
    /// The responder is a leader confirmed by a quorum, and the node is not in the committed membership.
    NotMember,
    /// The responder is not the leader and could not find out.
    Unknown,
}

impl Request {
    /// Returns the approximate encoded size.
    pub fn expected_bytes(&self) -> usize {
        ENVELOPE_BYTES
            + match self {
                Request::Append(rpc) | Request::FromLeader(_, LeaderRequest::Append(rpc)) => {
                    expected_bytes(&rpc.entries)
                }
                Request::SnapshotPiece { piece, .. } => piece.len(),
                Request::Write { operation, .. }
                | Request::TrackedWrite { operation, .. }
                | Request::ClientWrite { operation, .. } => operation.payload_bytes(),
                _ => 0,
            }
    }

    /// Returns whether this request is sent on behalf of a client.
    pub(crate) fn is_client_request(&self) -> bool {
        matches!(
            self,
            Request::Write { .. }
                | Request::TrackedWrite { .. }
                | Request::ClientWrite { .. }
                | Request::Withdraw { .. }
                | Request::ReadDelayed { .. }
                | Request::ReadIndex { .. }
                | Request::ReadIndexInTerm { .. }
                | Request::CheckIn { .. }
                | Request::Relayed(_)
                | Request::Join(_)
                | Request::Remove(_)
                | Request::Transfer(_)
        )
    }

    /// Returns whether a node outside the cluster may send this request on an introduction connection.
    pub(crate) fn is_allowed_from_non_members(&self) -> bool {
        matches!(
            self,
            Request::Invite { .. }
                | Request::AssignId { .. }
                | Request::SelfJoin { .. }
                | Request::Members
                | Request::Lineage
                | Request::Padding(_)
                | Request::Protections
                | Request::Intent
        )
    }
}

impl Response {
    /// Returns whether its indexes and times leave room for arithmetic. `format` checks those of Raft's own messages.
    pub fn is_in_range(&self) -> bool {
        const LIMIT: u64 = 1 << 60;
        match *self {
            Response::ReadIndex { index }
            | Response::CheckIn { index, .. }
            | Response::CheckInWithLog { index, .. } => index < LIMIT,
            Response::SnapshotPosition(Some(ref at)) => {
                at.chunks.max(at.records).max(at.bytes) < LIMIT
            }
            Response::Term(number) | Response::Applied { end: number } => number < LIMIT,
            Response::Heartbeat { promise_ms, .. } => promise_ms < LIMIT,
            Response::Clock { wall_ms, log_ms } => wall_ms.max(log_ms.unwrap_or(0)) < LIMIT,
            _ => true,
        }
    }
}

#[cfg(test)]
mod golden;
