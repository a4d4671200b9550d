//! Slow transfers, which must not keep a budget from the clients with fast links.
//!
//! A transfer is *slow* if it will need more than a second at its rate so far. It then *steps aside*: what it has in memory is counted
//! in a share of the clients' memory, and its budget is free again. If that share is full, the transfer keeps its place only as long
//! as nobody waits for the budget, and otherwise fails. Those that have stepped aside earlier are not affected, so slow clients cannot
//! keep each other from ever finishing.
//!
//! On a node that is short of CPU time, every transfer is slow, and failing one would only give its place to another. So each check
//! also lets the worker run a few rounds. A transfer that moves in those is waiting for the node, and not for its client.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use crate::memory::Pool;
use crate::sync::Mutex;

/// The bounds of the interval at which a transfer is judged. The first verdict comes early, because stepping aside does no harm.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_millis(250);

/// A transfer waits for its client if it moves less than this in so many rounds of its worker.
const SAMPLE_BYTES: usize = 32 << 10;
const SAMPLE_ROUNDS: u32 = 16;

/// A transfer steps aside if its rest will take longer than this.
const SLOW_REST: Duration = Duration::from_secs(1);

/// A transfer may fail if its rest will take longer than this.
const OBSTRUCTING_REST: Duration = Duration::from_secs(3);

/// The time that a transfer has before that, in which TCP reaches its rate.
const GRACE_PERIOD: Duration = Duration::from_millis(750);

/// While slow clients abound, those that wait are probably slow too, and each will use its grace period. They then share this time.
const SHARED_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The time for which slow transfers give way after a new watch or stream was refused.
const RECLAIM_PERIOD: Duration = Duration::from_millis(500);

/// The memory of the transfers that have stepped aside.
#[derive(Clone)]
pub(crate) struct SlowClients {
    pub share: Arc<Pool>,
    clients: Arc<Pool>,
    reclaimed_at: Arc<Mutex<Option<Instant>>>,
}

impl SlowClients {
    /// The share may borrow beyond the requests that wait, so that a flood of those leaves room for a slow client.
    pub(super) fn new(clients: &Arc<Pool>) -> SlowClients {
        let limit_bytes = clients.limit_bytes();
        let share = clients.share(limit_bytes / 2, limit_bytes / 16 * 15);
        SlowClients { share, clients: clients.clone(), reclaimed_at: Arc::default() }
    }

    /// Reports that the clients need their memory back.
    pub(super) fn reclaim(&self) {
        *self.reclaimed_at.lock() = Some(Instant::now());
    }

    fn is_reclaimed(&self) -> bool {
        self.clients.waiters() > 0
            || self.reclaimed_at.lock().is_some_and(|at| at.elapsed() < RECLAIM_PERIOD)
    }

    fn grace_period(&self, waiters: usize) -> Duration {
        if self.share.is_half_empty_after(0) {
            return GRACE_PERIOD;
        }
        GRACE_PERIOD.min(SHARED_GRACE_PERIOD / waiters.max(1) as u32)
    }
}

/// The holder of the memory of a transfer.
pub(crate) trait Transfer {
    /// Returns the bytes that have been transferred, and those that remain.
    fn progress(&self) -> (usize, usize);

    /// Moves all its memory into the share of slow clients, unless that is full. Returns whether it is there.
    fn step_aside(&mut self, slow: &SlowClients) -> bool;

    /// Returns how many others wait for its own budget.
    fn waiters(&self) -> usize;
}

/// The clock of one transfer.
pub(crate) struct Pace {
    started: Instant,
    /// The time and the progress at the first check. Until then, the buffers on the way hide the rate of the link.
    baseline: Option<(Instant, usize)>,
    check: Pin<Box<Sleep>>,
    /// The progress at the start of the check that is under way, and its rounds so far.
    sample: Option<(usize, u32)>,
    checks: u32,
    /// The checks at which the transfer was waiting for its client.
    waiting_checks: u32,
}

impl Pace {
    pub(crate) fn start() -> Pace {
        Pace {
            started: Instant::now(),
            baseline: None,
            check: Box::pin(sleep(FIRST_INTERVAL)),
            sample: None,
            checks: 0,
            waiting_checks: 0,
        }
    }

