//! The byte budget, which limits the memory of all request and response bodies.
//!
//! It covers a body from its first byte: a request body until the node has responded, and a response body until it is handed to
//! the socket. Small bodies are not counted; the limits on requests and connections bound those.
//!
//! The last part of the budget is a reserve, which the clients that hold the most cannot use ([`Shares`]).
//!
//! A request that finds the budget exhausted waits, in order ([`Pool`]). Its connection holds a little meanwhile, which the
//! [`WaitingRoom`] counts. Only when that is full too are requests refused.
//!
//! Two types rule out a deadlock. A [`MemoryHold`] may take the last bytes, so it gives up what it has before it waits. An
//! [`ArrivingBody`] keeps what it has during a wait, so it takes parts only from the first half of the budget.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::WaitingRoom;
use crate::frontend::refusal::Refusal;
use crate::frontend::trace;
use crate::memory::{Charge, MAX_UNCOUNTED_BYTES, Pool};
use crate::metrics::{Limit, Metrics};
use crate::sync::Mutex;
use conure_node::actors::messages::{ClientId, Shares};

/// With enough memory, bodies up to this size are not charged to the byte budget, so most requests never touch the shared counter.
pub(crate) const UNCOUNTED_BYTES: usize = MAX_UNCOUNTED_BYTES;

/// The granularity in which a growing body then acquires budget.
pub(crate) const STEP_BYTES: usize = STEP_FACTOR * UNCOUNTED_BYTES;

/// The ratio of a step to the largest body that is not counted.
const STEP_FACTOR: usize = 4;

/// The most memory of a waiting request: what it has read before it began to wait, and the buffers of its connection.
const WAITER_BYTES: usize = 32 * 1024;

pub(super) struct ByteBudget {
    /// The bytes that are open to all clients.
    common: Arc<Pool>,
    reserve_bytes: usize,
    uncounted_bytes: usize,
    shares: Mutex<Shares>,
    waiting: WaitingRoom,
    metrics: Arc<Metrics>,
}

impl ByteBudget {
    pub(crate) fn new(
        total_bytes: usize,
        reserve_bytes: usize,
        uncounted_bytes: usize,
        waiting: WaitingRoom,
        metrics: Arc<Metrics>,
    ) -> Arc<ByteBudget> {
        let (common, shares) = (Pool::new(total_bytes - reserve_bytes), Mutex::default());
        Arc::new(ByteBudget { common, reserve_bytes, uncounted_bytes, shares, waiting, metrics })
    }

    /// Creates an empty share, which grows with a body.
    pub(crate) fn hold(self: &Arc<Self>) -> MemoryHold {
        let (budget, client) = (self.clone(), ClientId::default());
        MemoryHold { budget, client, charge: None, refused_bytes: None }
    }

    fn in_steps(&self, len_bytes: usize) -> usize {
        len_bytes.next_multiple_of(STEP_FACTOR * self.uncounted_bytes)
    }

    fn try_take(&self, client: ClientId, len_bytes: usize) -> Option<Charge> {
        self.common.try_take(len_bytes).or_else(|| {
            let open = self.shares.lock().reserve_for(client, len_bytes as u64, self.reserve_bytes);
            // A body that the reserve could not hold must not overtake those that wait.
            let max_bytes = if len_bytes <= open { self.common.limit_bytes() + open } else { 0 };
            self.common.take_within(len_bytes, max_bytes)
        })
    }

    fn refusal(&self) -> Refusal {
        self.metrics.limit_reached(Limit::BodyBytes);
        Refusal::Overloaded(format!(
            "this node has reached its memory limit for request and response bodies ({} MiB); try again later, \
             or give the node more memory",
            (self.common.limit_bytes() + self.reserve_bytes) >> 20
        ))
    }
}

/// A share of the byte budget, released on drop. It holds nothing while it waits.
pub(crate) struct MemoryHold {
    budget: Arc<ByteBudget>,
    client: ClientId,
    charge: Option<Charge>,
    /// The size to which [`MemoryHold::grow`] last failed to grow.
    refused_bytes: Option<usize>,
}

impl MemoryHold {
    /// Creates another, empty share of the same budget.
    pub(crate) fn new_empty(&self) -> MemoryHold {
        self.budget.hold()
    }

