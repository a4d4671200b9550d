//! The leader's part in a resumable transfer: it brings a member up to the leader's last checkpoint, by the cheapest way.
//!
//! openraft asks for that when the member needs entries that are purged. The leader builds on what the member has, if its own log
//! continues it: the state that it has applied, or a snapshot that it is receiving from any source. Otherwise it becomes the source of
//! a new one. It has the member install a complete snapshot under the leader's own vote, and then appends the entries up to the
//! checkpoint. Those are ordinary Raft messages, so a transfer adds nothing to what Raft's safety depends on.

use std::io;
use std::time::Duration;

use futures_util::StreamExt;
use openraft::alias::SnapshotOf;
use openraft::raft::{AppendEntriesRequest, AppendError, SnapshotResponse};
use tokio::time::{Instant, sleep, timeout};

use super::source::{Results, Source};
use super::{Pace, SendError, abandoned, is_transient};
use crate::actors::messages::RequestError;
use crate::actors::messages::snapshot::{PendingSnapshot, ReceiverState, SnapshotOffer};
use crate::actors::raft::format;
use crate::actors::raft::replication::network::PeerClient;
use crate::actors::raft::replication::peers::{Lane, PeerError, Timeout, ask_with};
use crate::actors::raft::rpc::{LeaderRequest, Request, Response};
use crate::actors::raft::state_machine::SnapshotData;
use crate::actors::raft::types::{
    SnapshotMeta, TypeConfig, Vote, expected_bytes, log_id, raft_log_id,
};
use crate::actors::transfer_timeouts::{QUIET_TIME, keep_time, wait_time};
use crate::knobs;
use crate::storage::backup::Export;
use crate::types::LogId;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The size from which no further entry joins an append.
const APPEND_BYTES: usize = 1 << 20;

type Reply = SnapshotResponse<TypeConfig>;

/// One attempt to bring a member up to `target`.
pub(super) struct CatchUp<'a> {
    client: &'a PeerClient,
    vote: Vote,
    pace: Pace,
    target: LogId,
    /// This node's snapshot at `target`, until it is offered, or another one is found to be on its way.
    own_snapshot: Option<SnapshotOf<TypeConfig, SnapshotData>>,
    own_source: Option<Results>,
    /// The time until which the member may be away without losing what it has received.
    kept_until: Instant,
    /// The time since which this leader has reached the member without interruption.
    reachable_since: Option<Instant>,
    is_log_unreadable: bool,
}

