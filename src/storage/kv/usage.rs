//! The number and the size of the keys in a range, at any retained revision.
//!
//! For the current revision, the tree's totals have the result. An earlier revision has two methods: *correct* the current totals by
//! undoing each later change, or *scan* the range. The cost of neither is known in advance, so both advance by equal batches until
//! one finishes. That takes at most about twice the time of the cheaper one. A tree without totals is only scanned.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::change::{self, ChangeId, ChangeKind};
use super::historical_read::RecordLocation;
use super::layout::BadBytes;
use super::view::find_live;
use super::{CHANGES, KV, Kv, KvSnapshot, bad_value};
use crate::storage::engine::{EntryRef, Range, Snapshot};
use crate::storage::error::StorageError;
use crate::storage::store::cursor::Bounds;
use crate::storage::{TreeId, record_head};
use crate::types::KeyRange;

/// The number of entries in the first batch of a method. Each batch is twice as large as the previous, up to the maximum.
const FIRST_BATCH_ENTRIES: usize = 8;
const MAX_BATCH_ENTRIES: usize = 1_024;

/// The number of live keys, and the length of those keys and their values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Usage {
    pub keys: u64,
    pub bytes: u64,
}

impl Usage {
    /// Adds a key of `bytes`, including its value.
    pub fn add_key(&mut self, bytes: usize) {
        self.keys = self.keys.wrapping_add(1);
        self.bytes = self.bytes.wrapping_add(bytes as u64);
    }

    /// Removes a key. A correction may pass below zero before it ends.
    pub(super) fn remove_key(&mut self, bytes: usize) {
        self.keys = self.keys.wrapping_sub(1);
        self.bytes = self.bytes.wrapping_sub(bytes as u64);
    }
}

/// A measurement of a range in progress; see [`KvSnapshot::measure`].
#[derive(Clone, Debug)]
pub struct Measurement {
    range: KeyRange,
    with_bytes: bool,
    batch_entries: usize,
    scan: Progress,
    correction: Option<Progress>,
}

/// The state of one method.
#[derive(Clone, Debug)]
struct Progress {
    remaining: Bounds,
    usage: Usage,
}

impl Measurement {
    /// Begins a measurement. Without `with_bytes`, the result has only the number of keys, which is cheaper at an earlier revision.
    pub fn new(range: KeyRange, with_bytes: bool) -> Measurement {
        let scan = Progress { remaining: range.clone().into(), usage: Usage::default() };
        Measurement { range, with_bytes, batch_entries: 0, scan, correction: None }
    }

    pub fn range(&self) -> &KeyRange {
        &self.range
    }
}

impl Progress {
    /// Passes up to `max_entries` entries to `add`. Returns the result if there were fewer.
    fn advance(
        &mut self,
        mut entries: Range<Snapshot>,
        mut max_entries: usize,
        add: impl Fn(&EntryRef<'_>, &mut Usage) -> Result<(), StorageError>,
    ) -> Result<Option<Usage>, StorageError> {
        let last = entries.visit(|entry| {
            max_entries -= 1;
            match add(&entry, &mut self.usage) {
                Ok(()) if max_entries > 0 => ControlFlow::Continue(()),
                result => ControlFlow::Break(result.map(|()| Bytes::copy_from_slice(entry.key))),
            }
        })?;
        let Some(last) = last else { return Ok(Some(self.usage)) };
        self.remaining.start = Bound::Excluded(last?);
        Ok(None)
    }
}

impl Kv {
    /// Runs one step of adding totals to a store that was written without them, once its format has them. The step reads
    /// at most `max_leaves` leaves. Returns `false` if there was nothing to do.
    pub fn add_totals(&mut self, max_leaves: usize) -> Result<bool, StorageError> {
        self.store.add_totals(max_leaves.max(1))
    }
}

impl KvSnapshot {
    /// Returns the usage of `range`, unless the tree lacks totals.
    pub fn usage_from_totals(&self, range: &KeyRange) -> Result<Option<Usage>, StorageError> {
        let totals = self.snapshot.totals(range)?;
        Ok(totals.map(|totals| Usage { keys: totals.keys, bytes: totals.bytes }))
    }

    /// Advances a measurement of the state before `change`, which must be retained. Returns the result, or `None` after about a
    /// millisecond of work.
    pub fn measure(
        &self,
        measurement: &mut Measurement,
        change: ChangeId,
    ) -> Result<Option<Usage>, StorageError> {
        let usage = self.run_batches(measurement, change)?;
        Ok(usage
            .map(|usage| if measurement.with_bytes { usage } else { Usage { bytes: 0, ..usage } }))
    }

