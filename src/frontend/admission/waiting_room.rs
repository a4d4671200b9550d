//! The memory of the requests that wait for the byte budget: what has arrived of them, or their results.
//!
//! It has a part of its own, and beyond that borrows from the memory of the clients, most of which is usually free.

use std::sync::Arc;

use super::ClientMemory;
use crate::memory::{Charge, MemoryPlan, Pool};

#[derive(Clone)]
pub(crate) struct WaitingRoom {
    own: Arc<Pool>,
    clients: Arc<Pool>,
}

impl WaitingRoom {
    pub(crate) fn new(plan: &MemoryPlan, clients: &ClientMemory) -> WaitingRoom {
        WaitingRoom { own: Pool::new(plan.waiting_bytes()), clients: clients.pool.clone() }
    }

    /// Returns the most bytes that the room can hold.
    pub(crate) fn max_bytes(&self) -> usize {
        self.own.limit_bytes() + self.borrowing_limit()
    }

    /// Returns the use of the clients' memory up to which the room borrows from it. New clients need the rest.
    fn borrowing_limit(&self) -> usize {
        (self.clients.limit_bytes() / 4 * 3).min(1 << 30)
    }

    pub(crate) fn try_take(&self, len_bytes: usize) -> Option<Charge> {
        let borrow = || self.clients.take_within(len_bytes, self.borrowing_limit());
        self.own.try_take(len_bytes).or_else(borrow)
    }
}
