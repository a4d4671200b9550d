//! Range deletes, which write the same tombstones and changes as single deletes, but a few leaves at a time.
//!
//! If history cannot record a delete (`Policy::can_record`), it removes the records directly and discards all history.

use std::ops::Range;

use bytes::Bytes;

use super::batch::Batch;
use super::change::{self, ChangeId, ChangeKind};
use super::history::{HistorySize, put_change};
use super::layout::{self, BadBytes, StoredRecord};
use super::{CHANGES, KV, bad_value};
use crate::storage::btree::bulk_replace::Decision;
use crate::storage::engine::{KeptBody, Present};
use crate::storage::error::StorageError;
use crate::storage::record_head;
use crate::storage::record_head::{FLAG_DELETED, FLAG_EXPIRES, FLAG_LEASE};
use crate::types::{Expiry, KeyRange};

/// A run ends once it holds this many bytes. Only large values with long keys reach it, because they have to be copied.
const MAX_RUN_BYTES: usize = 1 << 20;

/// The size of a write to a range.
#[derive(Default)]
pub(super) struct WriteSize {
    pub count: u64,
    pub change_bytes: u64,
    /// An estimate of the additional disk space that its changes need.
    pub disk_bytes: u64,
    /// The bytes that compression saves in its records. Unlike the other sizes, this differs between nodes.
    pub saved_bytes: u64,
}

/// Records that were replaced by tombstones, and whose changes have yet to be stored.
#[derive(Default)]
struct Run {
    deletions: Vec<Deletion>,
    /// The encoded changes, without the bodies that were kept.
    bytes: Vec<u8>,
    kept_bodies: Vec<KeptBody>,
    /// The keys that have a TTL or a lease.
    expiring: Vec<(Vec<u8>, Expiry)>,
    last_key: Vec<u8>,
}

struct Deletion {
    id: ChangeId,
    /// The position of its change in [`Run::bytes`].
    change: Range<usize>,
    head_len: usize,
    has_kept_body: bool,
}

impl Run {
    /// Adds the change that deletes `existing`. Returns `false` for a tombstone.
    fn add(
        &mut self,
        id: ChangeId,
        key: &[u8],
        existing: &Present<'_>,
    ) -> Result<bool, StorageError> {
        let flags = existing.head().first().copied().unwrap_or_default();
        if flags & FLAG_DELETED != 0 {
            return Ok(false);
        }
        let Some((head, value)) = existing.head().split_at_checked(record_head::head_len(flags))
        else {
            return Err(bad_value(BadBytes("a record is too short")));
        };
        if flags & (FLAG_EXPIRES | FLAG_LEASE) != 0 {
            let stored = layout::decode_record_head(&mut &head[..]).map_err(bad_value)?;
            self.expiring.push((key.to_vec(), stored.record.end));
        }
        let start = self.bytes.len();
        let head_len = change::append_delete(&mut self.bytes, key, head);
        let has_kept_body =
            value.is_empty() && change::key_fits_head(key, head.len()) && existing.keep_body();
        if !value.is_empty() {
            self.bytes.extend_from_slice(value);
        } else if !has_kept_body {
            self.bytes.extend_from_slice(&existing.body()?);
        }
        self.deletions.push(Deletion {
            id,
            change: start..self.bytes.len(),
            head_len,
            has_kept_body,
        });
        key.clone_into(&mut self.last_key);
        Ok(true)
    }
}

