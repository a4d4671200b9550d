//! Who leads next: when an operator says so, when a leader closes, when its disk stands still, and when it is gone.
//!
//! openraft's leader takes no more writes in its term once it has told another to take over, and nothing undoes that.
//! So only a node that was heard lately is told; when it does not take over all the same, an election follows, which
//! anybody may win.

pub mod departures;
pub mod signs;
pub mod stall;
pub mod takeover;

use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver;
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::replication::peers::{Lane, PeerError};
use super::types::{Metrics, Raft, members};
use crate::actors::messages::{Member, RequestError};
use crate::types::NodeId;

/// Since when this leader has had no answer of a member.
fn silence(context: &Context, metrics: &Metrics, member: &Member) -> Duration {
    let heard = metrics.heartbeat.as_ref().and_then(|heard| heard.get(&member.node_id)?.as_ref());
    heard.map_or_else(|| context.led_for(), |at| at.elapsed())
}

/// Moves leadership to `to`, and waits until it leads.
pub async fn hand_over(
    context: &Context,
    raft: &Raft,
    to: &Member,
    deadline: Instant,
) -> Result<(), RequestError> {
    let (term, silence) = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        (metrics.current_term, silence(context, &metrics, to))
    };
    if silence > context.timing.leader_silence() {
        let (name, silence_ms) = (&to.name, silence.as_millis());
        let reason = format!(
            "{name} has not answered for {silence_ms} ms, so this node goes on leading: start {name}, or choose another"
        );
        return Err(RequestError::NotReady { reason });
    }
    let stopped =
        |error: &dyn std::fmt::Display| RequestError::NotReady { reason: error.to_string() };
    raft.trigger().transfer_leader(to.node_id).await.map_err(|error| stopped(&error))?;
    loop {
        let is_later = raft.metrics().borrow_watched().current_term > term;
        match context.leader(raft) {
            Some((leader, _)) if leader == to.node_id => return Ok(()),
            Some((_, node)) if is_later => {
                let reason = format!("{} was elected, and not {}: ask again", node.name, to.name);
                return Err(RequestError::NotReady { reason });
            }
            _ => {}
        }
        if !context.pause(deadline).await {
            let reason = format!("{} was told to lead, and does not yet", to.name);
            return Err(RequestError::OutcomeUnknown { reason });
        }
    }
}

/// Gives leadership to the most up-to-date other voter that was heard lately, if this node leads and there is one.
pub async fn step_aside(context: &Context, raft: &Raft, deadline: Instant) {
    let best = {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let Some(replication) = &metrics.replication else { return };
        members(&metrics.membership_config)
            .into_iter()
            .filter(|member| member.voter && member.node_id != metrics.id)
            .filter(|member| silence(context, &metrics, member) <= context.timing.leader_silence())
            .max_by_key(|member| {
                let matched = replication.get(&member.node_id).and_then(|matched| matched.as_ref());
                matched.map(|matched| matched.index)
            })
    };
    let Some(best) = best else { return };
    match hand_over(context, raft, &best, deadline).await {
        Ok(()) => log::info!("handed leadership over to {}", best.name),
        Err(error) => log::warn!("could not hand leadership over to {}: {error}", best.name),
    }
}

/// Waits for a leader's answer, and gives up when another node leads: a silent machine would take all of the request's time.
///
/// A request that is not `repeatable` gives up only on a leader that is gone. One that has handed over still tells the outcome.
pub async fn unless_replaced<T>(
    context: &Context,
    raft: &Raft,
    leader: NodeId,
    repeatable: bool,
    answer: impl Future<Output = Result<T, PeerError>>,
) -> Result<T, PeerError> {
    let replaced = async {
        sleep(context.timing.heartbeat_interval).await;
        let another_leads = || context.leader(raft).is_some_and(|(id, _)| id != leader);
        while !(another_leads() && (repeatable || context.departures.is_gone(leader))) {
            sleep(context.timing.retry_pause()).await;
        }
    };
    tokio::select! {
        biased;
        answer = answer => answer,
        () = replaced => {
            // TCP would go on sending the request, ever more slowly, and hold up later ones.
            context.peers.close(leader, Lane::Forward);
            Err(PeerError::Replaced)
        }
    }
}
