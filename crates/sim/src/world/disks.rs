//! Lasting conditions of a node's storage.

use std::sync::Arc;
use std::time::Duration;

use conuredb::actors::node::NextStart;
use tokio::time::{Instant, sleep, sleep_until};

use super::World;

impl World {
    /// Lets the disks of `names` complete their work only once per `fsync`. Returns at `until`.
    pub async fn slow_down_disks(
        &self,
        names: &[impl AsRef<str>],
        fsync: Duration,
        until: Instant,
    ) {
        while Instant::now() < until {
            names.iter().for_each(|name| self.set_paused(name.as_ref(), true));
            sleep_until(until.min(Instant::now() + fsync)).await;
            names.iter().for_each(|name| self.set_paused(name.as_ref(), false));
            sleep(Duration::from_millis(1)).await;
        }
    }

    /// Keeps a running node from applying entries for a while. Its log continues, as on a disk of its own.
    pub fn stall_store(&self, name: &str, until: Instant) {
        if let Some(running) = self.machines.borrow().get(name).and_then(|it| it.running.as_ref()) {
            running.node.suspend_store(until);
        }
    }

    /// Sets what a running node finds when it reads its settings again.
    pub fn set_next_start(&self, name: &str, next: Result<NextStart, String>) {
        if let Some(running) = self.machines.borrow().get(name).and_then(|it| it.running.as_ref()) {
            running
                .node
                .set_start_check(Arc::new(move |_| Box::pin(std::future::ready(next.clone()))));
        }
    }

    /// Sets the size quota of a running node.
    pub fn set_quota(&self, name: &str, quota_bytes: u64) {
        if let Some(running) = self.machines.borrow().get(name).and_then(|it| it.running.as_ref()) {
            running.node.set_quota(quota_bytes);
        }
    }
}
