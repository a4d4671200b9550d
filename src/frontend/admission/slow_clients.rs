//! Slow transfers, which must not keep a budget from the clients with fast links.
//!
//! A transfer is *slow* if it will need more than a second at its recent rate. It then *steps aside*: what it has in memory is counted
//! in a share of the clients' memory, and its budget is free again. If that share is full, the transfer keeps its place only as long
//! as nobody waits for the budget, and otherwise fails. Those that have stepped aside earlier are not affected, so slow clients cannot
//! keep each other from ever finishing.
//!
//! On a node that is short of CPU time, every transfer is slow, and failing one would only give its place to another. So each check
//! also lets the worker run a few rounds. A transfer that moves in those is waiting for the node, and not for its client.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use crate::frontend::connections::OpenConnections;
use crate::memory::Pool;
use crate::sync::Mutex;

/// The bounds of the interval at which a transfer is judged. The first verdict comes early, because stepping aside does no harm.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_millis(250);

/// The number of checks over which the rate is measured.
const RECENT_CHECKS: usize = 6;

/// A transfer waits for its client if it moves less than this in so many rounds of its worker.
const SAMPLE_BYTES: usize = 32 << 10;
const SAMPLE_ROUNDS: u32 = 16;

/// A transfer steps aside if its rest will take longer than this.
const SLOW_REST: Duration = Duration::from_secs(1);

/// A transfer may fail if its rest will take longer than this.
const OBSTRUCTING_REST: Duration = Duration::from_secs(5);

/// The time that a transfer has before that, in which TCP reaches its rate over a long distance.
const GRACE_PERIOD: Duration = Duration::from_millis(1_500);

/// After a transfer has failed with its whole grace period, those that wait are probably slow too, and each would use its own. For the
/// first time below they therefore share the second.
const CROWDED_PERIOD: Duration = Duration::from_secs(10);
const SHARED_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The time for which slow transfers give way after a new connection, watch or stream has found no memory.
const RECLAIM_PERIOD: Duration = Duration::from_millis(500);

/// The memory of the transfers that have stepped aside.
#[derive(Clone)]
pub(crate) struct SlowClients {
    pub share: Arc<Pool>,
    connections: Arc<OpenConnections>,
    reclaimed_at: Arc<Mutex<Option<Instant>>>,
    crowded_at: Arc<Mutex<Option<Instant>>>,
}

impl SlowClients {
    pub(super) fn new(share: Arc<Pool>, connections: Arc<OpenConnections>) -> SlowClients {
        SlowClients { share, connections, reclaimed_at: Arc::default(), crowded_at: Arc::default() }
    }

    /// Reports that the clients need their memory back.
    pub(crate) fn reclaim(&self) {
        *self.reclaimed_at.lock() = Some(Instant::now());
    }

    fn is_reclaimed(&self) -> bool {
        self.reclaimed_at.lock().is_some_and(|at| at.elapsed() < RECLAIM_PERIOD)
    }

    /// Closes idle connections if that makes room for `len_bytes`, and returns whether it does.
    fn make_room(&self, len_bytes: usize) -> bool {
        let shortfall_bytes = self.share.shortfall_bytes(len_bytes);
        shortfall_bytes.is_some_and(|bytes| bytes > 0 && self.connections.free_memory(bytes))
    }

    fn grace_period(&self, waiters: usize) -> Duration {
        let is_crowded = self.crowded_at.lock().is_some_and(|at| at.elapsed() < CROWDED_PERIOD);
        if is_crowded { SHARED_GRACE_PERIOD / waiters as u32 } else { GRACE_PERIOD }
    }
}

/// The holder of the memory of a transfer.
pub(crate) trait Transfer {
    fn done_bytes(&self) -> usize;

    fn left_bytes(&self) -> usize;

    /// Moves all its memory into the share of slow clients, unless it is there already.
    fn step_aside(&mut self, slow: &SlowClients) -> Result<(), NoRoom>;

    /// Returns how many others wait for its own budget.
    fn waiters(&self) -> usize;
}

/// The share of slow clients cannot lend these bytes.
pub(crate) struct NoRoom(pub usize);

/// The clock of one transfer.
pub(crate) struct Pace {
    started: Instant,
    timer: Pin<Box<Sleep>>,
    /// The check that is under way, and the rounds for which it has run.
    current: Option<Check>,
    rounds: u32,
    /// The last checks, oldest first.
    recent: VecDeque<Check>,
}

#[derive(Clone, Copy)]
struct Check {
    at: Instant,
    done_bytes: usize,
    /// Whether the transfer was waiting for its client.
    is_waiting: bool,
}