    /// Moves the share out, leaving an empty one.
    pub(crate) fn take(&mut self) -> MemoryHold {
        let empty = self.new_empty();
        std::mem::replace(self, empty)
    }

    /// Reports that the budget is exhausted, and returns the error that clients see.
    pub(crate) fn refusal(&self) -> Refusal {
        self.budget.refusal()
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.charge.as_ref().map_or(0, Charge::len_bytes)
    }

    /// Returns the bytes that the share lacks for a body of `len_bytes`, if any.
    fn missing_bytes(&mut self, len_bytes: usize) -> Option<usize> {
        if len_bytes <= self.budget.uncounted_bytes.max(self.held_bytes()) {
            return None;
        }
        if self.charge.is_none() {
            self.client = trace::client();
        }
        Some(self.budget.in_steps(len_bytes) - self.held_bytes())
    }

    fn add(&mut self, more: Charge) {
        self.budget.shares.lock().add(self.client, more.len_bytes() as u64);
        self.budget.metrics.http_body_bytes.inc_by(more.len_bytes() as i64);
        match &mut self.charge {
            Some(charge) => charge.merge(more),
            None => self.charge = Some(more),
        }
    }

    /// Grows the share to cover a body of `len_bytes`. Returns `false` and changes nothing if the budget is exhausted.
    pub(crate) fn try_grow(&mut self, len_bytes: usize) -> bool {
        let Some(missing_bytes) = self.missing_bytes(len_bytes) else { return true };
        self.budget.try_take(self.client, missing_bytes).map(|more| self.add(more)).is_some()
    }

    /// Grows the share to cover a body of `len_bytes`, without waiting. The body may exceed the budget if others use at most half of
    /// it, so the caller must limit its size.
    pub(crate) fn grow(&mut self, len_bytes: usize) -> Result<(), Refusal> {
        if self.try_grow(len_bytes) {
            return Ok(());
        }
        let missing_bytes = self.missing_bytes(len_bytes).unwrap_or(0);
        let common = &self.budget.common;
        let max_bytes = common.limit_bytes() / 2 + self.held_bytes() + missing_bytes;
        let more = common.take_within(missing_bytes, max_bytes);
        self.refused_bytes = more.is_none().then_some(len_bytes);
        self.add(more.ok_or_else(|| self.budget.refusal())?);
        Ok(())
    }

    /// Returns the size to which [`MemoryHold::grow`] has failed to grow since the last call, if any.
    pub(crate) fn take_refused_bytes(&mut self) -> Option<usize> {
        self.refused_bytes.take()
    }

    /// Like [`MemoryHold::grow`], but at most to twice the budget.
    pub(crate) fn try_exceed(&mut self, len_bytes: usize) -> bool {
        let budget_bytes = self.budget.common.limit_bytes() + self.budget.reserve_bytes;
        len_bytes <= 2 * budget_bytes && self.grow(len_bytes).is_ok()
    }

    /// Waits until the share covers a body of `len_bytes`, which may exceed the budget. What it had moves to the waiting room
    /// meanwhile.
    pub(crate) async fn wait_for(
        &mut self,
        len_bytes: usize,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        if self.try_grow(len_bytes) {
            return Ok(());
        }
        self.wait_empty(WAITER_BYTES.min(len_bytes).max(self.held_bytes()), len_bytes, deadline)
            .await
    }

    /// Works like [`MemoryHold::wait_for`], for a caller that has `present_bytes` of the body in memory already. Like
    /// [`MemoryHold::grow`], it may go before those that wait.
    pub(crate) async fn wait_with(
        &mut self,
        present_bytes: usize,
        len_bytes: usize,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        if self.grow(len_bytes).is_ok() {
            return Ok(());
        }
        self.refused_bytes = None;
        self.wait_empty(present_bytes, len_bytes, deadline).await
    }

    async fn wait_empty(
        &mut self,
        present_bytes: usize,
        len_bytes: usize,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let place = self.budget.waiting.try_take(present_bytes);
        if place.is_some() {
            self.release();
        }
        self.wait_in(place, len_bytes, deadline).await
    }

