//! Iteration over all records in the order of their last modification.
//!
//! No tree has this order, because the change index covers only retained history. The records are therefore sorted in
//! rounds of at most `ROUND_BYTES`. Each round scans the heads of all records and keeps the earliest ones that have not
//! been returned yet. A store with 400,000 keys of 30 bytes takes one round.

use std::cmp::Reverse;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::change::ChangeId;
use super::layout::{self, BadBytes};
use super::view::KvSnapshot;
use super::{KV, bad_value};
use crate::storage::error::StorageError;
use crate::storage::pages::pager::StoredValue;
use crate::storage::{cancellation, record_head};
use crate::types::{Key, Record};

/// The memory limit of a round, which holds keys and a [`SortEntry`] for each. It is a quarter of the cache, within these bounds.
const MIN_ROUND_BYTES: usize = 4 * 1024 * 1024;
const ROUND_BYTES: usize = 32 * 1024 * 1024;

/// A function that computes a record's encoded size from its key, the record without its value, and the length of the
/// value.
pub(crate) type Measure = fn(&[u8], &Record, usize) -> usize;

/// A record's key and last change, with the size that `Measure` returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MeasuredRecord {
    pub change: ChangeId,
    pub key: Key,
    pub len_bytes: usize,
}

impl MeasuredRecord {
    pub(in crate::storage) fn new(
        change: ChangeId,
        key: &[u8],
        len_bytes: usize,
    ) -> Result<MeasuredRecord, StorageError> {
        let key = Key::new(Bytes::copy_from_slice(key));
        let key = key.map_err(|_| bad_value(BadBytes("a key has an invalid length")))?;
        Ok(MeasuredRecord { change, key, len_bytes })
    }
}

/// An iterator over records in change order. It stops after the first error.
pub(crate) struct ByChange {
    state: KvSnapshot,
    measure: Measure,
    pub(super) round_bytes: usize,
    /// The remaining records of this round, in reverse order.
    pending: Vec<SortEntry>,
    /// The keys of the `pending` records, concatenated.
    keys: Vec<u8>,
    /// The start of the next round, or `None` after the last.
    next_round: Option<ChangeId>,
}

struct SortEntry {
    change: ChangeId,
    len_bytes: usize,
    key_offset: usize,
    key_bytes: usize,
}

impl KvSnapshot {
    /// Returns all records in the order of their last modification.
    pub(crate) fn by_change(&self, measure: Measure) -> ByChange {
        let next_round = Some(ChangeId { revision: 0, ordinal: 0 });
        let (pending, keys) = (Vec::new(), Vec::new());
        ByChange {
            state: self.clone(),
            measure,
            round_bytes: self.sort_bytes(),
            pending,
            keys,
            next_round,
        }
    }

    pub(in crate::storage) fn cache_bytes(&self) -> usize {
        self.snapshot.cache_bytes()
    }

    /// Returns the memory that a sort of the records may use.
    pub(in crate::storage) fn sort_bytes(&self) -> usize {
        (self.cache_bytes() / 4).clamp(MIN_ROUND_BYTES, ROUND_BYTES)
    }

    /// Returns the record of `key`, from the stored form that [`KvSnapshot::measure_records`] gave, or else from the tree.
    pub(in crate::storage) fn record_from(
        &self,
        key: &Key,
        inline: Option<Bytes>,
    ) -> Result<Option<Record>, StorageError> {
        let Some(head) = inline else { return self.get(key) };
        let stored = StoredValue { head, body: Bytes::new() };
        Ok(self.decode_record(key.as_bytes(), stored)?.0.live())
    }

    /// Calls `visit` with the last change, the key and the measured size of each record, in key order, and with its stored form if
    /// that is in the leaf. Reads no large values.
    pub(in crate::storage) fn measure_records(
        &self,
        measure: Measure,
        mut visit: impl FnMut(ChangeId, &[u8], usize, Option<&[u8]>) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        let failure = self.entries(KV).visit(|entry| {
            let visited = layout::decode_record_head(&mut entry.head())
                .map_err(bad_value)
                .and_then(|stored| {
                    cancellation::check()?;
                    if stored.is_deleted {
                        return Ok(());
                    }
                    let value_bytes =
                        record_head::value_len(entry.head(), entry.value_len()).unwrap_or_default();
                    visit(
                        ChangeId::of(&stored),
                        entry.key,
                        measure(entry.key, &stored.record, value_bytes),
                        Some(entry.head()).filter(|head| head.len() == entry.value_len()),
                    )
                });
            visited.map_or_else(ControlFlow::Break, ControlFlow::Continue)
        })?;
        failure.map_or(Ok(()), Err)
    }
}

impl ByChange {
    /// Runs one round: collects and sorts the earliest records at or after `from`.
    fn sort_round(&mut self, from: ChangeId) -> Result<(), StorageError> {
        self.keys.clear();
        self.state.clone().measure_records(self.measure, |change, key, len_bytes, _| {
            if change < from || self.next_round.is_some_and(|next| change >= next) {
                return Ok(());
            }
            let (key_offset, key_bytes) = (self.keys.len(), key.len());
            self.keys.extend_from_slice(key);
            self.pending.push(SortEntry { change, len_bytes, key_offset, key_bytes });
            if self.buffered_bytes() > self.round_bytes {
                self.defer_later_half();
            }
            Ok(())
        })?;
        self.pending.sort_unstable_by_key(|entry| Reverse(entry.change));
        Ok(())
    }

    fn buffered_bytes(&self) -> usize {
        self.keys.len() + self.pending.len() * size_of::<SortEntry>()
    }

    /// Defers the later half of the collected records to the next round.
    fn defer_later_half(&mut self) {
        let middle = self.pending.len() / 2;
        if middle == 0 {
            return;
        }
        let (_, first_deferred, _) =
            self.pending.select_nth_unstable_by_key(middle, |entry| entry.change);
        self.next_round = Some(first_deferred.change);
        self.pending.truncate(middle);
        let mut keys = Vec::with_capacity(self.keys.len());
        for entry in &mut self.pending {
            let key = &self.keys[entry.key_offset..][..entry.key_bytes];
            entry.key_offset = keys.len();
            keys.extend_from_slice(key);
        }
        self.keys = keys;
    }

    fn try_next(&mut self) -> Result<Option<MeasuredRecord>, StorageError> {
        while self.pending.is_empty() {
            let Some(from) = self.next_round.take() else { return Ok(None) };
            self.sort_round(from)?;
        }
        let Some(SortEntry { change, len_bytes, key_offset, key_bytes }) = self.pending.pop()
        else {
            return Ok(None);
        };
        MeasuredRecord::new(change, &self.keys[key_offset..][..key_bytes], len_bytes).map(Some)
    }
}

impl Iterator for ByChange {
    type Item = Result<MeasuredRecord, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let record = self.try_next();
        if record.is_err() {
            (self.next_round, self.pending) = (None, Vec::new());
        }
        record.transpose()
    }
}
