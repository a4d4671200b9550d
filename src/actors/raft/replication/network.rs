//! openraft's network layer, implemented on the peer links.
//!
//! This is also where a leader detects that a peer has lost acknowledged entries (see
//! [`crate::actors::raft::members::removal`]). An entry that a peer acknowledged to a leader stays in the peer's log
//! for the rest of that leadership, because no other node can make the peer truncate its log. If the peer acknowledged
//! an entry before a request was sent and then reports a conflict at that entry, its log has regressed. Every heartbeat
//! makes this check, because it names the newest entry that the peer has acknowledged.

use std::future::Future;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::Stream;
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RPCTypes, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::TypeConfigExt;
use openraft::{OptionalSend, RaftNetworkV2, StorageError};
use tokio::time::Instant;

use super::acknowledged::Acknowledged;
use super::peers::{Lane, PeerError, Peers, Timeout};
use super::pipeline::{self, EMPTY_REQUEST_DELAY, Signals};
use super::transfer::{self, Pace, SendError};
use crate::actors::fatal_cause::FatalCause;
use crate::actors::peer::link::LinkError;
use crate::actors::raft::context::Context;
use crate::actors::raft::history::Histories;
use crate::actors::raft::leadership::failure_tracker::FailureTracker;
use crate::actors::raft::log_needs::NeedsTable;
use crate::actors::raft::log_store::LogStore;
use crate::actors::raft::observer::{self, Event};
use crate::actors::raft::read::lease::Promise;
use crate::actors::raft::rpc::{self, AppendEntriesResponse, LeaderRequest, Request, Response};
use crate::actors::raft::state_machine::SnapshotData;
use crate::actors::raft::types::{PeerNode, RaftLogId, TypeConfig, Vote, log_id};
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::NodeId;

/// The state that the clients of all peers share.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    pub(super) own_id: NodeId,
    pub(super) peers: Peers,
    pub(super) log: LogStore,
    pub(super) log_needs: Arc<NeedsTable>,
    pub(super) fatal_cause: FatalCause,
    pub(super) histories: Arc<Histories>,
    acknowledged: Acknowledged,
    signals: Signals,
    /// The rate limit for snapshots to each peer; 0 means unlimited.
    snapshot_bytes_per_second: u64,
    max_window_bytes: usize,
    failure_tracker: Arc<FailureTracker>,
}

impl NetworkFactory {
    /// Copies its parts of `context`. A reference to the whole would keep the Raft instance of a killed node alive.
    pub(crate) fn new(context: &Context, signals: Signals, log: LogStore) -> NetworkFactory {
        NetworkFactory {
            own_id: context.own_id(),
            peers: context.peers.clone(),
            log,
            log_needs: context.log_needs.clone(),
            fatal_cause: context.fatal_cause.clone(),
            histories: context.histories.clone(),
            acknowledged: Acknowledged::default(),
            signals,
            snapshot_bytes_per_second: context.timing.snapshot_bytes_per_second,
            max_window_bytes: context.memory.transfer_buffer_bytes(),
            failure_tracker: context.failure_tracker.clone(),
        }
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = PeerClient;

    async fn new_client(&mut self, target: NodeId, node: &PeerNode) -> PeerClient {
        PeerClient { shared: self.clone(), target, node: node.clone(), lane: Lane::Raft }
    }

    async fn new_heartbeat_client(&mut self, target: NodeId, node: &PeerNode) -> PeerClient {
        PeerClient { lane: Lane::Heartbeat, ..self.new_client(target, node).await }
    }
}

/// The client for Raft RPCs to one peer.
#[derive(derive_more::Deref)]
pub(crate) struct PeerClient {
    #[deref]
    shared: NetworkFactory,
    pub(super) target: NodeId,
    pub(super) node: PeerNode,
    lane: Lane,
}

/// The time for which an append with entries may make no progress: well above the slowest fsync. openraft's own timeout is
/// meant for heartbeats, and a later response is still useful.
pub(crate) const APPEND_STALL_TIMEOUT: Duration = Duration::from_secs(5);

impl PeerClient {
    async fn send_rpc(
        &self,
        request: Request,
        timeout: Duration,
        action: RPCTypes,
    ) -> Result<Response, RPCError<TypeConfig>> {
        // A leader may be handing over because its entries block their connection.
        let lane = if action == RPCTypes::TransferLeader { Lane::Heartbeat } else { self.lane };
        let result = self.peers.ask(self.target, &self.node, lane, &request, timeout).await;
        result.map_err(|error| self.rpc_error(error, action, timeout))
    }

