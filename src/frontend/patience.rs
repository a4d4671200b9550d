//! The time for which a watcher may read nothing while others wait for memory.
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
pub(crate) struct Patience {
    stall_timeout: Duration,
    waiters: Gauge,
}

impl Patience {
    pub fn new(frontend: &Frontend) -> Patience {
        let waiters = frontend.metrics.memory.waiters.clone();
        Patience { stall_timeout: frontend.options.stall_timeout, waiters }
    }

    /// Resolves when a watcher whose output is blocked must be disconnected. `progress` counts the output of its whole connection.
    /// While that moves, the link may merely be slow, and the watcher gets the whole stall timeout.
    pub async fn run_out(self, progress: impl Fn() -> u64) {
        for check in 1_u64.. {
            let before = progress();
            sleep(self.stall_timeout / CHECKS).await;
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
    async fn runs_out_only_while_others_wait_and_later_on_a_moving_connection() {
        let patience =
            Patience { stall_timeout: Duration::from_secs(30), waiters: Gauge::default() };
        assert!(timeout(Duration::from_secs(600), patience.clone().run_out(|| 0)).await.is_err());
        patience.waiters.inc();
        let (started, sent) = (Instant::now(), Cell::new(0));
        patience.clone().run_out(|| 0).await;
        assert_eq!(started.elapsed().as_secs(), 5);
        patience.run_out(|| sent.replace(sent.get() + 1)).await;
        assert_eq!(started.elapsed().as_secs(), 35);
    }
}
