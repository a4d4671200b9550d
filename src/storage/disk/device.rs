//! The device under a disk: the pacing of its background I/O, and its measured speed.
//!
//! A device serves requests in order, so an fsync of the log waits for all that were submitted before it. Background work
//! therefore submits its requests in *slices*, and waits for each slice to complete:
//!
//! * Slices start in the order of arrival. Small ones overlap, as long as they do not exceed the size of one full slice together.
//! * That size adapts, so that a full slice takes about [`TARGET_LATENCY`].
//! * A slice does not start during a flush of the log. It waits at most as long as the previous slice took, so background work
//!   gets at least half of the device's time.
//!
//! Cloud volumes limit requests as well as bytes. The *cost* of I/O is therefore its bytes plus [`REQUEST_COST`] for each request.
//!
//! Limitation: a volume that has saved up a burst allowance seems fast, so the slice that exhausts it may take as long as
//! [`MAX_SLICE_COST`] does.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::panic::RefUnwindSafe;
use std::sync::{Arc, Condvar, MutexGuard, PoisonError};
use std::time::Duration;

use crate::sync::Mutex;

/// The bytes that take as long as one request. On the volumes of the large clouds, that is between 16 and 64 KiB.
pub(crate) const REQUEST_COST: u64 = 32 << 10;

/// The largest transfer that those volumes count as one request.
pub(crate) const MAX_REQUEST_BYTES: u64 = 256 << 10;

/// The time for which a slice should occupy the device, unless an undisturbed flush of the log takes more than half of it.
const TARGET_LATENCY: Duration = Duration::from_millis(4);

/// The limits of a slice: two requests for a page, and a common depth of a device's queue.
const MIN_SLICE_COST: u64 = 2 * cost(4_096);
const MAX_SLICE_COST: u64 = 32 * cost(4_096);

/// The longest wait for other slices. One that hangs must not block work that could succeed.
const MAX_WAIT: Duration = Duration::from_millis(250);

/// If the log has not been flushed for this long, slices do not wait for each other.
const LOG_IDLE_AFTER: Duration = Duration::from_secs(2);

/// The speed that is assumed until one is measured: that of a general-purpose volume.
const INITIAL_COST_PER_SECOND: f64 = (125 << 20) as f64;

/// The busy time over which the speed is averaged.
const SPEED_WINDOW: Duration = Duration::from_millis(500);

/// The speed from which requests are not worth saving at the expense of bytes: about 30,000 per second.
const FAST_COST_PER_SECOND: f64 = (1 << 30) as f64;

/// Returns the cost of transferring adjacent bytes.
pub(crate) const fn cost(len_bytes: u64) -> u64 {
    len_bytes + len_bytes.div_ceil(MAX_REQUEST_BYTES) * REQUEST_COST
}

/// The machine that a device belongs to.
pub(crate) trait Host: Send + Sync + RefUnwindSafe {
    /// Returns the time since an arbitrary start.
    fn now(&self) -> Duration;

    /// Returns the size of the largest file that the kernel can be expected to keep in its page cache.
    fn cache_bytes(&self) -> u64;

    /// Returns whether I/O takes real time.
    fn is_real(&self) -> bool {
        false
    }
}

/// The host of a disk that has no device of its own. No time passes on it.
struct UnknownHost;

impl Host for UnknownHost {
    fn now(&self) -> Duration {
        Duration::ZERO
    }

    fn cache_bytes(&self) -> u64 {
        0
    }
}

/// The work that needs a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    Checkpoint,
    /// The reads of a client's scan, a backup, a snapshot or the scrub, and those of old log entries.
    Scan,
    WarmUp,
    /// The reads with which a checkpoint fills its gaps.
    Gaps,
}

/// A number of requests and their total size.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Requests {
    pub count: u64,
    pub bytes: u64,
}

impl Requests {
    /// Adds the transfer of adjacent bytes.
    pub(crate) fn plus(self, len_bytes: u64) -> Requests {
        let count = self.count + len_bytes.div_ceil(MAX_REQUEST_BYTES);
        Requests { count, bytes: self.bytes + len_bytes }
    }

    pub(crate) fn cost(self) -> u64 {
        self.bytes + self.count * REQUEST_COST
    }
}

/// The state that all files on one device share.
pub struct Device {
    host: Arc<dyn Host>,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The ticket and the cost of each slice that runs or waits, oldest first.
    queue: VecDeque<(u64, u64)>,
    next_ticket: u64,
    slice_cost: u64,
    /// The time until which the next slice waits for a flush.
    yields_until: Duration,
    running_flushes: u32,
    last_flush_at: Option<Duration>,
    /// The duration of an undisturbed flush: a minimum that slowly forgets.
    base_latency: Option<Duration>,
    cost_per_second: f64,
    /// Indexed by [`Cause`].
    totals: [Requests; 4],
}

impl Default for Device {
    fn default() -> Device {
        Device::new(Arc::new(UnknownHost))
    }
}

impl Device {
    pub(crate) fn new(host: Arc<dyn Host>) -> Device {
        let state = State {
            slice_cost: cost(MAX_REQUEST_BYTES),
            cost_per_second: INITIAL_COST_PER_SECOND,
            ..State::default()
        };
        Device { host, state: Mutex::new(state), changed: Condvar::new() }
    }