    /// Withholds the vote request of a node that could win only because a majority has lost committed entries.
    fn check_candidacy(&self, rpc: &VoteRequest<TypeConfig>) -> Result<(), RPCError<TypeConfig>> {
        let ahead = self.histories.findings.member_ahead_of(rpc.last_log_id.as_ref().map(log_id));
        let Some(name) = ahead else { return Ok(()) };
        let error = io::Error::other(format!("{name} has committed entries that this node lacks"));
        Err(RPCError::Unreachable(Unreachable::new(&error)))
    }

    pub(super) async fn append_within(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        timeout: Duration,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        let limit = match rpc.entries.is_empty() {
            true => timeout,
            false => APPEND_STALL_TIMEOUT.max(timeout),
        };
        let (vote, prev, last) = (rpc.vote, rpc.prev_log_id, rpc.last_log_id());
        // Read this before sending. An acknowledgement recorded later may be newer than this request's response.
        let acknowledged = self.acknowledged.get(self.target, &vote);
        observer::notify(self.own_id, Event::Led { term: vote.leader_id.term });
        let hint = match self.send_append(rpc, limit).await? {
            AppendEntriesResponse::Success => return Ok(self.acknowledge(vote, last)),
            AppendEntriesResponse::HigherVote(higher) if self.supersedes(higher, vote) => {
                return Ok(Err(AppendError::HigherVote(higher)));
            }
            AppendEntriesResponse::Conflict => None,
            AppendEntriesResponse::ConflictWithHint(mut ids)
                if planted(PlantedBug::ConflictHintCounted) =>
            {
                return Ok(self.acknowledge(vote, ids.pop()));
            }
            AppendEntriesResponse::ConflictWithHint(ids) => Some(ConflictHint::new(ids)),
            _ => return mismatch(),
        };
        let Some(log_id) = prev else { return mismatch() };
        match acknowledged {
            Some(index) if log_id.index <= index => {
                Err(self.notify_log_regression(index, limit).await)
            }
            _ => Ok(Err(AppendError::Conflict { log_id, hint })),
        }
    }

    /// Returns whether a peer's vote ends the leadership `own`. A peer cannot make this node the leader of a later term.
    fn supersedes(&self, reported: Vote, own: Vote) -> bool {
        reported > own && !(reported.committed && reported.leader_id.voted_for == self.own_id)
    }

    /// Records that the peer's log is durable up to `last`, and returns that result for openraft.
    fn acknowledge(&self, vote: Vote, last: Option<RaftLogId>) -> AppendResult<TypeConfig> {
        if let Some(RaftLogId { index, .. }) = last {
            self.acknowledged.note(self.target, vote, index);
            let counted = Event::Counted { term: vote.leader_id.term, peer: self.target, index };
            observer::notify(self.own_id, counted);
        }
        Ok(last)
    }

