//! The dispatcher for peer requests. Raft RPCs go to `follower`, and the rest to the responsible actor.

use std::sync::Arc;
use std::time::Duration;

use actix::{Message, Recipient};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use tokio::time::timeout;

use super::context::Context;
use super::follower::Follower;
use super::leadership::{apply_stall, takeover};
use super::members::assigned_id::AssignId;
use super::members::callers;
use super::members::removal::Exclude;
use super::read::backpressure;
use super::read::quorum::{self, TermReport};
use super::read::rounds::{Round, confirm};
use super::replication::peers::Lane;
use super::replication::transfer;
use super::rpc::{MemberStanding, Request, Response};
use super::tracker::ProposalTag;
use super::{applied_log, check_in, link_test, outlook, previous_release, relay, write};
use crate::actors::messages::drain::DrainCause;
use crate::actors::messages::{ConnectionId, Join, Remove, RequestError, Transfer, Write};
use crate::actors::peer::handshake::{PeerInfo, Purpose};
use crate::actors::peer::listener::Serve;
use crate::codec;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::identity::Standing;
use crate::types::{AskedBy, ClusterId, NodeId};

/// The upper limit on the timeout that a peer may specify for a request.
const MAX_REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// An invitation for this node to join a cluster. The reply is the incarnation with which it joins.
#[derive(Message)]
#[rtype(result = "Result<NodeId, RequestError>")]
pub(crate) struct Invitation {
    pub cluster_id: ClusterId,
    /// See [`Request::Invite`].
    pub replaces: Option<NodeId>,
    pub inviter: PeerInfo,
}

/// A [`Request::SelfJoin`] with its sender.
#[derive(Message)]
#[rtype(result = "Result<(), RequestError>")]
pub struct SelfJoin {
    pub caller: PeerInfo,
    pub voter: bool,
    pub asked_by: AskedBy,
    pub is_initial: bool,
}

/// The handler of peer requests, with the actors that it dispatches to.
pub(crate) struct PeerService {
    pub context: Arc<Context>,
    pub invitation: Recipient<Invitation>,
    pub assign_id: Recipient<AssignId>,
    pub self_join: Recipient<SelfJoin>,
    pub exclusion: Recipient<Exclude>,
    pub join: Recipient<Join>,
    pub remove: Recipient<Remove>,
    pub transfer: Recipient<Transfer>,
}

