//! The time from which a node that has just started may campaign.
//!
//! It waits until it has looked for a successor of its cluster, and until any promise from before its restart has expired.
//! Two old members that are close to each other could otherwise elect a leader before a distant successor has answered.

use std::sync::Arc;

use tokio::time::sleep;

use super::takeover;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;

/// Allows elections, by takeover and by timer, as soon as that is safe.
pub async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    // Raft has published the members in its log by the time that it handles a request. Those in the store may be older.
    if raft.with_raft_state(|_| ()).await.is_err()
        || context.find_successor(context.members().members).await
    {
        return;
    }
    if raft.voter_ids().eq([context.own_id()]) && raft.trigger().elect(false).await.is_err() {
        log::warn!("failed to start an election: Raft has stopped");
    }
    context.peers.dialer().spawner.spawn(takeover::run(context.clone(), raft.clone()));
    sleep(context.remaining_restart_promise()).await;
    raft.runtime_config().elect(true);
}
