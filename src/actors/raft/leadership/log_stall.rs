//! Detection of a log whose disk hangs: no flush completes for twice the maximum election timeout.
//!
//! Entries still commit without a leader's disk. But they accumulate in its memory, which is bounded, and it stops applying once a
//! checkpoint or a vote also waits for the disk. It therefore hands over ([`super::fitness`]). A follower's answers to
//! heartbeats wait for its disk, so its leader neither counts on it nor hands over to it.
//!
//! A disk that is merely slow is not handled, because only an operator knows how slow is too slow. The metrics show it,
//! and `POST /transfer` moves leadership.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use crate::actors::raft::batching::propose::RaftHandle;
use crate::actors::raft::context::Context;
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

/// Returns whether this node's log is stalled. The first flush ends that, so that a leader whose followers recover together with it
/// does not hand over.
pub(super) fn is_stalled(context: &Context) -> bool {
    let durable = || context.log.load().as_ref().map(|log| log.durable());
    context.stalls.log_stalled_at.load().as_deref().is_some_and(|at| durable() == Some(*at))
}

/// Monitors log flushes until this Raft instance stops.
pub(crate) async fn run(context: Arc<Context>, raft: Arc<RaftHandle>) {
    let (stall_timeout, mut detector) =
        (context.timing.contact_timeout(), StallDetector::default());
    while let Some(log) = context.log.load_full().filter(|_| context.is_running(&raft)) {
        let durable = log.durable();
        let is_stalled =
            detector.stalled_for(log.staged_bytes() > 0, durable, Instant::now()) >= stall_timeout;
        context.stalls.log_stalled_at.store(is_stalled.then(|| Arc::new(durable)));
        if is_stalled && !context.space.is_full() {
            log::warn!(
                "this node's disk has stalled, so it acknowledges no writes; check the disk of its log"
            );
        }
        drop(log);
        context.next_tick(stall_timeout / CHECKS_PER_TIMEOUT).await;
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