impl Batch<'_> {
    /// Deletes the keys of a range and returns their number.
    pub(super) fn delete_range(&mut self, range: &KeyRange) -> Result<u64, StorageError> {
        let can_record = |size: &WriteSize| self.policy.can_record(size, self.metadata.rules());
        // A node without totals decides the same: if the upper bound can be recorded, so can the exact size.
        let size = self
            .max_write_size(range)?
            .filter(can_record)
            .map_or_else(|| self.measure_range(range), Ok)?;
        if can_record(&size) {
            return self.tombstone_range(range.clone(), size.count == 1);
        }
        self.assign_revision();
        self.unindex_range(range)?;
        self.quotas.forget_usage(range);
        let removed = self.txn.delete_range(KV, range.clone())?;
        self.saved.records -= size.saved_bytes as i64;
        self.tombstones_added -= (removed - size.count) as i64;
        self.discard_history()?;
        Ok(size.count)
    }

    /// Returns the part of `range` that holds its first `limit` keys, if it has more.
    pub(super) fn limit_range(
        &self,
        range: &KeyRange,
        limit: Option<u64>,
    ) -> Result<Option<KeyRange>, StorageError> {
        let end = limit.map_or(Ok(None), |limit| self.nth_key(range, limit))?;
        Ok(end.map(|end| KeyRange { start: range.start.clone(), end: Some(end) }))
    }

    /// Counts the live records of a range, and the size of the changes that would replace them.
    pub(super) fn measure_range(&self, range: &KeyRange) -> Result<WriteSize, StorageError> {
        let mut size = WriteSize::default();
        self.visit_live(range, false, |entry, value_len| {
            size.count += 1;
            let saved_bytes = record_head::saved_bytes(entry.head(), entry.value_len());
            let record_len = entry.value_len() + saved_bytes;
            size.change_bytes += change::change_len(entry.key, record_len);
            size.disk_bytes += change::disk_cost(entry.key, record_len, value_len, &self.metadata);
            size.saved_bytes += saved_bytes as u64;
            Ok(true)
        })?;
        Ok(size)
    }

    /// Works like [`Batch::measure_range`] without a scan, but its sizes are upper bounds, and it omits the savings. Returns `None` without totals.
    fn max_write_size(&self, range: &KeyRange) -> Result<Option<WriteSize>, StorageError> {
        let head_len = change::max_record_head_len(&self.metadata);
        Ok(self.txn.totals(range)?.map(|totals| WriteSize {
            count: totals.keys,
            change_bytes: totals.bytes + totals.keys * change::change_len(&[], head_len),
            disk_bytes: 2 * totals.bytes
                + totals.keys * change::disk_cost(&[], head_len, 0, &self.metadata),
            saved_bytes: 0,
        }))
    }

    /// Returns the key of the live record that follows `skipped` others in `range`.
    fn nth_key(&self, range: &KeyRange, mut skipped: u64) -> Result<Option<Bytes>, StorageError> {
        let mut key = None;
        self.visit_live(range, false, |entry, _| {
            match skipped {
                0 => key = Some(Bytes::copy_from_slice(entry.key)),
                _ => skipped -= 1,
            }
            Ok(key.is_none())
        })?;
        Ok(key)
    }

    /// Replaces the live records of `range` with tombstones, and returns their number. A single one is faster without a run.
    fn tombstone_range(
        &mut self,
        mut range: KeyRange,
        is_single: bool,
    ) -> Result<u64, StorageError> {
        let (mut run, mut count) = (Run::default(), 0);
        while let Some(first) = self.nth_key(&range, 0)? {
            range.start = first;
            if is_single {
                count += u64::from(self.replace_with_tombstone(ChangeKind::Delete, &range.start)?);
            } else {
                self.quotas.forget_usage(&range);
                self.tombstone_run(&range, &mut run)?;
                self.store_changes(&mut run)?;
                count += run.deletions.len() as u64;
                range.start = Bytes::copy_from_slice(&run.last_key);
            }
        }
        Ok(count)
    }

    /// Replaces the first few records of `range` with tombstones, and collects their changes in `run`.
    fn tombstone_run(&mut self, range: &KeyRange, run: &mut Run) -> Result<(), StorageError> {
        let ChangeId { revision, ordinal } = self.next_change_id();
        let mut tombstone =
            StoredRecord::tombstone(revision, ordinal, self.authorship(ChangeKind::Delete)?);
        run.bytes.clear();
        run.deletions.clear();
        run.kept_bodies = self.txn.replace_run(KV, range, |key, existing, new_value| {
            if run.bytes.len() >= MAX_RUN_BYTES {
                return Ok(Decision::Stop);
            }
            if !run.add(ChangeId::of(&tombstone), key, &existing)? {
                return Ok(Decision::Keep);
            }
            let (head, len) = layout::encode_record_head(&tombstone);
            new_value.extend_from_slice(&head[..len]);
            tombstone.ordinal += 1;
            Ok(Decision::Replace)
        })?;
        Ok(())
    }

    /// Moves the changes of `run` to history, and updates the indexes.
    fn store_changes(&mut self, run: &mut Run) -> Result<(), StorageError> {
        let mut added = HistorySize { changes: run.deletions.len() as u64, bytes: 0 };
        let mut kept_lengths = run.kept_bodies.iter().map(KeptBody::len_bytes);
        for deletion in &run.deletions {
            let kept_len = if deletion.has_kept_body { kept_lengths.next() } else { None };
            let stored_len = deletion.change.len() + kept_len.unwrap_or_default();
            let saved_bytes = change::saved_bytes(&run.bytes[deletion.change.clone()], stored_len);
            added.bytes += (stored_len + saved_bytes) as u64;
            self.saved.move_to_history(saved_bytes as u64);
        }
        let (mut deletions, mut kept_bodies) = (&run.deletions[..], run.kept_bodies.drain(..));
        while let [first, rest @ ..] = deletions {
            let (head, body) = run.bytes[first.change.clone()].split_at(first.head_len);
            let kept_body = if first.has_kept_body { kept_bodies.next() } else { None };
            put_change(&mut self.txn, first.id, head, body, kept_body)?;
            let whole = rest.iter().take_while(|it| !it.has_kept_body);
            let entries = whole.map(|it| (it.id.encode(), &run.bytes[it.change.clone()]));
            deletions = &rest[self.txn.try_append(CHANGES, entries)?..];
        }
        for (key, expiry) in run.expiring.drain(..) {
            self.update_expiry_indexes(&key, expiry, Expiry::Never)?;
        }
        self.assign_revision();
        self.command.next_ordinal += added.changes as u32;
        self.tombstones_added += added.changes as i64;
        self.count_changes(self.metadata.revision, added)
    }
}
