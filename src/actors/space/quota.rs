//! The size quota: a limit on the pages that the store's current state uses, including its history but not its sessions.
//!
//! The leader compares its own size before it proposes a write, so the writes in flight may exceed the quota. The
//! condition is not stored, and ends as soon as the store is small enough. Members publish their settings, and one that has none uses
//! the largest of the others.
//!
//! A delete moves values into history and frees nothing by itself. History therefore gives way first: it may use half of
//! the quota, and very little once the store is nearly full.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;

use crate::actors::messages::RequestError;
use crate::types::{Operation, QuotaUse};

/// The quota is divided by these to give the limit of history: normally, and while the store is nearly full.
const HISTORY_DIVISOR: u64 = 2;
const NEARLY_FULL_HISTORY_DIVISOR: u64 = 64;

/// The store is nearly full from 7/8 of its quota on, until it is below 6/8. Each change costs a log entry.
const NEARLY_FULL_FROM_EIGHTHS: u64 = 7;
const NEARLY_FULL_UNTIL_EIGHTHS: u64 = 6;

/// Returns whether a store of this size is nearly full. A quota of 0 means no limit.
pub fn is_near_quota(used_bytes: u64, quota_bytes: u64) -> bool {
    quota_bytes > 0 && used_bytes >= quota_bytes / 8 * NEARLY_FULL_FROM_EIGHTHS
}

/// The quota of a store, and its use.
#[derive(Default)]
pub struct Quota {
    /// This node's setting, and the limit in force. 0 means no limit.
    setting_bytes: AtomicU64,
    limit_bytes: AtomicU64,
    used_bytes: AtomicU64,
    limits_history: AtomicBool,
    /// Whether the quota was reached at the last check.
    was_reached: AtomicBool,
    /// The quotas by prefix, as the storage actor last published them.
    pub prefixes: ArcSwap<Vec<QuotaUse>>,
}

impl Quota {
    pub fn new(limit_bytes: u64) -> Quota {
        let setting_bytes = limit_bytes.into();
        Quota { setting_bytes, limit_bytes: limit_bytes.into(), ..Quota::default() }
    }

    pub(crate) fn change_setting(&self, bytes: u64) {
        self.setting_bytes.store(bytes, Ordering::Relaxed);
    }

    pub fn setting_bytes(&self) -> u64 {
        self.setting_bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit_bytes.store(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_used(&self, bytes: u64) {
        self.used_bytes.store(bytes, Ordering::Relaxed);
    }

    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes.load(Ordering::Relaxed)
    }

    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Ordering::Relaxed)
    }

    pub fn is_reached(&self) -> bool {
        (1..=self.used_bytes()).contains(&self.limit_bytes())
    }

    pub(crate) fn is_near(&self) -> bool {
        is_near_quota(self.used_bytes(), self.limit_bytes())
    }

    /// Returns whether history has the limit of a nearly full store.
    pub(super) fn limits_history(&self) -> bool {
        self.limits_history.load(Ordering::Relaxed)
    }

    /// Returns the error for a client's write that would grow a store that has reached its quota. Replication between
    /// eventually consistent nodes continues, so that they still converge.
    pub(super) fn refusal(&self, operation: &Operation) -> Option<RequestError> {
        let is_refused =
            self.is_reached() && operation.is_client_operation() && operation.grows_state();
        is_refused.then(|| RequestError::StorageFull {
            detail: format!(
                "the store has reached its size quota ({} of {} bytes); reads and deletes still work; delete keys, or \
                 raise quota_bytes; `conuresh du` shows the largest prefixes",
                self.used_bytes(),
                self.limit_bytes()
            ),
        })
    }

    /// Returns the size to which the quota limits history.
    pub(super) fn history_bytes(&self) -> u64 {
        let quota_bytes = self.limit_bytes();
        if quota_bytes == 0 {
            return u64::MAX;
        }
        let was_nearly_full = self.limits_history();
        let eighths =
            if was_nearly_full { NEARLY_FULL_UNTIL_EIGHTHS } else { NEARLY_FULL_FROM_EIGHTHS };
        let is_nearly_full = self.used_bytes() >= quota_bytes / 8 * eighths;
        self.limits_history.store(is_nearly_full, Ordering::Relaxed);
        quota_bytes / if is_nearly_full { NEARLY_FULL_HISTORY_DIVISOR } else { HISTORY_DIVISOR }
    }

    /// Logs when the store reaches its quota, and when it is below it again.
    pub(super) fn log_changes(&self) {
        let is_over = self.is_reached();
        match (self.was_reached.swap(is_over, Ordering::Relaxed), is_over) {
            (false, true) => log::warn!(
                "the store has reached its size quota of {} bytes. While this node is the leader, puts are refused. \
                 Delete keys or raise the quota; puts then resume automatically. `conuresh du` shows the largest prefixes",
                self.limit_bytes()
            ),
            (true, false) => log::info!("the store is below its size quota again"),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn history_gives_way_before_the_quota_is_reached() {
        let quota = Quota::default();
        assert_eq!(quota.history_bytes(), u64::MAX);
        quota.set_limit(6_400);
        let limits = [5_599, 5_600, 4_800, 4_799, 5_599].map(|live_bytes| {
            quota.set_used(live_bytes);
            quota.history_bytes()
        });
        assert_eq!(limits, [3_200, 100, 100, 3_200, 3_200]);
    }
}