impl PeerService {
    /// Returns the function that the peer listener calls for every request.
    pub(crate) fn into_serve(self) -> Serve {
        let service = Arc::new(self);
        Arc::new(
            move |info: PeerInfo, purpose: Purpose, payload: Bytes| -> BoxFuture<'static, Bytes> {
                let service = service.clone();
                Box::pin(async move {
                    let response = match codec::decode_shared::<Request>(&payload) {
                        Ok(request) => service.dispatch(&info, purpose, request).await,
                        Err(error) => {
                            log::warn!(
                                "failed to decode a request from peer {}: {error}",
                                info.name
                            );
                            Err(RequestError::Refused { detail: error.to_string() })
                        }
                    };
                    let response = response.unwrap_or_else(Response::Failed);
                    encode_response(&response)
                })
            },
        )
    }

    async fn dispatch(
        &self,
        info: &PeerInfo,
        purpose: Purpose,
        request: Request,
    ) -> Result<Response, RequestError> {
        if purpose == Purpose::Introduction && !request.is_allowed_from_non_members() {
            let detail = "only cluster members may send this request".into();
            return Err(RequestError::Refused { detail });
        }
        if let Purpose::Member { expect } = purpose
            && expect != self.context.own_id()
            && !planted(PlantedBug::IncarnationNotChecked)
        {
            let reason = "the target node was reset and is now a new incarnation".into();
            return Err(RequestError::NotReady { reason });
        }
        if purpose != Purpose::Introduction {
            callers::check(&self.context, info, &request)?;
        }
        if matches!(
            request,
            Request::ReadIndex { .. } | Request::ReadIndexInTerm { .. } | Request::CheckIn { .. }
        ) {
            self.context.wait_until_followed_by(info.node_id).await?;
        }
        match request {
            Request::Append(rpc) => self.follower()?.append(rpc).await,
            Request::Heartbeat(rpc) => self.follower()?.heartbeat(rpc).await,
            Request::Vote(rpc) => self.follower()?.vote(rpc).await,
            Request::PreVote(rpc) => self.follower()?.pre_vote(rpc).await,
            Request::Succeed { leader, vote } => self.follower()?.takeover_vote(leader, vote).await,
            Request::TransferLeader(request) => self.follower()?.transfer(request).await,
            Request::SnapshotBegin | Request::Write { .. } | Request::TrackedWrite { .. } => {
                previous_release::serve(&self.context, info, request).await
            }
            Request::SnapshotOffer(offer) => {
                if offer.term < self.context.raft()?.metrics().borrow_watched().current_term {
                    return Err(RequestError::Refused {
                        detail: "the sender of the snapshot no longer leads".into(),
                    });
                }
                let result = transfer::accept_offer(&self.context.storage, offer).await;
                result.inspect_err(|error| log_snapshot_failure(info, error))
            }
            Request::SnapshotResume { transfer } => {
                transfer::position(&self.context.storage, transfer).await
            }
            Request::ReceiverState => transfer::receiver_state(&self.context.storage).await,
            Request::SnapshotSource { transfer } => Ok(Response::SnapshotSource {
                has_it: self.context.peers.snapshot_sources.has(transfer),
            }),
            Request::SnapshotPiece { transfer, sequence, piece: chunk } => {
                let result =
                    transfer::receive_chunk(&self.context.storage, transfer, sequence, chunk).await;
                result.inspect_err(|error| log_snapshot_failure(info, error))
            }
            Request::SnapshotEnd { transfer, vote, meta } => {
                self.follower()?.install_snapshot(info, transfer, vote, meta).await
            }
            Request::ClientWrite {
                operation,
                request_id,
                tracking,
                connection,
                number,
                timeout_ms,
                trace,
            } => {
                let tag = tracking.map(|(id, term)| ProposalTag { id, term });
                // Each member numbers its connections by itself. Its id is random, and keeps them apart.
                let connection = ConnectionId(connection ^ info.node_id);
                let source =
                    write::Source { connection, tag, ticket: Some((info.node_id, number)) };
                let timeout = request_timeout(timeout_ms);
                let write = Write { operation, request_id, timeout, forward: false, trace };
                write::serve(&self.context, source, write, &info.name).await
            }
            Request::Withdraw { number } => {
                let withdrawals = &self.context.write_queue.withdrawals;
                withdrawals.remember((info.node_id, number));
                withdrawals.withdraw((info.node_id, number));
                Ok(Response::Done)
            }
            Request::ReadDelayed { index } => backpressure::serve(&self.context, index),
            Request::ReadIndex { timeout_ms } => self.serve_read_index(None, timeout_ms).await,
            Request::ReadIndexInTerm { term, timeout_ms } => {
                let report = TermReport { node_id: info.node_id, term };
                self.serve_read_index(Some(report), timeout_ms).await
            }
            Request::CheckIn { term, is_full } => {
                let report = TermReport { node_id: info.node_id, term };
                check_in::serve(&self.context, report, is_full).await
            }
            Request::Relayed(request) => relay::serve(&self.context, request).await,
            Request::Report => to_json(&self.context.report().await).map(Response::Report),
            Request::Protections => to_json(&self.context.protections).map(Response::Protections),
            Request::Outlook(depth) => {
                to_json(&outlook::own(&self.context, depth).await).map(Response::Outlook)
            }
            Request::Lineage => match self.context.lineage() {
                Ok(lineage) => to_json(&lineage).map(Response::Lineage),
                Err(error) => Err(RequestError::Storage { detail: error.to_string() }),
            },
            Request::Join(join) => {
                let timeout = join.timeout.min(MAX_REQUEST_TIMEOUT);
                send_to_actor(&self.join, Join { timeout, ..join }).await
            }
            Request::Remove(remove) => {
                let timeout = remove.timeout.min(MAX_REQUEST_TIMEOUT);
                send_to_actor(&self.remove, Remove { timeout, ..remove }).await
            }
            Request::Transfer(transfer) => {
                let timeout = transfer.timeout.min(MAX_REQUEST_TIMEOUT);
                send_to_actor(&self.transfer, Transfer { timeout, ..transfer }).await
            }
            Request::Invite { cluster_id, replaces } => {
                let invitation = Invitation { cluster_id, replaces, inviter: info.clone() };
                let result = self.invitation.send(invitation).await;
                Ok(Response::Invited { node_id: result.map_err(|_| RequestError::closing())?? })
            }
            Request::AssignId { claimant, node_id } => {
                send_to_actor(&self.assign_id, AssignId { claimant, node_id }).await
            }
            Request::SelfJoin { voter, asked_by, is_initial } => {
                let join = SelfJoin { caller: info.clone(), voter, asked_by, is_initial };
                send_to_actor(&self.self_join, join).await
            }
            Request::Members => {
                let has_cluster = self.context.identity.borrow().cluster_id.is_some();
                Ok(Response::Members(has_cluster.then(|| self.context.members())))
            }
            Request::Standing { node_id } => {
                let is_self_query = info.node_id == node_id;
                Ok(Response::Standing(self.membership_status(node_id, is_self_query).await))
            }
            Request::Drain => {
                Ok(Response::Drain { is_complete: self.context.drain.poll(DrainCause::Removal) })
            }
            Request::Removed { node_id } => self.exclude(node_id, Standing::Removed).await,
            Request::LogRegressed { node_id, acknowledged } => {
                log::error!(
                    "log regression detected: this node had acknowledged entries up to index {acknowledged}, but some of them are missing"
                );
                self.exclude(node_id, Standing::LogRegressed).await
            }
            Request::FromLeader(history, request) => {
                self.follower()?.follow(info, &history, request).await
            }
            Request::CompareHistory(theirs) => self.context.answer_comparison(info.into(), &theirs),
            Request::Intent => {
                to_json(&*self.context.first_start.intent.lock()).map(Response::Intent)
            }
            Request::AskClock => Ok(Response::Clock {
                wall_ms: self.context.clock.unix_ms(),
                log_ms: self.context.log_clock.synchronized_ms(),
            }),
            Request::AskLease => {
                Ok(Response::Lease { reads: self.context.timing.lease_clock_drift.is_some() })
            }
            Request::AskApplied { is_stalled } => {
                apply_stall::serve(&self.context, info.node_id, is_stalled)
            }
            Request::ReadApplied { first, end } => applied_log::serve(&self.context, first..end),
            Request::TestLinks { len_bytes, limit_ms } => {
                let limit = request_timeout(limit_ms);
                Ok(link_test::serve(&self.context, info.node_id, len_bytes, limit).await)
            }
            Request::Padding(_) => Ok(Response::Done),
            Request::AskTerm => quorum::handle_term_query(&self.context),
            Request::AskGone { leader } => {
                takeover::handle_failure_query(&self.context, leader).await
            }
        }
    }

    async fn exclude(&self, node_id: NodeId, standing: Standing) -> Result<Response, RequestError> {
        let excluded = self.exclusion.send(Exclude { node_id, standing }).await;
        excluded.map(|()| Response::Done).map_err(|_| RequestError::closing())
    }

    fn follower(&self) -> Result<Follower<'_>, RequestError> {
        Follower::new(&self.context)
    }

    async fn serve_read_index(
        &self,
        report: Option<TermReport>,
        timeout_ms: u64,
    ) -> Result<Response, RequestError> {
        let result = timeout(Duration::from_millis(timeout_ms), self.leader_read_index(report));
        let index = result.await.map_err(|_| RequestError::NoLeader {
            reason: "the leader timed out waiting for a quorum".into(),
        })??;
        Ok(Response::ReadIndex { index })
    }

    /// Returns a read index if this node is the leader. A follower does not forward the request, which could loop.
    async fn leader_read_index(&self, report: Option<TermReport>) -> Round {
        let raft = self.context.raft()?;
        match self.context.leader(&raft) {
            Some((leader, _)) if leader == self.context.own_id() => {
                let round = self.context.rounds.for_follower(&self.context, &raft, report).await;
                // The follower's reads wait until it learns that the index is committed, so send the commit index to
                // the peers without the usual delay.
                round.inspect(|_| raft.hurry())
            }
            _ => Err(RequestError::NoLeader {
                reason: "the contacted node is not the leader".into(),
            }),
        }
    }

    /// Returns whether `node_id` is a member. Only a leader confirmed by a quorum gives a definite result.
    ///
    /// A node's query about itself is forwarded to the leader. The querying node may not know the leader, if the leader
    /// joined after that node was removed.
    async fn membership_status(&self, node_id: NodeId, is_self_query: bool) -> MemberStanding {
        let Ok(raft) = self.context.raft() else { return MemberStanding::Unknown };
        let limit = self.context.timing.election_timeout_max;
        // A leader without a quorum must send no heartbeats: see `leadership::heartbeats`.
        if !self.context.leads(&raft) || confirm(&raft, limit).await.is_err() {
            let other = self.context.leader(&raft).filter(|(id, _)| *id != self.context.own_id());
            let Some((leader, node)) = other.filter(|_| is_self_query) else {
                return MemberStanding::Unknown;
            };
            let (peers, request) = (&self.context.peers, Request::Standing { node_id });
            return match peers.ask(leader, &node, Lane::Forward, &request, limit * 2).await {
                Ok(Response::Standing(status)) => status,
                _ => MemberStanding::Unknown,
            };
        }
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        // Check the committed membership too: an uncommitted removal may never commit.
        let is_member = metrics.membership_config.get_node(&node_id).is_some()
            || metrics.committed_membership_config.get_node(&node_id).is_some();
        match is_member {
            true => MemberStanding::Member,
            false => MemberStanding::NotMember,
        }
    }
}

