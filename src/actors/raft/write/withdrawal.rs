//! The follower's withdrawal of a forwarded write, which settles it ([`crate::actors::admission`]).
//!
//! The write names the only term in which it may be appended. It is therefore settled once the leader has answered the withdrawal,
//! or this node is in a later term. Either way, it precedes all later writes in the log, or never enters it.

use openraft::async_runtime::WatchReceiver;
use tokio::time::sleep;

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::{Lane, Timeout};
use crate::actors::raft::rpc::Request;
use crate::actors::raft::types::PeerNode;
use crate::types::NodeId;

/// A write that was sent to `leader` over `lane`.
#[derive(Clone, Copy)]
pub(super) struct SentWrite<'a> {
    pub leader: NodeId,
    pub node: &'a PeerNode,
    pub lane: Lane,
    pub number: u64,
    pub term: u64,
}

impl SentWrite<'_> {
    /// Returns a future that withdraws the write of a caller who has gone. It completes when that is settled.
    pub(crate) fn withdraw(
        self,
        context: &Context,
        raft: &RaftHandle,
    ) -> impl Future<Output = ()> + use<> {
        SentWrite { lane: Lane::Forward, ..self }.settle(context, raft)
    }

    /// Works like `withdraw`, but the request follows the write. A write that only needs more time on a slow link thus commits.
    pub(crate) fn settle(
        self,
        context: &Context,
        raft: &RaftHandle,
    ) -> impl Future<Output = ()> + use<> {
        let SentWrite { leader, lane, number, term, .. } = self;
        let limit = context.timing.contact_timeout();
        let (peers, node, timing) = (context.peers.clone(), self.node.clone(), context.timing);
        let answered = async move {
            let (request, timeout) = (Request::Withdraw { number }, Timeout::Stall(limit));
            while peers.ask_with(leader, &node, lane, &request, timeout).await.is_err() {
                sleep(timing.heartbeat_interval).await;
            }
        };
        let mut metrics = raft.metrics();
        async move {
            let term_ended = async {
                while metrics.borrow_watched().current_term <= term {
                    if metrics.changed().await.is_err() {
                        return;
                    }
                }
            };
            tokio::select! {
                biased;
                () = term_ended => {}
                () = answered => {}
            }
        }
    }
}
