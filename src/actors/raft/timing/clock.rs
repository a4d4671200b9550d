//! The clock of the log between its entries: leases and times to live run by it, at the speed of monotonic clocks.
//!
//! The log has a clock: the greatest time that a command carried (`storage::kv`'s `deadlines`). Each node carries it on
//! from there by the time that passes, and follows that of the leader (`clocks`). So the next leader goes on where the
//! last one was, time without a leader counts, and a wall clock that is set, or is wrong, moves no deadline.
//!
//! A node's clock is behind that of the leader whom it follows, by as much as an answer travels, and never ahead of it. What
//! a leader granted would end early under a later one whose clock was ahead of its.
//!
//! A node that started, and has heard of no leader since, does not know what passed before: then the log's clock is only a
//! lower bound, and wall clocks say what it is. By how much it is ahead of them stands in the state, and may be less than nothing: they
//! were set since the log began.

use std::sync::Arc;

use arc_swap::ArcSwap;
use tokio::time::Instant;

use crate::env::Clock;

/// See the module.
pub struct LogClock {
    wall: Arc<dyn Clock>,
    /// Whether the log has no clock but that on the wall.
    is_wall: bool,
    /// Every request reads it, on any thread, and takes no lock for that.
    reckoning: ArcSwap<Reckoning>,
}

/// What the clock of the log showed at a moment.
#[derive(Clone, Copy)]
struct Reckoning {
    ms: u64,
    at: Instant,
    /// Whether that holds all time that passed.
    is_whole: bool,
    /// By how much the log's clock is ahead of the wall clocks, as the state has it.
    ahead_ms: i64,
}

impl Reckoning {
    fn begin() -> Reckoning {
        Reckoning { ms: 0, at: Instant::now(), is_whole: false, ahead_ms: 0 }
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
    /// That of a node which writes apart from others `is_wall`: what it says of a version's time is compared with their
    /// clocks, so it shows what the wall clock does, set back or not.
    pub fn new(wall: Arc<dyn Clock>, is_wall: bool) -> LogClock {
        LogClock { wall, is_wall, reckoning: ArcSwap::from_pointee(Reckoning::begin()) }
    }

    /// Whether it shows what the wall clock does, and nobody has to be asked.
    pub fn is_wall(&self) -> bool {
        self.is_wall
    }

    /// Takes note of the clock of the applied state, which this one is never behind, and of by how much it is ahead of
    /// the wall clocks.
    pub fn apply(&self, applied_ms: u64, ahead_ms: i64) {
        self.change(|reckoning| {
            reckoning.advance(applied_ms);
            reckoning.ahead_ms = ahead_ms;
        });
    }

    /// What it shows now, as far as this node can tell.
    pub fn now_ms(&self) -> u64 {
        if self.is_wall {
            return self.wall.unix_ms();
        }
        let reckoning = self.reckoning.load();
        match reckoning.is_whole {
            true => reckoning.now_ms(),
            false => reckoning
                .now_ms()
                .max(self.wall.unix_ms().saturating_add_signed(reckoning.ahead_ms)),
        }
    }

    /// What it shows now, for others to rely on; `None` where this node does not know what passed before it started.
    pub fn sure_ms(&self) -> Option<u64> {
        if self.is_wall {
            return Some(self.wall.unix_ms());
        }
        let reckoning = self.reckoning.load();
        reckoning.is_whole.then(|| reckoning.now_ms())
    }

    /// Follows another node's, whose answer showed `ms`.
    pub fn follow(&self, ms: u64) {
        self.change(|reckoning| {
            reckoning.set(ms);
            reckoning.is_whole = true;
        });
    }

    /// Begins where no node knows better: with what wall clocks show, if that is ahead of the log.
    pub fn begin(&self, wall_ms: u64) {
        self.change(|reckoning| {
            if !reckoning.is_whole {
                let ms = wall_ms.saturating_add_signed(reckoning.ahead_ms);
                reckoning.advance(ms);
                reckoning.is_whole = true;
            }
        });
    }

    /// By how much it is ahead of the wall clocks, as the state has it.
    pub fn ahead_ms(&self) -> i64 {
        self.reckoning.load().ahead_ms
    }

    /// Forgets what it knows: this node begins a new life.
    pub fn forget(&self) {
        self.reckoning.store(Arc::new(Reckoning::begin()));
    }

    fn change(&self, change: impl Fn(&mut Reckoning)) {
        self.reckoning.rcu(|before| {
            let mut reckoning = **before;
            change(&mut reckoning);
            reckoning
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
    async fn time_is_what_passes_whatever_the_wall_clock_shows() {
        let (wall, clock) = clock(1_000);
        assert_eq!((clock.now_ms(), clock.sure_ms()), (1_000, None));
        clock.begin(1_000);
        for (shown_ms, now_ms) in [(1_000_000, 1_250), (0, 1_500)] {
            wall.0.store(shown_ms, Ordering::Relaxed);
            advance(ms(250)).await;
            assert_eq!((clock.now_ms(), clock.sure_ms()), (now_ms, Some(now_ms)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_log_that_is_ahead_goes_on_at_the_right_speed_and_counts_an_outage() {
        let (_, first) = clock(1_000);
        first.apply(500_000, 0);
        first.begin(1_000);
        advance(ms(250)).await;
        assert_eq!(first.now_ms(), 500_250);
        // The state knows by how much it is ahead, and the next start is an hour later.
        let (_, next) = clock(3_601_250);
        next.apply(500_250, 499_000);
        next.begin(3_601_250);
        assert_eq!(next.now_ms(), 4_100_250);
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_is_never_ahead_of_its_leader() {
        let (_, clock) = clock(0);
        clock.apply(1_000, 0);
        for told_ms in [5_000, 2_000, 2_010] {
            clock.follow(told_ms);
            assert_eq!(clock.sure_ms(), Some(told_ms));
            advance(ms(30)).await;
        }
    }
}
