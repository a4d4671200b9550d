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
//! [`super::ArrivingBody`] keeps what it has during a wait, so it takes parts only from the first half of the budget.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};

use super::{MAX_UNMONITORED_BYTES, NoRoom, ResponseMemory, SlowClients, Unsent, WaitingRoom};
use crate::frontend::refusal::Refusal;
use crate::frontend::trace;
use crate::memory::{Charge, MAX_UNCOUNTED_BYTES, MemoryPlan, Pool};
use crate::metrics::{Limit, Metrics};
use crate::sync::Mutex;
use conure_node::actors::messages::{ClientId, Shares};

/// With enough memory, bodies up to this size are not charged to the byte budget, so most requests never touch the shared counter.
pub(crate) const UNCOUNTED_BYTES: usize = MAX_UNCOUNTED_BYTES;

/// The granularity in which a growing body then acquires budget.
pub(crate) const STEP_BYTES: usize = STEP_FACTOR * UNCOUNTED_BYTES;

/// The ratio of a step to the largest body that is not counted.
const STEP_FACTOR: usize = 4;

pub(super) struct ByteBudget {
    /// The bytes that are open to all clients.
    common: Arc<Pool>,
    reserve_bytes: usize,
    uncounted_bytes: usize,
    /// The most memory of a waiting request: what it has read before it began to wait, and what lies in its socket.
    waiter_bytes: usize,
    shares: Mutex<Shares>,
    waiting: WaitingRoom,
    slow: SlowClients,
    metrics: Arc<Metrics>,
}

impl ByteBudget {
    pub(crate) fn new(
        total_bytes: usize,
        reserve_bytes: usize,
        plan: &MemoryPlan,
        waiting: WaitingRoom,
        slow: SlowClients,
        metrics: Arc<Metrics>,
    ) -> Arc<ByteBudget> {
        Arc::new(ByteBudget {
            common: Pool::new(total_bytes - reserve_bytes),
            reserve_bytes,
            uncounted_bytes: plan.uncounted_body_bytes(),
            waiter_bytes: 2 * plan.buffer_bytes() + plan.socket_bytes(),
            shares: Mutex::default(),
            waiting,
            slow,
            metrics,
        })
    }

    /// Creates an empty share, which grows with a body.
    pub(crate) fn hold(self: &Arc<Self>) -> MemoryHold {
        let (budget, client) = (self.clone(), ClientId::default());
        MemoryHold { budget, client, charge: None, aside: None, refused_bytes: None }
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
    /// The part that counts among the memory of slow clients instead.
    aside: Option<Charge>,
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
        self.charge.iter().chain(&self.aside).map(Charge::len_bytes).sum()
    }

    /// Returns whether a response of `len_bytes` with this share should become [`Unsent`]. A small one is spared that cost while
    /// half of the budget is free.
    pub(crate) fn needs_monitor(&self, len_bytes: usize) -> bool {
        len_bytes > MAX_UNMONITORED_BYTES
            || self.charge.is_some() && !self.budget.common.is_half_empty_after(0)
    }

    /// Returns a response that keeps this share until it is sent, or until it steps aside.
    pub(crate) fn into_unsent(self, response: Bytes) -> Unsent {
        let (slow, metrics) = (self.budget.slow.clone(), self.budget.metrics.clone());
        Unsent::new([response], self, slow, metrics, || ())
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
        self.wait_empty(
            self.budget.waiter_bytes.min(len_bytes).max(self.held_bytes()),
            len_bytes,
            deadline,
        )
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
        let taking = budget.metrics.waiting_for_memory(budget.common.clone().take(missing_bytes));
        let more = Box::pin(timeout_at(deadline, taking)).await.map_err(|_| {
            budget.metrics.limit_reached(Limit::MemoryWait);
            budget.refusal()
        })?;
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
        let mut kept_bytes = self.budget.in_steps(len_bytes);
        if let Some(aside) = &mut self.aside {
            aside.shrink_to(kept_bytes);
            kept_bytes -= aside.len_bytes();
        }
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
        (self.charge, self.aside) = (None, None);
    }

    /// Grows the share to cover `len_bytes`: where it is if it has stepped aside, and otherwise within the first half of the budget.
    pub(super) fn try_grow_partly(&mut self, len_bytes: usize) -> bool {
        let Some(missing_bytes) = self.missing_bytes(len_bytes) else { return true };
        if self.is_aside() {
            return self.step_aside(len_bytes).is_ok();
        }
        self.budget.common.is_half_empty_after(missing_bytes) && self.try_grow(len_bytes)
    }

    /// Works like [`MemoryHold::wait_for`], but keeps what the share has.
    pub(super) async fn wait_keeping(
        &mut self,
        len_bytes: usize,
        deadline: Instant,
    ) -> Result<(), Refusal> {
        let place = self.budget.waiting.try_take(self.budget.waiter_bytes.min(len_bytes));
        self.wait_in(place, len_bytes, deadline).await
    }

    pub(super) fn is_aside(&self) -> bool {
        self.aside.is_some() && self.charge.is_none()
    }

    /// Replaces the share by one for `len_bytes` among the memory of slow clients. Changes nothing if that is full.
    pub(super) fn step_aside(&mut self, len_bytes: usize) -> Result<(), NoRoom> {
        let (share, len_bytes) = (&self.budget.slow.share, self.budget.in_steps(len_bytes.max(1)));
        let mut aside = self.aside.take().unwrap_or_else(|| share.charge(0));
        let has_room = aside.grow_within(len_bytes, share.limit_bytes());
        if has_room {
            self.release();
        }
        let missing_bytes = len_bytes.saturating_sub(aside.len_bytes());
        self.aside = Some(aside).filter(|aside| aside.len_bytes() > 0);
        has_room.ok_or(NoRoom(missing_bytes))
    }

    pub(super) fn slow_clients(&self) -> &SlowClients {
        &self.budget.slow
    }

    pub(super) fn refusal_of_slow_client(&self) -> Refusal {
        self.budget.metrics.limit_reached(Limit::SlowClients);
        let detail = "the request body arrives too slowly, and other requests need its memory; try again later, or give the \
            node more memory";
        Refusal::Overloaded(detail.into())
    }
}

impl ResponseMemory for MemoryHold {
    fn waiters(&self) -> usize {
        self.budget.common.waiters()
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

    #[tokio::test]
    async fn reserve_is_left_to_a_client_that_holds_little() {
        let plan = MemoryPlan::assumed();
        let clients = ClientMemory::new(&plan);
        let budget = ByteBudget::new(
            16 * STEP_BYTES,
            4 * STEP_BYTES,
            &plan,
            WaitingRoom::new(&plan, &clients),
            clients.slow,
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
