//! Draining: a node that is about to stop, or to be removed, reports that it is not ready, and serves while its clients leave.
//!
//! Only a load balancer moves clients away, and it reveals itself by polling `/readyz`. Without one, there is nothing to wait for.
//!
//! A drain always takes its configured time. The node cannot know how many balancers poll it, how often, or after how many
//! failures they react, so any earlier end would be a guess.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use crate::sync::Mutex;

/// The interval at which the end of a drain is checked.
pub const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A load balancer is assumed after this many successful probes within [`PROBE_WINDOW`]. Closer ones count as one.
const PROBES: usize = 3;
const PROBE_WINDOW: Duration = Duration::from_mins(3);
const MIN_PROBE_INTERVAL: Duration = Duration::from_millis(400);

/// The load balancer is gone if it has not polled for this long, or for the length of a drain if that is longer.
const MAX_SILENCE: Duration = Duration::from_secs(15);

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
    length: Duration,
    /// The last successful probes, oldest first.
    probes: VecDeque<Instant>,
    current: Option<Progress>,
}

struct Progress {
    cause: DrainCause,
    asked_at: Instant,
    ends_at: Instant,
}

impl Drain {
    /// Creates the state of a node that drains for `length`.
    pub fn new(length: Duration) -> Drain {
        let state = Mutex::new(State { length, probes: VecDeque::new(), current: None });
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

    /// Returns why the node is not ready, if it drains.
    pub fn reason(&self) -> Option<&'static str> {
        self.with_current(|progress| match progress.cause {
            DrainCause::Removal => "this node is being removed, and serves while its clients leave",
            DrainCause::Shutdown => "this node is stopping, and serves while its clients leave",
        })
    }

    /// Returns whether the node drains. It then closes each connection after its next response.
    pub fn is_in_progress(&self) -> bool {
        self.reason().is_some()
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
            let length = Some(state.length).filter(|it| !it.is_zero() && state.is_polled())?;
            log::info!("draining for {length:?}: reporting not ready, so that the clients leave");
            Some(Progress { cause, asked_at: now, ends_at: now + length })
        });
        let Some(progress) = &mut state.current else { return true };
        if !self.has_begun.swap(true, Ordering::Relaxed) {
            self.beginnings.notify_waiters();
        }
        (progress.cause, progress.asked_at) = (progress.cause.max(cause), now);
        now >= progress.ends_at
    }

    fn with_current<T>(&self, visit: impl FnOnce(&Progress) -> T) -> Option<T> {
        if !self.has_begun.load(Ordering::Relaxed) {
            return None;
        }
        let mut state = self.state.lock();
        state.current.take_if(|progress| !progress.is_wanted());
        self.has_begun.store(state.current.is_some(), Ordering::Relaxed);
        state.current.as_ref().map(visit)
    }
}

impl State {
    fn is_polled(&self) -> bool {
        let is_within = |probe: Option<&Instant>, age| probe.is_some_and(|at| at.elapsed() <= age);
        self.probes.len() == PROBES
            && is_within(self.probes.front(), PROBE_WINDOW.max(self.length))
            && is_within(self.probes.back(), MAX_SILENCE.max(self.length))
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

    async fn length_ms(drain: &Drain) -> u128 {
        let began = Instant::now();
        while !drain.poll(DrainCause::Removal) {
            assert!(drain.is_in_progress());
            sleep(Duration::from_millis(100)).await;
        }
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn drain_takes_its_whole_time_however_fast_the_probes_are() {
        for interval_ms in [100, 500, 5_000, 30_000] {
            assert_eq!(length_ms(&probed(20, interval_ms).await).await, 8_000);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn node_without_a_balancer_does_not_drain() {
        for (count, interval_ms) in [(0, 0), (2, 1_000), (50, 10), (3, 100_000)] {
            assert_eq!(length_ms(&probed(count, interval_ms).await).await, 0);
        }
        let abandoned = probed(9, 500).await;
        sleep(2 * MAX_SILENCE).await;
        assert_eq!((length_ms(&abandoned).await, abandoned.reason()), (0, None));
    }

    #[tokio::test(start_paused = true)]
    async fn node_is_ready_again_if_its_removal_does_not_follow() {
        for (cause, is_lasting) in [(DrainCause::Removal, false), (DrainCause::Shutdown, true)] {
            let drain = probed(9, 500).await;
            assert!(!drain.poll(cause) && !drain.poll(DrainCause::Removal));
            sleep(REMOVAL_LEASE).await;
            assert_eq!(drain.is_in_progress(), is_lasting);
        }
    }
}
