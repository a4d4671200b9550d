//! The check-in: a follower's periodic request to its leader, once per heartbeat interval.
//!
//! The response contains a read index, which bounds the age of the follower's state ([`super::freshness`]). The exchange also tells every
//! node which disks are full (`full_disks`), and which entries other members need (`log_needs`). Heartbeats cannot carry that, because a
//! follower that cannot write its log does not respond to them.

use std::sync::Arc;

use tokio::time::{Instant, timeout};

use super::batching::propose::RaftHandle;
use super::context::Context;
use super::leadership::unless_replaced;
use super::log_needs::LogNeeds;
use super::previous_release;
use super::read::quorum::{TermReport, stored_term};
use super::replication::peers::Lane;
use super::rpc::{Request, Response};
use super::types::PeerNode;
use crate::actors::messages::RequestError;
use crate::types::NodeId;

/// Checks in while this node is a follower, until this Raft instance stops.
pub(super) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    if context.is_eventual() {
        return;
    }
    while context.is_running(&raft) {
        let Some((leader, node)) = context.leader(&raft) else {
            // A node is ready only after its first check-in, so do not keep it waiting once a leader is known.
            context.next_tick(context.timing.retry_pause()).await;
            continue;
        };
        let (sent, applied_before) = (Instant::now(), *context.applied.borrow());
        if leader != context.own_id()
            && let Some(index) = request_read_index(&context, &raft, leader, &node).await
            && context.is_running(&raft)
            // A leader that has gone back in time says nothing about the age of this state.
            && index + 1 >= applied_before
        {
            let applied = *context.applied.borrow();
            context.freshness.note_committed(sent, index + 1, applied);
        }
        // Members may have been removed, or have stopped responding.
        context.set_full_members(&raft, context.full_members());
        tokio::select! {
            biased;
            () = context.space.changed.notified() => {}
            () = context.next_tick(context.timing.heartbeat_interval) => {}
        }
    }
}

async fn request_read_index(
    context: &Context,
    raft: &RaftHandle,
    leader: NodeId,
    node: &PeerNode,
) -> Option<u64> {
    let request = Request::CheckIn { term: stored_term(context)?, is_full: context.is_full() };
    // This outlasts the leader's wait for a quorum, because a request that times out closes a connection that forwarded
    // writes use too.
    let limit = context.timing.contact_timeout();
    let response = context.peers.ask(leader, node, Lane::Forward, &request, limit);
    match unless_replaced(context, raft, leader, true, response).await {
        Ok(Response::CheckInWithLog {
            index,
            full_members,
            needed_by_members: members,
            needed_after_snapshot: after_snapshot,
        }) => {
            context.set_full_members(raft, full_members);
            context.log_needs.note_told(LogNeeds { members, after_snapshot });
            Some(index)
        }
        other => previous_release::accept_check_in(context, raft, other.ok()?),
    }
}

/// Handles [`Request::CheckIn`].
pub(super) async fn serve(
    context: &Context,
    report: TermReport,
    is_full: bool,
) -> Result<Response, RequestError> {
    let raft = context.raft()?;
    context.note_disk_state(&raft, report.node_id, is_full);
    let no_leader = |reason: &str| RequestError::NoLeader { reason: reason.into() };
    if !context.leads(&raft) {
        return Err(no_leader("the contacted node is not the leader"));
    }
    let round = context.rounds.for_follower(context, &raft, Some(report));
    let round = timeout(context.timing.election_timeout_max, round).await;
    let index = round.map_err(|_| no_leader("the leader timed out waiting for a quorum"))??;
    let full_members = Vec::from_iter(context.full_members());
    let LogNeeds { members, after_snapshot } = context.log_needs.current();
    Ok(Response::CheckInWithLog {
        index,
        full_members,
        needed_by_members: members,
        needed_after_snapshot: after_snapshot,
    })
}
