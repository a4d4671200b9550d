//! The log clock as it runs between log entries. It governs leases and TTLs, and advances at the rate of the monotonic
//! clock.
//!
//! The replicated log clock is the greatest timestamp of any command (see `deadlines` in `storage::kv`). Each node
//! extrapolates it with elapsed time and synchronizes with the leader (`clock_sync`). A new leader therefore continues
//! where the previous one stopped, time without a leader counts, and a wall clock that is stepped or wrong moves no
//! deadline.
//!
//! A follower's clock trails its leader's by the latency of a response and is never ahead of it. Otherwise a lease
//! would expire early once that follower became the leader.
//!
//! A node that has had no leader contact since it started does not know how much time passed while it was down. The
//! replicated log clock is then only a lower bound, and the current time is estimated from wall clocks. For this, the
//! replicated state records the offset of the log clock from the wall clocks, which is negative if they have been
//! stepped forward.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::time::Instant;

use crate::env::Clock;

/// This node's local view of the log clock.
pub struct LogClock {
    wall: Arc<dyn Clock>,
    /// Whether the log clock is simply the wall clock.
    is_wall: bool,
    /// The latest reading. Lock-free, because every request on every thread reads it.
    reading: ArcSwap<ClockReading>,
}

/// A reading of the log clock and the instant at which it was taken.
#[derive(Clone, Copy)]
struct ClockReading {
    ms: u64,
    at: Instant,
    /// Whether the reading accounts for all elapsed time, including that before this node started.
    is_synchronized: bool,
    /// The offset of the log clock from the wall clocks, according to the replicated state.
    ahead_ms: i64,
}

impl ClockReading {
    fn new() -> ClockReading {
        ClockReading { ms: 0, at: Instant::now(), is_synchronized: false, ahead_ms: 0 }
    }

    fn now_ms(&self) -> u64 {
        self.ms.saturating_add(self.at.elapsed().as_millis() as u64)
    }

    fn set(&mut self, ms: u64) {
        (self.ms, self.at) = (ms, Instant::now());
    }

    fn advance(&mut self, ms: u64) {
        if ms > self.now_ms() {
            self.set(ms);
        }
    }
}

impl LogClock {
    /// Creates a log clock. A KVS node sets `is_wall`: its version timestamps are compared with those of other nodes,
    /// so its clock follows the wall clock, even backwards.
    pub fn new(wall: Arc<dyn Clock>, is_wall: bool) -> LogClock {
        LogClock { wall, is_wall, reading: ArcSwap::from_pointee(ClockReading::new()) }
    }

    /// Returns whether this is simply the wall clock, which needs no synchronization.
    pub(crate) fn is_wall(&self) -> bool {
        self.is_wall
    }

    /// Advances the clock to at least that of the applied state, and records the state's offset from the wall clocks.
    pub fn apply(&self, applied_ms: u64, ahead_ms: i64) {
        self.change(|reading| {
            reading.advance(applied_ms);
            reading.ahead_ms = ahead_ms;
        });
    }

    /// Returns the best local estimate of the current time.
    pub fn now_ms(&self) -> u64 {
        if self.is_wall {
            return self.wall.unix_ms();
        }
        let reading = self.reading.load();
        match reading.is_synchronized {
            true => reading.now_ms(),
            false => {
                reading.now_ms().max(self.wall.unix_ms().saturating_add_signed(reading.ahead_ms))
            }
        }
    }

    /// Returns the current time if it is authoritative, or `None` if the clock has not been synchronized since this
    /// node started.
    pub(crate) fn synchronized_ms(&self) -> Option<u64> {
        if self.is_wall {
            return Some(self.wall.unix_ms());
        }
        let reading = self.reading.load();
        reading.is_synchronized.then(|| reading.now_ms())
    }

    pub(crate) fn is_synchronized(&self) -> bool {
        self.is_wall || self.reading.load().is_synchronized
    }

    /// Synchronizes with another node's log clock, which read `ms`.
    pub fn follow(&self, ms: u64) {
        self.change(|reading| {
            reading.set(ms);
            reading.is_synchronized = true;
        });
    }

    /// Initializes the clock from wall time plus the recorded offset, unless it is already later. Used if no node has a
    /// synchronized clock.
    pub fn begin(&self, wall_ms: u64) {
        self.change(|reading| {
            if !reading.is_synchronized {
                let ms = wall_ms.saturating_add_signed(reading.ahead_ms);
                reading.advance(ms);
                reading.is_synchronized = true;
            }
        });
    }

    /// Returns the offset from the wall clocks, according to the replicated state.
    pub fn ahead_ms(&self) -> i64 {
        self.reading.load().ahead_ms
    }

    /// Resets the clock for a new incarnation.
    pub fn forget(&self) {
        self.reading.store(Arc::new(ClockReading::new()));
    }

    fn change(&self, change: impl Fn(&mut ClockReading)) {
        self.reading.rcu(|before| {
            let mut reading = **before;
            change(&mut reading);
            reading
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use tokio::time::advance;

    use super::*;

    struct Wall(AtomicU64);

    impl Clock for Wall {
        fn unix_ms(&self) -> u64 {
            self.0.load(Ordering::Relaxed)
        }
    }

    fn clock(wall_ms: u64) -> (Arc<Wall>, LogClock) {
        let wall = Arc::new(Wall(AtomicU64::new(wall_ms)));
        (wall.clone(), LogClock::new(wall, false))
    }

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[tokio::test(start_paused = true)]
    async fn log_clock_ignores_wall_clock_steps() {
        let (wall, clock) = clock(1_000);
        assert_eq!((clock.now_ms(), clock.synchronized_ms()), (1_000, None));
        clock.begin(1_000);
        for (wall_ms, now_ms) in [(1_000_000, 1_250), (0, 1_500)] {
            wall.0.store(wall_ms, Ordering::Relaxed);
            advance(ms(250)).await;
            assert_eq!((clock.now_ms(), clock.synchronized_ms()), (now_ms, Some(now_ms)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn log_clock_ahead_of_wall_time_keeps_its_rate_and_counts_outages() {
        let (_, first) = clock(1_000);
        first.apply(500_000, 0);
        first.begin(1_000);
        advance(ms(250)).await;
        assert_eq!(first.now_ms(), 500_250);
        // The state records the offset, and the next start is an hour later.
        let (_, next) = clock(3_601_250);
        next.apply(500_250, 499_000);
        next.begin(3_601_250);
        assert_eq!(next.now_ms(), 4_100_250);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_is_never_ahead_of_its_leader() {
        let (_, clock) = clock(0);
        clock.apply(1_000, 0);
        for leader_ms in [5_000, 2_000, 2_010] {
            clock.follow(leader_ms);
            assert_eq!(clock.synchronized_ms(), Some(leader_ms));
            advance(ms(30)).await;
        }
    }
}
