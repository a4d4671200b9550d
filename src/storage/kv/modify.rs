//! Adds, touches and copies. Each derives a put from the current record, so history and watches see an ordinary put.

use bytes::Bytes;

use super::batch::Batch;
use super::change::ChangeKind;
use super::outcome::MAX_SESSION_READ_BYTES;
use crate::storage::error::StorageError;
use crate::types::{
    Condition, Expiry, Increment, Key, Lifetime, Modification, Modified, ModifyRefusal, Outcome,
    Record, parse_counter,
};

/// The result of an add that has not been stored yet.
pub(super) struct Sum {
    pub value: i64,
    expiry: Expiry,
}

impl Batch<'_> {
    pub(super) fn modify(
        &mut self,
        key: &Key,
        condition: Condition,
        modification: &Modification,
    ) -> Result<Outcome, StorageError> {
        let record = self.get_live(key.as_bytes())?.map(|stored| stored.record);
        let current = record.as_ref().map(|record| record.mod_revision);
        match (modification, record) {
            (Modification::Touch { .. } | Modification::Copy { .. }, None) => {
                Ok(self.not_modified(ModifyRefusal::NoKey))
            }
            // After an outage a key can be long overdue before the leader expires it. It must neither be revived nor replace another.
            (Modification::Touch { .. } | Modification::Copy { .. }, Some(record))
                if self.is_overdue(&record) =>
            {
                self.replace_with_tombstone(ChangeKind::Expire, key.as_bytes())?;
                Ok(self.not_modified(ModifyRefusal::NoKey))
            }
            _ if !condition.holds(current) => {
                Ok(Outcome::ConditionFailed { current, revision: self.metadata.revision })
            }
            (Modification::Add(increment), record) => match self.sum(record.as_ref(), increment) {
                Ok(sum) => self.store_sum(key, &sum).map(|record| self.modified(record)),
                Err(cause) => Ok(self.not_modified(cause)),
            },
            (Modification::Touch { ttl_ms }, Some(record)) => self.touch(key, record, *ttl_ms),
            (Modification::Copy { to, overwrites, .. }, _)
                if to == key || !overwrites && self.exists(to)? =>
            {
                Ok(self.not_modified(ModifyRefusal::TargetExists))
            }
            (Modification::Copy { to, is_rename, .. }, Some(record)) => {
                self.copy(&record, to, is_rename.then_some(key))
            }
        }
    }

    /// Evaluates an add without writing. An overdue counter starts again, or its expiry would discard the add.
    pub(super) fn sum(
        &self,
        record: Option<&Record>,
        increment: &Increment,
    ) -> Result<Sum, ModifyRefusal> {
        let record = record.filter(|record| !self.is_overdue(record));
        let current = record
            .map_or(Some(0), |record| parse_counter(&record.value))
            .ok_or(ModifyRefusal::NotAnInteger)?;
        let value =
            current.checked_add(increment.delta).ok_or(ModifyRefusal::Overflow { current })?;
        if increment.min.is_some_and(|min| value < min)
            || increment.max.is_some_and(|max| value > max)
        {
            return Err(ModifyRefusal::OutOfBounds {
                current,
                ttl_ms: record.and_then(|record| self.time_left_ms(record)),
            });
        }
        let lifetime = increment.ttl_ms.map_or(Lifetime::Unbounded, |ms| Lifetime::Ttl { ms });
        Ok(Sum { value, expiry: record.map_or(self.expiry_for(lifetime), |record| record.end) })
    }

    pub(super) fn store_sum(&mut self, key: &Key, sum: &Sum) -> Result<Record, StorageError> {
        self.store(key, sum.value.to_string().into(), sum.expiry)
    }

    /// Puts a value unconditionally, and returns the new record.
    pub(super) fn store(
        &mut self,
        key: &Key,
        value: Bytes,
        expiry: Expiry,
    ) -> Result<Record, StorageError> {
        match self.put(key, &value, expiry, Condition::None)? {
            Outcome::Put { revision, create_revision, version } => {
                Ok(Record { create_revision, mod_revision: revision, version, end: expiry, value })
            }
            other => unreachable!("an unconditional put always succeeds, but returned {other:?}"),
        }
    }

    fn touch(&mut self, key: &Key, record: Record, ttl_ms: u64) -> Result<Outcome, StorageError> {
        if let Some(lease) = record.lease() {
            return Ok(self.not_modified(ModifyRefusal::Leased(lease)));
        }
        self.copied_bytes += record.value.len();
        let record =
            self.store(key, record.value, self.expiry_for(Lifetime::Ttl { ms: ttl_ms }))?;
        Ok(self.modified(record))
    }

    /// Stores `record` under `to`. A rename passes the key to delete.
    fn copy(
        &mut self,
        record: &Record,
        to: &Key,
        original: Option<&Key>,
    ) -> Result<Outcome, StorageError> {
        // The original already belongs to the lease, so a rename cannot exceed its limit on keys.
        let attached = record.lease().map(|id| (original.unwrap_or(to), Lifetime::Lease(id)));
        if let Some(refusal) = self.check_leases(attached.into_iter())? {
            return Ok(refusal);
        }
        if let Some(key) = original {
            self.replace_with_tombstone(ChangeKind::Delete, key.as_bytes())?;
        }
        self.copied_bytes += record.value.len();
        self.put(to, &record.value, record.end, Condition::None)
    }

    fn exists(&self, key: &Key) -> Result<bool, StorageError> {
        Ok(self.get_head(key.as_bytes())?.is_some_and(|stored| !stored.is_deleted))
    }

    fn is_overdue(&self, record: &Record) -> bool {
        self.time_left_ms(record) == Some(0)
    }

    fn time_left_ms(&self, record: &Record) -> Option<u64> {
        Some(record.expires_at_ms()?.saturating_sub(self.metadata.clock_ms))
    }

    fn modified(&self, mut record: Record) -> Outcome {
        let has_value = record.value.len() <= MAX_SESSION_READ_BYTES;
        if !has_value {
            record.value = Bytes::new();
        }
        Outcome::Modified(Box::new(Modified {
            ttl_ms: self.time_left_ms(&record),
            has_value,
            record,
        }))
    }

    fn not_modified(&self, cause: ModifyRefusal) -> Outcome {
        Outcome::NotModified { cause, index: 0, revision: self.metadata.revision }
    }
}
