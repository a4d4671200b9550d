//! A state that shows what its reader may read, and refuses all else.

use std::sync::Arc;

use super::May;
use crate::actors::messages::{
    ChangeId, History, LeaseKeys, Leases, NotKept, RequestError, Scan, View,
};
use crate::eventual::Stamp;
use crate::types::{Key, KeyRange, Lease, LeaseId, Record, Revision};

/// See the module.
pub struct Guarded {
    view: Arc<dyn View>,
    may: May,
}

impl Guarded {
    pub fn of(view: Arc<dyn View>, may: May) -> Arc<dyn View> {
        Arc::new(Guarded { view, may })
    }
}

impl View for Guarded {
    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        self.may.read_key(key)?;
        self.view.get(key)
    }

    fn stamp(&self, key: &Key) -> Result<Option<Stamp>, RequestError> {
        self.may.read_key(key)?;
        self.view.stamp(key)
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_> {
        match self.may.read(range) {
            Ok(()) => self.view.scan(range, reverse, keys_only),
            Err(refusal) => Box::new(std::iter::once(Err(refusal))),
        }
    }

    fn in_passing(&self) -> Arc<dyn View> {
        Guarded::of(self.view.in_passing(), self.may.clone())
    }

    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
        Ok(Guarded::of(self.view.before(change)?, self.may.clone()))
    }

    fn oldest_revision(&self) -> Revision {
        self.view.oldest_revision()
    }

    fn history(&self, key: &Key) -> Result<Box<dyn History>, RequestError> {
        self.may.read_key(key)?;
        self.view.history(key)
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError> {
        self.view.lease(id)
    }

    fn leases(&self, after: Option<LeaseId>) -> Leases {
        self.view.leases(after)
    }

    /// Those that may be read: a lease is shown to whoever has signed in, the names of others' keys are not.
    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
        let may = self.may.clone();
        let is_shown = move |key: &Result<Key, RequestError>| {
            key.as_ref().map_or(true, |key| may.read_key(key).is_ok())
        };
        Box::new(self.view.lease_keys(id, after).filter(is_shown))
    }
}
