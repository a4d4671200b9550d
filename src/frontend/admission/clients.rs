//! The memory of the clients that stay: connections, streams and watches.
//!
//! Each takes a fixed amount from one budget ([`ClientCosts`]). A connection waits for it. Streams and watches are refused
//! instead, a little earlier, so that other clients can still connect.

use std::sync::Arc;

use crate::frontend::refusal::Refusal;
use crate::memory::{Charge, ClientCosts, MemoryPlan, Pool};
use crate::metrics::{Limit, Metrics};

/// Streams and watches leave one in this many bytes to connections.
const RESERVE_DIVISOR: usize = 8;

/// The budget of a process.
#[derive(Clone)]
pub(crate) struct ClientMemory {
    pub pool: Arc<Pool>,
    pub costs: ClientCosts,
}

impl ClientMemory {
    pub fn new(plan: &MemoryPlan) -> ClientMemory {
        ClientMemory { pool: Pool::new(plan.client_bytes()), costs: plan.client_costs() }
    }

    /// Takes the memory of a stream or a watch.
    pub fn subscribe(&self, len_bytes: usize, metrics: &Metrics) -> Result<Charge, Refusal> {
        let limit_bytes = self.pool.limit_bytes();
        self.pool.take_within(len_bytes, limit_bytes - limit_bytes / RESERVE_DIVISOR).ok_or_else(|| {
            metrics.limit_reached(Limit::ClientMemory);
            Refusal::Overloaded(format!(
                "this node has reached its memory limit for connections, streams and watches ({} MiB); use another \
                 member, or give the node more memory",
                limit_bytes >> 20
            ))
        })
    }
}
