//! Reads that wait for the disk while their view stays pinned.
//!
//! Meanwhile the node applies writes, takes checkpoints and installs snapshots, none of which may change what the read
//! returns. Whether a read waits is drawn from the seed and not from the page cache, whose evictions depend on the other
//! simulations of the process.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::World;
use conuredb::env::Random;

/// The longest wait of one read: several checkpoints of a simulated node.
const MAX_DELAY_MS: u64 = 150;

/// The time until which the reads of a node are slow.
#[derive(Default)]
pub(super) struct SlowReads(Mutex<Option<Instant>>);

impl SlowReads {
    /// Returns the wait of a read that starts now. While reads are slow, every second one misses the cache.
    pub fn next_delay(&self, random: &dyn Random) -> Option<Duration> {
        let until = (*self.0.lock().expect("mutex poisoned"))?;
        let is_miss = Instant::now() < until && random.below(2) == 0;
        is_miss.then(|| Duration::from_millis(1 + random.below(MAX_DELAY_MS)))
    }
}

impl World {
    /// Makes the reads of a node wait for its disk, for `duration` or until it stops.
    pub fn slow_down_reads(&self, name: &str, duration: Duration) {
        if let Some(running) = self.machines.borrow().get(name).and_then(|it| it.running.as_ref()) {
            *running.slow_reads.0.lock().expect("mutex poisoned") = Some(Instant::now() + duration);
        }
    }

    /// Waits as a read of a pinned view would. Returns whether the node has kept running.
    pub(crate) async fn wait_for_read(&self, name: &str) -> bool {
        let running =
            || Some(self.machines.borrow().get(name)?.running.as_ref()?.slow_reads.clone());
        let Some(delay) = running().and_then(|reads| reads.next_delay(&*self.random)) else {
            return true;
        };
        let start_count = self.start_count(name);
        sleep(delay).await;
        running().is_some() && self.start_count(name) == start_count
    }
}
