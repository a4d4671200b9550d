//! The task that measures the latency of the path of writes, whenever the window of the write queue asks for that.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;

use super::Attempt;
use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::{self, Lane};
use crate::actors::raft::rpc::Request;
use crate::knobs;
use crate::types::Operation;

/// The interval between checks whether the Raft instance has stopped.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout of a request. The probe gives up earlier, so a busy connection is not taken for a dead one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until this Raft instance stops.
pub(in crate::actors::raft) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let queue = &context.write_queue;
    while context.is_running(&raft) {
        tokio::select! {
            biased;
            () = queue.until_probe_is_due() => {
                knobs::probe("window_probed");
                queue.probe(|| round_trip(&context, &raft)).await;
            }
            () = context.next_tick(CHECK_INTERVAL) => {}
        }
    }
}

/// Commits an entry that changes nothing, or on a follower sends a trivial request over the connections that carry writes.
async fn round_trip(context: &Context, raft: &Arc<RaftHandle>) -> bool {
    if context.leads(raft) {
        return matches!(
            context.submit(raft, Operation::Tick, REQUEST_TIMEOUT).await,
            Attempt::Done(_)
        );
    }
    let Some((leader, node)) = context.leader(raft) else { return false };
    let links =
        [Lane::Forward, Lane::Bulk].map(|channel| context.peers.link(leader, &node, channel));
    let requests = links.iter().map(|link| peers::ask(link, &Request::AskLease, REQUEST_TIMEOUT));
    join_all(requests).await.iter().all(Result::is_ok)
}
