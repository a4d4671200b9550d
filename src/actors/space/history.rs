//! The disk space that a leader allows history to use.

use super::{HISTORY_RESERVE_DIVISOR, Space};
use crate::types::{HistoryBounds, Retention};

/// History may use a third of the disk space that would be free without any history. The rest is left for page overhead
/// and for the growth of the store.
const FREE_SPACE_DIVISOR: u64 = 3;

impl Space {
    /// Returns the retention that a leader enforces now: `configured`, with a lower byte limit while space is scarce
    /// or under a quota.
    pub fn retention(&self, configured: Retention) -> Retention {
        let disk_bytes = if self.is_scarce_for_history() {
            self.reserve_bytes / HISTORY_RESERVE_DIVISOR
        } else {
            u64::MAX
        };
        let bytes = configured.bytes.min(disk_bytes).min(self.quota.history_bytes());
        Retention { bytes, ..configured }
    }

    /// Returns whether history must give way. It is replicated, so deletes free the followers' disks only if it does.
    fn is_scarce_for_history(&self) -> bool {
        self.is_scarce() || self.peer_disks.quorum_lacks_space()
    }

    /// Returns the bounds that a leader enforces now, given its `configured` retention, the `current` bounds and the
    /// size of history.
    ///
    /// Each change of the bounds costs a log entry, so changes are kept rare. There is no space bound while the store
    /// is small compared with the free space. Otherwise the bound is a power of two, which is lowered immediately but
    /// raised only once it can grow at least fourfold.
    pub fn history_bounds(
        &self,
        configured: Retention,
        current: HistoryBounds,
        history_bytes: u64,
    ) -> HistoryBounds {
        let usable_bytes = if self.is_scarce_for_history() {
            0
        } else {
            self.free_bytes().saturating_add(history_bytes)
        };
        let target = (usable_bytes / FREE_SPACE_DIVISOR)
            .max(self.reserve_bytes / HISTORY_RESERVE_DIVISOR)
            .max(1);
        let target: u64 = 1 << target.ilog2();
        let store_bytes = self.store_usage.get().file_bytes.max(history_bytes);
        let space_bytes = match current.space_bytes {
            _ if self.is_scarce_for_history() => Some(target),
            None => (store_bytes >= target / 2).then_some(target),
            Some(_) if store_bytes < target / 8 => None,
            Some(bound) if (bound..bound.saturating_mul(4)).contains(&target) => Some(bound),
            Some(_) => Some(target),
        };
        let fixed = self.fixed_history;
        let default = Retention::default();
        HistoryBounds {
            fixed_changes: fixed.fixed_changes && configured.changes == default.changes,
            // Under a large quota, the share of a nearly full store is above the soft limit, which must then be hard.
            fixed_bytes: (fixed.fixed_bytes || self.quota.limits_history())
                && configured.bytes == default.bytes,
            space_bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actors::fixture::Fixture;
    use crate::storage::disk::MemDisk;

    #[test]
    fn history_is_bounded_before_it_fills_the_disk() {
        let disk = MemDisk::new();
        let space = Fixture::new(&disk, 128).space;
        let mut bounds = HistoryBounds::default();
        let mut bound = |free_bytes: u64, history_bytes| {
            disk.set_capacity(Some(128 + free_bytes));
            space.check();
            bounds = space.history_bounds(Retention::default(), bounds, history_bytes);
            bounds.space_bytes
        };
        assert_eq!(bound(30_000, 100), None, "the store is small");
        assert_eq!(bound(25_000, 5_000), Some(8_192));
        assert_eq!(bound(10_000, 5_000), Some(4_096));
        assert_eq!(bound(25_000, 5_000), Some(4_096), "the bound does not flap");
        assert_eq!(bound(100, 5_000), Some(32), "a quarter of the reserve");
        assert_eq!(bound(1_000_000, 5_000), None);
    }
}
