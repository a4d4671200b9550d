//! The limits on client connections.
//!
//! Each API has its own limit, `limits.max_connections`, and both draw on one budget of file descriptors. An API may use
//! nearly all of that budget. It leaves the other a few, so that an operator can still reach the node.
//!
//! A connection also needs its memory, from a budget that all clients share (`admission::clients`). The first few
//! of each API are outside it, for the same reason.
//!
//! A server accepts a connection first and then waits for its permit, so that a client who waits is noticed. The server
//! must bound the number of these connections, and leave further ones in the kernel's backlog.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use super::Frontend;
use crate::memory::{self, Charge};
use crate::metrics::{Limit, Metrics};

/// The descriptors that each API leaves to the other, but at most a quarter of the budget.
const LEFT_TO_OTHER_API: usize = 64;

/// The interval at which a waiting connection reports the limit again.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// The file descriptors that a node's client connections may use.
pub(crate) struct DescriptorBudget {
    shared: Pool,
    max_per_api: usize,
}

impl DescriptorBudget {
    pub(crate) fn new(descriptors: usize, serves_both_apis: bool) -> DescriptorBudget {
        let left = if serves_both_apis { LEFT_TO_OTHER_API.min(descriptors / 4) } else { 0 };
        DescriptorBudget {
            shared: Pool::new(descriptors, Limit::OpenFiles),
            max_per_api: descriptors - left,
        }
    }
}

/// The connection limit of one API.
pub(crate) struct ConnectionLimit {
    /// A connection needs a permit of each, in this order.
    pools: Vec<Pool>,
    /// The budget for the memory of connections, unless they are outside it.
    memory: Option<Arc<memory::Pool>>,
    /// The slots of the connections that are outside that budget.
    exempt: Arc<Semaphore>,
    metrics: Arc<Metrics>,
}

/// The right to keep one connection open.
pub(crate) struct ConnectionPermit {
    _slots: Vec<OwnedSemaphorePermit>,
    _memory: Option<Charge>,
}

impl ConnectionLimit {
    pub(crate) fn of_api(frontend: &Frontend, max_connections: usize) -> ConnectionLimit {
        let DescriptorBudget { shared, max_per_api } = &frontend.descriptors;
        let own = if max_connections < *max_per_api {
            Pool::new(max_connections, Limit::Connections)
        } else {
            Pool::new(*max_per_api, Limit::OpenFiles)
        };
        let memory = Some(frontend.admission.clients.pool.clone());
        ConnectionLimit {
            pools: vec![own, shared.clone()],
            memory,
            exempt: Arc::new(Semaphore::new(LEFT_TO_OTHER_API)),
            metrics: frontend.metrics.clone(),
        }
    }

    /// Creates a limit outside the budget, so that probes pass when clients have used that up.
    pub(crate) fn for_monitoring(frontend: &Frontend, max_connections: usize) -> ConnectionLimit {
        let pools = vec![Pool::new(max_connections, Limit::MonitoringConnections)];
        let (exempt, metrics) = (Arc::new(Semaphore::new(0)), frontend.metrics.clone());
        ConnectionLimit { pools, memory: None, exempt, metrics }
    }

    /// Returns the most connections that can be open.
    pub(crate) fn capacity(&self) -> usize {
        self.pools[0].capacity
    }

    /// Waits until one more connection, which takes `cost_bytes` of memory, may be served.
    pub(crate) async fn acquire(&self, cost_bytes: usize) -> ConnectionPermit {
        let mut slots = Vec::with_capacity(self.pools.len());
        for pool in &self.pools {
            slots.push(pool.acquire(&self.metrics).await);
        }
        let exempt = self.exempt.clone().try_acquire_owned().ok();
        let Some(pool) = self.memory.as_ref().filter(|_| exempt.is_none()) else {
            slots.extend(exempt);
            return ConnectionPermit { _slots: slots, _memory: None };
        };
        let charge = match pool.take_within(cost_bytes, pool.limit_bytes()) {
            Some(charge) => charge,
            None => {
                reporting(pool.clone().take(cost_bytes), Limit::ClientMemory, &self.metrics).await
            }
        };
        ConnectionPermit { _slots: slots, _memory: Some(charge) }
    }
}

/// Waits for `waiting`, and reports `limit` again and again meanwhile.
async fn reporting<T>(waiting: impl Future<Output = T>, limit: Limit, metrics: &Metrics) -> T {
    let mut waiting = pin!(waiting);
    loop {
        metrics.limit_reached(limit);
        if let Ok(result) = timeout(REPORT_INTERVAL, &mut waiting).await {
            return result;
        }
    }
}

#[derive(Clone)]
struct Pool {
    permits: Arc<Semaphore>,
    capacity: usize,
    limit: Limit,
}

impl Pool {
    fn new(capacity: usize, limit: Limit) -> Pool {
        let capacity = capacity.clamp(1, Semaphore::MAX_PERMITS);
        Pool { permits: Arc::new(Semaphore::new(capacity)), capacity, limit }
    }

    async fn acquire(&self, metrics: &Metrics) -> OwnedSemaphorePermit {
        if let Ok(permit) = self.permits.clone().try_acquire_owned() {
            return permit;
        }
        let permit = reporting(self.permits.clone().acquire_owned(), self.limit, metrics).await;
        permit.expect("the semaphore is never closed")
    }
}
