//! Enforcement of read permissions on a view of the store.

use std::sync::Arc;

use bytes::Bytes;

use super::{Permissions, Principal};
use crate::eventual::Stamp;
use crate::frontend::Frontend;
use crate::types::{Key, KeyRange, Lease, LeaseId, QuotaLimits, Record, Revision};
use conure_node::actors::messages::{
    ChangeId, History, LeaseKeys, Leases, LengthScan, Measurement, NotKept, RequestError, Scan,
    Usage, View,
};

/// A view that refuses reads of keys that its caller may not read.
pub(crate) struct RestrictedView {
    view: Arc<dyn View>,
    permissions: Permissions,
}

impl RestrictedView {
    pub(crate) fn wrap(view: Arc<dyn View>, permissions: Permissions) -> Arc<dyn View> {
        Arc::new(RestrictedView { view, permissions })
    }

    /// Fails if the credentials were revoked during the request, or authentication was enabled. Such a caller may read no
    /// key, so every lease would look empty.
    fn check_caller(&self) -> Result<(), RequestError> {
        let is_known = self.permissions.caller().who != Principal::Unauthenticated;
        self.permissions.require(is_known, || "read leases".to_owned())
    }
}

impl View for RestrictedView {
    fn revision(&self) -> Revision {
        self.view.revision()
    }

    fn get(&self, key: &Key) -> Result<Option<Record>, RequestError> {
        self.permissions.read_key(key)?;
        self.view.get(key)
    }

    fn stamp(&self, key: &Key) -> Result<Option<Stamp>, RequestError> {
        self.permissions.read_key(key)?;
        self.view.stamp(key)
    }

    fn scan(&self, range: &KeyRange, reverse: bool, keys_only: bool) -> Scan<'_> {
        match self.permissions.read(range) {
            Ok(()) => self.view.scan(range, reverse, keys_only),
            Err(refusal) => Box::new(std::iter::once(Err(refusal))),
        }
    }

    fn scan_lengths(&self, range: &KeyRange, reverse: bool) -> LengthScan<'_> {
        match self.permissions.read(range) {
            Ok(()) => self.view.scan_lengths(range, reverse),
            Err(refusal) => Box::new(std::iter::once(Err(refusal))),
        }
    }

    fn measure(&self, measurement: &mut Measurement) -> Result<Option<Usage>, RequestError> {
        self.permissions.read(measurement.range())?;
        self.view.measure(measurement)
    }

    fn uncached(&self) -> Arc<dyn View> {
        RestrictedView::wrap(self.view.uncached(), self.permissions.clone())
    }

    fn before(&self, change: ChangeId) -> Result<Arc<dyn View>, NotKept> {
        Ok(RestrictedView::wrap(self.view.before(change)?, self.permissions.clone()))
    }

    fn oldest_revision(&self) -> Revision {
        self.view.oldest_revision()
    }

    fn history(&self, key: &Key) -> Result<Box<dyn History>, RequestError> {
        self.permissions.read_key(key)?;
        self.view.history(key)
    }

    fn lease(&self, id: LeaseId) -> Result<Option<Lease>, RequestError> {
        self.check_caller()?;
        self.view.lease(id)
    }

    fn leases(&self, after: Option<LeaseId>) -> Leases {
        match self.check_caller() {
            Ok(()) => self.view.leases(after),
            Err(refusal) => Box::new(std::iter::once(Err(refusal))),
        }
    }

    /// Returns only the quotas of the prefixes that the caller may read.
    fn quotas(&self) -> Result<Vec<(Bytes, QuotaLimits)>, RequestError> {
        self.permissions.check_not_revoked()?;
        let (mut quotas, granted) = (self.view.quotas()?, self.permissions.granted());
        quotas.retain(|(prefix, _)| granted.may_read(&KeyRange::prefix(prefix.clone())));
        Ok(quotas)
    }

    /// Returns only the keys that the caller may read. A user who knows its id can see a lease, but not the names of
    /// other users' keys.
    fn lease_keys(&self, id: LeaseId, after: Option<&Key>) -> LeaseKeys {
        let permissions = self.permissions.clone();
        let is_visible = move |key: &Result<Key, RequestError>| {
            key.as_ref().map_or(true, |key| permissions.read_key(key).is_ok())
        };
        Box::new(self.view.lease_keys(id, after).filter(is_visible))
    }
}

/// Returns a test of whether the caller may read all keys of a lease. `view` must be restricted to the caller.
pub(crate) fn lease_filter(
    state: &Frontend,
    view: &dyn View,
) -> impl Fn(&Lease) -> Result<bool, RequestError> {
    let may_read_all =
        Permissions::current(state).is_none_or(|it| it.read(&KeyRange::prefix("")).is_ok());
    move |lease| {
        let readable_keys =
            || view.lease_keys(lease.id, None).try_fold(0, |count, key| key.map(|_| count + 1));
        Ok(may_read_all || lease.keys == 0 || readable_keys()? == lease.keys)
    }
}
