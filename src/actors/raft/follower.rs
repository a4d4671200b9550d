//! The handlers of Raft's own requests, which a leader or a candidate sends.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;
use openraft::raft::{
    self, AppendEntriesRequest, AppendError, TransferLeaderRequest, VoteResponse,
};
use tokio::time::Instant;

use super::batching::propose::RaftHandle;
use super::context::Context;
use super::format::{Invalid, require};
use super::history::{Evidence, History, Relation, unreadable};
use super::leadership::takeover;
use super::observer::{self, Event};
use super::replication::transfer;
use super::rpc::{AppendEntriesResponse, LeaderRequest, Response, VoteRequest};
use super::serve::log_snapshot_failure;
use super::types::{RaftLogId, SnapshotMeta, TypeConfig, Vote, log_id};
use crate::actors::messages::RequestError;
use crate::actors::peer::handshake::PeerInfo;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{LogId, NodeId};

/// The incarnation that receives one request.
pub(super) struct Follower<'a> {
    context: &'a Context,
    raft: Arc<RaftHandle>,
    id: NodeId,
}

impl Follower<'_> {
    /// Returns an error if Raft is not running.
    pub(crate) fn new(context: &Context) -> Result<Follower<'_>, RequestError> {
        let raft = context.raft()?;
        Ok(Follower { context, id: *raft.node_id(), raft })
    }

    /// Serves a leader's request, if its log continues this node's.
    pub(crate) async fn follow(
        &self,
        leader: &PeerInfo,
        history: &History,
        request: LeaderRequest,
    ) -> Result<Response, RequestError> {
        let histories = &self.context.histories;
        match histories
            .compare_with_leader(self.id, || leader.into(), history)
            .map_err(unreadable)?
        {
            Relation::Compatible => {}
            Relation::Forked => return Ok(Response::Forked),
            Relation::Unknown => return Ok(Response::HistoryNeeded),
        }
        if let LeaderRequest::Append(rpc) = &request
            && histories.has_other_version_of(&rpc.entries)
        {
            histories.findings.note_fork(leader.into(), Evidence::Entries);
        }
        if histories.findings.fork_with(leader.node_id) == Some(Evidence::Entries) {
            return Ok(Response::Forked);
        }
        match request {
            LeaderRequest::Append(rpc) => self.append(rpc).await,
            LeaderRequest::Heartbeat(rpc) => self.heartbeat(rpc).await,
            LeaderRequest::SnapshotEnd { transfer, vote, meta } => {
                Box::pin(self.install_snapshot(leader, transfer, vote, meta)).await
            }
        }
    }

    pub(crate) async fn append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<Response, RequestError> {
        self.append_entries(rpc).await.map(Response::Append)
    }

    pub(crate) async fn heartbeat(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<Response, RequestError> {
        let promise = self.context.timing.vote_promise();
        let (term, until) = (rpc.vote.leader_id.term, Instant::now() + promise);
        let response = self.append_entries(rpc).await?;
        if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
            observer::notify(self.id, Event::Promised { term, until });
        }
        Ok(Response::Heartbeat { response, promise_ms: promise.as_millis() as u64 })
    }

    pub(crate) async fn vote(&self, rpc: VoteRequest) -> Result<Response, RequestError> {
        self.refuse_vote_after_restart(&rpc)?;
        Ok(self.respond_to_vote(self.raft.vote(self.candidacy(rpc)?).await.map_err(raft_stopped)?))
    }

    pub(crate) async fn pre_vote(&self, rpc: VoteRequest) -> Result<Response, RequestError> {
        self.refuse_vote_after_restart(&rpc)?;
        Ok(Response::Vote(self.raft.pre_vote(self.candidacy(rpc)?).await.map_err(raft_stopped)?))
    }

    /// A recent restart needs no refusal here: `takeover::vote` waits for the read lease itself.
    pub(crate) async fn takeover_vote(
        &self,
        leader: NodeId,
        rpc: VoteRequest,
    ) -> Result<Response, RequestError> {
        Ok(self.respond_to_vote(takeover::vote(self.context, leader, self.candidacy(rpc)?).await?))
    }

    pub(crate) async fn transfer(
        &self,
        request: TransferLeaderRequest<TypeConfig>,
    ) -> Result<Response, RequestError> {
        self.check_leader(request.from_leader(), [])?;
        let result = self.raft.handle_transfer_leader(request).await.map_err(raft_stopped)?;
        Ok(Response::TransferLeader(result))
    }

    pub(crate) async fn install_snapshot(
        &self,
        leader: &PeerInfo,
        transfer: u64,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> Result<Response, RequestError> {
        log::info!("received a snapshot from {}", leader.name);
        let result = self.install(transfer, vote, meta).await;
        result.inspect_err(|error| log_snapshot_failure(leader, error))
    }

    async fn install(
        &self,
        transfer: u64,
        vote: Vote,
        meta: SnapshotMeta,
    ) -> Result<Response, RequestError> {
        let last_term = meta.last_log_id.map_or(0, |id| log_id(&id).term);
        require(last_term <= vote.leader_id.term, "a snapshot is newer than its leader")?;
        self.check_leader(&vote, &meta.last_log_id)?;
        // Raft would refuse the snapshot too, but it would then be lost to the current leader.
        let own_vote = self.raft.metrics().borrow_watched().vote;
        if own_vote > vote {
            return Ok(Response::SnapshotEnd(openraft::raft::SnapshotResponse::new(own_vote)));
        }
        transfer::end(&self.context.storage, &self.raft, transfer, vote, meta).await
    }

    async fn append_entries(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
    ) -> Result<AppendEntriesResponse, RequestError> {
        let ids = rpc.entries.iter().map(|entry| &entry.log_id);
        self.check_leader(&rpc.vote, ids.chain(&rpc.prev_log_id).chain(&rpc.leader_commit))?;
        if self.context.failure_tracker.is_ignored(rpc.vote.leader_id.voted_for)
            && !planted(PlantedBug::FailedLeaderRenewsLease)
        {
            let reason = "the leader is considered failed, and its successor is being elected";
            return Err(RequestError::NotReady { reason: reason.into() });
        }
        // Record the contact on arrival. The response may wait for the disk, and a slow disk must not make the leader
        // look lost.
        if rpc.vote >= self.raft.metrics().borrow_watched().vote {
            self.context.note_message_from_leader(&rpc.vote);
        }
        let term = rpc.vote.leader_id.term;
        let (last, is_empty) = (rpc.last_log_id(), rpc.entries.is_empty());
        let earlier_appends = is_empty.then(|| self.raft.appends_flushed());
        let response = match self.raft.append_entries(rpc).await.map_err(raft_stopped)? {
            Ok(_) => AppendEntriesResponse::Success,
            Err(AppendError::Conflict { hint: Some(hint), .. }) => {
                AppendEntriesResponse::ConflictWithHint(hint.log_ids)
            }
            Err(AppendError::Conflict { .. }) => AppendEntriesResponse::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote),
        };
        // openraft answers a heartbeat without waiting for the disk, but the leaders of all releases take the answer as proof that
        // this node can store entries.
        if let (AppendEntriesResponse::Success, Some(flushed)) = (&response, earlier_appends) {
            flushed.await;
        }
        if let (AppendEntriesResponse::Success, Some(last)) = (&response, last) {
            observer::notify(self.id, Event::Acknowledged { term, index: last.index });
        }
        Ok(response)
    }

    /// Refuses a request that no leader can have sent. `ids` are entries of the sender's log.
    fn check_leader<'a>(
        &self,
        vote: &Vote,
        ids: impl IntoIterator<Item = &'a RaftLogId>,
    ) -> Result<(), Invalid> {
        require(
            vote.committed && vote.leader_id.voted_for != self.id,
            "the sender is not another node that was elected",
        )?;
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_rival = metrics.vote.committed
            && metrics.vote.leader_id.term == vote.leader_id.term
            && metrics.vote != *vote;
        require(!is_rival, "the term has another leader")?;
        // The log of an earlier leader may differ. Raft refuses its request.
        let committed =
            metrics.local_committed.filter(|_| *vote >= metrics.vote).map(|id| log_id(&id));
        let Some(committed) = committed.filter(|id| id.term <= vote.leader_id.term) else {
            return Ok(());
        };
        let log = self.context.log.load();
        let stored_term = |index| log.as_ref()?.term_at(index);
        let agrees = |id: LogId| {
            id.cmp(&committed) == id.index.cmp(&committed.index)
                && (id >= committed || stored_term(id.index).is_none_or(|term| term == id.term))
        };
        require(
            ids.into_iter().map(log_id).all(agrees),
            "the sender's log contradicts a committed entry",
        )
    }

    /// Converts a vote request for openraft, unless no candidate can have sent it, or its leadership would fork the history.
    fn candidacy(&self, rpc: VoteRequest) -> Result<raft::VoteRequest<TypeConfig>, RequestError> {
        let VoteRequest { vote, last_log_id, leadership_transfer } = rpc;
        require(
            !vote.committed && vote.leader_id.voted_for != self.id,
            "the sender is not another candidate",
        )?;
        let findings = &self.context.histories.findings;
        if findings.fork_with(vote.leader_id.voted_for).is_some() {
            let reason = "the candidate has another history than this node".into();
            return Err(RequestError::NotReady { reason });
        }
        if let Some(name) = findings.member_ahead_of(last_log_id.as_ref().map(log_id)) {
            let reason = format!("the candidate lacks committed entries that {name} has");
            return Err(RequestError::NotReady { reason });
        }
        let leadership_transfer_from = self.transferring_leader(&vote, leadership_transfer);
        Ok(raft::VoteRequest { vote, last_log_id, leadership_transfer_from })
    }

    /// Returns the leader that this node follows, if the candidate's transfer comes from that leader. The request does not name it,
    /// but a successor always campaigns in the next term, and a term has one leader.
    fn transferring_leader(&self, candidate: &Vote, is_transfer: bool) -> Option<Vote> {
        let followed = self.raft.metrics().borrow_watched().vote;
        (is_transfer && followed.leader_id.term + 1 == candidate.leader_id.term).then_some(followed)
    }

    fn respond_to_vote(&self, response: VoteResponse<TypeConfig>) -> Response {
        if response.vote_granted {
            let leader = response.vote.leader_id;
            observer::notify(
                self.id,
                Event::Voted { term: leader.term, candidate: leader.voted_for },
            );
        }
        Response::Vote(response)
    }

    /// Refuses to vote shortly after a restart. This node no longer knows when it last acknowledged its leader, whose read lease
    /// relies on it not voting for another. That leader has no lease once it campaigns again or transfers its leadership.
    fn refuse_vote_after_restart(&self, rpc: &VoteRequest) -> Result<(), RequestError> {
        let has_just_started = !self.context.remaining_restart_promise().is_zero();
        let is_other = |leader| leader != rpc.vote.leader_id.voted_for;
        if has_just_started
            && !rpc.leadership_transfer
            && self.context.promised_leader().is_some_and(is_other)
        {
            let reason = "this node has just started and does not vote yet".into();
            return Err(RequestError::NotReady { reason });
        }
        Ok(())
    }
}

impl From<Invalid> for RequestError {
    fn from(error: Invalid) -> RequestError {
        log::warn!("refused a request from a peer: {error}");
        RequestError::Refused { detail: error.to_string() }
    }
}

fn raft_stopped(error: impl std::fmt::Display) -> RequestError {
    RequestError::NotReady { reason: format!("Raft stopped: {error}") }
}
