//! Leadership transfer when the leader's disk stalls or is full.
//!
//! The followers' disks form a quorum, so entries still commit without the leader's disk. But they accumulate in its
//! memory, which is bounded, and it stops applying once a checkpoint or a vote also waits for the disk. If a log flush
//! takes longer than twice the maximum election timeout, the leader therefore transfers leadership to the most
//! up-to-date other voter, and retries as long as it remains the leader.
//!
//! A leader whose disk is full refuses puts for the whole cluster ([`crate::actors::space`]). It transfers leadership
//! only to a voter that has space and has caught up, so leadership does not circulate if all disks are full.
//!
//! A store that hangs while the log works is handled by [`super::apply_stall`].
//!
//! A disk that is merely slow is not handled, because only an operator knows how slow is too slow. The metrics show it,
//! and `POST /transfer` moves leadership.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use openraft::async_runtime::WatchReceiver;
use tokio::time::Instant;

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::{Context, peer_progress};
use crate::actors::raft::instance::Instance;
use crate::actors::raft::types::has_one_voter;
use crate::actors::space::Space;
use crate::storage::log::{Log, Lsn};
use crate::types::since;

/// The number of checks per stall timeout.
const CHECKS_PER_TIMEOUT: u32 = 12;

/// The most entries that the successor of a full leader may be missing. It cannot be elected before it has them.
const MAX_SUCCESSOR_LAG: u64 = 16;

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
    let task = DiskMonitor {
        raft: Instance::new(&context, &raft),
        log: &context.log,
        space: &context.space,
    };
    task.run().await;
}

/// The task that watches the log's disk.
struct DiskMonitor<'a> {
    raft: Instance<'a>,
    log: &'a ArcSwapOption<Log>,
    space: &'a Space,
}

impl DiskMonitor<'_> {
    async fn run(&self) {
        let stall_timeout = self.raft.timing.contact_timeout();
        let mut detector = StallDetector::default();
        loop {
            self.raft.next_tick(stall_timeout / CHECKS_PER_TIMEOUT).await;
            let Some(log) = self.log.load_full() else { return };
            if !self.raft.is_running() {
                return;
            }
            let stalled =
                detector.stalled_for(log.staged_bytes() > 0, log.durable(), Instant::now());
            if self.space.is_full() {
                self.hand_over_if_another_has_space().await;
                continue;
            }
            if stalled < stall_timeout {
                continue;
            }
            if !self.raft.leads()
                || has_one_voter(&self.raft.metrics().borrow_watched().membership_config)
            {
                log::warn!(
                    "this node's disk has stalled, so it acknowledges no writes; check the disk of its log"
                );
                continue;
            }
            log::warn!(
                "the leader's disk has stalled: no log flush has completed for {stalled:?}; transferring leadership"
            );
            self.raft.step_aside(Instant::now() + stall_timeout).await;
            detector = StallDetector::default();
        }
    }

    async fn hand_over_if_another_has_space(&self) {
        // A new leader first waits for the followers to report their disks.
        let knows_disks = self.raft.level() >= since::CHECK_IN
            && self.raft.led_for() >= self.raft.timing.election_timeout_min;
        if !knows_disks || !self.raft.leads() {
            return;
        }
        let Some(successor) = self.raft.best_successor() else { return };
        let progress =
            peer_progress(&self.raft.metrics().borrow_watched(), std::slice::from_ref(&successor));
        let has_caught_up = progress.values().any(|peer| peer.lag <= MAX_SUCCESSOR_LAG);
        if has_caught_up && !self.space.peer_disks.full().contains_key(&successor.node_id) {
            log::warn!("the leader's disk is full; transferring leadership to {}", successor.name);
            self.raft.step_aside(Instant::now() + self.raft.timing.contact_timeout()).await;
        }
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
