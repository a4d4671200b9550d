//! Flat transactions. The comparisons are evaluated against the initial state, then the operations of one branch run in
//! order, each seeing the writes before it.
//!
//! A transaction runs within one log entry, so it is isolated. Its reads are limited by constants rather than by
//! per-node settings, because a session may store the outcome, which must then be the same on every node.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::batch::Batch;
use super::layout::{self, BadBytes, StoredRecord};
use super::modify::Sum;
use super::{KV, bad_value};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::store::txn::PREFETCH_KEYS;
use crate::types::{
    Compare, ExtendedTxn, ITEM_OVERHEAD_BYTES, Key, KeyRange, Lifetime, MAX_TXN_RANGE_ITEMS,
    MAX_TXN_RESULT_BYTES, Outcome, PutRule, Record, Revision, TxnOp, TxnResult,
};

/// The parameters of a range read.
struct RangeRead<'a> {
    range: &'a KeyRange,
    limit: usize,
    reverse: bool,
    keys_only: bool,
}

impl Batch<'_> {
    pub(super) fn transact(&mut self, extended: &ExtendedTxn) -> Result<Outcome, StorageError> {
        let ExtendedTxn { txn, rules, .. } = extended;
        let mut succeeded = true;
        for compare in txn.compare() {
            succeeded = succeeded && self.holds(compare)?;
        }
        if let Some(refusal) = self.check_leases(puts(txn.branch(succeeded)))? {
            return Ok(refusal);
        }
        let mut remaining_bytes = MAX_TXN_RESULT_BYTES;
        let mut results = Vec::with_capacity(txn.branch(succeeded).len());
        let first_index = if succeeded { 0 } else { txn.branch(true).len() };
        // No other operation of the branch writes the key of an add, so all sums are known before the first write.
        let (mut sums, indexes) =
            (BTreeMap::new(), first_index..first_index + txn.branch(succeeded).len());
        for (index, key, increment) in extended.adds().filter(|(index, ..)| indexes.contains(index))
        {
            let record = self.get_live(key.as_bytes())?.map(|stored| stored.record);
            match self.sum(record.as_ref(), increment) {
                Ok(sum) => sums.insert(index, sum),
                Err(cause) => {
                    return Ok(Outcome::NotModified {
                        cause,
                        index,
                        revision: self.metadata.revision,
                    });
                }
            };
        }
        for window in txn.branch(succeeded).chunks(PREFETCH_KEYS) {
            self.prefetch_keys(puts(window).map(|(key, _)| key))?;
            for operation in window {
                let index = first_index + results.len();
                let (keeps, sum) =
                    (rules.get(&index) == Some(&PutRule::KeepExpiry), sums.get(&index));
                match self.planted_bug_result(operation, results.is_empty()) {
                    Some(faked) => results.push(faked),
                    None => {
                        results.push(self.execute(operation, keeps, sum, &mut remaining_bytes)?)
                    }
                }
            }
        }
        Ok(Outcome::Txn { succeeded, revision: self.metadata.revision, results })
    }

    /// Returns the fake result with which a planted bug skips a put that is not the first operation.
    fn planted_bug_result(&self, operation: &TxnOp, is_first: bool) -> Option<TxnResult> {
        let is_skipped =
            planted(PlantedBug::TxnAppliesHalf) && operation.needs_space() && !is_first;
        let create_revision = self.metadata.revision;
        is_skipped.then_some(TxnResult::Put { create_revision, version: 1 })
    }

    fn holds(&self, compare: &Compare) -> Result<bool, StorageError> {
        let key = compare.key.as_bytes();
        let stored = match compare.reads_value() {
            true => self.get_stored(key)?,
            false => self.get_head(key)?,
        };
        Ok(compare.holds(stored.and_then(StoredRecord::live).as_ref()))
    }

    fn execute(
        &mut self,
        operation: &TxnOp,
        keeps_expiry: bool,
        sum: Option<&Sum>,
        remaining_bytes: &mut usize,
    ) -> Result<TxnResult, StorageError> {
        match operation {
            TxnOp::Put { key, .. } if let Some(sum) = sum => {
                let Record { create_revision, version, .. } = self.store_sum(key, sum)?;
                Ok(TxnResult::Added { value: sum.value, create_revision, version })
            }
            TxnOp::Put { key, value, lifetime } => {
                let expiry = if keeps_expiry {
                    self.current_expiry(key)?
                } else {
                    self.expiry_for(*lifetime)
                };
                let Record { create_revision, version, .. } =
                    self.store(key, value.clone(), expiry)?;
                Ok(TxnResult::Put { create_revision, version })
            }
            TxnOp::Get { key } => {
                let range = &KeyRange::only(key);
                let request = RangeRead { range, limit: 1, reverse: false, keys_only: false };
                self.read(request, remaining_bytes)
            }
            TxnOp::Range { range, limit, reverse, keys_only } => {
                let limit = *limit.min(&MAX_TXN_RANGE_ITEMS);
                let (reverse, keys_only) = (*reverse, *keys_only);
                self.read(RangeRead { range, limit, reverse, keys_only }, remaining_bytes)
            }
            TxnOp::Delete { range } => Ok(TxnResult::Deleted { count: self.delete_range(range)? }),
        }
    }

    /// Reads records up to the item or byte limit. A value that would not fit is not read.
    fn read(
        &self,
        request: RangeRead<'_>,
        remaining_bytes: &mut usize,
    ) -> Result<TxnResult, StorageError> {
        let RangeRead { range, limit, reverse, keys_only } = request;
        let (mut items, mut has_more) = (Vec::new(), false);
        if range.is_empty() {
            return Ok(TxnResult::Found { items, has_more });
        }
        let read = |entry: EntryRef<'_>| {
            let head = match layout::decode_record_head(&mut entry.head()) {
                Ok(head) if head.is_deleted => return ControlFlow::Continue(()),
                Ok(head) => head,
                Err(error) => return ControlFlow::Break(Err(bad_value(error))),
            };
            let value_bytes = if keys_only { 0 } else { entry.value_len() };
            let item_bytes = entry.key.len() + value_bytes + ITEM_OVERHEAD_BYTES;
            has_more = items.len() >= limit || item_bytes > *remaining_bytes;
            if has_more {
                return ControlFlow::Break(Ok(()));
            }
            *remaining_bytes -= item_bytes;
            match decode_item(&entry, head, keys_only) {
                Ok(item) => items.push(item),
                Err(error) => return ControlFlow::Break(Err(error)),
            }
            ControlFlow::Continue(())
        };
        let mut entries = self.txn.range(KV, range.clone())?.skip_deleted_before(Revision::MAX);
        let stopped = if reverse { entries.visit_back(read)? } else { entries.visit(read)? };
        stopped.unwrap_or(Ok(()))?;
        Ok(TxnResult::Found { items, has_more })
    }
}

fn puts(operations: &[TxnOp]) -> impl Iterator<Item = (&Key, Lifetime)> + Clone {
    operations.iter().filter_map(|operation| match operation {
        TxnOp::Put { key, lifetime, .. } => Some((key, *lifetime)),
        TxnOp::Get { .. } | TxnOp::Range { .. } | TxnOp::Delete { .. } => None,
    })
}

fn decode_item(
    entry: &EntryRef<'_>,
    head: StoredRecord,
    keys_only: bool,
) -> Result<(Key, Record), StorageError> {
    let record = match keys_only {
        true => Record { value: Bytes::new(), ..head.record },
        false => layout::decode_record(entry.value()?).map_err(bad_value)?.record,
    };
    let key = Key::new(Bytes::copy_from_slice(entry.key));
    Ok((key.map_err(|_| bad_value(BadBytes("a key has an invalid length")))?, record))
}
