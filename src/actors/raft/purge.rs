//! The log purge policy.
//!
//! The log is purged up to the last checkpoint. `keep_entries` entries are retained for followers that lag slightly,
//! unless the log exceeds several times the checkpoint threshold.
//!
//! A member that is away or behind gets the entries that it has missed, as long as that is cheaper than a snapshot.
//!
//! A follower that receives a snapshot also needs every entry appended during the transfer and until it has caught up.
//! If those were purged, it would need another snapshot, and under steady load it would never catch up. The log is
//! therefore retained for it, up to a limit that grows with the size of the state, since a larger snapshot takes
//! longer. Beyond that limit the log is purged anyway, and the now useless transfer is cancelled.
//!
//! Every node retains these entries, not only the leader (`log_needs`). In each case, it does so only while the log is no larger than the remaining free disk space.

use super::log_needs::LogNeeds;
use super::types::Metrics;
use crate::knobs;
use crate::storage::log::Log;

/// A log larger than this multiple of the checkpoint threshold is purged up to the last checkpoint.
const PURGE_FACTOR: u64 = 3;

/// While a follower catches up from a snapshot, the log may grow to this multiple of the checkpoint threshold, or to
/// `CATCH_UP_STATE_FACTOR` times the state's size if that is more.
const CATCH_UP_FACTOR: u64 = 16;

/// The log is retained for such a follower up to this multiple of the state's size. One snapshot therefore suffices as
/// long as clients write at most this many times as fast as the snapshot is sent.
const CATCH_UP_STATE_FACTOR: u64 = 8;

/// A member's missed entries are retained up to the size of the state divided by this. Applying them costs more than importing.
const MISSED_STATE_DIVISOR: u64 = 2;

/// A further limit on those entries, because a start reads the header of every segment.
const MAX_MISSED_BYTES: u64 = 128 << 30;

/// The sizes on which the purge decision is based.
pub(crate) struct LogSize {
    pub on_disk_bytes: u64,
    /// The log size after which a checkpoint is due.
    pub checkpoint_bytes: u64,
    pub keep_entries: u64,
    /// The approximate size of a snapshot.
    pub state_bytes: u64,
    /// The free disk space available for entries that only other nodes need.
    pub free_bytes: u64,
}

impl LogSize {
    /// Returns the size by which the log exceeds its usual maximum, which is unlimited once the disk is getting full.
    pub(crate) fn excess_bytes(&self) -> u64 {
        let usual = PURGE_FACTOR.saturating_mul(self.checkpoint_bytes);
        if self.on_disk_bytes > self.free_bytes {
            u64::MAX
        } else {
            self.on_disk_bytes.saturating_sub(usual)
        }
    }

    /// Returns whether entries that a member has missed are cheaper than a snapshot, and fit.
    fn is_worth_keeping(&self, bytes: u64) -> bool {
        bytes <= (self.state_bytes / MISSED_STATE_DIVISOR).min(MAX_MISSED_BYTES)
            && self.on_disk_bytes <= self.free_bytes
    }

    /// Returns the maximum log size that is retained for followers catching up from a snapshot.
    fn catch_up_bytes(&self) -> u64 {
        let by_checkpoint = CATCH_UP_FACTOR.saturating_mul(self.checkpoint_bytes);
        let by_state = CATCH_UP_STATE_FACTOR.saturating_mul(self.state_bytes);
        by_checkpoint.max(by_state).min(self.free_bytes)
    }
}

