//! Nested transactions, applied in three phases: choose the *path* (the branches that the comparisons select), validate
//! it, and write.
//!
//! Applying a transaction does not read the records for its response. The outcome holds only the path taken and the
//! number of keys that each *part* (a put, delete or read) changed. The changes of a revision are numbered, so these
//! counts give each part's position within the revision. The node that responds reads the state at that position from
//! history ([`super::KvSnapshot::records_before`]).

use std::ops::ControlFlow;

use super::batch::Batch;
use super::layout::{self, StoredRecord};
use super::range_delete::WriteSize;
use super::{KV, bad_value};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::store::txn::PREFETCH_KEYS;
use crate::types::{
    Condition, Expiry, KeyRange, Lifetime, Outcome, PartRefusal, RangeCompare, Revision, TxnPart,
    TxnPath,
};

/// The branches chosen, and the parts to execute in order.
#[derive(Default)]
struct Path<'a> {
    succeeded: Vec<bool>,
    parts: Vec<&'a TxnPart>,
}

impl Batch<'_> {
    pub(super) fn transact_nested(&mut self, txn: &TxnPart) -> Result<Outcome, StorageError> {
        let mut path = Path::default();
        self.choose_path(txn, &mut path)?;
        let Path { succeeded, parts } = path;
        if let Some(refusal) = self.check_parts(&parts)? {
            return Ok(refusal);
        }
        if let Some(size) = self.write_size_if_response_reads_history(&parts)? {
            let level = self.metadata.level();
            if !self.policy.can_record(&size, level) {
                return Ok(Outcome::PartRefused(PartRefusal::TooLarge));
            }
            if self.policy.is_exceeded_by(&size, level) {
                self.keep_for_response()?;
            }
        }
        let before = self.metadata.revision;
        let mut changed = Vec::with_capacity(parts.len());
        for window in parts.chunks(PREFETCH_KEYS) {
            if window.len() > 1 {
                self.prefetch_keys(window.iter().filter_map(|part| match part {
                    TxnPart::Put { key, .. } => Some(key),
                    _ => None,
                }))?;
            }
            for part in window {
                changed.push(self.execute_part(part)?);
            }
        }
        Ok(Outcome::Nested(TxnPath { before, succeeded, changed }))
    }

    /// Evaluates the comparisons and follows the branches that they select.
    fn choose_path<'t>(&self, part: &'t TxnPart, path: &mut Path<'t>) -> Result<(), StorageError> {
        let TxnPart::Txn(txn) = part else {
            path.parts.push(part);
            return Ok(());
        };
        let mut succeeded = true;
        for compare in &txn.compare {
            succeeded = succeeded && self.holds_for_range(compare)?;
        }
        succeeded |= planted(PlantedBug::InnerCompareIgnored) && !path.succeeded.is_empty();
        path.succeeded.push(succeeded);
        txn.branch(succeeded).iter().try_for_each(|part| self.choose_path(part, path))
    }

    fn holds_for_range(&self, compare: &RangeCompare) -> Result<bool, StorageError> {
        let mut has_no_keys = true;
        let evaluate = |entry: EntryRef<'_>| {
            let stored = match compare.reads_values() {
                true => {
                    entry.value().and_then(|value| layout::decode_record(value).map_err(bad_value))
                }
                false => layout::decode_record_head(&mut entry.head()).map_err(bad_value),
            };
            match stored.map(StoredRecord::live) {
                Ok(None) => return ControlFlow::Continue(()),
                Ok(record) if compare.holds(record.as_ref()) => {}
                Ok(_) => return ControlFlow::Break(Ok(false)),
                Err(error) => return ControlFlow::Break(Err(error)),
            }
            has_no_keys = false;
            ControlFlow::Continue(())
        };
        let result = match compare.range.is_empty() {
            true => None,
            false => self
                .txn
                .range(KV, compare.range.clone())?
                .skip_deleted_before(Revision::MAX)
                .visit(evaluate)?,
        };
        result.unwrap_or_else(|| Ok(!has_no_keys || compare.holds(None)))
    }

    /// Returns the refusal if one of `parts` cannot be executed. Puts are checked first, as clients of etcd expect.
    fn check_parts(&self, parts: &[&TxnPart]) -> Result<Option<Outcome>, StorageError> {
        let (mut puts, mut is_key_missing) = (Vec::new(), false);
        for part in parts {
            let TxnPart::Put { key, value, lifetime, .. } = part else { continue };
            let reuses_existing = value.is_none() || lifetime.is_none();
            let existing = if reuses_existing { self.get_head(key.as_bytes())? } else { None };
            let existing = existing.and_then(StoredRecord::live);
            if reuses_existing && existing.is_none() {
                is_key_missing = true;
                break;
            }
            let lease = existing.and_then(|record| record.lease()).map(Lifetime::Lease);
            puts.push((key, lifetime.or(lease).unwrap_or_default()));
        }
        if let Some(refusal) = self.check_leases(puts.into_iter())? {
            return Ok(Some(refusal));
        }
        let refusal = match is_key_missing {
            true => Some(PartRefusal::NoKey),
            false => parts.iter().find_map(|part| self.check_read_revision(part)),
        };
        Ok(refusal.map(Outcome::PartRefused))
    }

    fn check_read_revision(&self, part: &TxnPart) -> Option<PartRefusal> {
        match part {
            TxnPart::Read { revision: Some(revision), .. } => match *revision {
                past if past < self.metadata.oldest() => Some(PartRefusal::Trimmed),
                future if future > self.metadata.revision => Some(PartRefusal::Future),
                _ => None,
            },
            _ => None,
        }
    }

    /// Measures the writes of `parts`, if their response must be read from history.
    fn write_size_if_response_reads_history(
        &self,
        parts: &[&TxnPart],
    ) -> Result<Option<WriteSize>, StorageError> {
        let mut total = WriteSize::default();
        if !parts.iter().any(|part| part.is_read()) {
            return Ok(None);
        }
        for part in parts {
            let (range, min_count) = match part {
                TxnPart::Put { key, .. } => (&KeyRange::only(key), 1),
                TxnPart::Delete { range, .. } => (range, 0),
                TxnPart::Read { .. } | TxnPart::Txn(_) => continue,
            };
            let WriteSize { count, change_bytes, disk_bytes } = self.measure_range(range)?;
            total.count += count.max(min_count);
            total.change_bytes += change_bytes;
            total.disk_bytes += disk_bytes;
        }
        Ok(Some(total))
    }

    /// Executes one part and returns the number of keys that it changed.
    fn execute_part(&mut self, part: &TxnPart) -> Result<u64, StorageError> {
        match part {
            TxnPart::Put { key, value, lifetime, .. } => {
                let is_fully_specified = value.is_some() && lifetime.is_some();
                let existing =
                    if is_fully_specified { None } else { self.get_live(key.as_bytes())? };
                let existing = existing.map(|stored| stored.record);
                let expiry = match lifetime {
                    Some(lifetime) => self.expiry_for(*lifetime),
                    None => existing.as_ref().map_or(Expiry::Never, |existing| existing.end),
                };
                let value =
                    value.clone().or(existing.map(|existing| existing.value)).unwrap_or_default();
                self.put_with_expiry(key, &value, expiry, Condition::None, None)?;
                Ok(1)
            }
            TxnPart::Delete { range, .. } => self.delete_range(range),
            TxnPart::Read { .. } | TxnPart::Txn(_) => Ok(0),
        }
    }
}