    /// Returns the background requests so far, with the name of their cause.
    pub fn totals(&self) -> impl Iterator<Item = (&'static str, Requests)> + use<> {
        ["checkpoint", "scan", "warm_up", "checkpoint_read"].into_iter().zip(self.lock().totals)
    }

    pub(crate) fn host(&self) -> &dyn Host {
        &*self.host
    }

    /// Runs `work`, and returns its result and its duration. That includes the requests to a simulated device.
    pub fn time<T>(&self, work: impl FnOnce() -> T) -> (T, Duration) {
        let (started, result) = (self.host.now(), work());
        (result, self.host.now() - started)
    }

    /// Returns the cost that a slice may have. A single request may exceed it.
    pub(crate) fn slice_cost(&self) -> u64 {
        self.lock().slice_cost
    }

    /// Returns the expected time for transferring adjacent bytes.
    pub fn time_to_transfer(&self, len_bytes: u64) -> Duration {
        Duration::from_secs_f64(cost(len_bytes) as f64 / self.lock().cost_per_second.max(1.0))
    }

    pub(crate) fn is_fast(&self) -> bool {
        self.lock().cost_per_second >= FAST_COST_PER_SECOND
    }

    /// Returns whether a log on this device has been flushed recently.
    pub(crate) fn is_log_active(&self) -> bool {
        self.lock().is_log_active(self.host.now())
    }

    /// Runs a flush of the log, which never waits here.
    pub(crate) fn flush_log<T>(&self, flush: impl FnOnce() -> T) -> T {
        self.lock().running_flushes += 1;
        let (result, latency) = self.time(flush);
        let (now, mut state) = (self.host.now(), self.lock());
        state.running_flushes -= 1;
        state.last_flush_at = Some(now);
        state.base_latency =
            Some(state.base_latency.map_or(latency, |base| latency.min(base + base / 256)));
        self.wake_slices(state);
        result
    }

    /// Waits for the turn of a slice, and runs it. `work` must return only once the device has completed `requests`. Returns its
    /// result and its duration.
    pub(crate) fn run_slice<T>(
        &self,
        cause: Cause,
        requests: Requests,
        work: impl FnOnce() -> T,
    ) -> (T, Duration) {
        let (ticket, cost_ahead) = self.wait_for_turn(requests.cost());
        let (result, elapsed) = self.time(work);
        let (now, mut state) = (self.host.now(), self.lock());
        state.queue.retain(|(other, _)| *other != ticket);
        state.yields_until = now + elapsed;
        state.totals[cause as usize].count += requests.count;
        state.totals[cause as usize].bytes += requests.bytes;
        // The kernel may have served a read from its cache.
        if cause == Cause::Checkpoint {
            state.measure_speed(requests.cost(), elapsed);
        }
        if requests.count > 0 {
            state.resize_slices(cost_ahead + requests.cost(), elapsed);
        }
        self.wake_slices(state);
        (result, elapsed)
    }

    /// Returns the ticket of a new slice, and the cost of the earlier ones that have not ended.
    fn wait_for_turn(&self, cost: u64) -> (u64, u64) {
        let (deadline, mut state) = (self.host.now() + MAX_WAIT, self.lock());
        let ticket = state.next_ticket;
        state.next_ticket += 1;
        state.queue.push_back((ticket, cost));
        loop {
            let now = self.host.now();
            let earlier = state.queue.iter().take_while(|(other, _)| *other != ticket);
            let cost_ahead: u64 = earlier.map(|(_, cost)| cost).sum();
            let has_room = cost_ahead == 0 || cost_ahead + cost <= state.slice_cost;
            let until = if !has_room && state.is_log_active(now) {
                deadline
            } else if state.running_flushes > 0 {
                deadline.min(state.yields_until)
            } else {
                now
            };
            if until <= now {
                return (ticket, cost_ahead);
            }
            let woken = self.changed.wait_timeout(state, until - now);
            state = woken.unwrap_or_else(PoisonError::into_inner).0;
        }
    }

    fn wake_slices(&self, state: MutexGuard<'_, State>) {
        let has_slices = !state.queue.is_empty();
        drop(state);
        if has_slices {
            self.changed.notify_all();
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn is_log_active(&self, now: Duration) -> bool {
        self.running_flushes > 0 || self.last_flush_at.is_some_and(|at| now < at + LOG_IDLE_AFTER)
    }

    fn measure_speed(&mut self, cost: u64, elapsed: Duration) {
        let window = SPEED_WINDOW.as_secs_f64();
        if !elapsed.is_zero() {
            self.cost_per_second =
                (self.cost_per_second * window + cost as f64) / (window + elapsed.as_secs_f64());
        }
    }

    /// Adapts the size of slices after requests of this `cost` took `elapsed`.
    fn resize_slices(&mut self, cost: u64, elapsed: Duration) {
        let target = TARGET_LATENCY.max(2 * self.base_latency.unwrap_or_default());
        let fitting = (cost as f64 * target.div_duration_f64(elapsed)) as u64;
        // A small slice that was on time says nothing against larger ones.
        let lowest = if elapsed > target { self.slice_cost / 2 } else { self.slice_cost };
        self.slice_cost = fitting
            .clamp(lowest, self.slice_cost + self.slice_cost / 8)
            .clamp(MIN_SLICE_COST, MAX_SLICE_COST);
    }
}