/// Returns the index up to which the log may be purged, or `None` if nothing more may be.
pub(super) fn purge_index(
    metrics: &Metrics,
    size: &LogSize,
    needs: &LogNeeds,
    log: &Log,
) -> Option<u64> {
    let checkpoint = metrics.snapshot.as_ref()?.index;
    let first_index = metrics.purged.map_or(0, |id| id.index + 1);
    let after_snapshot = needs.after_snapshot.filter(|index| *index >= first_index);
    let mut upto =
        purge_bound(checkpoint, size, after_snapshot.map(|index| index.saturating_sub(1)))?;
    let is_kept =
        |first: &u64| log.bytes_from(*first).is_some_and(|bytes| size.is_worth_keeping(bytes));
    if let Some(first_kept) =
        needs.members.iter().copied().filter(|first| *first <= upto).filter(is_kept).min()
    {
        knobs::probe("log_kept_for_member");
        upto = first_kept.checked_sub(1)?;
    }
    let upto = log.max_purge_step().map_or(upto, |limit| upto.min(limit));
    assert!(upto <= checkpoint, "an entry is purged only after a checkpoint includes it");
    let purged = metrics.purged.as_ref().map(|id| id.index);
    purged.is_none_or(|purged| upto > purged).then_some(upto)
}

fn purge_bound(checkpoint: u64, size: &LogSize, needed: Option<u64>) -> Option<u64> {
    let max_bytes = PURGE_FACTOR.saturating_mul(size.checkpoint_bytes).min(size.free_bytes);
    let upto = match size.on_disk_bytes > max_bytes {
        true => Some(checkpoint),
        false => checkpoint.checked_sub(size.keep_entries),
    };
    match needed.filter(|_| size.on_disk_bytes <= size.catch_up_bytes()) {
        Some(needed) => upto.map(|upto| upto.min(needed)),
        None => upto,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(on_disk_bytes: u64) -> LogSize {
        LogSize {
            on_disk_bytes,
            checkpoint_bytes: 100,
            keep_entries: 10,
            state_bytes: 100,
            free_bytes: u64::MAX,
        }
    }

    #[test]
    fn entries_are_retained_until_the_log_is_too_large() {
        assert_eq!(purge_bound(50, &size(300), None), Some(40));
        assert_eq!(purge_bound(50, &size(301), None), Some(50));
        assert_eq!(purge_bound(5, &size(300), None), None, "fewer entries than are retained");
        let low_on_space = |on_disk_bytes| LogSize { free_bytes: 200, ..size(on_disk_bytes) };
        assert_eq!(purge_bound(50, &low_on_space(200), None), Some(40));
        assert_eq!(
            purge_bound(50, &low_on_space(201), None),
            Some(50),
            "the log exceeds the free space"
        );
    }

    #[test]
    fn missed_entries_are_retained_while_they_are_cheaper_than_a_snapshot_and_fit() {
        assert!(size(900).is_worth_keeping(50) && !size(900).is_worth_keeping(51));
        assert!(!LogSize { free_bytes: 899, ..size(900) }.is_worth_keeping(50));
        let huge = LogSize { state_bytes: 1 << 40, ..size(900) };
        assert!(
            huge.is_worth_keeping(MAX_MISSED_BYTES) && !huge.is_worth_keeping(MAX_MISSED_BYTES + 1)
        );
    }

    #[test]
    fn entries_for_a_follower_are_retained_up_to_a_limit() {
        assert_eq!(purge_bound(50, &size(301), Some(20)), Some(20));
        assert_eq!(purge_bound(50, &size(300), Some(45)), Some(40));
        assert_eq!(purge_bound(50, &size(1_600), Some(20)), Some(20));
        assert_eq!(purge_bound(50, &size(1_601), Some(20)), Some(50));
        let large = |on_disk_bytes| LogSize { state_bytes: 1_000, ..size(on_disk_bytes) };
        assert_eq!(
            purge_bound(50, &large(8_000), Some(20)),
            Some(20),
            "a larger snapshot takes longer"
        );
        assert_eq!(purge_bound(50, &large(8_001), Some(20)), Some(50));
        let low_on_space = |on_disk_bytes| LogSize { free_bytes: 500, ..large(on_disk_bytes) };
        assert_eq!(purge_bound(50, &low_on_space(500), Some(20)), Some(20));
        assert_eq!(
            purge_bound(50, &low_on_space(501), Some(20)),
            Some(50),
            "the log exceeds the free space"
        );
    }
}
