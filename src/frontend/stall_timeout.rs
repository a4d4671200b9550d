//! The time for which a watcher, or the reader of a large range, may read nothing while other watchers or responses wait for memory.
//!
//! Its unsent events hold memory. Only a few large ones fit into a small node, so each group of stalled watchers would otherwise
//! hold up all others for a whole stall timeout. A watcher that is disconnected resumes without loss.

use std::time::Duration;

use tokio::time::sleep;

use super::Frontend;
use crate::metrics::Gauge;

/// The number of checks within one stall timeout.
const CHECKS: u32 = 6;

#[derive(Clone)]
pub(crate) struct StallTimeout {
    longest: Duration,
    waiters: Gauge,
}

impl StallTimeout {
    pub(crate) fn new(frontend: &Frontend) -> StallTimeout {
        let waiters = frontend.metrics.memory.waiters.clone();
        StallTimeout { longest: frontend.options.stall_timeout, waiters }
    }

    /// Resolves when a watcher whose output is blocked must be disconnected. `progress` counts the output of its whole connection.
    /// While that moves, the link may merely be slow, and the watcher gets the whole stall timeout.
    pub(crate) async fn elapsed(self, progress: impl Fn() -> u64) {
        for check in 1_u64.. {
            let before = progress();
            sleep(self.longest / CHECKS).await;
            if self.waiters.get() > 0 && (progress() == before || check >= CHECKS.into()) {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{Instant, timeout};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn elapses_only_while_others_wait_and_later_on_a_moving_connection() {
        let stall_timeout =
            StallTimeout { longest: Duration::from_secs(30), waiters: Gauge::default() };
        assert!(
            timeout(Duration::from_mins(10), stall_timeout.clone().elapsed(|| 0)).await.is_err()
        );
        stall_timeout.waiters.inc();
        let (started, sent) = (Instant::now(), Cell::new(0));
        stall_timeout.clone().elapsed(|| 0).await;
        assert_eq!(started.elapsed().as_secs(), 5);
        stall_timeout.elapsed(|| sent.replace(sent.get() + 1)).await;
        assert_eq!(started.elapsed().as_secs(), 35);
    }
}
