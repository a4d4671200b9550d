//! The memory of the clients that stay: connections, streams and watches.
//!
//! Each takes a fixed amount from one budget ([`ClientCosts`]). A connection waits for it. Streams and watches are refused
//! instead, a little earlier, so that other clients can still connect. Watches are the first to be refused, so that they cannot
//! keep a lease from being renewed or a snapshot from being saved. Idle connections are closed before any of that happens.
//!
//! Most of the budget is usually free, so it also lends memory: to large headers, to waiting requests, and to slow transfers.

use std::sync::Arc;

use super::SlowClients;
use crate::frontend::connections::OpenConnections;
use crate::frontend::refusal::Refusal;
use crate::memory::{Charge, ClientCosts, MemoryPlan, Pool, SocketBudget};
use crate::metrics::{Limit, Metrics};

/// A buffer that grows by more than this must leave half of the buffers' share to others.
const USUAL_GROWTH_BYTES: usize = 16 << 10;

/// What takes memory for as long as its client likes.
#[derive(Clone, Copy)]
pub(crate) enum Subscription {
    Watch {
        key_bytes: usize,
    },
    WatchStream,
    OtherStream,
    /// A value that is queued for a stream.
    Value {
        len_bytes: usize,
    },
}

/// The budget of a process.
#[derive(Clone)]
pub(crate) struct ClientMemory {
    pub pool: Arc<Pool>,
    pub costs: ClientCosts,
    /// The share of the budget that enlarged buffers may take, so that large headers cannot shut out new connections.
    buffers: Arc<Pool>,
    pub sockets: SocketBudget,
    pub slow: SlowClients,
    pub connections: Arc<OpenConnections>,
}

impl ClientMemory {
    pub(crate) fn new(plan: &MemoryPlan) -> ClientMemory {
        let (pool, limit_bytes) = (Pool::new(plan.client_bytes()), plan.client_bytes());
        let connections = Arc::<OpenConnections>::default();
        // Headers leave a reserve to new connections. Slow transfers last longer, and leave the streams' reserve too.
        let buffers = pool.share(limit_bytes / 2, limit_bytes / 16 * 15);
        let slow = pool.share(limit_bytes / 2, limit_bytes / 8 * 7);
        ClientMemory {
            costs: plan.client_costs(),
            buffers,
            sockets: SocketBudget::new(plan.socket_bytes(), Pool::new(plan.socket_growth_bytes())),
            slow: SlowClients::new(slow, connections.clone()),
            connections,
            pool,
        }
    }

    /// Takes memory by which a connection's buffer outgrows its usual cost.
    pub(crate) fn try_enlarge_buffer(&self, len_bytes: usize) -> Option<Charge> {
        let divisor = if len_bytes <= USUAL_GROWTH_BYTES { 1 } else { 2 };
        self.buffers.take_within(len_bytes, self.buffers.limit_bytes() / divisor)
    }

    /// Takes memory that only makes a transfer faster, as long as no client could need it soon.
    pub(crate) fn try_take_spare(&self, len_bytes: usize) -> Option<Charge> {
        let is_spare = self.pool.used_bytes() + len_bytes <= self.pool.limit_bytes() / 4 * 3;
        is_spare.then(|| self.try_enlarge_buffer(len_bytes))?
    }

    /// Returns the memory that a subscription takes, and the most that may then be in use.
    pub(super) fn cost_of(&self, kind: Subscription) -> (usize, usize) {
        let limit_bytes = self.pool.limit_bytes();
        let (len_bytes, reserve_bytes) = match kind {
            Subscription::Watch { key_bytes } => {
                (self.costs.watch + 2 * key_bytes, limit_bytes / 8)
            }
            Subscription::WatchStream => (self.costs.stream, limit_bytes / 8),
            Subscription::OtherStream => (self.costs.stream, limit_bytes / 16),
            Subscription::Value { len_bytes } => (len_bytes, limit_bytes / 4),
        };
        (len_bytes, limit_bytes - reserve_bytes)
    }

    pub(crate) fn subscribe(
        &self,
        kind: Subscription,
        metrics: &Metrics,
    ) -> Result<Charge, Refusal> {
        let (len_bytes, max_bytes) = self.cost_of(kind);
        let from_idle_connections = || {
            let excess_bytes = (self.pool.used_bytes() + len_bytes).saturating_sub(max_bytes);
            self.connections.free_memory(excess_bytes).then(|| {
                metrics.limit_reached(Limit::IdleConnections);
                self.pool.charge(len_bytes)
            })
        };
        self.pool.take_within(len_bytes, max_bytes).or_else(from_idle_connections).ok_or_else(|| {
            metrics.limit_reached(Limit::ClientMemory);
            self.slow.reclaim();
            Refusal::Overloaded(format!(
                "this node has reached its memory limit for connections, streams and watches ({} MiB); use another \
                 member, or give the node more memory",
                self.pool.limit_bytes() >> 20
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn transfers_leave_memory_for_streams_beside_the_most_watches() {
        let (clients, metrics) = (ClientMemory::new(&MemoryPlan::assumed()), Metrics::new("test"));
        let subscribe = |kind| clients.subscribe(kind, &metrics).ok();
        let mut held = Vec::from_iter(std::iter::from_fn(|| subscribe(Subscription::WatchStream)));
        held.extend(std::iter::from_fn(|| clients.try_take_spare(64 << 10)));
        held.extend(std::iter::from_fn(|| clients.slow.share.try_take(1 << 10)));
        assert!(subscribe(Subscription::OtherStream).is_some());
    }
}
