//! The memory of a request body that has not arrived completely.

use std::time::Duration;

use tokio::time::Instant;

use super::ResponseMemory;
use super::byte_budget::MemoryHold;
use super::slow_clients::{NoRoom, Pace, SlowClients, Transfer};
use crate::frontend::refusal::Refusal;

/// A share of the byte budget that may wait for the rest of its body while it holds a part. If the body arrives slowly, it holds only
/// what has arrived, among the memory of [`SlowClients`].
pub(crate) struct ArrivingBody {
    hold: MemoryHold,
    /// The rate at which the body has arrived since it got memory, and what had arrived before.
    pace: Option<(Pace, usize)>,
}

/// A body while it waits for its client.
struct Upload<'a> {
    hold: &'a mut MemoryHold,
    arrived: &'a mut Vec<u8>,
    earlier_bytes: usize,
    len_bytes: Option<usize>,
}

impl ArrivingBody {
    /// Creates an empty share of the budget of `hold`.
    pub(crate) fn new(hold: &MemoryHold) -> ArrivingBody {
        ArrivingBody { hold: hold.new_empty(), pace: None }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.hold.held_bytes()
    }

    /// Grows the share to cover the first `len_bytes`, unless that would fill more than half of the budget.
    pub(crate) fn try_cover_part(&mut self, len_bytes: usize) -> bool {
        self.hold.try_grow_partly(len_bytes)
    }

    /// Waits until the share covers the most that the body can take. `on_wait` runs before a wait, and its result is dropped
    /// afterwards.
    pub(crate) async fn cover_all<T>(
        &mut self,
        max_bytes: usize,
        timeout: Duration,
        on_wait: impl FnOnce() -> T,
    ) -> Result<(), Refusal> {
        if self.hold.try_grow(max_bytes) {
            return Ok(());
        }
        let _waiting = on_wait();
        self.pace = None;
        Box::pin(self.hold.wait_keeping(max_bytes, Instant::now() + timeout)).await
    }

    /// Waits for the `next` part of the body from its client. `len_bytes` is the size of the whole, if that is known.
    ///
    /// # Errors
    ///
    /// Fails if the client is slow, and its memory is needed.
    pub(crate) async fn receive<T>(
        &mut self,
        arrived: &mut Vec<u8>,
        len_bytes: Option<usize>,
        next: impl Future<Output = T>,
    ) -> Result<T, Refusal> {
        if self.hold.held_bytes() == 0 {
            return Ok(next.await);
        }
        let (pace, earlier_bytes) = self.pace.get_or_insert_with(|| (Pace::start(), arrived.len()));
        let slow = self.hold.slow_clients().clone();
        let mut upload =
            Upload { hold: &mut self.hold, arrived, earlier_bytes: *earlier_bytes, len_bytes };
        let mut next = std::pin::pin!(next);
        loop {
            tokio::select! {
                biased;
                part = &mut next => return Ok(part),
                () = pace.next_check(|| upload.done_bytes()) => {}
            }
            if pace.judge(&mut upload, &slow) {
                return Err(upload.hold.refusal_of_slow_client());
            }
        }
    }

    /// Moves out the share of the complete body, leaving an empty one.
    pub(crate) fn finish(&mut self) -> MemoryHold {
        self.pace = None;
        self.hold.take()
    }
}

impl Transfer for Upload<'_> {
    fn done_bytes(&self) -> usize {
        self.arrived.len() - self.earlier_bytes
    }

    /// A body of unknown length is taken to be half complete.
    fn left_bytes(&self) -> usize {
        self.len_bytes.map_or(self.arrived.len(), |len_bytes| len_bytes - self.arrived.len())
    }

    fn step_aside(&mut self, _: &SlowClients) -> Result<(), NoRoom> {
        if !self.hold.is_aside() {
            self.hold.step_aside(self.arrived.len())?;
            self.arrived.shrink_to_fit();
        }
        Ok(())
    }

    fn waiters(&self) -> usize {
        self.hold.waiters()
    }
}
