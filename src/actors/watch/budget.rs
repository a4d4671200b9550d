//! The memory of the events that watchers have yet to receive.
//!
//! An event counts until its last holder drops it, which may be a connection that has stalled. The fan-out never waits, so it
//! stops sharing events before the budget is full ([`super::fanout`]). A feed that reads events for itself waits for their memory.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::timeout;

use crate::memory::{Charge, MemoryPlan, Pool};
use crate::metrics::Metrics;

/// The time for which memory is kept for a feed that has waited for it. Its client may have stalled meanwhile.
const GRANT_TIMEOUT: Duration = Duration::from_millis(250);

/// The memory of a span in a mailbox.
const SPAN_BYTES: usize = 200;

/// The bounds of the spans that a mailbox may have. The minimum is part of the cost of a watch.
const MIN_SPANS: usize = 4;
const MAX_SPANS: usize = 64;

/// Memory that is kept for a feed until this is dropped or [`GRANT_TIMEOUT`] has passed.
pub(super) struct Grant(oneshot::Sender<()>);

impl Grant {
    pub(crate) fn is_valid(&self) -> bool {
        !self.0.is_closed()
    }
}

/// The budget of one store's watchers.
#[derive(Clone)]
pub(super) struct EventBudget {
    pub pool: Arc<Pool>,
    /// Batches up to this size never wait, so that quiet watchers go on. They are part of the cost of a client.
    pub small_bytes: usize,
}

/// An event's share of the budget, released on drop.
pub(crate) struct Share(pub(super) Charge);

impl EventBudget {
    pub(crate) fn new(plan: &MemoryPlan) -> EventBudget {
        EventBudget { pool: Pool::new(plan.event_bytes()), small_bytes: plan.small_batch_bytes() }
    }

    /// Returns the limit on the events in mailboxes. The other half is for encodings, and for the events that feeds read.
    pub(crate) fn max_queued_bytes(&self) -> usize {
        self.pool.limit_bytes() / 2
    }

    /// Returns the spans that each of `watchers` may have. They cannot be charged, because a feed may need memory to read one.
    pub(crate) fn max_spans(&self, watchers: usize) -> usize {
        (self.pool.limit_bytes() / 4 / SPAN_BYTES / watchers.max(1)).clamp(MIN_SPANS, MAX_SPANS)
    }

    pub(crate) fn share(&self, len_bytes: usize) -> Share {
        Share(self.pool.charge(len_bytes))
    }

    /// Queues for `len_bytes`. Dropping the result gives up the place.
    pub(crate) fn request(
        &self,
        len_bytes: usize,
        metrics: Arc<Metrics>,
    ) -> oneshot::Receiver<Grant> {
        let waiter = metrics.memory.waiter();
        let (pool, (mut reply, granted)) = (self.pool.clone(), oneshot::channel());
        tokio::spawn(async move {
            let _charge = tokio::select! {
                biased;
                () = reply.closed() => return,
                charge = metrics.waiting_for_memory(pool.take(len_bytes)) => charge,
            };
            drop(waiter);
            let (grant, used) = oneshot::channel();
            drop(reply.send(Grant(grant)));
            drop(timeout(GRANT_TIMEOUT, used).await);
        });
        granted
    }
}

impl Share {
    /// Counts `len_bytes` more in the same budget.
    pub(crate) fn another(&self, len_bytes: usize) -> Share {
        Share(self.0.pool().charge(len_bytes))
    }
}
