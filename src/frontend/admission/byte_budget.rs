//! The byte budget, which limits the memory of all request and response bodies.
//!
//! It covers a body from its first byte: a request body until the node has responded, and a response body until it is handed to
//! the socket. Bodies up to [`UNCOUNTED_BYTES`] are not counted; the limits on requests and connections bound those.
//!
//! The last part of the budget is a reserve, which the clients that hold the most cannot use ([`Shares`]).

use std::sync::Arc;

use crate::actors::messages::{ClientId, Shares};
use crate::frontend::refusal::Refusal;
use crate::frontend::trace;
use crate::metrics::{Limit, Metrics};
use crate::sync::Mutex;

/// Bodies up to this size are not charged to the byte budget, so most requests never touch the shared counter.
pub const UNCOUNTED_BYTES: usize = 16 * 1024;

/// The granularity in which a growing body acquires budget.
pub const STEP_BYTES: usize = 64 * 1024;

pub(super) struct ByteBudget {
    /// The bytes that are open to all clients.
    common_bytes: usize,
    reserve_bytes: usize,
    shares: Mutex<Shares>,
    metrics: Arc<Metrics>,
}

impl ByteBudget {
    pub fn new(total_bytes: usize, reserve_bytes: usize, metrics: Arc<Metrics>) -> Arc<ByteBudget> {
        let (common_bytes, shares) = (total_bytes - reserve_bytes, Mutex::default());
        Arc::new(ByteBudget { common_bytes, reserve_bytes, shares, metrics })
    }

    /// Creates an empty share, which grows with a body.
    pub fn hold(self: &Arc<Self>) -> MemoryHold {
        MemoryHold { budget: self.clone(), client: ClientId::default(), held_bytes: 0 }
    }

    fn try_take(&self, client: ClientId, len_bytes: usize) -> bool {
        let (mut shares, amount) = (self.shares.lock(), len_bytes as u64);
        let open_bytes = self.common_bytes + shares.reserve_for(client, amount, self.reserve_bytes);
        let fits = shares.total().saturating_add(amount) <= open_bytes as u64;
        if fits {
            shares.add(client, amount);
            self.metrics.http_body_bytes.inc_by(amount as i64);
        }
        fits
    }
}

/// A share of the byte budget, released on drop.
pub struct MemoryHold {
    budget: Arc<ByteBudget>,
    client: ClientId,
    held_bytes: usize,
}

impl MemoryHold {
    /// Creates another, empty share of the same budget.
    pub fn new_empty(&self) -> MemoryHold {
        self.budget.hold()
    }

    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Grows the share to cover a body of `len_bytes`. Returns `false` and changes nothing if the budget is exhausted.
    pub fn try_grow(&mut self, len_bytes: usize) -> bool {
        if len_bytes <= UNCOUNTED_BYTES.max(self.held_bytes()) {
            return true;
        }
        if self.held_bytes == 0 {
            self.client = trace::client();
        }
        let wanted_bytes = len_bytes.next_multiple_of(STEP_BYTES);
        let has_grown = self.budget.try_take(self.client, wanted_bytes - self.held_bytes);
        if has_grown {
            self.held_bytes = wanted_bytes;
        }
        has_grown
    }

    /// Calls [`MemoryHold::try_grow`], and turns a failure into the error that clients see.
    pub fn grow(&mut self, len_bytes: usize) -> Result<(), Refusal> {
        if self.try_grow(len_bytes) {
            return Ok(());
        }
        self.budget.metrics.limit_reached(Limit::BodyBytes);
        let detail = "this node has reached its memory limit for request and response bodies; try again later";
        Err(Refusal::Overloaded(detail.to_owned()))
    }

    /// Releases all bytes, so that the share can cover another body.
    pub fn release(&mut self) {
        let held_bytes = std::mem::take(&mut self.held_bytes);
        if held_bytes > 0 {
            self.budget.shares.lock().remove(self.client, held_bytes as u64);
            self.budget.metrics.http_body_bytes.dec_by(held_bytes as i64);
        }
    }
}

impl Drop for MemoryHold {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::frontend::trace::{RequestContext, RequestIds};

    #[tokio::test]
    async fn reserve_is_left_to_a_client_that_holds_little() {
        let budget =
            ByteBudget::new(16 * STEP_BYTES, 4 * STEP_BYTES, Arc::new(Metrics::new("test")));
        let hold_for = async |port: u16, steps: usize| {
            let client = Some(SocketAddr::from(([127, 0, 0, 1], port)));
            let mut hold = budget.hold();
            let growing = async { hold.try_grow(steps * STEP_BYTES) };
            let context = RequestContext::new(client, None, &RequestIds::new(0));
            context.scope(growing).await.then_some(hold)
        };
        let noisy = hold_for(1, 12).await;
        assert!(noisy.is_some() && hold_for(1, 1).await.is_none());
        assert!(hold_for(2, 2).await.is_some());
    }
}