impl<'a> CatchUp<'a> {
    pub(crate) fn new(
        client: &'a PeerClient,
        vote: Vote,
        pace: Pace,
        target: LogId,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
    ) -> CatchUp<'a> {
        let (own_snapshot, kept_until) = (Some(snapshot), Instant::now());
        CatchUp {
            client,
            vote,
            pace,
            target,
            own_snapshot,
            own_source: None,
            kept_until,
            reachable_since: None,
            is_log_unreadable: false,
        }
    }

    /// Runs until the member has durably stored everything up to the target, or has a higher vote.
    pub(crate) async fn run(mut self) -> Result<Reply, SendError> {
        loop {
            match self.step().await {
                Ok(Some(reply)) => {
                    if reply.vote == self.vote {
                        self.client.peers.snapshot_sources.retain(|id| id != self.client.target);
                    }
                    return Ok(reply);
                }
                Ok(None) => {}
                Err(error) if is_transient(&error) && Instant::now() < self.kept_until => {
                    self.reachable_since = None;
                }
                Err(error) => return Err(error.into()),
            }
            match &mut self.own_source {
                None => sleep(POLL_INTERVAL).await,
                Some(results) => match timeout(POLL_INTERVAL, results.recv()).await {
                    Ok(Some(result)) => result?,
                    Ok(None) => self.own_source = None,
                    Err(_) => {}
                },
            }
        }
    }

    /// Asks the member what it has, and does what that allows. Returns `None` while a transfer is in progress.
    async fn step(&mut self) -> Result<Option<Reply>, PeerError> {
        let Response::ReceiverState(ReceiverState { applied, pending }) =
            self.ask(&Request::ReceiverState).await?
        else {
            return Err(PeerError::Mismatch);
        };
        self.reachable_since.get_or_insert_with(Instant::now);
        if let Some(applied) = applied.filter(|id| self.can_continue(*id)) {
            self.keep_log_after(applied);
            return self.append_after(applied).await;
        }
        match pending.filter(|it| self.can_continue(it.offer.last)) {
            Some(pending) if pending.is_complete || self.is_worth_waiting_for(&pending).await => {
                if self.own_snapshot.take().is_some() {
                    knobs::probe("snapshot_taken_over");
                }
                self.keep_log_after(pending.offer.last);
                self.kept_until = Instant::now() + keep_time(pending.received_bytes);
                if pending.is_complete { self.install(pending.offer).await } else { Ok(None) }
            }
            _ => self.offer_own_snapshot().await.map(|()| None),
        }
    }

    /// Returns whether this node can lead a member from the committed entry `id` to the target, and beyond.
    fn can_continue(&self, id: LogId) -> bool {
        id == self.target || !self.is_log_unreadable && self.client.log.contains(id)
    }

    fn keep_log_after(&self, id: LogId) {
        self.client.log_needs.keep_after(self.client.target, id.index);
    }

    async fn is_worth_waiting_for(&self, pending: &PendingSnapshot) -> bool {
        let (peers, SnapshotOffer { transfer, source, .. }) = (&self.client.peers, &pending.offer);
        if *source == self.client.own_id {
            return peers.snapshot_sources.has(*transfer);
        }
        let idle = Duration::from_millis(pending.idle_ms);
        if idle < QUIET_TIME {
            return true;
        }
        let Some(link) = peers.member_link(*source, Lane::Snapshot) else { return false };
        let request = Request::SnapshotSource { transfer: *transfer };
        let limit = Timeout::Stall(QUIET_TIME + 4 * peers.lasting_round_trip(*source));
        match ask_with(&link, &request, limit).await {
            Ok(Response::SnapshotSource { has_it }) => {
                // While the member was cut off, the source had no chance to send.
                let reachable =
                    self.reachable_since.map_or(Duration::ZERO, |since| since.elapsed());
                has_it && idle.min(reachable) < wait_time(pending.received_bytes, true)
            }
            _ => idle < wait_time(pending.received_bytes, false),
        }
    }

    async fn offer_own_snapshot(&mut self) -> Result<(), PeerError> {
        self.kept_until = Instant::now();
        // After a long wait, a newer snapshot is better. openraft tries again with one.
        let Some(openraft::Snapshot { meta, snapshot: SnapshotData::Pinned(state) }) =
            self.own_snapshot.take()
        else {
            return Err(abandoned());
        };
        let (PeerClient { target, node, .. }, peers) = (self.client, &self.client.peers);
        let transfer = peers.dialer().random.next_u64();
        let offer = SnapshotOffer {
            transfer,
            source: self.client.own_id,
            term: self.vote.leader_id.term,
            last: self.target,
            meta: format::encode(&meta)?,
            expected_bytes: Export::expected_bytes(&state),
        };
        let (link, request) =
            (peers.link(*target, node, Lane::Snapshot), Request::SnapshotOffer(offer));
        ask_with(&link, &request, Timeout::Stall(self.pace.timeout)).await?;
        self.kept_until = Instant::now() + keep_time(0);
        let (peers, node, fatal_cause) =
            (peers.clone(), node.clone(), self.client.fatal_cause.clone());
        self.own_source = Some(
            Source {
                peers,
                target: *target,
                node,
                transfer,
                state: *state,
                pace: self.pace,
                fatal_cause,
            }
            .spawn(),
        );
        Ok(())
    }

    async fn install(&mut self, offer: SnapshotOffer) -> Result<Option<Reply>, PeerError> {
        let meta = format::decode::<SnapshotMeta>(&offer.meta).ok();
        let meta = meta
            .filter(|meta| meta.last_log_id == Some(raft_log_id(offer.last)))
            .ok_or(PeerError::Mismatch)?;
        let end = LeaderRequest::SnapshotEnd { transfer: offer.transfer, vote: self.vote, meta };
        // The end of the source is no longer a failure.
        self.own_source = None;
        match self.client.ask_as_leader(Lane::Raft, end, Timeout::Stall(self.pace.timeout)).await? {
            Response::SnapshotEnd(reply)
                if reply.vote == self.vote && offer.last.index < self.target.index =>
            {
                self.append_after(offer.last).await
            }
            Response::SnapshotEnd(reply) if reply.vote >= self.vote => Ok(Some(reply)),
            _ => Err(PeerError::Mismatch),
        }
    }

    /// Sends the entries after `from`, which the member has, up to the target. They are all committed.
    async fn append_after(&mut self, from: LogId) -> Result<Option<Reply>, PeerError> {
        knobs::probe("snapshot_continued_from_log");
        let mut previous = if from.index < self.target.index { from } else { self.target };
        let mut stored = self.client.log.stream(previous.index + 1..self.target.index + 1);
        let name = &self.client.node.name;
        let report = |error: &io::Error| {
            log::warn!("{name} gets another snapshot, because reading the log has failed: {error}");
        };
        loop {
            let (mut entries, mut last, mut bytes) = (Vec::new(), previous, 0);
            while last != self.target && bytes < APPEND_BYTES {
                let next = stored.next().await.and_then(|read| read.inspect_err(report).ok());
                let Some(entry) = next.filter(|entry| entry.log_id.index == last.index + 1) else {
                    self.is_log_unreadable = true;
                    return Ok(None);
                };
                (last, bytes) = (log_id(&entry.log_id), bytes + expected_bytes([&entry]));
                entries.push(entry);
            }
            let (prev_log_id, leader_commit) =
                (Some(raft_log_id(previous)), Some(raft_log_id(last)));
            let rpc = AppendEntriesRequest { vote: self.vote, prev_log_id, entries, leader_commit };
            match self.client.append_within(rpc, self.pace.timeout).await {
                Ok(Ok(_)) if last == self.target => return Ok(Some(Reply::new(self.vote))),
                Ok(Ok(_)) => previous = last,
                Ok(Err(AppendError::HigherVote(vote))) => return Ok(Some(Reply::new(vote))),
                Ok(Err(_)) => return Err(PeerError::Mismatch),
                Err(error) => {
                    return Err(PeerError::Failed(RequestError::NotReady {
                        reason: error.to_string(),
                    }));
                }
            }
        }
    }

    /// Sends a request over the connection for entries, which is idle while the chunks fill their own.
    async fn ask(&self, request: &Request) -> Result<Response, PeerError> {
        let (client, timeout) = (self.client, Timeout::Stall(self.pace.timeout));
        client.peers.ask_with(client.target, &client.node, Lane::Raft, request, timeout).await
    }
}
