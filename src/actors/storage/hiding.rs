//! A planted bug: a view that hides records whose deadline has passed by the reading node's clock. The same revision
//! then has different contents on different nodes and at different times
//! ([`PlantedBug::ExpiryByLocalClock`](crate::planted_bugs::PlantedBug)).

use std::sync::Arc;

use crate::actors::messages::{
    ChangeId, History, LeaseKeys, Leases, NotKept, RequestError, Scan, View,
};
use crate::types::{Key, KeyRange, Lease, LeaseId, Record, Revision};

/// A view that hides records whose deadline is at or before `now_ms`.
pub struct HidingView {
    pub view: Arc<dyn View>,
    pub now_ms: u64,
}

impl HidingView {
    fn is_visible(&self, record: &Record) -> bool {
        record.expires_at_ms().is_none_or(|deadline_ms| deadline_ms > self.now_ms)
    }
}

impl View for HidingView {
    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        Ok(self.view.get(key)?.filter(|record| self.is_visible(record)))
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_> {
        let scan = self.view.scan(range, reverse, keys_only);
        Box::new(
            scan.filter(|pair| pair.as_ref().map_or(true, |(_, record)| self.is_visible(record))),
        )
    }

    fn uncached(&self) -> Arc<dyn View> {
        Arc::new(HidingView { view: self.view.uncached(), now_ms: self.now_ms })
    }

    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
        self.view.before(change)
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
        self.view.history(key)
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError> {
        self.view.lease(id)
    }

    fn leases(&self, after: Option<LeaseId>) -> Leases {
        self.view.leases(after)
    }

    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
        self.view.lease_keys(id, after)
    }
}
