//! Leadership transfer and failover: on operator request, at shutdown, on a stalled or full disk and when the leader fails.
//!
//! Once an openraft leader has started a transfer, it accepts no more writes in its term, and this cannot be undone.
//! The target must therefore have responded recently. If it still fails to take over, an election follows, which any voter
//! may win. [`fitness`] decides when a node hands over by itself, and when it may campaign.

pub(crate) mod apply_stall;
pub(crate) mod detector;
pub(crate) mod failure_tracker;
pub(crate) mod fitness;
pub(crate) mod heartbeats;
pub(crate) mod log_stall;
mod standby;
pub(crate) mod takeover;

use std::cmp::Reverse;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use self::fitness::Fitness;
use super::context::Context;
use super::replication::peers::{Lane, PeerError};
use super::types::{Metrics, Raft, members};
use crate::actors::messages::{Member, RequestError};
use crate::types::NodeId;

/// Returns the time since `member` last responded to this leader.
pub(super) fn time_since_response(
    context: &Context,
    metrics: &Metrics,
    member: NodeId,
) -> Duration {
    let last_response =
        metrics.heartbeat.as_ref().and_then(|last_response| last_response.get(&member)?.as_ref());
    last_response.map_or_else(|| context.led_for(), |at| at.elapsed())
}

/// Transfers leadership to `to` and waits until it is the leader.
pub(crate) async fn transfer_leadership(
    context: &Context,
    raft: &Raft,
    to: &Member,
    deadline: Instant,
) -> Result<(), RequestError> {
    let (term, since_response) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_term, time_since_response(context, &metrics, to.node_id))
    };
    if since_response > context.timing.transfer_target_timeout() {
        let (name, elapsed_ms) = (&to.name, since_response.as_millis());
        let reason = format!(
            "{name} has not responded for {elapsed_ms} ms, so leadership was not transferred; start {name}, check its \
             disk, or choose another node"
        );
        return Err(RequestError::NotReady { reason });
    }
    if context.conditions.is_stalled(to.node_id) {
        let detail = format!(
            "the store of {} has stalled, so leadership was not transferred; check its disk, or choose another node",
            to.name
        );
        return Err(RequestError::Refused { detail });
    }
    let stopped =
        |error: &dyn std::fmt::Display| RequestError::NotReady { reason: error.to_string() };
    raft.trigger().transfer_leader(to.node_id).await.map_err(|error| stopped(&error))?;
    loop {
        let is_later_term = raft.metrics().borrow_watched().current_term > term;
        match context.leader(raft) {
            Some((leader, _)) if leader == to.node_id => return Ok(()),
            Some((_, node)) if is_later_term => {
                let reason =
                    format!("{} was elected instead of {}; retry the transfer", node.name, to.name);
                return Err(RequestError::NotReady { reason });
            }
            _ => {}
        }
        if !context.pause(deadline).await {
            let reason = format!("leadership transfer to {} timed out", to.name);
            return Err(RequestError::OutcomeUnknown { reason });
        }
    }
}

/// Returns the best successor among the other voters that responded recently: the fittest, and then the most up-to-date.
/// It is one of `stopping` only if there is no other. `None` if there is none or this node is not the leader.
fn best_successor(context: &Context, raft: &Raft, stopping: &[NodeId]) -> Option<Member> {
    let metrics = raft.metrics().borrow_watched().clone();
    let replication = metrics.replication.as_ref()?;
    members(&metrics.membership_config)
        .into_iter()
        .filter(|member| member.voter && member.node_id != metrics.id)
        .map(|member| (time_since_response(context, &metrics, member.node_id), member))
        .filter(|(silent_for, _)| *silent_for <= context.timing.transfer_target_timeout())
        .max_by_key(|(silent_for, Member { node_id, .. })| {
            let matched = replication.get(node_id).and_then(|matched| matched.as_ref());
            (
                !stopping.contains(node_id),
                Fitness::of_member(context, *node_id),
                matched.map(|id| id.index),
                Reverse(*silent_for),
            )
        })
        .map(|(_, member)| member)
}

/// Transfers leadership to the best successor. Does nothing if there is none or this node is not the leader.
pub(crate) async fn step_aside(
    context: &Context,
    raft: &Raft,
    stopping: &[NodeId],
    deadline: Instant,
) {
    let Some(best) = best_successor(context, raft, stopping) else { return };
    match transfer_leadership(context, raft, &best, deadline).await {
        Ok(()) => log::info!("transferred leadership to {}", best.name),
        Err(RequestError::OutcomeUnknown { reason }) => log::warn!("{reason}"),
        Err(error) => log::warn!("failed to transfer leadership to {}: {error}", best.name),
    }
}

/// Waits for the response of `leader`, but abandons it once another node is the leader. Otherwise an unresponsive
/// machine would use up the request's whole timeout.
///
/// `may_abandon` means that the caller does not depend on the response: it can resend the request or find the outcome
/// in its own log. Otherwise the request is abandoned only if the old leader is known to have failed, because a leader
/// that merely transferred leadership will still report the outcome.
pub(crate) async fn unless_replaced<T>(
    context: &Context,
    raft: &Raft,
    leader: NodeId,
    may_abandon: bool,
    response: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    let replaced = async {
        sleep(context.timing.heartbeat_interval).await;
        let another_leads = || context.leader(raft).is_some_and(|(id, _)| id != leader);
        while !(another_leads() && (may_abandon || context.failure_tracker.is_known_failed(leader)))
        {
            sleep(context.timing.retry_pause()).await;
        }
    };
    tokio::select! {
        biased;
        response = response => response,
        () = replaced => {
            // Close the link: TCP would keep retransmitting the request with growing backoff and block later ones.
            context.peers.close(leader, Lane::Forward);
            Err(PeerError::Replaced)
        }
    }
}
