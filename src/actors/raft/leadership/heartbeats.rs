//! The leader's heartbeat timer.
//!
//! openraft uses one setting both as the interval between heartbeats and as the timeout of each, so it would discard
//! every response on a link whose round trip exceeds the interval. It is therefore configured with
//! `RaftTiming::heartbeat_timeout`, and this task triggers the heartbeats. At most one is in flight to each peer, so a
//! distant peer receives one per round trip.

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::monitor::is_running;

/// Triggers heartbeats while this node is the leader, until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    if context.is_eventual() {
        return;
    }
    while is_running(&context, &raft) {
        let is_leader = raft.metrics().borrow_watched().state.is_leader();
        if is_leader && raft.trigger().heartbeat().await.is_err() {
            return;
        }
        context.next_tick(context.timing.heartbeat_interval).await;
    }
}
