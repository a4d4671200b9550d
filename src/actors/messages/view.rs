//! The read-only view of the store that a [`Read`](super::Read) returns.

use std::sync::Arc;

use bytes::Bytes;

use super::RequestError;
use crate::eventual::Stamp;
pub use crate::storage::bolt::KeyValue;
pub use crate::storage::cancellation::unless as unless_cancelled;
pub use crate::storage::kv::{ChangeId, ChangeKind, Version};
pub use crate::storage::kv::{Measurement, Usage};
pub use crate::storage::{without_blocking, without_large_values};
use crate::types::{
    Key, KeyRange, Lease, LeaseId, Operation, Outcome, QuotaLimits, Record, RequestId, Revision,
};

/// An immutable state of the store at one revision. Reading never waits for a writer.
pub trait View: Send + Sync {
    /// Returns the revision of the last write in this state.
    fn revision(&self) -> Revision;

    /// Returns the record of `key`.
    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError>;

    /// Returns the version metadata of `key`, in an eventually consistent store.
    fn stamp(&self, _key: &Key) -> Result<Option<Stamp>, RequestError> {
        Ok(None)
    }

    /// Returns the records of a range in key order, descending if `reverse`. With `keys_only`, the values are empty and
    /// large values are not read from disk.
    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_>;

    /// Works like [`View::scan`] with `keys_only`, and also returns the length of each value.
    fn scan_lengths(&self, range: &KeyRange, reverse: bool) -> LengthScan<'_> {
        let measure = |(key, mut record): (Key, Record)| {
            let value_bytes = std::mem::take(&mut record.value).len();
            (key, record, value_bytes)
        };
        Box::new(self.scan(range, reverse, false).map(move |entry| entry.map(measure)))
    }

    /// Advances the measurement of a range. Returns the result, or `None` if the caller should yield and call again.
    fn measure(&self, measurement: &mut Measurement) -> Result<Option<Usage>, RequestError> {
        let mut usage = Usage::default();
        for entry in self.scan(measurement.range(), false, false) {
            let (key, record) = entry?;
            usage.add_key(key.as_bytes().len() + record.value.len());
        }
        Ok(Some(usage))
    }

    /// Returns an uncached view of the same state, for a large scan: pages that are read from disk do not enter the
    /// cache.
    fn uncached(&self) -> Arc<dyn View>;

    /// Returns the state immediately after `revision`, if that is within retained history.
    fn at(&self, revision: Revision) -> Result<Arc<dyn View>, NotKept> {
        let oldest = self.oldest_revision();
        match revision < oldest {
            true => Err(NotKept::Trimmed { oldest }),
            false => self.before(ChangeId::after_revision(revision)),
        }
    }

    /// Returns the state immediately before `change`, which may be in the middle of a revision. This works for a
    /// compacted change too, until it is physically removed.
    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept>;

    /// Returns the first and the last revision at which `range` may be as it was at a wall-clock time. The first is `None` if
    /// it may precede the history.
    fn revisions_at(
        &self,
        _unix_ms: u64,
        _range: &KeyRange,
    ) -> Result<(Option<Revision>, Revision), RequestError> {
        Ok((None, self.revision()))
    }

    /// Returns the oldest revision that [`View::at`] accepts.
    fn oldest_revision(&self) -> Revision;

    /// Returns the retained versions of `key` up to this state, newest first.
    fn history(&self, key: &Key) -> Result<Box<dyn History>, RequestError>;

    /// Returns a lease. Leases have no history, so a view of an earlier revision returns their current state.
    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError>;

    /// Returns the leases in id order, starting after `after` if it is given.
    fn leases(&self, after: Option<LeaseId>) -> Leases;

    /// Returns the keys of a lease in key order, starting after `after` if it is given.
    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys;

    /// Returns the quotas in the order of their prefixes. Like leases, they have no history.
    fn quotas(&self) -> Result<Vec<(Bytes, QuotaLimits)>, RequestError> {
        Ok(Vec::new())
    }

    /// Returns the outcome that a retry of the write with this request id would get, or `None` if this state has
    /// applied no write with that id. If `operation` is `None`, the retry is assumed to have the same operation as the
    /// original write.
    fn session_outcome(
        &self,
        _request_id: &RequestId,
        _operation: Option<&Operation>,
    ) -> Result<Option<Outcome>, RequestError> {
        Ok(None)
    }
}

/// The iterator of [`View::leases`]. It stops after the first error.
pub type Leases = Box<dyn Iterator<Item = Result<Lease, RequestError>>>;

/// The iterator of [`View::lease_keys`]. It stops after the first error.
pub type LeaseKeys = Box<dyn Iterator<Item = Result<Key, RequestError>>>;

/// The iterator of [`View::scan`]. It stops after the first error.
pub type Scan<'a> = Box<dyn Iterator<Item = Result<(Key, Record), RequestError>> + 'a>;

/// The iterator of [`View::scan_lengths`]. It stops after the first error.
pub type LengthScan<'a> = Box<dyn Iterator<Item = Result<(Key, Record, usize), RequestError>> + 'a>;

/// The iterator of [`View::history`]. It stops after the first error.
pub trait History: Iterator<Item = Result<Version, RequestError>> {
    /// Returns whether the history is truncated: earlier versions may be missing because they were trimmed. Valid once
    /// the iterator is exhausted.
    fn is_cut(&self) -> bool;
}

/// The reason why a revision cannot be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NotKept {
    /// The revision was trimmed; `oldest` is the first readable one.
    Trimmed { oldest: Revision },
    /// The revision is in the future; `revision` is the current one.
    Future { revision: Revision },
}
