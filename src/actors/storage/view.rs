//! Implementations of `View` over pinned states of the store.

use std::sync::Arc;

use bytes::Bytes;

use crate::actors::messages::{
    ChangeId, History, LeaseKeys, Leases, LengthScan, Measurement, NotKept, RequestError, Scan,
    Usage, Version, View,
};
use crate::eventual::Stamp;
use crate::storage::kv::{HistoryError, KvSnapshot, Records, Versions};
use crate::types::{
    Key, KeyRange, Lease, LeaseId, Operation, Outcome, QuotaLimits, Record, RequestId, Revision,
};

/// A pinned state, as the client APIs read it.
pub struct PinnedView(pub KvSnapshot);

/// A pinned state as it was before `change`, which is known to be retained.
struct HistoricalView {
    state: KvSnapshot,
    change: ChangeId,
}

/// The versions of a key.
struct PinnedHistory(Versions);

fn storage_error(error: impl std::fmt::Display) -> RequestError {
    RequestError::Storage { detail: error.to_string() }
}

fn view_before(state: &KvSnapshot, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
    match state.check_history(change) {
        Err(HistoryError::Trimmed { oldest }) => Err(NotKept::Trimmed { oldest }),
        Err(HistoryError::Future { revision }) => Err(NotKept::Future { revision }),
        _ if change == next_change(state) => Ok(Arc::new(PinnedView(state.clone()))),
        _ => Ok(Arc::new(HistoricalView { state: state.clone(), change })),
    }
}

/// Returns the id of the next change after `state`.
fn next_change(state: &KvSnapshot) -> ChangeId {
    ChangeId::after_revision(state.revision())
}

fn history(
    state: &KvSnapshot,
    key: &Key,
    change: ChangeId,
) -> Result<Box<dyn History>, RequestError> {
    let versions = state.versions(key, change).map_err(storage_error)?;
    Ok(Box::new(PinnedHistory(versions)))
}

fn leases(state: &KvSnapshot, after: Option<LeaseId>) -> Leases {
    Box::new(state.leases(after).map(|lease| lease.map_err(storage_error)))
}

fn lease_keys(state: &KvSnapshot, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
    Box::new(state.lease_keys(id, after).map(|key| key.map_err(storage_error)))
}

fn lengths(mut records: Records) -> LengthScan<'static> {
    Box::new(std::iter::from_fn(move || Some(records.next_sized()?.map_err(storage_error))))
}

impl View for PinnedView {
    fn revision(&self) -> Revision {
        self.0.revision()
    }

    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        self.0.get(key).map_err(storage_error)
    }

    fn stamp(&self, key: &Key) -> Result<Option<Stamp>, RequestError> {
        self.0.stamp(key).map_err(storage_error)
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_> {
        Box::new(self.0.records(range, reverse, keys_only).map(|pair| pair.map_err(storage_error)))
    }

    fn scan_lengths(&self, range: &KeyRange, reverse: bool) -> LengthScan<'_> {
        lengths(self.0.records(range, reverse, true))
    }

    fn measure(&self, measurement: &mut Measurement) -> Result<Option<Usage>, RequestError> {
        self.0.measure(measurement, next_change(&self.0)).map_err(storage_error)
    }

    fn uncached(&self) -> Arc<dyn View> {
        Arc::new(PinnedView(self.0.uncached()))
    }

    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
        view_before(&self.0, change)
    }

    fn revisions_at(
        &self,
        unix_ms: u64,
        range: &KeyRange,
    ) -> Result<(Option<Revision>, Revision), RequestError> {
        self.0.revisions_at(unix_ms, range).map_err(storage_error)
    }

    fn oldest_revision(&self) -> Revision {
        self.0.oldest_revision()
    }

    fn history(&self, key: &Key) -> Result<Box<dyn History>, RequestError> {
        history(&self.0, key, next_change(&self.0))
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError> {
        self.0.lease(id).map_err(storage_error)
    }

    fn leases(&self, after: Option<LeaseId>) -> Leases {
        leases(&self.0, after)
    }

    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
        lease_keys(&self.0, id, after)
    }

    fn quotas(&self) -> Result<Vec<(Bytes, QuotaLimits)>, RequestError> {
        self.0.quotas().map_err(storage_error)
    }

    fn session_outcome(
        &self,
        request_id: &RequestId,
        operation: Option<&Operation>,
    ) -> Result<Option<Outcome>, RequestError> {
        self.0.session_outcome(request_id, operation).map_err(storage_error)
    }
}

impl View for HistoricalView {
    fn revision(&self) -> Revision {
        self.change.revision - u64::from(self.change.ordinal == 0)
    }

    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        self.state.get_before(key, self.change).map_err(storage_error)
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_> {
        match self.state.records_before(range, self.change, reverse, keys_only) {
            Ok(records) => Box::new(records.map(|pair| pair.map_err(storage_error))),
            Err(error) => Box::new(std::iter::once(Err(storage_error(error)))),
        }
    }

    fn scan_lengths(&self, range: &KeyRange, reverse: bool) -> LengthScan<'_> {
        match self.state.records_before(range, self.change, reverse, true) {
            Ok(records) => lengths(records),
            Err(error) => Box::new(std::iter::once(Err(storage_error(error)))),
        }
    }

    fn measure(&self, measurement: &mut Measurement) -> Result<Option<Usage>, RequestError> {
        self.state.measure(measurement, self.change).map_err(storage_error)
    }

    fn uncached(&self) -> Arc<dyn View> {
        Arc::new(HistoricalView { state: self.state.uncached(), change: self.change })
    }

    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
        match change > self.change {
            true => Err(NotKept::Future { revision: self.revision() }),
            false => view_before(&self.state, change),
        }
    }

    fn oldest_revision(&self) -> Revision {
        self.state.oldest_revision()
    }

    fn history(&self, key: &Key) -> Result<Box<dyn History>, RequestError> {
        history(&self.state, key, self.change)
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError> {
        self.state.lease(id).map_err(storage_error)
    }

    fn leases(&self, after: Option<LeaseId>) -> Leases {
        leases(&self.state, after)
    }

    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
        lease_keys(&self.state, id, after)
    }
}

impl Iterator for PinnedHistory {
    type Item = Result<Version, RequestError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.0.next()?.map_err(storage_error))
    }
}

impl History for PinnedHistory {
    fn is_cut(&self) -> bool {
        self.0.is_truncated()
    }
}
