//! Writes that are derived from the current record of a key, and their results.

use serde::{Deserialize, Serialize};

use super::{Increment, Key, LeaseId, Record};

/// The action of [`Operation::Modify`](super::Operation::Modify).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Modification {
    Add(Increment),
    /// Stores the same value with a new TTL.
    Touch {
        ttl_ms: u64,
    },
    /// Stores the value with its expiry time or lease under another key. A rename also deletes the original.
    Copy {
        to: Key,
        overwrites: bool,
        is_rename: bool,
    },
}

impl Modification {
    /// Returns the second key of a copy.
    pub fn target(&self) -> Option<&Key> {
        if let Modification::Copy { to, .. } = self { Some(to) } else { None }
    }
}

/// The record that an add or a touch has written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Modified {
    pub record: Record,
    /// False if the value is too large for a session. The responding node then reads it from the history.
    pub has_value: bool,
    /// The time that the key had left.
    pub ttl_ms: Option<u64>,
}

impl From<Record> for Modified {
    fn from(record: Record) -> Modified {
        Modified { record, has_value: true, ttl_ms: None }
    }
}

/// The reason why a modification is impossible.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ModifyRefusal {
    NoKey,
    /// The key of a touch expires with this lease.
    Leased(LeaseId),
    /// The second key of a copy exists.
    TargetExists,
    NotAnInteger,
    Overflow {
        current: i64,
    },
    /// `ttl_ms` is the time that the counter has left.
    OutOfBounds {
        current: i64,
        ttl_ms: Option<u64>,
    },
}
