//! The leader's heartbeat timer.
//!
//! openraft uses one setting both as the interval between heartbeats and as the timeout of each, so it would discard
//! every response on a link whose round trip exceeds the interval. It is therefore configured with
//! `RaftTiming::heartbeat_timeout`, and this task triggers the heartbeats. At most one is in flight to each peer, so a
//! distant peer receives one per round trip.
//!
//! A leader that has lost its quorum must stop sending heartbeats. The followers that still receive them would refuse
//! to vote, although they may be able to form a quorum with other nodes. Such a leader therefore probes the voters with
//! a request that has no effect on them, and sends a heartbeat as soon as a quorum responds.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use openraft::async_runtime::WatchReceiver;

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::Lane;
use crate::actors::raft::rpc::Request;
use crate::actors::raft::voters::Voters;
use crate::types::NodeId;

/// Triggers heartbeats while this node is the leader, until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    if context.is_eventual() {
        return;
    }
    while context.is_running(&raft) {
        context.look_for_pause();
        let is_leader = raft.metrics().borrow_watched().state.is_leader();
        let is_due = is_leader && (context.leads(&raft) || quorum_responds(&context, &raft).await);
        if is_due && raft.trigger().heartbeat().await.is_err() {
            return;
        }
        context.next_tick(context.timing.heartbeat_interval).await;
    }
}

/// Returns whether a quorum responds to a probe.
async fn quorum_responds(context: &Context, raft: &RaftHandle) -> bool {
    let membership = raft.metrics().borrow_watched().membership_config.clone();
    let (own, limit) = (context.own_id(), context.timing.heartbeat_timeout());
    let probe = async |id: NodeId| {
        if id != own {
            let node = membership.get_node(&id)?;
            context.peers.ask(id, node, Lane::Heartbeat, &Request::AskTerm, limit).await.ok()?;
        }
        Some(id)
    };
    let mut probes: FuturesUnordered<_> = membership.voter_ids().map(probe).collect();
    let mut responded = BTreeSet::new();
    while let Some(id) = probes.next().await {
        responded.extend(id);
        if Voters::of(&membership).has_quorum(|id| responded.contains(&id)) {
            return true;
        }
    }
    false
}
