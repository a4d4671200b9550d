//! A budget of bytes for which work can wait. All byte budgets of a node are pools.
//!
//! Waiters are served in order, and a request of any size makes progress:
//!
//! * With [`Pool::take`], one that does not fit is served once the pool is at most half full. The pool then holds at most its limit,
//!   or half of it plus the largest request. A holder may wait for more without causing a deadlock if it got what it has while the
//!   pool was at most half full ([`Pool::is_half_empty_after`]).
//! * With [`Pool::take_strictly`], one that exceeds the limit is served alone. A holder must not depend on that wait.
//!
//! A [`Pool::share`] lends a part of another pool to one purpose. It has no waiters.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;

use tokio::sync::oneshot;

use crate::sync::Mutex;

pub struct Pool {
    limit_bytes: usize,
    used_bytes: AtomicUsize,
    /// The number of waiters, which spares a release the lock.
    waiting: AtomicUsize,
    queue: Mutex<Queue>,
    lender: Option<Lender>,
}

/// The pool in which the bytes of a share count too.
struct Lender {
    pool: Arc<Pool>,
    /// The use of that pool up to which it lends.
    max_bytes: usize,
}

#[derive(Default)]
struct Queue {
    waiters: BTreeMap<u64, Waiter>,
    last_number: u64,
}

struct Waiter {
    len_bytes: usize,
    /// The most that the pool may hold once this waiter is served.
    max_bytes: usize,
    grant: oneshot::Sender<Charge>,
}

/// Bytes of a pool, which are released on drop.
pub struct Charge {
    pool: Arc<Pool>,
    len_bytes: usize,
}

impl Pool {
    pub fn new(limit_bytes: usize) -> Arc<Pool> {
        let (used_bytes, waiting, queue) = Default::default();
        Arc::new(Pool { limit_bytes, used_bytes, waiting, queue, lender: None })
    }

    /// Creates a pool that borrows up to `limit_bytes` from this one, as long as this one then holds at most `max_bytes`.
    pub fn share(self: &Arc<Self>, limit_bytes: usize, max_bytes: usize) -> Arc<Pool> {
        let (used_bytes, waiting, queue) = Default::default();
        let lender = Some(Lender { pool: self.clone(), max_bytes });
        Arc::new(Pool { limit_bytes, used_bytes, waiting, queue, lender })
    }

    /// Returns the bytes that the lender of a share must get back before it lends `len_bytes`, or `None` if the share is too full.
    pub fn shortfall_bytes(&self, len_bytes: usize) -> Option<usize> {
        let Lender { pool, max_bytes } = self.lender.as_ref()?;
        (self.used_bytes() + len_bytes <= self.limit_bytes)
            .then(|| (pool.used_bytes() + len_bytes).saturating_sub(*max_bytes))
    }

    pub fn waiters(&self) -> usize {
        self.waiting.load(SeqCst)
    }

    pub fn limit_bytes(&self) -> usize {
        self.limit_bytes
    }

    pub fn used_bytes(&self) -> usize {
        self.used_bytes.load(SeqCst)
    }

    pub fn is_half_empty_after(&self, len_bytes: usize) -> bool {
        self.used_bytes().saturating_add(len_bytes) <= self.limit_bytes / 2
    }

    /// Counts memory that is already in use, whatever the limit.
    pub fn charge(self: &Arc<Self>, len_bytes: usize) -> Charge {
        for pool in self.with_lender() {
            pool.used_bytes.fetch_add(len_bytes, SeqCst);
        }
        Charge { pool: self.clone(), len_bytes }
    }

    /// Takes `len_bytes` if they fit and nobody waits.
    pub fn try_take(self: &Arc<Self>, len_bytes: usize) -> Option<Charge> {
        if self.waiters() > 0 {
            return None;
        }
        self.take_within(len_bytes, self.limit_bytes)
    }

    /// Takes `len_bytes` ahead of any waiters if the pool then holds at most `max_bytes`.
    pub fn take_within(self: &Arc<Self>, len_bytes: usize, max_bytes: usize) -> Option<Charge> {
        self.add_within(len_bytes, max_bytes)?;
        if let Some(Lender { pool, max_bytes }) = &self.lender
            && pool.add_within(len_bytes, *max_bytes).is_none()
        {
            self.used_bytes.fetch_sub(len_bytes, SeqCst);
            return None;
        }
        Some(Charge { pool: self.clone(), len_bytes })
    }

    fn add_within(&self, len_bytes: usize, max_bytes: usize) -> Option<usize> {
        let add = |used: usize| used.checked_add(len_bytes).filter(|sum| *sum <= max_bytes);
        self.used_bytes.try_update(SeqCst, SeqCst, add).ok()
    }

    fn with_lender(self: &Arc<Self>) -> impl Iterator<Item = &Arc<Pool>> {
        std::iter::once(self).chain(self.lender.as_ref().map(|lender| &lender.pool))
    }

    /// Waits for `len_bytes`. Dropping the future gives up its place.
    pub async fn take(self: Arc<Self>, len_bytes: usize) -> Charge {
        let max_bytes = self.limit_bytes.max(len_bytes.saturating_add(self.limit_bytes / 2));
        self.wait(len_bytes, max_bytes).await
    }

    /// Waits for `len_bytes` within the limit, or for the empty pool if they exceed it.
    pub async fn take_strictly(self: &Arc<Self>, len_bytes: usize) -> Charge {
        match self.try_take(len_bytes) {
            Some(charge) => charge,
            None => self.wait(len_bytes, self.limit_bytes.max(len_bytes)).await,
        }
    }

