//! Draining: a node that is about to stop, or to be removed, reports that it is not ready, and serves until its clients have left.
//!
//! Only a load balancer moves clients away, and it reveals itself by polling `/readyz`. Without one, there is nothing to wait for.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::sync::Mutex;

/// The interval at which the end of a drain is checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A load balancer is assumed after this many successful probes, whose intervals are within these bounds. Closer ones count as one.
const PROBES: usize = 3;
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(400);
const MAX_PROBE_INTERVAL: Duration = Duration::from_mins(1);

/// A load balancer may need this many failed probes, and then this time to change its routes.
const FAILED_PROBES: u32 = 5;
const ROUTING_DELAY: Duration = Duration::from_secs(2);

/// The clients have left if none has sent a request for this long.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The time that an open connection gets for its last request. Closing it earlier would more often cross a request.
const IDLE_CONNECTION_TIME: Duration = Duration::from_secs(3);

/// The drain for a removal ends if the leader has not asked about it for this long.
const REMOVAL_LEASE: Duration = Duration::from_secs(5);

/// The reason for a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DrainCause {
    Removal,
    Shutdown,
}

/// A node's knowledge of its load balancers, and the drain in progress.
pub struct Drain {
    /// Whether there is a `State::current`. It spares the requests the lock.
    has_begun: AtomicBool,
    beginnings: Notify,
    state: Mutex<State>,
}

struct State {
    limit: Duration,
    /// The last successful probes, oldest first.
    probes: VecDeque<Instant>,
    current: Option<Progress>,
}

struct Progress {
    cause: DrainCause,
    asked_at: Instant,
    earliest_end: Instant,
    latest_end: Instant,
}

impl Drain {
    /// Creates the state of a node that drains for at most `limit`.
    pub fn new(limit: Duration) -> Drain {
        let state = Mutex::new(State { limit, probes: VecDeque::new(), current: None });
        Drain { has_begun: AtomicBool::new(false), beginnings: Notify::new(), state }
    }

    /// Records that a probe has found the node ready.
    pub fn note_probe(&self) {
        let probes = &mut self.state.lock().probes;
        if probes.back().is_some_and(|last| last.elapsed() < MIN_PROBE_INTERVAL) {
            return;
        }
        if probes.len() == PROBES {
            probes.pop_front();
        }
        probes.push_back(Instant::now());
    }

    /// Records a request, and returns whether the node drains, so that its connection should be closed.
    pub fn note_request(&self, is_from_client: bool) -> bool {
        self.with_current(|progress| {
            if is_from_client {
                progress.earliest_end = progress.earliest_end.max(Instant::now() + QUIET_TIME);
            }
        })
        .is_some()
    }

    /// Returns why the node is not ready, if it drains.
    pub fn reason(&self) -> Option<&'static str> {
        self.with_current(|progress| match progress.cause {
            DrainCause::Removal => {
                "this node is being removed, and serves until its clients have left"
            }
            DrainCause::Shutdown => "this node is stopping, and serves until its clients have left",
        })
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.with_current(|progress| progress.cause) == Some(DrainCause::Shutdown)
    }

    /// Resolves some time after the next drain has begun. A connection that is still open then is idle, and should be closed.
    pub async fn until_idle_connections_end(&self) {
        self.beginnings.notified().await;
        // Boxed, because every connection holds this future.
        Box::pin(sleep(IDLE_CONNECTION_TIME)).await;
    }

    /// Begins a drain unless there is one. Returns whether it is complete, or needless.
    pub fn poll(&self, cause: DrainCause) -> bool {
        let (mut state, now) = (self.state.lock(), Instant::now());
        state.current = state.current.take().filter(Progress::is_wanted).or_else(|| {
            let interval = state.probe_interval().filter(|_| !state.limit.is_zero())?;
            log::info!(
                "draining for up to {:?}: reporting not ready until the clients have left",
                state.limit
            );
            let earliest_end = now + FAILED_PROBES * interval + ROUTING_DELAY;
            Some(Progress { cause, asked_at: now, earliest_end, latest_end: now + state.limit })
        });
        let Some(progress) = &mut state.current else { return true };
        if !self.has_begun.swap(true, Ordering::Relaxed) {
            self.beginnings.notify_waiters();
        }
        (progress.cause, progress.asked_at) = (progress.cause.max(cause), now);
        now >= progress.earliest_end.min(progress.latest_end)
    }

    fn with_current<T>(&self, visit: impl FnOnce(&mut Progress) -> T) -> Option<T> {
        if !self.has_begun.load(Ordering::Relaxed) {
            return None;
        }
        let mut state = self.state.lock();
        state.current.take_if(|progress| !progress.is_wanted());
        self.has_begun.store(state.current.is_some(), Ordering::Relaxed);
        state.current.as_mut().map(visit)
    }
}

impl State {
    /// Returns the interval of the probes, unless they have stopped or never begun.
    fn probe_interval(&self) -> Option<Duration> {
        let pairs = self.probes.iter().zip(self.probes.iter().skip(1));
        let interval = pairs.map(|(earlier, later)| *later - *earlier).max()?;
        let is_current = self.probes.back()?.elapsed() <= FAILED_PROBES * interval;
        (self.probes.len() == PROBES && interval <= MAX_PROBE_INTERVAL && is_current)
            .then_some(interval)
    }
}

impl Progress {
    fn is_wanted(&self) -> bool {
        self.cause == DrainCause::Shutdown || self.asked_at.elapsed() < REMOVAL_LEASE
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn probed(count: usize, interval_ms: u64) -> Drain {
        let drain = Drain::new(crate::config::Timeouts::default().drain);
        for _ in 0..count {
            sleep(Duration::from_millis(interval_ms)).await;
            drain.note_probe();
        }
        drain
    }

    /// Returns the length of a drain in milliseconds, if clients send requests for `busy_ms`.
    async fn length_ms(drain: &Drain, busy_ms: u128) -> u128 {
        let began = Instant::now();
        while !drain.poll(DrainCause::Removal) {
            assert!(drain.reason().is_some());
            assert!(drain.note_request(began.elapsed().as_millis() <= busy_ms));
            sleep(Duration::from_millis(100)).await;
        }
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn drain_lasts_until_the_balancer_has_noticed_and_the_clients_have_left() {
        for (busy_ms, expected_ms) in [(0, 4_500), (5_000, 6_000), (60_000, 8_000)] {
            assert_eq!(length_ms(&probed(9, 500).await, busy_ms).await, expected_ms);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_without_a_balancer_does_not_drain() {
        for (count, interval_ms) in [(0, 0), (2, 1_000), (50, 10), (3, 100_000)] {
            assert_eq!(length_ms(&probed(count, interval_ms).await, 60_000).await, 0);
        }
        let abandoned = probed(9, 500).await;
        sleep(Duration::from_secs(3)).await;
        assert_eq!((length_ms(&abandoned, 60_000).await, abandoned.reason()), (0, None));
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_ready_again_if_its_removal_does_not_follow() {
        for (cause, is_lasting) in [(DrainCause::Removal, false), (DrainCause::Shutdown, true)] {
            let drain = probed(9, 500).await;
            assert!(!drain.poll(cause) && !drain.poll(DrainCause::Removal));
            sleep(REMOVAL_LEASE).await;
            assert_eq!(
                (drain.reason().is_some(), drain.note_request(true)),
                (is_lasting, is_lasting)
            );
        }
    }
}
