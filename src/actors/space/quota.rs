//! The size quota: a limit on the pages that the store's current state uses, including its history.
//!
//! The leader compares its own size before it proposes a write, so the writes in flight may exceed the quota. Nothing is
//! stored or replicated, and the condition ends as soon as the store is small enough.
//!
//! A delete moves values into history and frees nothing by itself. History therefore gives way first: it may use half of
//! the quota, and very little once the store is nearly full.

use std::sync::atomic::Ordering;

use super::{Space, grows_state};
use crate::actors::messages::RequestError;
use crate::types::Operation;

/// The quota is divided by these to give the limit of history: normally, and while the store is nearly full.
const HISTORY_DIVISOR: u64 = 2;
const NEARLY_FULL_HISTORY_DIVISOR: u64 = 64;

/// The store is nearly full from 7/8 of its quota on, until it is below 6/8. Each change costs a log entry.
const NEARLY_FULL_FROM_EIGHTHS: u64 = 7;
const NEARLY_FULL_UNTIL_EIGHTHS: u64 = 6;

impl Space {
    /// Returns the error for a client's write that would grow a store that has reached its quota. Replication between
    /// eventually consistent nodes continues, so that they still converge.
    pub(super) fn quota_refusal(&self, operation: &Operation) -> Option<RequestError> {
        let metrics = &self.metrics;
        let is_refused =
            metrics.is_over_quota() && operation.is_client_operation() && grows_state(operation);
        is_refused.then(|| RequestError::StorageFull {
            detail: format!(
                "the store has reached its size quota ({} of {} bytes); reads and deletes still work; delete keys, or \
                 raise quota_bytes",
                metrics.db_live_bytes.get(),
                metrics.quota_bytes.get()
            ),
        })
    }

    /// Returns the size to which the quota limits history.
    pub(super) fn history_quota_bytes(&self) -> u64 {
        let quota_bytes = self.metrics.quota_bytes.get();
        if quota_bytes == 0 {
            return u64::MAX;
        }
        let was_nearly_full = self.is_near_quota.load(Ordering::Relaxed);
        let eighths =
            if was_nearly_full { NEARLY_FULL_UNTIL_EIGHTHS } else { NEARLY_FULL_FROM_EIGHTHS };
        let is_nearly_full = self.metrics.db_live_bytes.get() >= quota_bytes / 8 * eighths;
        self.is_near_quota.store(is_nearly_full, Ordering::Relaxed);
        quota_bytes / if is_nearly_full { NEARLY_FULL_HISTORY_DIVISOR } else { HISTORY_DIVISOR }
    }

    /// Logs when the store reaches its quota, and when it is below it again.
    pub(super) fn log_quota_changes(&self) {
        let is_over = self.metrics.is_over_quota();
        match (self.was_over_quota.swap(is_over, Ordering::Relaxed), is_over) {
            (false, true) => log::warn!(
                "the store has reached its size quota of {} bytes. While this node is the leader, puts are refused. \
                 Delete keys or raise the quota; puts then resume automatically",
                self.metrics.quota_bytes.get()
            ),
            (true, false) => log::info!("the store is below its size quota again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::metrics::Metrics;
    use crate::storage::disk::MemDisk;

    #[test]
    fn history_gives_way_before_the_quota_is_reached() {
        let metrics = Arc::new(Metrics::new("test"));
        let space = Space::open(Arc::new(MemDisk::new()), 128, metrics.clone()).unwrap();
        assert_eq!(space.history_quota_bytes(), u64::MAX);
        metrics.quota_bytes.set(6_400);
        let limits = [5_599, 5_600, 4_800, 4_799, 5_599].map(|live_bytes| {
            metrics.db_live_bytes.set(live_bytes);
            space.history_quota_bytes()
        });
        assert_eq!(limits, [3_200, 100, 100, 3_200, 3_200]);
    }
}