    /// Sends an append. If it is a heartbeat that the peer accepts, records the peer's promise.
    async fn send_append(
        &self,
        rpc: AppendEntriesRequest<TypeConfig>,
        limit: Duration,
    ) -> Result<AppendEntriesResponse, RPCError<TypeConfig>> {
        let (term, since) = (rpc.vote.leader_id.term, Instant::now());
        let (request, timeout) = match self.lane {
            Lane::Heartbeat => (LeaderRequest::Heartbeat(rpc), Timeout::total(limit)),
            _ if planted(PlantedBug::AppendTimesOutWhileMoving) => {
                (LeaderRequest::Append(rpc), Timeout::total(limit))
            }
            _ => (LeaderRequest::Append(rpc), Timeout::Stall(limit)),
        };
        let response = self.ask_as_leader(self.lane, request, timeout).await;
        match response.map_err(|error| self.rpc_error(error, RPCTypes::AppendEntries, limit))? {
            Response::Append(response) => Ok(response),
            Response::Heartbeat { response, promise_ms } => {
                if !matches!(response, AppendEntriesResponse::HigherVote(_)) {
                    let duration = Duration::from_millis(promise_ms);
                    self.peers.promises().insert(self.target, Promise { term, since, duration });
                }
                Ok(response)
            }
            _ => mismatch(),
        }
    }

    /// Notifies a peer that its log has regressed. Returns `Unreachable` to openraft, because the peer could not accept
    /// anything that openraft would send it.
    async fn notify_log_regression(
        &self,
        acknowledged: u64,
        limit: Duration,
    ) -> RPCError<TypeConfig> {
        let error = LogRegressed { name: self.node.name.clone(), acknowledged };
        log::error!("{error}");
        observer::notify(self.own_id, Event::FoundRegression { peer: self.target });
        let request = Request::LogRegressed { node_id: self.target, acknowledged };
        let result = self.peers.ask(self.target, &self.node, Lane::Forward, &request, limit).await;
        if let Err(reason) = result {
            log::warn!("failed to notify {} that its log has regressed: {reason}", self.node.name);
        }
        RPCError::Unreachable(Unreachable::new(&error))
    }

    /// Converts a peer error for openraft, which backs off after `Unreachable` and retries a `Timeout` immediately.
    fn rpc_error(
        &self,
        error: PeerError,
        action: RPCTypes,
        timeout: Duration,
    ) -> RPCError<TypeConfig> {
        match error {
            PeerError::Link(
                error @ (LinkError::Unreachable { .. } | LinkError::TakenBack { .. }),
            ) => RPCError::Unreachable(Unreachable::new(&error)),
            PeerError::Link(LinkError::Lost { .. }) => {
                let (id, target) = (self.own_id, self.target);
                RPCError::Timeout(openraft::errors::Timeout { action, id, target, timeout })
            }
            // The peer is reachable but cannot serve, for example while it starts or is being reset.
            PeerError::Failed(error) => RPCError::Unreachable(Unreachable::new(&error)),
            error @ (PeerError::Codec(_) | PeerError::Mismatch | PeerError::Replaced) => {
                RPCError::Unreachable(Unreachable::new(&error))
            }
        }
    }
}

/// The error for a peer that is missing entries that it has acknowledged.
#[derive(Debug, thiserror::Error)]
#[error(
    "log regression on {name}: it had acknowledged entries up to index {acknowledged}, but some are missing; \
     its disk was replaced by an older copy"
)]
struct LogRegressed {
    name: String,
    acknowledged: u64,
}

fn vote_request(request: &VoteRequest<TypeConfig>) -> rpc::VoteRequest {
    let VoteRequest { vote, last_log_id, leadership_transfer_from: from } = *request;
    assert!(
        from.is_none_or(|from| from.leader_id.term + 1 == vote.leader_id.term),
        "a successor campaigns in the next term"
    );
    rpc::VoteRequest { vote, last_log_id, leadership_transfer: from.is_some() }
}

