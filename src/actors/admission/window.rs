//! The limit on the bytes *in transit*: those of writes that nothing can overtake any more, because they are in the connection to
//! the leader, or in the leader's log and not yet applied.
//!
//! Like a congestion window, it follows the delivery rate. Each write that arrives gives a sample: the bytes that have arrived
//! since it left, and the time that this took. The window is what that rate delivers in [`TARGET_DELAY`] plus twice the *latency*,
//! which is the delay of a small write on the empty path.
//!
//! The samples cannot tell a slow fsync or a long link from a lack of bandwidth, and a latency that is measured under load includes
//! the queue that it permits. So while writes are late, a *probe* empties the path from time to time and measures it, as BBR does.
//!
//! After an idle time, TCP needs several round trips to reach the rate of a link. The delays of that *slow start* are no sign of a queue.

use std::time::Duration;

use tokio::time::Instant;

/// The time for which a write should wait behind the bytes of others.
const TARGET_DELAY: Duration = Duration::from_millis(200);

/// The least window of a path without latency. A link of 10 Mbit/s carries it in [`TARGET_DELAY`].
pub(super) const MIN_WINDOW_BYTES: u64 = 256 * 1024;

/// The most by which the window exceeds the bytes of a sample. Shaped links and disks pass a short burst far above their rate.
const MAX_GROWTH: f64 = 4.0;

/// The time without samples after which the window starts from its minimum again.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(5);

/// The length of a slow start. In that many round trips, TCP sends about 15 MB.
const SLOW_START_ROUND_TRIPS: u32 = 10;

/// The least time between two probes.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(super) struct Window {
    estimate_bytes: u64,
    sampled_at: Option<Instant>,
    arrived_bytes: u64,
    /// Only a probe raises it while there are samples.
    latency: Duration,
    slow_start_ends_at: Option<Instant>,
    departed_at: Option<Instant>,
    last_probe: Option<Instant>,
    is_probing: bool,
}

/// What is known of a path before any write has measured it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Path {
    pub latency: Duration,
    /// The part of the latency that is due to the network.
    pub round_trip: Duration,
}

/// The start of a sample.
#[derive(Clone, Copy)]
pub(super) struct Departure {
    at: Instant,
    arrived_bytes: u64,
}

impl Window {
    /// Returns whether another write may follow `transit_bytes`.
    pub(crate) fn has_room_after(&self, transit_bytes: u64) -> bool {
        let min_bytes = MIN_WINDOW_BYTES as f64 * self.target().div_duration_f64(TARGET_DELAY);
        !self.is_probing
            && (transit_bytes < min_bytes as u64 || transit_bytes < self.current_estimate_bytes())
    }

    /// Records that a write leaves. `path` is asked only after a time without samples.
    pub(crate) fn depart(&mut self, path: impl FnOnce() -> Path) -> Departure {
        let now = Instant::now();
        let was_idle = self.departed_at.replace(now).is_none_or(|at| now - at >= MAX_SAMPLE_AGE);
        if !self.has_current_sample() {
            let Path { latency, round_trip } = path();
            self.latency = latency;
            if was_idle {
                self.slow_start_ends_at = Some(now + SLOW_START_ROUND_TRIPS * round_trip);
            }
        }
        Departure { at: now, arrived_bytes: self.arrived_bytes }
    }

    pub(crate) fn was_in_slow_start(&self, at: Instant) -> bool {
        self.slow_start_ends_at.is_some_and(|end| at < end)
    }

    /// Records the arrival of a write. Returns whether it has met a queue, or a higher latency than was known.
    pub(crate) fn arrive(&mut self, departure: Departure, len_bytes: u64) -> bool {
        let delay = departure.at.elapsed();
        self.arrived_bytes += len_bytes;
        self.latency = self.latency.min(delay);
        // A write that has just missed a group commit takes twice the latency.
        let is_delayed =
            delay > 2 * self.latency + TARGET_DELAY / 2 && !self.was_in_slow_start(Instant::now());
        let min_growth = if is_delayed { 0.0 } else { 2.0 };
        let growth = self.target().div_duration_f64(delay).clamp(min_growth, MAX_GROWTH);
        let sample_bytes = ((self.arrived_bytes - departure.arrived_bytes) as f64 * growth) as u64;
        // A write that was in time may not have filled the path, so it only shows a lower bound.
        let kept_bytes = if delay <= self.target() { self.current_estimate_bytes() } else { 0 };
        self.estimate_bytes = sample_bytes.max(kept_bytes);
        self.sampled_at = Some(Instant::now());
        is_delayed
    }

