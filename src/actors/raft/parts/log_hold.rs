//! The log entries that a node keeps because the backup location lacks them.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

#[derive(Default)]
pub struct LogHold {
    /// The size by which the hold may grow the log; 0 without a backup.
    max_bytes: u64,
    first_kept: AtomicU64,
    has_blocked: AtomicBool,
}

impl LogHold {
    pub fn new(max_bytes: u64) -> LogHold {
        LogHold { max_bytes, ..LogHold::default() }
    }

    pub(crate) fn keep_from(&self, index: u64) {
        self.first_kept.store(index, Relaxed);
    }

    pub(crate) fn first_kept(&self) -> u64 {
        self.first_kept.load(Relaxed)
    }

    /// Returns whether a purge has reached the kept entries since the last call.
    pub(crate) fn take_blocked(&self) -> bool {
        self.has_blocked.swap(false, Relaxed)
    }

    /// Lowers the last index of a purge, unless the log already exceeds its usual size by too much.
    pub fn limit(&self, upto: u64, excess_bytes: u64) -> Option<u64> {
        let first_kept = self.first_kept();
        if upto < first_kept {
            return Some(upto);
        }
        self.has_blocked.store(true, Relaxed);
        if excess_bytes < self.max_bytes { first_kept.checked_sub(1) } else { Some(upto) }
    }
}