    fn run_batches(
        &self,
        measurement: &mut Measurement,
        change: ChangeId,
    ) -> Result<Option<Usage>, StorageError> {
        let Measurement { range, with_bytes, batch_entries, scan, correction } = measurement;
        if *batch_entries == 0
            && let Some(totals) = self.snapshot.totals(range)?
        {
            let usage = Usage { keys: totals.keys, bytes: totals.bytes };
            if change.revision > self.revision() {
                return Ok(Some(usage));
            }
            let start = Bound::Included(Bytes::copy_from_slice(&change.encode()));
            *correction =
                Some(Progress { remaining: Bounds { start, end: Bound::Unbounded }, usage });
        }
        let past = PastRange { state: self, range, change, with_bytes: *with_bytes };
        loop {
            *batch_entries = (2 * *batch_entries).clamp(FIRST_BATCH_ENTRIES, MAX_BATCH_ENTRIES);
            if let Some(correction) = correction {
                let changes = self.snapshot.range(CHANGES, correction.remaining.clone());
                let usage = correction
                    .advance(changes, *batch_entries, |it, usage| past.undo(it, usage))?;
                if usage.is_some() {
                    return Ok(usage);
                }
            }
            let records = self
                .snapshot
                .range(KV, scan.remaining.clone())
                .skip_deleted_before(change.revision);
            let usage = scan.advance(records, *batch_entries, |it, usage| past.add(it, usage))?;
            if usage.is_some() || *batch_entries == MAX_BATCH_ENTRIES {
                return Ok(usage);
            }
        }
    }

    /// Calls `read` with the entry of `key`, which must exist. Reads no overflow page.
    pub(super) fn read_entry<T>(
        &self,
        tree: TreeId,
        key: &[u8],
        read: impl Fn(&EntryRef<'_>) -> Result<T, BadBytes>,
    ) -> Result<T, StorageError> {
        let key = Bound::Included(Bytes::copy_from_slice(key));
        let mut entries = self.snapshot.range(tree, Bounds { start: key.clone(), end: key });
        let found = entries.visit(|entry| ControlFlow::Break(read(&entry)))?;
        found
            .unwrap_or(Err(BadBytes("a record is missing from its expected location")))
            .map_err(bad_value)
    }
}

/// A range as it was before `change`.
struct PastRange<'a> {
    state: &'a KvSnapshot,
    range: &'a KeyRange,
    change: ChangeId,
    with_bytes: bool,
}

impl PastRange<'_> {
    /// Adds the record that the key of an entry of the `KV` tree had.
    fn add(&self, entry: &EntryRef<'_>, usage: &mut Usage) -> Result<(), StorageError> {
        match find_live(self.state, entry, self.change)? {
            None => {}
            Some((RecordLocation::ReplacedBy(id), _)) if self.with_bytes => {
                usage.add_key(self.state.read_entry(CHANGES, &id.encode(), replaced_bytes)?)
            }
            Some(_) => usage.add_key(record_bytes(entry).unwrap_or_default()),
        }
        Ok(())
    }

    /// Undoes the effect of an entry of the `CHANGES` tree.
    fn undo(&self, entry: &EntryRef<'_>, usage: &mut Usage) -> Result<(), StorageError> {
        let change = change::decode_change_head(entry.head()).map_err(bad_value)?;
        let key = match change.key {
            Some(key) => key,
            None => &change::decode_key(entry.value()?).map_err(bad_value)?[..],
        };
        if !self.range.contains(key) {
            return Ok(());
        }
        let written = if !self.with_bytes {
            (change.kind == ChangeKind::Put).then_some(0)
        } else if change.replaced.as_ref().is_none_or(|it| ChangeId::of(it) < self.change) {
            // A change lacks the size of the record that it wrote. The first change of a key thus stands for all of them.
            self.state.read_entry(KV, key, |current| Ok(record_bytes(current)))?
        } else {
            return Ok(());
        };
        if let Some(bytes) = written {
            usage.remove_key(bytes);
        }
        if change.replaced.is_some_and(|replaced| !replaced.is_deleted) {
            usage.add_key(replaced_bytes(entry).map_err(bad_value)?);
        }
        Ok(())
    }
}

/// Returns the length of the key and the value of a record, or `None` for a tombstone.
fn record_bytes(record: &EntryRef<'_>) -> Option<usize> {
    Some(record.key.len() + record_head::value_len(record.head(), record.value_len())?)
}

/// Returns the length of the key and the value of the live record that a change replaced.
fn replaced_bytes(change: &EntryRef<'_>) -> Result<usize, BadBytes> {
    let record = change::replaced_span(change.head(), change.value_len());
    let bytes =
        record.and_then(|it| Some(it.key_len + record_head::value_len(it.head, it.stored_len)?));
    bytes.ok_or(BadBytes("a change lacks the record that it replaced"))
}
