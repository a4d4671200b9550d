//! Leadership transfer when the leader's disk stalls.
//!
//! The followers' disks form a quorum, so entries still commit without the leader's disk. But they accumulate in its
//! memory, which is bounded, and it stops applying once a checkpoint or a vote also waits for the disk. If a log flush
//! takes longer than twice the maximum election timeout, the leader therefore transfers leadership to the most
//! up-to-date other voter, and retries as long as it remains the leader. A full disk does not trigger this: reads and
//! deletes still work ([`crate::actors::space`]), and the other disks may be just as full.
//!
//! A disk that is merely slow is not handled, because only an operator knows how slow is too slow. The metrics show it,
//! and `POST /transfer` moves leadership.

use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
use crate::actors::raft::leadership::step_aside;
use crate::actors::raft::monitor::is_running;
use crate::actors::raft::types::has_one_voter;
use crate::actors::space::SpaceState;
use crate::storage::log::Lsn;

/// The number of checks per stall timeout.
const CHECKS_PER_TIMEOUT: u32 = 12;

/// A detector that tracks how long staged data has waited without any flush completing.
#[derive(Default)]
struct StallDetector {
    since: Option<(Lsn, Instant)>,
}

impl StallDetector {
    /// Returns how long the log has been stuck at `durable`.
    fn stalled_for(&mut self, has_staged: bool, durable: Lsn, now: Instant) -> Duration {
        if !has_staged {
            self.since = None;
            return Duration::ZERO;
        }
        match self.since {
            Some((at, since)) if at == durable => now - since,
            _ => {
                self.since = Some((durable, now));
                Duration::ZERO
            }
        }
    }
}

/// Monitors log flushes until this Raft instance stops.
pub async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let stall_timeout = context.timing.contact_timeout();
    let mut detector = StallDetector::default();
    loop {
        context.next_tick(stall_timeout / CHECKS_PER_TIMEOUT).await;
        let Some(log) = context.log.load_full() else { return };
        if !is_running(&context, &raft) {
            return;
        }
        let stalled = detector.stalled_for(log.staged_bytes() > 0, log.durable(), Instant::now());
        if stalled < stall_timeout
            || context.space.state() != SpaceState::Enough
            || !context.leads(&raft)
        {
            continue;
        }
        if has_one_voter(&raft.metrics().borrow_watched().membership_config) {
            continue; // no other voter could take over
        }
        log::warn!(
            "the leader's disk has stalled: no log flush has completed for {stalled:?}; transferring leadership"
        );
        step_aside(&context, &raft, Instant::now() + stall_timeout).await;
        detector = StallDetector::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staged_data_without_flush_progress_is_a_stall() {
        let (mut detector, started) = (StallDetector::default(), Instant::now());
        let mut stalled_for = |has_staged, durable, after_ms| {
            let now = started + Duration::from_millis(after_ms);
            detector.stalled_for(has_staged, Lsn(durable), now).as_millis()
        };
        assert_eq!(stalled_for(true, 5, 0), 0);
        assert_eq!(stalled_for(true, 5, 100), 100);
        assert_eq!(stalled_for(true, 6, 200), 0, "a flush has completed");
        assert_eq!(stalled_for(true, 6, 300), 100);
        assert_eq!(stalled_for(false, 6, 400), 0, "nothing is staged");
        assert_eq!(stalled_for(true, 6, 900), 0, "idle time does not count");
    }
}