    async fn wait(self: &Arc<Self>, len_bytes: usize, max_bytes: usize) -> Charge {
        let (grant, granted) = oneshot::channel();
        let number = {
            let mut queue = self.queue.lock();
            queue.last_number += 1;
            let number = queue.last_number;
            queue.waiters.insert(number, Waiter { len_bytes, max_bytes, grant });
            self.waiting.store(queue.waiters.len(), SeqCst);
            number
        };
        let _place = DropGuard::new(self, |pool| {
            pool.queue.lock().waiters.remove(&number);
            pool.serve_waiters();
        });
        self.serve_waiters();
        granted.await.expect("a waiter leaves the queue only with a grant")
    }

    fn serve_waiters(self: &Arc<Self>) {
        let mut unwanted = Vec::new();
        let mut queue = self.queue.lock();
        while let Some(first) = queue.waiters.first_entry() {
            let Waiter { len_bytes, max_bytes, .. } = *first.get();
            let Some(charge) = self.take_within(len_bytes, max_bytes) else { break };
            unwanted.extend(first.remove().grant.send(charge).err());
        }
        self.waiting.store(queue.waiters.len(), SeqCst);
        // Dropping a charge may take the lock.
        drop(queue);
    }
}

impl Charge {
    pub fn len_bytes(&self) -> usize {
        self.len_bytes
    }

    pub fn pool(&self) -> &Arc<Pool> {
        &self.pool
    }

    /// Takes over the bytes of another charge of the same pool.
    pub fn merge(&mut self, mut other: Charge) {
        debug_assert!(Arc::ptr_eq(&self.pool, &other.pool));
        self.len_bytes += std::mem::take(&mut other.len_bytes);
    }

    /// Grows to `len_bytes` if the pool then holds at most `max_bytes`, and returns whether it did.
    pub fn grow_within(&mut self, len_bytes: usize, max_bytes: usize) -> bool {
        let Some(missing_bytes @ 1..) = len_bytes.checked_sub(self.len_bytes) else { return true };
        self.pool.take_within(missing_bytes, max_bytes).map(|more| self.merge(more)).is_some()
    }

    /// Releases all but `len_bytes`.
    pub fn shrink_to(&mut self, len_bytes: usize) {
        let released = self.len_bytes.saturating_sub(len_bytes);
        if released == 0 {
            return;
        }
        self.len_bytes = len_bytes;
        for pool in self.pool.with_lender() {
            pool.used_bytes.fetch_sub(released, SeqCst);
            if pool.waiters() > 0 {
                pool.serve_waiters();
            }
        }
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn waiters_are_served_in_order() {
        let pool = Pool::new(100);
        let held = pool.try_take(90).unwrap();
        let (mut large, mut small) = (pool.clone().take(50).boxed(), pool.clone().take(5).boxed());
        assert!((&mut large).now_or_never().is_none() && (&mut small).now_or_never().is_none());
        assert!(pool.try_take(5).is_none());
        drop(held);
        let charges = [large.now_or_never().unwrap(), small.now_or_never().unwrap()];
        assert_eq!(pool.used_bytes(), 55);
        drop(charges);
        assert_eq!(pool.used_bytes(), 0);
    }

    #[test]
    fn oversized_request_waits_for_a_half_empty_pool() {
        let pool = Pool::new(100);
        let mut held = pool.try_take(51).unwrap();
        let mut oversized = pool.clone().take(500).boxed();
        assert!((&mut oversized).now_or_never().is_none());
        held.shrink_to(50);
        assert_eq!(oversized.now_or_never().unwrap().len_bytes(), 500);
    }

    #[test]
    fn cancelled_waiter_makes_way_and_returns_its_grant() {
        let pool = Pool::new(100);
        let _held = pool.try_take(90).unwrap();
        let (mut large, mut small) = (pool.clone().take(50).boxed(), pool.clone().take(5).boxed());
        assert!((&mut large).now_or_never().is_none() && (&mut small).now_or_never().is_none());
        drop(large);
        assert_eq!(pool.used_bytes(), 95);
        drop(small);
        assert!(pool.used_bytes() == 90 && pool.try_take(10).is_some());
    }

    #[test]
    fn share_counts_in_both_pools_and_stays_within_both_limits() {
        let pool = Pool::new(100);
        let (share, held) = (pool.share(30, 60), pool.try_take(40).unwrap());
        assert!(share.try_take(21).is_none() && share.used_bytes() == 0);
        drop(held);
        let borrowed = share.try_take(30).unwrap();
        assert!(share.try_take(1).is_none() && pool.used_bytes() == 30);
        let mut waiter = Box::pin(pool.take_strictly(80));
        assert!(waiter.as_mut().now_or_never().is_none());
        drop(borrowed);
        assert!(waiter.now_or_never().is_some() && share.used_bytes() == 0);
    }

    #[tokio::test]
    async fn strict_waiter_exceeds_the_limit_only_alone() {
        use futures_util::FutureExt;
        let pool = Pool::new(100);
        let first = pool.take_strictly(10).await;
        let mut large = Box::pin(pool.take_strictly(150));
        assert!(large.as_mut().now_or_never().is_none() && pool.try_take(1).is_none());
        drop(first);
        let _large = large.now_or_never().expect("the pool is empty");
        assert_eq!(pool.used_bytes(), 150);
    }
}
