//! The conditions under which a node is ready for clients.

use std::time::Duration;

use super::{Context, non_participation_reason};
use crate::actors::messages::Member;
use crate::actors::raft::conditions::Obstacle;
use crate::actors::raft::types::Metrics;
use crate::storage::identity::Identity;

/// Returns the reasons why this node is not ready, or none.
pub(super) fn reasons(
    context: &Context,
    identity: &Identity,
    metrics: &Metrics,
    applied: u64,
    leader: Option<&Member>,
) -> Vec<String> {
    let mut reasons = Vec::new();
    reasons.extend(non_participation_reason(identity.standing).map(str::to_owned));
    reasons.extend(context.not_ready.get(identity.cluster_id));
    reasons.extend(context.outdated_level());
    reasons.extend(context.drain.reason().map(str::to_owned));
    reasons.extend(context.stalls.own().map(|why| format!("this node has stalled: {why}")));
    if context.reader.has_corrupt_dictionary() {
        reasons.push(
            "a compression dictionary is corrupt, so this node cannot read the values that need it"
                .into(),
        );
    }
    let leads = leader.is_some_and(|leader| leader.node_id == identity.node_id);
    if leads && context.obstacle(metrics) == Some(Obstacle::Blocked) {
        reasons.push("this node leads, but its entries reach no quorum".into());
    }
    if let Err(fatal) = &metrics.running_state {
        reasons.push(format!("Raft stopped: {fatal}"));
    }
    if context.raft.load().is_none() && identity.standing.takes_part() {
        reasons.push("this node is starting or shutting down".to_string());
    }
    if !identity.cluster_id.is_some() {
        reasons.extend(context.reachability.refusal());
    }
    match leader {
        None => {
            reasons.push("no leader is known".to_string());
            reasons.extend(context.member_ahead().map(|name| {
                format!("{name} has committed entries that this node lacks, so this node does not campaign")
            }));
            if let Some(address) = moved_to(context, metrics) {
                reasons.push(format!("this node has moved to the Raft address {address}"));
            }
        }
        Some(leader) if leader.node_id == identity.node_id => {}
        Some(leader) => reasons.extend(context.reachability.not_ready_reason(leader.node_id)),
    }
    // A new node whose snapshot predates its join has an outdated membership. If it reported ready, an operator
    // might consider the cluster healthy and take the next node down.
    let participates = identity.standing.takes_part() && context.raft.load().is_some();
    if participates && metrics.membership_config.get_node(&identity.node_id).is_none() {
        reasons.push("this node has not yet received a membership that includes it".to_string());
    }
    let is_too_long = |time: Duration| time > context.timing.contact_timeout();
    match context.last_contact(metrics) {
        Some(since_contact) if is_too_long(since_contact) => {
            reasons.push(format!("no contact with a leader for {} ms", since_contact.as_millis()));
        }
        Some(_) if context.staleness_from(metrics).is_none_or(is_too_long) => {
            reasons.push(describe_lag(metrics, applied));
        }
        Some(_) => {}
        None => reasons.push("no contact with a leader since this node started".to_string()),
    }
    if !reasons.is_empty() {
        if let Some(bytes) = context.space.store_usage.get().received_bytes {
            reasons.push(format!("this node is receiving a snapshot: {} MiB so far", bytes >> 20));
        }
        reasons.extend(context.full_disk_reason().map(str::to_owned));
    }
    reasons
}

/// Describes why a node that has applied `applied` entries is still stale.
fn describe_lag(metrics: &Metrics, applied: u64) -> String {
    let committed_end = metrics.cluster_committed.map_or(0, |id| id.index + 1);
    match committed_end.saturating_sub(applied) {
        0 => "the commit index is not known yet".into(),
        remaining => format!("{remaining} committed entries are not applied yet"),
    }
}

pub(super) fn moved_to(context: &Context, metrics: &Metrics) -> Option<String> {
    let address = (context.peers.dialer().info)().raft_addr;
    let recorded = metrics.membership_config.get_node(&metrics.id)?;
    (recorded.raft_addr != address).then_some(address)
}
