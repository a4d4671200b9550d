//! The limits on the unary calls in flight: their number, and their memory.
//!
//! The plan has memory for some calls. Further ones borrow it from the waiting room. If that is full too, a few calls of each
//! connection still get a reserve, so that one client cannot shut out the others.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::call::Call;
use crate::etcd::error::{EtcdError, caused_by};
use crate::frontend::admission::UNCOUNTED_BYTES;
use crate::memory::{Charge, MemoryPlan};
use crate::metrics::Limit;

/// The size of the reserve, and how much of it one connection may use.
const RESERVED_CALLS: usize = 256;
pub(crate) const RESERVED_CALLS_PER_CONNECTION: usize = 4;

/// What a call waits for.
#[derive(Clone, Copy)]
pub(crate) enum Queue {
    Node,
    /// Another client, as the call for a lock does. That may take any time.
    OtherClients,
}

pub(crate) struct Slots {
    calls: Arc<Semaphore>,
    waiters: Arc<Semaphore>,
    planned: Arc<Semaphore>,
    reserved: Arc<Semaphore>,
}

/// The right of one call to be in flight.
pub(crate) struct Slot {
    _permit: OwnedSemaphorePermit,
    _memory: Memory,
}

#[expect(dead_code, reason = "the fields are released on drop")]
enum Memory {
    Planned(OwnedSemaphorePermit),
    Borrowed(Charge),
    Reserved([OwnedSemaphorePermit; 2]),
}

impl Slots {
    pub(crate) fn new(calls: usize, waiters: usize, plan: &MemoryPlan) -> Slots {
        let [calls, waiters, planned, reserved] = [calls, waiters, plan.calls(), RESERVED_CALLS]
            .map(|count| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS))));
        Slots { calls, waiters, planned, reserved }
    }

    pub(crate) fn take(&self, call: &Call, queue: Queue) -> Result<Slot, Status> {
        let take = |permits: &Arc<Semaphore>| permits.clone().try_acquire_owned().ok();
        let refusal = |limit| caused_by(limit, EtcdError::TooManyRequests.into());
        let frontend = call.frontend();
        let call_bytes = frontend.admission.clients.costs.call;
        let borrow =
            |len_bytes| frontend.admission.waiting.try_take(len_bytes).map(Memory::Borrowed);
        let (_permit, memory) = match queue {
            Queue::Node => {
                let permit = take(&self.calls).ok_or_else(|| refusal(Limit::Calls))?;
                let reserved = || Some([take(&call.client.reserved_calls)?, take(&self.reserved)?]);
                let memory = (take(&self.planned).map(Memory::Planned))
                    .or_else(|| borrow(call_bytes + UNCOUNTED_BYTES))
                    .or_else(|| reserved().map(Memory::Reserved));
                (permit, memory)
            }
            Queue::OtherClients => {
                (take(&self.waiters).ok_or_else(|| refusal(Limit::Watchers))?, borrow(call_bytes))
            }
        };
        Ok(Slot { _permit, _memory: memory.ok_or_else(|| refusal(Limit::ClientMemory))? })
    }
}
