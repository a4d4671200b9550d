//! The memory budget for responses that wait for memory instead of being refused.
//!
//! The size of a response is known only when it has been built, so its [`Reservation`] grows. There are three tiers:
//!
//! * a pool for small responses, which large ones cannot exhaust;
//! * a pool for responses of any size;
//! * one overflow slot, whose holder may use as much as the largest response needs.
//!
//! The holder of the overflow slot never waits for memory, and every response that waits for a pool also queues for
//! that slot. So waiting responses cannot deadlock, however much memory they already hold, and each is eventually
//! served.
//!
//! The reservation of a slow reader leaves all of these, for the memory of slow clients.

use std::future::pending;
use std::sync::Arc;

use bytes::Bytes;

use super::admission::{NoRoom, ResponseMemory, STEP_BYTES, SlowClients, UNCOUNTED_BYTES};
use crate::memory::{self, Charge, Pool};
use crate::metrics::{Limit, Metrics};

/// A reservation may use the pool for small responses only if this many reservations of its size would fit into that
/// pool.
const MIN_SMALL_RESERVATIONS: usize = 16;

/// A reservation of up to this size may use that pool if four of its size would fit.
const USUAL_RESERVATION_BYTES: usize = 1 << 20;

/// The memory for the responses of one node.
pub(crate) struct ResponseBudget {
    small: Arc<Pool>,
    general: Arc<Pool>,
    /// It has room for one byte, which stands for a response of any size.
    overflow: Arc<Pool>,
    metrics: Arc<Metrics>,
}

/// The tiers, in the order in which they are tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Tier {
    Small,
    General,
    Overflow,
    /// The memory of slow clients, which only [`Reservation::step_aside`] uses.
    Aside,
}

impl ResponseBudget {
    pub(crate) fn new(
        general_bytes: usize,
        small_bytes: usize,
        metrics: Arc<Metrics>,
    ) -> Arc<ResponseBudget> {
        let [small, general, overflow] = [small_bytes, general_bytes, 1].map(Pool::new);
        Arc::new(ResponseBudget { small, general, overflow, metrics })
    }

    /// Creates an empty reservation.
    pub(crate) fn reservation(self: &Arc<Self>) -> Reservation {
        Reservation { budget: self.clone(), share: None, len_bytes: 0 }
    }

    /// Returns the pool of `tier` and what `len_bytes` cost there, or `None` if the tier is too small.
    fn cost(&self, tier: Tier, len_bytes: usize) -> Option<(&Arc<Pool>, usize)> {
        let small_bytes = self.small.limit_bytes();
        let usual_bytes = USUAL_RESERVATION_BYTES.min(small_bytes / 4);
        let (pool, max_bytes) = match tier {
            Tier::Small => (&self.small, usual_bytes.max(small_bytes / MIN_SMALL_RESERVATIONS)),
            Tier::General => (&self.general, self.general.limit_bytes()),
            Tier::Overflow => return Some((&self.overflow, 1)),
            Tier::Aside => return None,
        };
        (len_bytes <= max_bytes).then_some((pool, len_bytes))
    }

    /// Waits for `len_bytes` in `tier`; never resolves if the tier is too small.
    async fn acquire(&self, tier: Tier, len_bytes: usize) -> (Tier, Charge) {
        let Some((pool, cost)) = self.cost(tier, len_bytes) else { return pending().await };
        (tier, pool.take_strictly(cost).await)
    }
}

/// The memory reserved for one response. Dropping it returns the memory to the budget.
pub(crate) struct Reservation {
    budget: Arc<ResponseBudget>,
    share: Option<(Tier, Charge)>,
    len_bytes: usize,
}

impl Reservation {
    /// Grows to at least `len_bytes` if that needs no waiting, and returns whether it did.
    pub(crate) fn try_grow(&mut self, len_bytes: usize) -> bool {
        if len_bytes <= UNCOUNTED_BYTES.max(self.len_bytes) {
            return true;
        }
        let len_bytes = len_bytes.next_multiple_of(STEP_BYTES);
        let tiers = [Tier::Small, Tier::General, Tier::Overflow];
        tiers.into_iter().any(|tier| self.try_move(tier, len_bytes))
    }

    /// Grows to at least `len_bytes`, waiting for other responses to be sent if necessary.
    pub(crate) async fn grow(&mut self, len_bytes: usize) {
        if self.try_grow(len_bytes) {
            return;
        }
        self.budget.metrics.limit_reached(Limit::BodyBytes);
        let _waiter = self.budget.metrics.memory.waiter();
        let acquiring = async {
            tokio::select! {
                biased;
                share = self.budget.acquire(Tier::Small, len_bytes) => share,
                share = self.budget.acquire(Tier::General, len_bytes) => share,
                share = self.budget.acquire(Tier::Overflow, len_bytes) => share,
            }
        };
        self.share = Some(Box::pin(self.budget.metrics.waiting_for_memory(acquiring)).await);
        self.set_len(len_bytes);
    }

