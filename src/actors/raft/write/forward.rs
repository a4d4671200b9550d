//! The follower's side of a forwarded write.

use std::convert::Infallible;
use std::future::pending;

use tokio::time::{Instant, timeout_at};

use super::withdrawal::SentWrite;
use super::{Attempt, inner_timeout, is_repeatable};
use crate::actors::admission::Path;
use crate::actors::messages::{Destination, Origin, RequestError, Transit, Write};
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::leadership::unless_replaced;
use crate::actors::raft::replication::peers::{self, Lane, PeerError, Timeout};
use crate::actors::raft::rpc::{Request, Response};
use crate::actors::raft::tracker::{ProposalTag, Resolution, TrackedProposal};
use crate::actors::raft::types::PeerNode;
use crate::codec::CodecError;
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::NodeId;

/// The size of a write and its response from which it takes the bulk lane. The window leaves the other one responsive, but cannot
/// divide a large write.
const MIN_BULK_BYTES: u64 = 32 * 1024;

/// The connection over which a write goes to the leader.
#[derive(Clone, Copy)]
struct Route<'a> {
    leader: NodeId,
    node: &'a PeerNode,
    lane: Lane,
}

/// Sends a write to the leader once, and finds out what became of it.
pub(super) async fn forward(
    context: &Context,
    raft: &RaftHandle,
    leader: NodeId,
    node: &PeerNode,
    origin: &mut Origin,
    write: &Write,
    deadline: Instant,
) -> Attempt {
    context.write_queue.set_destination(Destination::Leader);
    // A write with a request id needs no tracking, but a withdrawal relies on its term.
    let is_withdrawable = origin.is_unsettled();
    let tracked = (!is_repeatable(write) || is_withdrawable).then(|| raft.track());
    let tag = tracked.as_ref().map(|tracked| tracked.tag);
    let number = context.write_queue.withdrawals.next_number();
    let timeout = inner_timeout(deadline.saturating_duration_since(Instant::now()));
    let request = Request::ClientWrite {
        operation: write.operation.clone(),
        request_id: write.request_id.clone(),
        tracking: tag.map(|tag| (tag.id, tag.term)),
        connection: origin.connection.0,
        number,
        timeout_ms: timeout.as_millis() as u64,
        trace: write.trace.clone(),
    };
    let may_abandon = tag.is_some() || is_repeatable(write);
    let path = || {
        let round_trip = context.peers.round_trip(leader, &context.timing);
        Path { latency: round_trip, round_trip }
    };
    let mut transit = context.write_queue.begin_transit(&write.operation, path);
    let is_bulk = transit.as_ref().is_some_and(|transit| transit.len_bytes() >= MIN_BULK_BYTES);
    let lane = if is_bulk { Lane::Bulk } else { Lane::Forward };
    let route = Route { leader, node, lane };
    let sent = tag.filter(|_| is_withdrawable).map(|ProposalTag { term, .. }| SentWrite {
        leader,
        node,
        lane,
        number,
        term,
    });
    let withdraw = async {
        if let Some(sent) = sent {
            origin.until_gone().await;
            Box::pin(sent.withdraw(context, raft)).await;
            origin.settle();
        }
        pending().await
    };
    let attempt = tokio::select! {
        biased;
        attempt = send(context, raft, route, &request, may_abandon, deadline) => attempt,
        never = confirm_receipt(context, route, transit.as_mut(), deadline) => match never {},
        never = withdraw => never,
    };
    if let (Some(transit), Attempt::Done(_)) = (transit, &attempt) {
        transit.note_answered();
    }
    // The write may still be on its way, and arrive after the next one of its connection.
    if let (Attempt::Unknown { .. }, Some(sent)) = (&attempt, sent)
        && origin.is_unsettled()
    {
        let (withdrawal, origin) = (sent.settle(context, raft), origin.clone());
        context.peers.dialer().spawner.spawn(async move {
            withdrawal.await;
            drop(origin);
        });
    }
    match (attempt, tracked) {
        (Attempt::Unknown { reason }, Some(tracked)) if !is_repeatable(write) => {
            match resolve(context, raft, tracked, deadline).await {
                Resolution::Applied(mut outcomes) => {
                    outcomes.pop().map_or(Attempt::Unknown { reason }, Attempt::Done)
                }
                Resolution::Lost => Attempt::NotTaken { reason },
                Resolution::Unknown => Attempt::Unknown { reason },
            }
        }
        (attempt, _) => attempt,
    }
}

