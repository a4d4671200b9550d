//! Standby connections between the voters, and the warning about slow links.
//!
//! Opening a connection takes three round trips, or four with TLS. Every voter therefore keeps open the connections
//! that it would need as a candidate or a new leader. The requests that keep them open also measure the round-trip
//! time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use super::takeover::query_voter_leases;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::network::APPEND_STALL_TIMEOUT;
use crate::actors::raft::replication::peers::{Lane, Timeout};
use crate::actors::raft::rpc::Request;
use crate::actors::raft::types::{Metrics, PeerNode};
use crate::types::NodeId;

/// The interval between checks for a new member, a new term or a restarted peer, and the initial keep-alive interval after each.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The limit up to which the keep-alive interval doubles: half of the idle timeout of a connection.
const MAX_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(30);

/// The time for which a keep-alive may make no progress. It does not follow the election timeout, so that a link that is too slow for that
/// timeout is still measured. It exceeds that of an append, because a keep-alive that expires closes their connection.
const KEEPALIVE_TIMEOUT: Duration = APPEND_STALL_TIMEOUT.saturating_add(Duration::from_secs(1));

/// The minimum interval between warnings about the same peer.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);

/// Keeps the standby connections open until this Raft instance stops.
pub(super) async fn keep_connections_open(context: &Arc<Context>, raft: &Arc<RaftHandle>) {
    let (mut interval, mut due) = (CHECK_INTERVAL, Instant::now());
    let mut last_seen = None;
    let mut warned_at = BTreeMap::new();
    loop {
        context.next_tick(CHECK_INTERVAL).await;
        if !context.is_running(raft) {
            return;
        }
        // A restarted peer opens its standby connections to this node, so a new incoming connection signals a restart.
        let membership = *raft.metrics().borrow_watched().membership_config.log_id();
        let seen = Some((membership, raft.term(), context.failure_tracker.connections_accepted()));
        if std::mem::replace(&mut last_seen, seen) != seen {
            interval = CHECK_INTERVAL;
        } else if Instant::now() < due {
            continue;
        }
        let metrics = raft.metrics().borrow_watched().clone();
        let leases = query_voter_leases(context.clone(), metrics.clone());
        tokio::join!(biased; leases, send_keepalives(context, &metrics));
        warn_about_slow_links(context, &metrics, &mut warned_at);
        due = Instant::now() + interval;
        interval = (2 * interval).min(MAX_KEEPALIVE_INTERVAL);
    }
}

/// Returns the peers to stay connected to. A leader keeps connections to all members. Voters, and learners that are
/// waiting for promotion, keep connections to each other.
fn standby_peers(metrics: &Metrics) -> Vec<(NodeId, &PeerNode)> {
    let membership = &metrics.membership_config;
    let may_vote = |id: NodeId| {
        membership.voter_ids().any(|voter| voter == id)
            || membership.get_node(&id).is_some_and(|node| node.wants_vote)
    };
    let is_needed = |id| metrics.state.is_leader() || may_vote(metrics.id) && may_vote(id);
    let nodes = membership.nodes().map(|(id, node)| (*id, node));
    nodes.filter(|(id, _)| *id != metrics.id && is_needed(*id)).collect()
}

async fn send_keepalives(context: &Context, metrics: &Metrics) {
    let lanes = [Lane::Forward, Lane::Raft, Lane::Heartbeat];
    let standby =
        standby_peers(metrics).into_iter().flat_map(|(id, node)| lanes.map(|it| (id, node, it)));
    // A first burst of large writes must not wait for a handshake.
    let leader = metrics.current_leader.filter(|id| *id != metrics.id);
    let bulk =
        leader.and_then(|id| Some((id, metrics.membership_config.get_node(&id)?, Lane::Bulk)));
    let timeout = Timeout::Stall(KEEPALIVE_TIMEOUT);
    let requests = standby.chain(bulk).map(|(id, node, lane)| {
        context.peers.ask_with(id, node, lane, &Request::AskLease, timeout)
    });
    // The links log their own failures.
    join_all(requests).await;
}

fn warn_about_slow_links(
    context: &Context,
    metrics: &Metrics,
    warned_at: &mut BTreeMap<NodeId, Instant>,
) {
    warned_at.retain(|_, at| at.elapsed() < WARNING_INTERVAL);
    for (id, node) in standby_peers(metrics) {
        let round_trip = context.peers.lasting_round_trip(id);
        let Some(needed) = context.timing.election_timeout_needed_for(round_trip) else { continue };
        warned_at.entry(id).or_insert_with(|| {
            log::warn!(
                "slow link: a round trip to {} takes {} ms, which is too long for raft.election_timeout_min \
                 ({} ms) and can cause needless elections; set it to at least {}ms on all nodes, and \
                 raft.election_timeout_max to twice that",
                node.name,
                round_trip.as_millis(),
                context.timing.election_timeout_min.as_millis(),
                needed.as_millis()
            );
            Instant::now()
        });
    }
}
