//! The reads of a command: single records, guards and ranges. They see the writes of the commit in progress.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::batch::Batch;
use super::layout::{self, BadBytes, EncodedRecord, StoredRecord};
use super::{KV, bad_value};
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::{StoredValue, record_head};
use crate::types::plan::{Guard, Read};
use crate::types::{
    ITEM_OVERHEAD_BYTES, Key, KeyRange, MAX_TXN_RANGE_ITEMS, RangeCompare, Record, Revision,
    TxnResult,
};

/// Decompressing this many bytes takes about as long as visiting a key.
const DECODED_BYTES_PER_KEY: usize = 128;

impl Batch<'_> {
    /// Returns the record or tombstone of `key`, without its value.
    pub(super) fn get_head(&self, key: &[u8]) -> Result<Option<StoredRecord>, StorageError> {
        let read = |mut head: &[u8]| layout::decode_record_head(&mut head).map_err(bad_value);
        self.txn.read_head(KV, key, read)?.transpose()
    }

    /// Returns the record of `key`, without its value.
    pub(super) fn live_head(&self, key: &[u8]) -> Result<Option<Record>, StorageError> {
        Ok(self.get_head(key)?.and_then(StoredRecord::live))
    }

    pub(super) fn live_record(&self, key: &[u8]) -> Result<Option<Record>, StorageError> {
        let Some(stored) = self.txn.get_stored(KV, key)? else { return Ok(None) };
        Ok(self.decode_record(key, stored)?.live())
    }

    fn decode_record(&self, key: &[u8], stored: StoredValue) -> Result<StoredRecord, StorageError> {
        let EncodedRecord { mut stored, value, .. } =
            EncodedRecord::parse(stored).map_err(bad_value)?;
        stored.record.value = match value.plain_len {
            None => value.bytes,
            Some(plain_len) => {
                self.scanned_keys
                    .update(|count| count + plain_len as usize / DECODED_BYTES_PER_KEY);
                self.committed.snapshot().decode_value(KV, key, value)?
            }
        };
        Ok(stored)
    }

    fn decode_entry(&self, entry: &EntryRef<'_>, with_value: bool) -> Result<Record, StorageError> {
        let stored = if with_value {
            self.decode_record(entry.key, entry.value()?)?
        } else {
            layout::decode_record_head(&mut entry.head()).map_err(bad_value)?
        };
        Ok(stored.record)
    }

    pub(super) fn all_hold(&self, guards: &[Guard<'_>]) -> Result<bool, StorageError> {
        for guard in guards {
            let holds = match guard {
                Guard::Key(compare) if compare.reads_value() => {
                    compare.holds(self.live_record(compare.key.as_bytes())?.as_ref())
                }
                Guard::Key(compare) => {
                    compare.holds(self.live_head(compare.key.as_bytes())?.as_ref())
                }
                Guard::Range(compare) => self.holds_for_range(compare)?,
            };
            if !holds {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Reads records up to the item limit, and takes their size from `budget`. A value that would not fit is not read.
    /// The limits are constants rather than settings, because the outcome must be the same on every node.
    pub(super) fn read(
        &self,
        request: &Read<'_>,
        budget: &mut usize,
    ) -> Result<TxnResult, StorageError> {
        let mut items = Vec::new();
        let has_more = self.visit_live(&request.keys.to_range(), request.reverse, |entry, _| {
            let record_len =
                entry.value_len() + record_head::saved_bytes(entry.head(), entry.value_len());
            let value_bytes = if request.keys_only { 0 } else { record_len };
            let item_bytes = entry.key.len() + value_bytes + ITEM_OVERHEAD_BYTES;
            if items.len() >= request.limit.min(MAX_TXN_RANGE_ITEMS) || item_bytes > *budget {
                return Ok(false);
            }
            *budget -= item_bytes;
            let key = Key::new(Bytes::copy_from_slice(entry.key));
            let key = key.map_err(|_| bad_value(BadBytes("a key has an invalid length")))?;
            items.push((key, self.decode_entry(&entry, !request.keys_only)?));
            Ok(true)
        })?;
        Ok(TxnResult::Found { items, has_more })
    }

    /// Calls `visit` with each record of `range` and the plain length of its value, for as long as it returns `true`. Returns
    /// whether it was stopped.
    pub(super) fn visit_live(
        &self,
        range: &KeyRange,
        reverse: bool,
        mut visit: impl FnMut(EntryRef<'_>, usize) -> Result<bool, StorageError>,
    ) -> Result<bool, StorageError> {
        if range.is_empty() {
            return Ok(false);
        }
        let step = |entry: EntryRef<'_>| {
            self.scanned_keys.update(|count| count + 1);
            let value_len = record_head::value_len(entry.head(), entry.value_len());
            match value_len.map(|value_len| visit(entry, value_len)) {
                None | Some(Ok(true)) => ControlFlow::Continue(()),
                Some(stopped) => ControlFlow::Break(stopped),
            }
        };
        let mut entries = self.txn.range(KV, range.clone())?.skip_deleted_before(Revision::MAX);
        let stopped = if reverse { entries.visit_back(step)? } else { entries.visit(step)? };
        Ok(stopped.transpose()?.is_some())
    }

    fn holds_for_range(&self, compare: &RangeCompare) -> Result<bool, StorageError> {
        let mut has_keys = false;
        let has_failed = self.visit_live(&compare.range, false, |entry, _| {
            has_keys = true;
            if compare.reads_values() {
                return Ok(compare.holds(Some(&self.decode_entry(&entry, true)?)));
            }
            // Decoded in place: moving each record through `decode_entry` takes as long as the scan.
            match &layout::decode_stamped_head(&mut entry.head()) {
                Ok((stored, _)) => Ok(compare.holds(Some(&stored.record))),
                Err(error) => Err(bad_value(BadBytes(error.0))),
            }
        })?;
        Ok(if has_keys { !has_failed } else { compare.holds(None) })
    }
}
