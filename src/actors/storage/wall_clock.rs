//! Conversion of deadlines to wall-clock time. The state stores them by the log clock, which may be ahead of wall-clock
//! time or behind it (see `clock_offset` in `storage::kv`).

use std::sync::Arc;

use bytes::Bytes;

use crate::actors::messages::{
    ChangeId, History, LeaseKeys, Leases, LengthScan, Measurement, NotKept, RequestError, Scan,
    Usage, Version, View,
};
use crate::storage::error::StorageError;
use crate::storage::kv::{Change, KvSnapshot};
use crate::types::{
    Expiry, Key, KeyRange, Lease, LeaseId, Operation, Outcome, QuotaLimits, Record, RequestId,
    Revision, TxnResult,
};

/// The number of milliseconds by which the log clock is ahead of wall-clock time.
#[derive(Debug, Clone, Copy)]
pub struct ClockOffset(pub i64);

impl ClockOffset {
    pub fn of(state: &KvSnapshot) -> Result<ClockOffset, StorageError> {
        state.clock_ahead_ms().map(ClockOffset)
    }

    /// Converts a time of the log clock to wall-clock time.
    pub fn wall_ms(self, ms: u64) -> u64 {
        ms.saturating_add_signed(self.0.saturating_neg())
    }

    fn expiry(self, expiry: Expiry) -> Expiry {
        match expiry {
            Expiry::At { ms } => Expiry::At { ms: self.wall_ms(ms) },
            Expiry::Never | Expiry::WithLease(_) => expiry,
        }
    }

    pub fn change(self, mut change: Change) -> Change {
        for record in change.record.iter_mut().chain(&mut change.previous) {
            record.end = self.expiry(record.end);
        }
        change
    }

    pub fn record(self, record: Record) -> Record {
        Record { end: self.expiry(record.end), ..record }
    }

    fn lease(self, lease: Lease) -> Lease {
        Lease { expires_at_ms: self.wall_ms(lease.expires_at_ms), ..lease }
    }

    /// Returns whether an outcome has a deadline that [`ClockOffset::outcome`] converts.
    pub(crate) fn applies_to(outcome: &Outcome) -> bool {
        let expires = |record: &Record| record.expires_at_ms().is_some();
        match outcome {
            Outcome::Lease(_) => true,
            Outcome::Txn { results, .. } => results.iter().any(|result| match result {
                TxnResult::Found { items, .. } => items.iter().any(|(_, record)| expires(record)),
                _ => false,
            }),
            Outcome::Modified(modified) => expires(&modified.record),
            _ => false,
        }
    }

    pub fn outcome(self, outcome: Outcome) -> Outcome {
        match outcome {
            Outcome::Lease(lease) => Outcome::Lease(self.lease(lease)),
            Outcome::Txn { succeeded, revision, mut results } => {
                for result in &mut results {
                    if let TxnResult::Found { items, .. } = result {
                        items.iter_mut().for_each(|(_, it)| it.end = self.expiry(it.end));
                    }
                }
                Outcome::Txn { succeeded, revision, results }
            }
            Outcome::Modified(mut modified) => {
                modified.record.end = self.expiry(modified.record.end);
                Outcome::Modified(modified)
            }
            other => other,
        }
    }

    /// Wraps `view` so that it reports wall-clock deadlines. Returns it unchanged if the clocks agree.
    pub fn view(self, view: Arc<dyn View>) -> Arc<dyn View> {
        match self {
            ClockOffset(0) => view,
            offset => Arc::new(WallClockView { view, offset }),
        }
    }
}

struct WallClockView {
    view: Arc<dyn View>,
    offset: ClockOffset,
}

struct WallClockHistory {
    history: Box<dyn History>,
    offset: ClockOffset,
}

impl View for WallClockView {
    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        Ok(self.view.get(key)?.map(|record| self.offset.record(record)))
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_> {
        let scan = self.view.scan(range, reverse, keys_only);
        Box::new(scan.map(|pair| pair.map(|(key, record)| (key, self.offset.record(record)))))
    }

    fn scan_lengths(&self, range: &KeyRange, reverse: bool) -> LengthScan<'_> {
        let convert = |(key, record, value_bytes)| (key, self.offset.record(record), value_bytes);
        Box::new(self.view.scan_lengths(range, reverse).map(move |entry| entry.map(convert)))
    }

    fn measure(&self, measurement: &mut Measurement) -> Result<Option<Usage>, RequestError> {
        self.view.measure(measurement)
    }

    fn uncached(&self) -> Arc<dyn View> {
        self.offset.view(self.view.uncached())
    }

    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
        self.view.before(change).map(|view| self.offset.view(view))
    }

    fn revisions_at(
        &self,
        unix_ms: u64,
        range: &KeyRange,
    ) -> Result<(Option<Revision>, Revision), RequestError> {
        self.view.revisions_at(unix_ms, range)
    }

    fn oldest_revision(&self) -> Revision {
        self.view.oldest_revision()
    }

    fn history(&self, key: &Key) -> Result<Box<dyn History>, RequestError> {
        Ok(Box::new(WallClockHistory { history: self.view.history(key)?, offset: self.offset }))
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError> {
        Ok(self.view.lease(id)?.map(|lease| self.offset.lease(lease)))
    }

    fn leases(&self, after: Option<LeaseId>) -> Leases {
        let offset = self.offset;
        Box::new(self.view.leases(after).map(move |lease| lease.map(|lease| offset.lease(lease))))
    }

    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
        self.view.lease_keys(id, after)
    }

    fn quotas(&self) -> Result<Vec<(Bytes, QuotaLimits)>, RequestError> {
        self.view.quotas()
    }

    fn session_outcome(
        &self,
        request_id: &RequestId,
        operation: Option<&Operation>,
    ) -> Result<Option<Outcome>, RequestError> {
        Ok(self.view.session_outcome(request_id, operation)?.map(|it| self.offset.outcome(it)))
    }
}

impl Iterator for WallClockHistory {
    type Item = Result<Version, RequestError>;

    fn next(&mut self) -> Option<Self::Item> {
        let version = self.history.next()?;
        Some(version.map(|version| {
            let record = version.record.map(|record| self.offset.record(record));
            Version { record, ..version }
        }))
    }
}

impl History for WallClockHistory {
    fn is_cut(&self) -> bool {
        self.history.is_cut()
    }
}
