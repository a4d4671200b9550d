//! The way of one write through the connection to the leader, or through the leader's log. Its arrival sizes the window.

use std::time::Duration;

use super::{WriteQueue, windowed_bytes};
use crate::actors::admission::window::{Departure, MIN_WINDOW_BYTES};
use crate::types::Operation;

/// The bytes in transit from which a follower asks the leader to confirm a write. Below that, the window is no obstacle.
const MIN_CONFIRMED_BYTES: u64 = MIN_WINDOW_BYTES / 2;

/// A write that counts against the window. It must be dropped when the attempt ends.
pub(crate) struct Transit<'a> {
    queue: &'a WriteQueue,
    len_bytes: u64,
    departure: Departure,
    /// Whether a follower should learn when the leader has received the write.
    pub needs_receipt: bool,
    is_at_leader: bool,
}

impl WriteQueue {
    /// Records that a write is being proposed or forwarded. Returns `None` if it does not count against the window.
    pub fn begin_transit(&self, operation: &Operation) -> Option<Transit<'_>> {
        let len_bytes = Some(windowed_bytes(operation)).filter(|len_bytes| *len_bytes > 0)?;
        let lane = self.lane(false);
        Some(Transit {
            queue: self,
            len_bytes,
            departure: lane.window.depart(),
            needs_receipt: lane.transit_bytes() >= MIN_CONFIRMED_BYTES,
            is_at_leader: false,
        })
    }
}

impl Transit<'_> {
    /// Records that this node, the leader, has applied the write.
    pub fn note_applied(self) {
        let latency = self.queue.commit_latency();
        self.queue.lane(false).window.arrive(self.departure, self.len_bytes, latency);
    }

    /// Records that the leader has received the write, which makes room in the connection.
    ///
    /// # Panics
    /// If that was already recorded.
    pub fn note_received(&mut self, round_trip: Duration) {
        assert!(!self.is_at_leader, "a write arrives only once");
        self.is_at_leader = true;
        let mut lane = self.queue.lane(false);
        lane.window.arrive(self.departure, self.len_bytes, round_trip);
        lane.bytes_at_leader += self.len_bytes;
        lane.start_waiters(self.queue.limit());
    }
}

impl Drop for Transit<'_> {
    fn drop(&mut self) {
        if self.is_at_leader {
            self.queue.lane(false).bytes_at_leader -= self.len_bytes;
        }
    }
}