/// Finds out when a write has left the connection, by sending a trivial request behind it. The write's own response cannot show
/// that, because it also waits in the leader's queue.
async fn confirm_receipt(
    context: &Context,
    Route { leader, node, lane }: Route<'_>,
    transit: Option<&mut Transit<'_>>,
    deadline: Instant,
) -> Infallible {
    if let Some(transit) = transit.filter(|transit| transit.needs_receipt) {
        let timeout = deadline.saturating_duration_since(Instant::now());
        // `Peers::ask` would take the time for a round trip.
        let link = context.peers.link(leader, node, lane);
        if peers::ask(&link, &Request::AskLease, timeout).await.is_ok() {
            transit.note_received();
        }
    }
    pending().await
}

/// Waits for this node's log to show what became of a forwarded write that got no response.
///
/// If only the connection has failed, the term does not end, and a write that never reached the leader stays
/// unresolved. The wait therefore ends early if the leader is still in contact an election timeout later.
async fn resolve(
    context: &Context,
    raft: &RaftHandle,
    mut tracked: TrackedProposal,
    deadline: Instant,
) -> Resolution {
    if planted(PlantedBug::LostResponseMeansLostWrite) {
        return Resolution::Lost;
    }
    let timing = &context.timing;
    let deadline = deadline.min(Instant::now() + timing.no_leader_timeout());
    loop {
        let next_check = deadline.min(Instant::now() + timing.election_timeout_max);
        if let Ok(resolution) = timeout_at(next_check, tracked.resolution()).await {
            return resolution;
        }
        let silence = context.freshness.time_since_contact();
        let is_in_contact = silence.is_some_and(|silence| silence < timing.election_timeout_min);
        if next_check == deadline || is_in_contact && raft.term() == tracked.tag.term {
            return Resolution::Unknown;
        }
    }
}

/// Sends a write to the leader and waits for the response. `may_abandon` is whether its outcome can be learned without one.
async fn send(
    context: &Context,
    raft: &RaftHandle,
    Route { leader, node, lane }: Route<'_>,
    request: &Request,
    may_abandon: bool,
    deadline: Instant,
) -> Attempt {
    let timeout = deadline.saturating_duration_since(Instant::now());
    // Connecting to a dead machine hangs instead of failing, and a new leader may be elected in the meantime.
    let send_within = Some(context.timing.heartbeat_interval);
    let timeout = Timeout::Total { limit: timeout, send_within };
    let response = context.peers.ask_with(leader, node, lane, request, timeout);
    let is_late_on_open_connection =
        || Instant::now() >= deadline && context.peers.link(leader, node, lane).version().is_some();
    match unless_replaced(context, raft, leader, may_abandon, response).await {
        Ok(Response::Written(outcome)) => Attempt::Done(outcome),
        Ok(Response::WrittenSlowly { outcome, phases }) => {
            phases.report();
            Attempt::Done(outcome)
        }
        Ok(_) => Attempt::Unknown { reason: PeerError::Mismatch.to_string() },
        Err(PeerError::Failed(RequestError::OutcomeUnknown { reason })) => {
            Attempt::Unknown { reason }
        }
        Err(PeerError::Failed(
            RequestError::NoLeader { reason } | RequestError::NotReady { reason },
        )) => Attempt::NotTaken { reason },
        Err(PeerError::Failed(error)) => Attempt::Refused(error),
        // `TooLarge` can only come from encoding the request, because a response of that size would not fit in a
        // frame. The write was therefore never sent.
        Err(PeerError::Codec(error @ CodecError::TooLarge { .. })) => {
            Attempt::Refused(RequestError::Refused { detail: error.to_string() })
        }
        Err(error) if error.surely_unsent() && is_late_on_open_connection() => {
            let waiting_for = "room in the connection to the leader".into();
            Attempt::Refused(RequestError::TimedOut { waiting_for })
        }
        Err(error) if error.surely_unsent() => Attempt::NotTaken { reason: error.to_string() },
        Err(error) => Attempt::Unknown { reason: error.to_string() },
    }
}