    /// Like [`Reservation::grow`], for a part of a response that its client may read for minutes. It leaves the pool for small
    /// responses and the overflow slot to others if it can: an empty reservation cannot deadlock in the general pool.
    pub(crate) async fn grow_for_long(&mut self, len_bytes: usize) {
        let fits = self.budget.cost(Tier::General, len_bytes).is_some();
        if self.share.is_some() || !fits || len_bytes <= UNCOUNTED_BYTES {
            return self.grow(len_bytes).await;
        }
        if !self.try_move(Tier::General, len_bytes) {
            self.budget.metrics.limit_reached(Limit::BodyBytes);
            let _waiter = self.budget.metrics.memory.waiter();
            let acquiring = self.budget.acquire(Tier::General, len_bytes);
            self.share = Some(Box::pin(self.budget.metrics.waiting_for_memory(acquiring)).await);
            self.set_len(len_bytes);
        }
    }

    /// Shrinks the reservation to `len_bytes`, and returns the rest to the budget. A reservation in the overflow slot
    /// moves to a pool if one has enough free space.
    pub(crate) fn shrink(&mut self, len_bytes: usize) {
        if len_bytes <= UNCOUNTED_BYTES {
            self.share = None;
            self.set_len(0);
        } else if len_bytes < self.len_bytes {
            let tiers = [Tier::Small, Tier::General, Tier::Overflow];
            tiers.into_iter().any(|tier| self.try_move(tier, len_bytes));
        }
    }

    pub(crate) fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    /// Moves the reservation into the memory of slow clients, unless it is out of the budget already.
    pub(crate) fn step_aside(&mut self, slow: &SlowClients) -> Result<(), NoRoom> {
        if !matches!(self.share, None | Some((Tier::Aside, _))) {
            let charge = slow.share.try_take(self.len_bytes).ok_or(NoRoom(self.len_bytes))?;
            self.share = Some((Tier::Aside, charge));
        }
        Ok(())
    }

    /// Moves the reservation out, leaving an empty one.
    pub(crate) fn take(&mut self) -> Reservation {
        let empty = self.budget.reservation();
        std::mem::replace(self, empty)
    }

    /// Returns whether this reservation occupies memory that large responses may be waiting for.
    pub(crate) fn is_large(&self) -> bool {
        self.share.as_ref().is_some_and(|(tier, _)| *tier != Tier::Small)
    }

    /// Ties the reservation to the encoded response: it is released when the last slice of the result is dropped.
    pub(crate) fn attach(mut self, mut response: Vec<u8>) -> Bytes {
        self.shrink(response.len());
        if self.share.is_none() {
            return response.into();
        }
        response.shrink_to_fit();
        memory::keeping(response.into(), self)
    }

    /// Reserves exactly `len_bytes` in `tier` in place of the current share, if that needs no waiting.
    fn try_move(&mut self, tier: Tier, len_bytes: usize) -> bool {
        let Some((pool, cost)) = self.budget.cost(tier, len_bytes) else { return false };
        match self.share.as_mut().filter(|(current, _)| *current == tier) {
            Some((_, held)) if held.len_bytes() >= cost => held.shrink_to(cost),
            Some((_, held)) => {
                let Some(more) = pool.try_take(cost - held.len_bytes()) else { return false };
                held.merge(more);
            }
            None => {
                let Some(charge) = pool.try_take(cost) else { return false };
                self.share = Some((tier, charge));
            }
        }
        self.set_len(len_bytes);
        true
    }

    fn set_len(&mut self, len_bytes: usize) {
        if len_bytes != self.len_bytes {
            self.budget.metrics.http_body_bytes.inc_by(len_bytes as i64 - self.len_bytes as i64);
            self.len_bytes = len_bytes;
        }
    }
}

impl ResponseMemory for Reservation {
    fn waiters(&self) -> usize {
        self.share.as_ref().map_or(0, |(_, charge)| charge.pool().waiters())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set_len(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use futures_util::future::join_all;

    use super::*;

    const MIB: usize = 1 << 20;

    fn budget() -> Arc<ResponseBudget> {
        ResponseBudget::new(64 * MIB, 16 * MIB, Arc::new(Metrics::new("test")))
    }

    #[tokio::test(start_paused = true)]
    async fn growing_reservations_do_not_deadlock() {
        let budget = budget();
        let responses = (0..10).map(async |_| {
            let mut reservation = budget.reservation();
            for len in 1..=100 {
                reservation.grow(len * MIB).await;
                assert!(budget.metrics.http_body_bytes.get() <= ((16 + 64 + 100) * MIB) as i64);
                tokio::task::yield_now().await;
            }
        });
        let all = tokio::time::timeout(std::time::Duration::from_secs(1), join_all(responses));
        all.await.expect("every response is served");
        assert_eq!(budget.metrics.http_body_bytes.get(), 0);
    }

    #[tokio::test]
    async fn small_responses_overtake_waiting_large_ones() {
        let budget = budget();
        let [mut pooled, mut overflowing, mut waiting] = [(); 3].map(|()| budget.reservation());
        assert!(pooled.try_grow(60 * MIB) && overflowing.try_grow(500 * MIB));
        let mut grown = Box::pin(waiting.grow(10 * MIB));
        assert!(grown.as_mut().now_or_never().is_none());
        assert!(budget.reservation().try_grow(MIB));

        let response = pooled.attach(vec![0; 59 * MIB]);
        let last_slice = response.slice(MIB..);
        drop(response);
        assert!(grown.as_mut().now_or_never().is_none());
        drop(last_slice);
        assert!(grown.now_or_never().is_some());
    }
}
