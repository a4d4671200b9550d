//! The way of one write through the connection to the leader, or through the leader's log. Its arrival sizes the window.

use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{Destination, MIN_WINDOWED_BYTES, WriteQueue};
use crate::actors::admission::cost;
use crate::actors::admission::window::{Departure, MIN_WINDOW_BYTES, Path};
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::Operation;

/// The bytes in transit from which a follower asks the leader to confirm a write. Below that, the window is no obstacle.
const MIN_CONFIRMED_BYTES: u64 = MIN_WINDOW_BYTES / 2;

/// The longest time for which a probe closes the window.
const PROBE_TIMEOUT: Duration = Duration::from_millis(2_500);

/// The first round trip of a probe waits behind the writes in transit, and the second may wait for one that had just got its permit.
const MAX_PROBE_ROUNDS: usize = 3;

/// The bytes of a write that count against the window.
#[derive(Clone, Copy)]
pub(super) struct WindowedBytes {
    request: u64,
    /// The records that the leader is expected to send back to a follower.
    pub response: u64,
}

/// A write that counts against the window. It must be dropped when the attempt ends.
pub struct Transit<'a> {
    queue: &'a WriteQueue,
    bytes: WindowedBytes,
    departure: Departure,
    /// Whether a follower should learn when the leader has received the write.
    pub needs_receipt: bool,
    is_at_leader: bool,
}

/// A probe in progress. Dropping it opens the window again.
struct Probe<'a> {
    queue: &'a WriteQueue,
    latency: Option<Duration>,
}

impl WindowedBytes {
    pub(crate) fn total(self) -> u64 {
        self.request + self.response
    }
}

impl WriteQueue {
    /// Records that a write is being proposed or forwarded. Returns `None` if it does not count against the window.
    pub(crate) fn begin_transit(
        &self,
        operation: &Operation,
        path: impl FnOnce() -> Path,
    ) -> Option<Transit<'_>> {
        let bytes = Some(self.windowed_bytes(operation)).filter(|bytes| bytes.total() > 0)?;
        let mut lane = self.lane(false);
        let departure = lane.window.depart(path);
        // A write with a large response stays in transit until that has arrived.
        let needs_receipt = bytes.response == 0 && lane.transit_bytes() >= MIN_CONFIRMED_BYTES;
        // The least window has grown if the latency has.
        lane.start_waiters(self.limit());
        Some(Transit { queue: self, bytes, departure, needs_receipt, is_at_leader: false })
    }

    /// Waits until the window needs a probe. Cancel safe.
    pub(crate) async fn until_probe_is_due(&self) {
        self.probe_is_due.notified().await;
    }

    /// Measures the latency of the path. `round_trip` sends something small along it, and returns whether that has arrived.
    pub async fn probe<F: Future<Output = bool>>(&self, round_trip: impl Fn() -> F) {
        self.lane(false).window.begin_probe();
        let mut probe = Probe { queue: self, latency: None };
        let measuring = async {
            let mut shortest = Duration::MAX;
            for round in 0..MAX_PROBE_ROUNDS {
                let is_empty = self.lane(false).transit_bytes() < MIN_CONFIRMED_BYTES;
                let sent = Instant::now();
                if !round_trip().await {
                    return;
                }
                shortest = shortest.min(sent.elapsed());
                if round > 0 {
                    probe.latency = Some(shortest);
                    if is_empty {
                        return;
                    }
                }
            }
        };
        let _ = timeout(PROBE_TIMEOUT, measuring).await;
    }

    pub(super) fn windowed_bytes(&self, operation: &Operation) -> WindowedBytes {
        if operation.is_renewal() || planted(PlantedBug::WritesWaitInConnection) {
            return WindowedBytes { request: 0, response: 0 };
        }
        let response = if self.has_destination(Destination::OwnLog) {
            0
        } else {
            cost::response_bytes(operation, self.reader.as_ref())
        };
        let [request, response] = [operation.payload_bytes() as u64, response]
            .map(|len_bytes| if len_bytes < MIN_WINDOWED_BYTES { 0 } else { len_bytes });
        WindowedBytes { request, response }
    }

    /// Estimates the records that a write returns if this node is the leader. They pass no link, but take memory.
    pub(super) fn local_response_bytes(&self, operation: &Operation) -> u64 {
        let has_reads =
            matches!(operation.unwrapped(), Operation::Txn(_) | Operation::ExtendedTxn(_));
        if !has_reads || !self.has_destination(Destination::OwnLog) {
            return 0;
        }
        Some(cost::response_bytes(operation, self.reader.as_ref()))
            .filter(|bytes| *bytes >= MIN_WINDOWED_BYTES)
            .unwrap_or(0)
    }
}

impl Transit<'_> {
    pub fn len_bytes(&self) -> u64 {
        self.bytes.total()
    }

    /// Records that this node, the leader, has applied the write.
    pub(crate) fn note_applied(self) {
        self.arrive();
    }

    /// Records that the leader has answered the write.
    pub(crate) fn note_answered(self) {
        if self.bytes.response > 0 {
            self.arrive();
        }
    }

    /// Records that the leader has received the write, which makes room in the connection.
    ///
    /// # Panics
    /// If that was already recorded.
    pub(crate) fn note_received(&mut self) {
        assert!(!self.is_at_leader, "a write arrives only once");
        self.is_at_leader = true;
        self.arrive();
        let mut lane = self.queue.lane(false);
        lane.bytes_at_leader += self.len_bytes();
        lane.start_waiters(self.queue.limit());
    }

    fn arrive(&self) {
        let mut lane = self.queue.lane(false);
        let is_delayed = lane.window.arrive(self.departure, self.len_bytes());
        if is_delayed && lane.shares.total() > 0 && lane.window.take_turn_to_probe() {
            self.queue.probe_is_due.notify_one();
        }
    }
}

impl Drop for Transit<'_> {
    fn drop(&mut self) {
        if self.is_at_leader {
            self.queue.lane(false).bytes_at_leader -= self.len_bytes();
        }
    }
}

impl Drop for Probe<'_> {
    fn drop(&mut self) {
        let mut lane = self.queue.lane(false);
        lane.window.end_probe(self.latency);
        lane.start_waiters(self.queue.limit());
    }
}