    /// Returns `true` at most once in each [`PROBE_INTERVAL`].
    pub(crate) fn take_turn_to_probe(&mut self) -> bool {
        let is_due = self.last_probe.is_none_or(|at| at.elapsed() >= PROBE_INTERVAL);
        if is_due {
            self.last_probe = Some(Instant::now());
        }
        is_due
    }

    /// Closes the window until the end of the probe.
    pub(crate) fn begin_probe(&mut self) {
        self.is_probing = true;
    }

    pub(crate) fn end_probe(&mut self, latency: Option<Duration>) {
        self.is_probing = false;
        self.latency = latency.unwrap_or(self.latency);
    }

    /// Returns to the minimum, because the path has changed.
    pub(crate) fn reset(&mut self) {
        (self.sampled_at, self.departed_at, self.latency) = (None, None, Duration::ZERO);
    }

    fn target(&self) -> Duration {
        TARGET_DELAY + 2 * self.latency
    }

    fn has_current_sample(&self) -> bool {
        self.sampled_at.is_some_and(|at| at.elapsed() < MAX_SAMPLE_AGE)
    }

    fn current_estimate_bytes(&self) -> u64 {
        if self.has_current_sample() { self.estimate_bytes } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use tokio::time::{sleep, sleep_until};

    use super::*;

    const WRITE_BYTES: u64 = 100_000;
    const MS: Duration = Duration::from_millis(1);

    /// Keeps the window full for twelve seconds. Returns the share of the rate that the last two have used, and their longest delay.
    async fn fill(window: &mut Window, rate: f64, round_trip: Duration) -> (f64, Duration) {
        let (began, mut in_transit) = (Instant::now(), VecDeque::new());
        let (mut busy_until, mut used, mut longest) = (began, Duration::ZERO, Duration::ZERO);
        let transmission = Duration::from_secs_f64(WRITE_BYTES as f64 / rate);
        while began.elapsed() < 12_000 * MS {
            while window.has_room_after(in_transit.len() as u64 * WRITE_BYTES) {
                busy_until = busy_until.max(Instant::now()) + transmission;
                // Under load, a measurement of the latency includes the queue.
                let measured = round_trip + (busy_until - Instant::now());
                let expected = if window.has_current_sample() { measured } else { round_trip };
                in_transit.push_back((
                    window.depart(|| Path { latency: expected, round_trip }),
                    busy_until + round_trip,
                ));
            }
            let (departure, arrival) = in_transit.pop_front().unwrap();
            sleep_until(arrival).await;
            window.arrive(departure, WRITE_BYTES);
            if began.elapsed() > 10_000 * MS {
                (used, longest) = (used + transmission, longest.max(departure.at.elapsed()));
            }
        }
        (used.div_duration_f64(2_000 * MS), longest)
    }

    #[tokio::test(start_paused = true)]
    async fn window_fills_the_path_without_a_long_queue() {
        for round_trip in [MS, 150 * MS] {
            let mut window = Window::default();
            for rate in [8e6, 50e6, 25e6, 2e6] {
                let (used, delay) = fill(&mut window, rate, round_trip).await;
                let limit = TARGET_DELAY + 2 * round_trip + 100 * MS;
                assert!(used > 0.95 && delay < limit, "{rate} {round_trip:?}: {used} {delay:?}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn neither_a_burst_nor_an_old_sample_opens_the_window_wide() {
        let mut window = Window::default();
        let departure = window.depart(Path::default);
        window.arrive(departure, WRITE_BYTES);
        assert!(window.has_room_after(3 * WRITE_BYTES) && !window.has_room_after(4 * WRITE_BYTES));
        sleep(MAX_SAMPLE_AGE).await;
        assert!(!window.has_room_after(MIN_WINDOW_BYTES));
    }
}