    async fn wait_in(
        &mut self,
        place: Option<Charge>,
        len_bytes: usize,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let missing_bytes = self.missing_bytes(len_bytes).unwrap_or(0);
        let budget = &self.budget;
        let _place = place.ok_or_else(|| budget.refusal())?;
        if budget.common.used_bytes() > budget.common.limit_bytes() / 2 {
            budget.metrics.limit_reached(Limit::BodyBytes);
        }
        let taking = Box::pin(timeout_at(deadline, budget.common.clone().take(missing_bytes)));
        let more = taking.await.map_err(|_| budget.refusal())?;
        self.add(more);
        Ok(())
    }

    /// Returns the result of `read` once the share covers its `size`. A result for which there is no memory
    /// is dropped, and read again after the wait. If it has grown meanwhile, the excess is not counted.
    pub(crate) async fn read_within<T, E: From<Refusal>>(
        &mut self,
        timeout: Duration,
        read: impl AsyncFn() -> Result<T, E>,
        size: impl FnOnce(&T) -> usize,
    ) -> Result<T, E> {
        let len_bytes = {
            let result = read().await?;
            let len_bytes = size(&result);
            if self.try_grow(len_bytes) {
                return Ok(result);
            }
            len_bytes
        };
        // Boxed, so that the future of a read that fits stays small.
        let reading_again = async {
            self.wait_for(len_bytes, Instant::now() + timeout).await?;
            read().await
        };
        Box::pin(reading_again).await
    }

    /// Releases what a body of `len_bytes` does not need.
    pub(crate) fn shrink(&mut self, len_bytes: usize) {
        let kept_bytes = self.budget.in_steps(len_bytes);
        let Some(charge) = self.charge.as_mut().filter(|it| it.len_bytes() > kept_bytes) else {
            return;
        };
        let released_bytes = charge.len_bytes() - kept_bytes;
        self.budget.shares.lock().remove(self.client, released_bytes as u64);
        self.budget.metrics.http_body_bytes.dec_by(released_bytes as i64);
        charge.shrink_to(kept_bytes);
    }

    /// Releases all bytes, so that the share can cover another body.
    pub(crate) fn release(&mut self) {
        self.shrink(0);
        self.charge = None;
    }
}

/// The share of a request body that has not arrived completely. It may wait for the rest while it holds a part.
pub(crate) struct ArrivingBody(MemoryHold);

impl ArrivingBody {
    /// Creates an empty share of the budget of `hold`.
    pub(crate) fn new(hold: &MemoryHold) -> ArrivingBody {
        ArrivingBody(hold.new_empty())
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.0.held_bytes()
    }

    /// Grows the share to cover the first `len_bytes`, unless that would fill more than half of the budget.
    pub(crate) fn try_cover_part(&mut self, len_bytes: usize) -> bool {
        let missing_bytes = self.0.missing_bytes(len_bytes);
        missing_bytes.is_none_or(|missing| self.0.budget.common.is_half_empty_after(missing))
            && self.0.try_grow(len_bytes)
    }

    /// Waits until the share covers the most that the body can take, so that it never waits again. `on_wait` runs before a wait,
    /// and its result is dropped afterwards.
    pub(crate) async fn cover_all<T>(
        &mut self,
        max_bytes: usize,
        timeout: Duration,
        on_wait: impl FnOnce() -> T,
    ) -> Result<(), Refusal> {
        if self.0.try_grow(max_bytes) {
            return Ok(());
        }
        let (_waiting, place) =
            (on_wait(), self.0.budget.waiting.try_take(WAITER_BYTES.min(max_bytes)));
        Box::pin(self.0.wait_in(place, max_bytes, Instant::now() + timeout)).await
    }

    /// Moves out the share of the complete body, leaving an empty one.
    pub(crate) fn finish(&mut self) -> MemoryHold {
        self.0.take()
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
    use crate::frontend::admission::ClientMemory;
    use crate::frontend::trace::{RequestContext, RequestIds};
    use crate::memory::MemoryPlan;

    #[tokio::test]
    async fn reserve_is_left_to_a_client_that_holds_little() {
        let plan = MemoryPlan::assumed();
        let budget = ByteBudget::new(
            16 * STEP_BYTES,
            4 * STEP_BYTES,
            UNCOUNTED_BYTES,
            WaitingRoom::new(&plan, &ClientMemory::new(&plan)),
            Arc::new(Metrics::new("test")),
        );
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
