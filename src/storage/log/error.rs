//! Errors of the log.

use std::io;
use std::sync::Arc;

use crate::storage::error::is_full;
use crate::types::LogId;

/// An error of the log. It is `Clone` because a poisoned writer returns the same error from every later call.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LogError {
    #[error("invalid log options: {0}")]
    Options(&'static str),

    /// The caller's entries do not continue the log. The call had no effect.
    #[error("entry {found} would leave a gap or overlap in the log: expected index {expected}")]
    Gap { expected: u64, found: LogId },

    /// A payload or vote exceeds its size limit. The call had no effect.
    #[error("{what} of {len_bytes} bytes exceeds the log record limit of {max_bytes} bytes")]
    TooLarge { what: &'static str, len_bytes: usize, max_bytes: usize },

    /// Purged entries are committed, so truncating them would violate Raft. The call had no effect.
    #[error("cannot truncate after {after:?}: the log is purged up to {purged}")]
    TruncatesPurged { after: Option<u64>, purged: LogId },

    /// The limit on unflushed bytes was reached. The call had no effect and can be retried after a flush.
    #[error(
        "log backlog is full: {staged_bytes} bytes are waiting to be flushed, and the limit is {max_bytes}"
    )]
    Backlog { staged_bytes: usize, max_bytes: usize },

    /// The disk returned different data than it had acknowledged.
    #[error(
        "log segment {segment} is damaged at offset {offset}{}: {problem}. This node's log is corrupt: stop \
         the node, wipe its data directory, and let it rejoin the cluster to restore the data from its peers",
        index.map(|index| format!(" (entry {index})")).unwrap_or_default()
    )]
    Corrupt { segment: String, offset: u64, index: Option<u64>, problem: &'static str },

    /// The segment was written by a release with another format.
    #[error(
        "log segment {segment} has unsupported format version {found}, this release reads version \
         {supported}; run the release that wrote it"
    )]
    OtherVersion { segment: String, found: u32, supported: u32 },

    /// An I/O error. From a [`super::LogWriter`] it is permanent, with one exception: a full disk reported by a write
    /// rather than by a sync (see [`LogError::is_disk_full`]).
    #[error("cannot {action} {file} at offset {offset}: {source}. {}", remedy(source))]
    Io { action: &'static str, file: String, offset: u64, source: Arc<io::Error> },
}

impl LogError {
    pub(super) fn io(
        action: &'static str,
        file: String,
        offset: u64,
        error: io::Error,
    ) -> LogError {
        LogError::Io { action, file, offset, source: Arc::new(error) }
    }

    /// Returns whether data on the disk is corrupt, so that no retry can succeed.
    pub fn is_corrupt(&self) -> bool {
        matches!(self, LogError::Corrupt { .. })
    }

    /// Returns whether the disk is full or the quota is exhausted.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, LogError::Io { source, .. } if is_full(source))
    }
}

fn remedy(source: &io::Error) -> &'static str {
    match source.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "Free up space on this disk",
        _ => {
            "The state on disk is unknown: check the disk, then restart the node to verify the log"
        }
    }
}