fn mismatch<T>() -> Result<T, RPCError<TypeConfig>> {
    Err(RPCError::Network(NetworkError::new(&PeerError::Mismatch)))
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendResult<TypeConfig>, RPCError<TypeConfig>> {
        self.append_within(rpc, option.soft_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<BoxStream<'s, pipeline::Result>, RPCError<TypeConfig>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        let client: &'s PeerClient = self;
        let signals = client.signals.clone();
        // A heartbeat is a single request whose response openraft consumes only when the stream ends, so do not delay
        // it.
        let empty_request_delay = match client.lane {
            Lane::Heartbeat => Duration::ZERO,
            _ => EMPTY_REQUEST_DELAY,
        };
        let responses = pipeline::run(input, signals, empty_request_delay, move |rpc| {
            client.append_within(rpc, option.soft_ttl())
        });
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.check_candidacy(&rpc)?;
        // In a voluntary transfer the leader notifies its followers, which then vote immediately. A failed leader
        // cannot, so a takeover uses `Succeed`, which has each voter verify the failure.
        let (term, rpc) = (rpc.vote.leader_id.term, vote_request(&rpc));
        observer::notify(self.own_id, Event::Voted { term, candidate: self.own_id });
        let failed_leader =
            self.failure_tracker.replaced_leader(term).filter(|_| rpc.leadership_transfer);
        let (request, lane) = match failed_leader {
            Some(leader) => (Request::Succeed { leader, vote: rpc }, Lane::Forward),
            None => (Request::Vote(rpc), self.lane),
        };
        let limit = option.soft_ttl();
        let result = self.peers.ask(self.target, &self.node, lane, &request, limit).await;
        match result.map_err(|error| self.rpc_error(error, RPCTypes::Vote, limit))? {
            Response::Vote(response) => Ok(response),
            _ => mismatch(),
        }
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RPCError<TypeConfig>> {
        self.check_candidacy(&rpc)?;
        match self
            .send_rpc(Request::PreVote(vote_request(&rpc)), option.soft_ttl(), RPCTypes::Vote)
            .await?
        {
            Response::Vote(response) => Ok(response),
            _ => mismatch(),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RPCError<TypeConfig>> {
        let term = request.from_leader().leader_id.term;
        observer::notify(self.own_id, Event::HandedOver { term });
        let request = Request::TransferLeader(request);
        match self.send_rpc(request, option.soft_ttl(), RPCTypes::TransferLeader).await? {
            Response::TransferLeader(response) => Ok(response),
            _ => mismatch(),
        }
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let pace = Pace {
            timeout: option.soft_ttl(),
            bytes_per_second: self.snapshot_bytes_per_second,
            max_window_bytes: self.max_window_bytes,
        };
        let metrics = self.peers.dialer().metrics.clone();
        let started = Instant::now();
        let upto = snapshot.meta.last_log_id.as_ref().map_or(0, |id| id.index);
        let mut catch_up = self.log_needs.begin_transfer(self.target, &self.node.name, upto);
        let sending = async {
            let response = transfer::send(self, vote, snapshot, pace).await?;
            let is_valid = response.vote == vote || self.supersedes(response.vote, vote);
            is_valid.then_some(response).ok_or(SendError::Peer(PeerError::Mismatch))
        };
        let sent: Result<_, StreamingError<TypeConfig>> = tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            () = catch_up.cancelled() => {
                let purged = io::Error::other("the log entries after the snapshot have been purged");
                Err(RPCError::Network(NetworkError::new(&purged)).into())
            }
            sent = sending => sent.map_err(|error| match error {
                SendError::Peer(error) => {
                    self.rpc_error(error, RPCTypes::InstallSnapshot, option.soft_ttl()).into()
                }
                // Report a storage error: a leader that cannot read its own state would prevent the follower from ever
                // catching up.
                SendError::Own(error) => {
                    StorageError::read_snapshot(None, TypeConfig::err_from_error(&error)).into()
                }
            }),
        };
        match &sent {
            Ok(response) => {
                if response.vote == vote {
                    self.acknowledged.note(self.target, vote, upto);
                }
                metrics.snapshot_send.observe(started.elapsed());
            }
            Err(_) => {
                self.log_needs.abandon_transfer(self.target, &catch_up);
                metrics.snapshot_send_failures.inc();
            }
        }
        sent
    }
}
