//! Slow transfers, which must not keep a budget from the clients with fast links.
//!
//! A transfer is *slow* if it will need more than a second at its rate so far. It then *steps aside*: what it has in memory is counted
//! in a share of the clients' memory, and its budget is free again. If that share is full, the transfer keeps its place only as long
//! as nobody waits for the budget, and otherwise fails. Those that have stepped aside earlier are not affected, so slow clients cannot
//! keep each other from ever finishing.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use crate::memory::Pool;

/// The bounds of the interval at which a transfer is judged. The first verdict comes early, because stepping aside does no harm.
const FIRST_INTERVAL: Duration = Duration::from_millis(50);
const MAX_INTERVAL: Duration = Duration::from_millis(250);

/// A transfer steps aside if its rest will take longer than this.
const SLOW_REST: Duration = Duration::from_secs(1);

/// A transfer may fail if it has had the first time, in which TCP reaches its rate, and its rest will take longer than the second.
const GRACE_PERIOD: Duration = Duration::from_millis(750);
const OBSTRUCTING_REST: Duration = Duration::from_secs(3);

/// The memory of the transfers that have stepped aside.
#[derive(Clone)]
pub(crate) struct SlowClients {
    pub share: Arc<Pool>,
    clients: Arc<Pool>,
}

impl SlowClients {
    pub(super) fn new(clients: &Arc<Pool>) -> SlowClients {
        let limit_bytes = clients.limit_bytes();
        let share = clients.share(limit_bytes / 2, limit_bytes / 4 * 3);
        SlowClients { share, clients: clients.clone() }
    }

    /// Returns whether the clients need their memory back, because new watches are about to be refused.
    fn is_reclaimed(&self) -> bool {
        self.clients.used_bytes() > self.clients.limit_bytes() / 16 * 13
    }
}

/// The holder of the memory of a transfer.
pub(crate) trait Transfer {
    /// Returns the bytes that have been transferred, and those that remain.
    fn progress(&self) -> (usize, usize);

    /// Moves all its memory into the share of slow clients, unless that is full. Returns whether it is there.
    fn step_aside(&mut self, slow: &SlowClients) -> bool;

    /// Returns whether others wait for its own budget.
    fn is_awaited(&self) -> bool;
}

/// The clock of one transfer.
pub(crate) struct Pace {
    started: Instant,
    check: Pin<Box<Sleep>>,
}

impl Pace {
    pub(crate) fn start() -> Pace {
        Pace { started: Instant::now(), check: Box::pin(sleep(FIRST_INTERVAL)) }
    }

    /// Waits until the next verdict is due. Cancelling it does not delay that.
    pub(crate) async fn next_check(&mut self) {
        self.check.as_mut().await;
        let interval = self.started.elapsed().clamp(FIRST_INTERVAL, MAX_INTERVAL);
        self.check.as_mut().reset(Instant::now() + interval);
    }

    /// Lets a slow transfer step aside, and returns whether it must fail instead.
    pub(crate) fn judge(&self, transfer: &mut impl Transfer, slow: &SlowClients) -> bool {
        if !self.will_exceed(SLOW_REST, transfer) {
            return false;
        }
        let is_in_the_way =
            if transfer.step_aside(slow) { slow.is_reclaimed() } else { transfer.is_awaited() };
        is_in_the_way && self.may_fail(transfer)
    }

    /// Returns whether the transfer is slow enough to fail for the sake of others.
    pub(super) fn may_fail(&self, transfer: &impl Transfer) -> bool {
        self.started.elapsed() >= GRACE_PERIOD && self.will_exceed(OBSTRUCTING_REST, transfer)
    }

    fn will_exceed(&self, limit: Duration, transfer: &impl Transfer) -> bool {
        let (done_bytes, left_bytes) = transfer.progress();
        left_bytes as u128 * self.started.elapsed().as_millis()
            > done_bytes as u128 * limit.as_millis()
    }
}
