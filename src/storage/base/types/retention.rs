//! History retention.

use serde::{Deserialize, Serialize};

/// The limits of history. They are set by a log entry, so they are the same on every node.
///
/// `changes` and `bytes` are *soft* while they have their default values: changes of the last ten minutes
/// are kept beyond them, up to 2 GiB. See [`HistoryBounds`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The number of changes. Each key that is put or deleted is one change.
    pub changes: u64,
    /// The total size of the changes' keys and of the records that they replaced.
    pub bytes: u64,
    /// The maximum age in milliseconds, by the log clock. `None` for any age.
    pub age_ms: Option<u64>,
}

impl Default for Retention {
    /// These values apply without a log entry, so they must be the same in all releases.
    fn default() -> Retention {
        Retention { changes: 65_536, bytes: 64 << 20, age_ms: None }
    }
}

/// Limits on how far recent history may exceed the soft limits of its [`Retention`]. Set by a log entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryBounds {
    /// Whether the operator explicitly set the number of changes to its default value, which makes it a hard limit.
    pub fixed_changes: bool,
    /// The same for bytes.
    pub fixed_bytes: bool,
    /// The disk space that history may use, if the leader's disk is short of space.
    pub space_bytes: Option<u64>,
}
