//! Stored records and write conditions.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::LeaseId;

/// A counter of the store's write transactions, which is the same on every node. An empty store is at revision 1.
pub type Revision = u64;

/// A stored value with its revision metadata (the fields of etcd's `KeyValue`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The revision of the last write.
    pub mod_revision: Revision,
    /// The number of writes since the key was created, starting at 1.
    pub version: u64,
    /// The expiry of the record: never, at a deadline, or with a lease.
    pub end: Expiry,
    /// The stored value.
    pub value: Bytes,
    /// The time and the user of the last write. It is unknown in the results of a transaction.
    #[serde(skip)]
    pub authorship: Authorship,
}

/// When a version was written, and by whom. Neither is known in an eventually consistent store, or from before release 0.9.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Authorship {
    /// The time in milliseconds since the Unix epoch.
    pub time_ms: Option<u64>,
    /// The user. An expiry has none, nor has a write to a store that requires no login.
    pub user: Option<Arc<str>>,
}

impl Record {
    /// Returns the expiry time if the record has its own TTL rather than a lease.
    #[inline]
    pub fn expires_at_ms(&self) -> Option<u64> {
        self.end.at_ms()
    }

    /// Returns the lease that the record is attached to.
    #[inline]
    pub fn lease(&self) -> Option<LeaseId> {
        self.end.lease()
    }
}

/// The expiry of a record.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// The record does not expire.
    #[default]
    Never,
    /// A deadline in milliseconds since the Unix epoch, measured by the log clock (the replicated time that log entries
    /// carry).
    At {
        /// The deadline.
        ms: u64,
    },
    /// The record is deleted when this lease expires or is revoked.
    WithLease(LeaseId),
}

impl Expiry {
    /// Returns the deadline, if the record has its own.
    #[inline]
    pub fn at_ms(self) -> Option<u64> {
        match self {
            Expiry::At { ms } => Some(ms),
            Expiry::Never | Expiry::WithLease(_) => None,
        }
    }

    /// Returns the lease, if the record is attached to one.
    #[inline]
    pub fn lease(self) -> Option<LeaseId> {
        match self {
            Expiry::WithLease(id) => Some(id),
            Expiry::Never | Expiry::At { .. } => None,
        }
    }
}

/// A precondition on a key's current record that must be met for a write to be applied.
///
/// # Examples
///
/// ```
/// use conure_client::types::Condition;
///
/// // Compare-and-swap: the write is applied only if the key was last written at revision 7.
/// let unchanged = Condition::ModRevision(7);
/// assert!(unchanged.holds(Some(7)));
/// assert!(!unchanged.holds(Some(8)));
/// assert!(Condition::Absent.holds(None));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Condition {
    /// The write is unconditional.
    #[default]
    None,
    /// The key is absent (`If-None-Match: *`).
    Absent,
    /// The key is present (`If-Match: *`).
    Present,
    /// The key is present with this `mod_revision` (`If-Match: "<revision>"`).
    ModRevision(Revision),
}

impl Condition {
    /// Returns whether a record with this `mod_revision` (`None` if the key is absent) meets the condition.
    #[inline]
    pub fn holds(&self, mod_revision: Option<Revision>) -> bool {
        match *self {
            Condition::None => true,
            Condition::Absent => mod_revision.is_none(),
            Condition::Present => mod_revision.is_some(),
            Condition::ModRevision(revision) => mod_revision == Some(revision),
        }
    }
}