impl Pace {
    pub(crate) fn start() -> Pace {
        let (started, timer) = (Instant::now(), Box::pin(sleep(FIRST_INTERVAL)));
        Pace { started, timer, current: None, rounds: 0, recent: VecDeque::new() }
    }

    /// Waits until the next verdict is due. Cancelling it does not delay that.
    pub(crate) async fn next_check(&mut self, done_bytes: impl Fn() -> usize) {
        if self.current.is_none() {
            self.timer.as_mut().await;
        }
        let begin = || Check { at: Instant::now(), done_bytes: done_bytes(), is_waiting: false };
        let mut check = *self.current.get_or_insert_with(begin);
        while self.rounds < SAMPLE_ROUNDS {
            self.rounds += 1;
            yield_now().await;
        }
        check.is_waiting = done_bytes() < check.done_bytes + SAMPLE_BYTES;
        if self.recent.len() == RECENT_CHECKS {
            self.recent.pop_front();
        }
        self.recent.push_back(check);
        (self.current, self.rounds) = (None, 0);
        let interval = (self.started.elapsed() / 2).clamp(FIRST_INTERVAL, MAX_INTERVAL);
        self.timer.as_mut().reset(Instant::now() + interval);
    }

    /// Lets a slow transfer step aside, and returns whether it must fail instead.
    pub(crate) fn judge(&self, transfer: &mut impl Transfer, slow: &SlowClients) -> bool {
        if !self.will_exceed(SLOW_REST, transfer) {
            return false;
        }
        let Err(NoRoom(len_bytes)) = transfer.step_aside(slow) else {
            return slow.is_reclaimed() && self.may_fail(GRACE_PERIOD, transfer);
        };
        let waiters = transfer.waiters();
        let must_fail = waiters > 0
            && !slow.make_room(len_bytes)
            && self.may_fail(slow.grace_period(waiters), transfer);
        if must_fail && self.started.elapsed() >= GRACE_PERIOD {
            *slow.crowded_at.lock() = Some(Instant::now());
        }
        must_fail
    }

    fn may_fail(&self, grace_period: Duration, transfer: &impl Transfer) -> bool {
        self.recent.len() > 1
            && self.started.elapsed() >= grace_period
            && self.will_exceed(OBSTRUCTING_REST, transfer)
    }

    /// Returns whether the client will take longer than `limit` for the rest. The time before the first check counts only for that
    /// check, because the buffers on the way hide the rate of the link at first.
    fn will_exceed(&self, limit: Duration, transfer: &impl Transfer) -> bool {
        let oldest = self.recent.front().filter(|_| self.recent.len() > 1);
        let (since, earlier_bytes) = oldest.map_or((self.started, 0), |it| (it.at, it.done_bytes));
        let moved_bytes = transfer.done_bytes() - earlier_bytes;
        let waiting_checks = self.recent.iter().filter(|check| check.is_waiting).count();
        3 * waiting_checks > 2 * self.recent.len()
            && transfer.left_bytes() as u128 * since.elapsed().as_millis()
                > moved_bytes as u128 * limit.as_millis()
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
        fn done_bytes(&self) -> usize {
            self.done_bytes.get()
        }

        fn left_bytes(&self) -> usize {
            8 * MIB - self.done_bytes.get()
        }

        fn step_aside(&mut self, _: &SlowClients) -> Result<(), NoRoom> {
            Err(NoRoom(8 * MIB))
        }

        fn waiters(&self) -> usize {
            self.waiters
        }
    }

    /// Returns whether a transfer fails within 10 s, if it moves these bytes before each check and during it, up to `max_bytes`.
    async fn fails(
        before_bytes: usize,
        during_bytes: usize,
        max_bytes: usize,
        waiters: usize,
    ) -> bool {
        let slow = SlowClients::new(Pool::new(MIB).share(MIB, MIB), Arc::default());
        let (mut pace, started, done_bytes) = (Pace::start(), Instant::now(), Cell::new(0));
        let advance = |len_bytes: usize| done_bytes.update(|done| max_bytes.min(done + len_bytes));
        while started.elapsed() < Duration::from_secs(10) {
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
        assert!(fails(80_000, 0, 8 * MIB, 1).await);
        assert!(fails(MIB, 0, 8 * MIB - 100_000, 1).await, "it stalls after a fast start");
        assert!(!fails(80_000, 0, 8 * MIB, 0).await, "nobody waits");
        assert!(!fails(MIB, 0, 8 * MIB, 1).await, "it is fast");
        assert!(!fails(0, 40_000, 8 * MIB, 1).await, "the node is what is slow");
    }
}