    /// Waits until the next verdict is due. Cancelling it does not delay that.
    pub(crate) async fn next_check(&mut self, done_bytes: impl Fn() -> usize) {
        if self.sample.is_none() {
            self.check.as_mut().await;
        }
        let (earlier_bytes, rounds) = self.sample.get_or_insert_with(|| (done_bytes(), 0));
        while *rounds < SAMPLE_ROUNDS {
            *rounds += 1;
            yield_now().await;
        }
        self.waiting_checks += u32::from(done_bytes() < *earlier_bytes + SAMPLE_BYTES);
        (self.checks, self.sample) = (self.checks + 1, None);
        let interval = (self.started.elapsed() / 2).clamp(FIRST_INTERVAL, MAX_INTERVAL);
        self.check.as_mut().reset(Instant::now() + interval);
    }

    /// Lets a slow transfer step aside, and returns whether it must fail instead.
    pub(crate) fn judge(&mut self, transfer: &mut impl Transfer, slow: &SlowClients) -> bool {
        let is_slow = self.will_exceed(SLOW_REST, transfer);
        let must_fail = is_slow
            && if transfer.step_aside(slow) {
                slow.is_reclaimed() && self.is_obstructing(transfer)
            } else {
                let waiters = transfer.waiters();
                waiters > 0 && self.may_fail(slow.grace_period(waiters), transfer)
            };
        self.baseline.get_or_insert((Instant::now(), transfer.progress().0));
        must_fail
    }

    /// Returns whether the transfer is slow enough to fail for the sake of others.
    pub(super) fn is_obstructing(&self, transfer: &impl Transfer) -> bool {
        self.may_fail(GRACE_PERIOD, transfer)
    }

    fn may_fail(&self, grace_period: Duration, transfer: &impl Transfer) -> bool {
        self.baseline.is_some()
            && self.started.elapsed() >= grace_period
            && self.will_exceed(OBSTRUCTING_REST, transfer)
    }

    /// Returns whether the client will take longer than `limit` for the rest.
    fn will_exceed(&self, limit: Duration, transfer: &impl Transfer) -> bool {
        let (since, earlier_bytes) = self.baseline.unwrap_or((self.started, 0));
        let (done_bytes, left_bytes) = transfer.progress();
        3 * self.waiting_checks > 2 * self.checks
            && left_bytes as u128 * since.elapsed().as_millis()
                > (done_bytes - earlier_bytes) as u128 * limit.as_millis()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    const MIB: usize = 1 << 20;

    /// A transfer of 8 MiB that cannot step aside.
    struct Cornered<'a> {
        done_bytes: &'a Cell<usize>,
        waiters: usize,
    }

    impl Transfer for Cornered<'_> {
        fn progress(&self) -> (usize, usize) {
            (self.done_bytes.get(), 8 * MIB - self.done_bytes.get())
        }

        fn step_aside(&mut self, _: &SlowClients) -> bool {
            false
        }

        fn waiters(&self) -> usize {
            self.waiters
        }
    }

    /// Returns whether a transfer fails within 5 s, if it moves these bytes before each check and during it.
    async fn fails(before_bytes: usize, during_bytes: usize, waiters: usize) -> bool {
        let (slow, done_bytes) = (SlowClients::new(&Pool::new(MIB)), Cell::new(0));
        let (mut pace, started) = (Pace::start(), Instant::now());
        let advance =
            |len_bytes: usize| done_bytes.set((done_bytes.get() + len_bytes).min(8 * MIB));
        while started.elapsed() < Duration::from_secs(5) {
            advance(before_bytes);
            let sample = || {
                advance(during_bytes);
                done_bytes.get()
            };
            pace.next_check(sample).await;
            if pace.judge(&mut Cornered { done_bytes: &done_bytes, waiters }, &slow) {
                return true;
            }
        }
        false
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_slow_client_that_is_in_the_way_fails() {
        assert!(fails(80_000, 0, 1).await);
        assert!(!fails(80_000, 0, 0).await, "nobody waits");
        assert!(!fails(MIB, 0, 1).await, "it is fast");
        assert!(!fails(0, 40_000, 1).await, "the node is what is slow");
    }
}