pub(super) fn request_timeout(ms: u64) -> Duration {
    Duration::from_millis(ms).min(MAX_REQUEST_TIMEOUT)
}

/// Logs a failed snapshot. The leader resends it until it is installed, so the operator needs to see the reason.
pub(super) fn log_snapshot_failure(from: &PeerInfo, error: &RequestError) {
    log::warn!("failed to install a snapshot from {}: {error}", from.name);
}

/// Encodes a response. If that fails, encodes an error response instead.
pub(crate) fn encode_response(response: &Response) -> Bytes {
    codec::encode(response)
        .or_else(|error| {
            let detail = format!("failed to encode the response: {error}");
            codec::encode(&Response::Failed(RequestError::Storage { detail }))
        })
        .map(Bytes::from)
        .unwrap_or_default()
}

fn to_json(document: &impl serde::Serialize) -> Result<String, RequestError> {
    serde_json::to_string(document)
        .map_err(|error| RequestError::Refused { detail: error.to_string() })
}

async fn send_to_actor<M>(recipient: &Recipient<M>, message: M) -> Result<Response, RequestError>
where
    M: Message<Result = Result<(), RequestError>> + Send + 'static,
{
    // The actor may have stopped after it proposed the change.
    let stopped = |_| RequestError::OutcomeUnknown { reason: "the leader is shutting down".into() };
    recipient.send(message).await.map_err(stopped)??;
    Ok(Response::Done)
}
