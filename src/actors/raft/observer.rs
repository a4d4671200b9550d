//! A hook through which the simulator follows the consensus of the nodes on its thread, and delays them between two steps. A real
//! node never sets it, and this module is not a stable API.

use std::cell::RefCell;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::types::NodeId;

/// A step of one incarnation.
#[derive(Debug, Clone, Copy)]
pub enum Event {
    /// Raft starts with this stored term. `last_index` is the last entry in the log or the store.
    Started { term: u64, last_index: Option<u64>, has_lease_reads: bool },
    /// The node tells the leader of `term` that its log is durable up to `index`.
    Acknowledged { term: u64, index: u64 },
    /// The node promises the leader of `term` to help elect no other.
    Promised { term: u64, until: Instant },
    /// The node grants a vote, or asks for votes for itself.
    Voted { term: u64, candidate: NodeId },
    /// The node sends an append as the leader of `term`.
    Led { term: u64 },
    /// The leader of `term` counts the log of `peer` as durable up to `index`.
    Counted { term: u64, peer: NodeId, index: u64 },
    /// The leader finds that `peer` lacks an entry that it has acknowledged.
    FoundRegression { peer: NodeId },
    /// The leader of `term` gives up its lease, and asks another voter to take over.
    HandedOver { term: u64 },
    /// The node has a read index for `term`, for which it has queried other voters.
    ConfirmedRead { term: u64 },
    /// The node takes a read index from its lease.
    LeaseRead { term: u64 },
    /// The node starts, but may not run Raft. It still answers the queries of other members.
    StartedWithoutRaft,
}

/// A place at which a real node can be held up by its threads or its disk, while its other tasks continue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DelayPoint {
    /// Between the end of the old leader's lease and the vote for its successor.
    Takeover,
    /// Between finding that this node leads and choosing a read index.
    ReadIndex,
}

/// The simulator's side of the hook.
pub trait Observer {
    fn observe(&self, node: NodeId, event: Event);

    fn delay(&self, point: DelayPoint) -> Option<Duration>;
}

thread_local! {
    static OBSERVER: RefCell<Option<Box<dyn Observer>>> = const { RefCell::new(None) };
}

/// Sets or removes the observer of this thread.
pub fn set(observer: Option<Box<dyn Observer>>) {
    OBSERVER.set(observer);
}

pub(super) fn notify(node: NodeId, event: Event) {
    OBSERVER.with_borrow(|observer| observer.iter().for_each(|it| it.observe(node, event)));
}

pub(super) async fn delay(point: DelayPoint) {
    if let Some(delay) = OBSERVER.with_borrow(|observer| observer.as_ref()?.delay(point)) {
        Box::pin(sleep(delay)).await;
    }
}
