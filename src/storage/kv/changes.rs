//! Iteration over the changes of a store in order, which feeds watches.
//!
//! A change holds the record that it replaced. The record that it wrote is in the key's *next* change, or in the `KV`
//! tree if there is none. The iterator therefore works in windows of [`WINDOW_CHANGES`] changes: it reads their heads,
//! locates the record of each put, and fetches records on demand, one at a time.
//!
//! The changes of a revision have the same authorship. If the first wanted one is a delete, its tombstone is therefore located like
//! the record of a put.
//!
//! The record of a put is looked for in this order:
//! 1. in the key's next change, if that is in the window;
//! 2. along the first links of the key's version chain, which starts in the `KV` tree and has one link for each write since the put;
//! 3. in the key's next change, within [`LOOK_AHEAD_CHANGES`] after the window;
//! 4. along the whole chain.
//!
//! Step 3 serves hot keys, whose chain is long and whose next change is near. A key that reaches step 4 was not written
//! again within the look-ahead distance, so its chain is short unless it became hot later.
//!
//! A caller that takes only a few changes, because they are large, says so with [`Changes::expecting`]. It would otherwise pay for a
//! whole window each time.
//!
//! A caller can pass a key filter to each call of [`Changes::next_wanted`]. Of the changes that the filter rejects,
//! only the heads are read, and at most [`SCAN_CHANGES`] of them per call.
//!
//! [`KvSnapshot::changes_of`] avoids that scan for a small range with few changes: it follows the version chains of the
//! range's keys instead. When a member fails, many idle watches resume from old revisions, and each would otherwise
//! read all history after its revision.

use std::cmp::Ordering;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::authorship::UserNames;
use super::change::{self, ChangeEntry, ChangeId, ChangeKind};
use super::historical_read::{HistoryError, RecordLocation};
use super::layout::{self, BadBytes};
use super::view::KvSnapshot;
use super::{CHANGES, KV, bad_value};
use crate::storage::engine::{EntryRef, Range, Snapshot};
use crate::storage::error::StorageError;
use crate::storage::store::cursor::Bounds;
use crate::types::{Authorship, Key, KeyRange, Record, Revision};

/// Changes whose heads are held in memory at a time: 1 MiB with the longest keys.
const WINDOW_CHANGES: usize = 256;

/// The number of changes after the window that are searched for a key's next change. This takes about 0.5 ms, roughly
/// the cost of walking the chains of keys that recur at this distance.
const LOOK_AHEAD_CHANGES: usize = 4_096;

/// The links of version chains that the keys of a window may follow together before the look-ahead, which costs more.
const SHORT_CHAIN_LINKS: usize = 64;

/// Maximum unwanted changes that one step skips: about 0.3 ms of work.
const SCAN_CHANGES: usize = 4_096;

/// The keys of a range whose chains are examined however few revisions there are to scan, since one may be large.
const MIN_EXAMINED_KEYS: u64 = 16;

/// The change that a revision made to one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub revision: Revision,
    pub key: Key,
    pub kind: ChangeKind,
    /// The new record, or `None` for a delete.
    pub record: Option<Record>,
    /// The previous record, if it was requested.
    pub previous: Option<Record>,
    pub authorship: Authorship,
}

/// An iterator over changes; see [`KvSnapshot::changes`]. It stops after the first error.
pub struct Changes {
    state: KvSnapshot,
    entries: Range<Snapshot>,
    window: VecDeque<PendingChange>,
    /// The size of the next window.
    window_changes: usize,
    /// The id after the last change whose head was read.
    scan_position: ChangeId,
    is_exhausted: bool,
    with_previous: bool,
    is_done: bool,
    names: UserNames,
    /// The authorship of the last change that was returned.
    authorship: Authorship,
}

/// The result of one step of the iterator.
#[expect(clippy::large_enum_variant, reason = "most steps return a change")]
pub enum ChangeStep {
    Change(Change),
    /// No wanted change was found up to the position [`Changes::at`], but more changes may follow.
    Nothing,
    End,
}

/// A change in the window.
struct PendingChange {
    id: ChangeId,
    kind: ChangeKind,
    key: Bytes,
    /// The location of what it wrote, once that is known. A delete has none if an earlier change of the window has its revision.
    location: Option<RecordLocation>,
}

/// The window positions of the changes whose record has not been located yet: the last of each key.
type Unresolved = BTreeMap<Bytes, usize>;

impl KvSnapshot {
    /// Returns the changes at and after `from_revision`, in revision order. The changes of a range delete are in key
    /// order.
    ///
    /// `from_revision` may be the store's next revision, which has no changes yet.
    pub fn changes(
        &self,
        from_revision: Revision,
        with_previous: bool,
    ) -> Result<Changes, HistoryError> {
        let from = ChangeId { revision: from_revision.max(1), ordinal: 0 };
        match from.revision <= self.metadata.trimmed {
            true => Err(HistoryError::Trimmed { oldest: self.metadata.trimmed + 1 }),
            false => self.changes_from(from, with_previous),
        }
    }

    /// Resumes [`KvSnapshot::changes`] at the position ([`Changes::at`]) of an earlier iterator, which may have read an
    /// older state. Compacted changes are still returned until they are physically removed.
    pub fn changes_from(
        &self,
        from: ChangeId,
        with_previous: bool,
    ) -> Result<Changes, HistoryError> {
        if from.revision <= self.metadata.trimmed && !self.retains_changes_from(from)? {
            return Err(HistoryError::Trimmed { oldest: self.metadata.trimmed + 1 });
        }
        if from.revision > self.metadata.revision + 1 {
            return Err(HistoryError::Future { revision: self.metadata.revision });
        }
        let start = Bound::Included(Bytes::copy_from_slice(&from.encode()));
        let entries = self.snapshot.range(CHANGES, Bounds { start, end: Bound::Unbounded });
        let (state, window) = (self.clone(), VecDeque::new());
        let (is_exhausted, is_done) = (false, false);
        Ok(Changes {
            state,
            entries,
            window,
            window_changes: WINDOW_CHANGES,
            scan_position: from,
            is_exhausted,
            with_previous,
            is_done,
            names: UserNames::default(),
            authorship: Authorship::default(),
        })
    }

    /// Like [`KvSnapshot::changes_from`], for a caller whose filter wants exactly the keys of `range`.
    pub fn changes_of(
        &self,
        range: &KeyRange,
        from: ChangeId,
        with_previous: bool,
    ) -> Result<Changes, HistoryError> {
        let mut changes = self.changes_from(from, with_previous)?;
        if let Some(window) = self.window_from_chains(range, from)? {
            (changes.window, changes.is_exhausted) = (window.into(), true);
        }
        Ok(changes)
    }

    /// Returns all changes of `range` from `from` on, or `None` if they exceed a window or the range is large.
    fn window_from_chains(
        &self,
        range: &KeyRange,
        from: ChangeId,
    ) -> Result<Option<Vec<PendingChange>>, StorageError> {
        let Some(changed) = self.changed_keys(range, from)? else { return Ok(None) };
        let mut window = Vec::new();
        for (key, last) in changed {
            let (mut next, mut location) = (Some(last), RecordLocation::Current);
            while let Some(id) = next.filter(|id| *id >= from) {
                if window.len() == WINDOW_CHANGES {
                    return Ok(None);
                }
                let (kind, replaced) = self.read_change_head(&key, id)?;
                window.push(PendingChange { id, kind, key: key.clone(), location: Some(location) });
                (next, location) =
                    (replaced.as_ref().map(ChangeId::of), RecordLocation::ReplacedBy(id));
            }
        }
        window.sort_unstable_by_key(|change| change.id);
        Ok(Some(window))
    }

    /// Returns the keys and tombstones of `range` that have changed from `from` on, each with its last change. Gives up
    /// once this would cost more than a step of the scan.
    fn changed_keys(
        &self,
        range: &KeyRange,
        from: ChangeId,
    ) -> Result<Option<Vec<(Bytes, ChangeId)>>, StorageError> {
        let revisions = self.metadata.revision.saturating_sub(from.revision);
        let (mut changed, mut remaining) =
            (Vec::new(), revisions.clamp(MIN_EXAMINED_KEYS, SCAN_CHANGES as u64));
        let stopped = self.snapshot.range(KV, Bounds::from(range.clone())).visit(|entry| {
            match layout::decode_record_head(&mut entry.head()).map(|stored| ChangeId::of(&stored))
            {
                Err(error) => return ControlFlow::Break(Err(bad_value(error))),
                Ok(_) if remaining == 0 || changed.len() > WINDOW_CHANGES => {
                    return ControlFlow::Break(Ok(()));
                }
                Ok(id) if id >= from => changed.push((Bytes::copy_from_slice(entry.key), id)),
                Ok(_) => {}
            }
            remaining -= 1;
            ControlFlow::Continue(())
        })?;
        Ok(stopped.transpose()?.is_none().then_some(changed))
    }

    /// Returns whether all changes at and after `from` still exist. Changes are removed oldest first.
    pub(super) fn retains_changes_from(&self, from: ChangeId) -> Result<bool, StorageError> {
        let first = self.snapshot.range(CHANGES, Bounds::ALL).keys().next().transpose()?;
        let first = first.map(|key| ChangeId::decode(&key).map_err(bad_value)).transpose()?;
        Ok(first.is_some_and(|first| first <= from))
    }
}

impl Iterator for Changes {
    type Item = Result<Change, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            match self.next_wanted(|_| true) {
                Ok(ChangeStep::Change(change)) => return Some(Ok(change)),
                Ok(ChangeStep::Nothing) => {}
                Ok(ChangeStep::End) => return None,
                Err(error) => return Some(Err(error)),
            }
        }
    }
}

impl Changes {
    /// Prepares only `count` changes at first. Each further window is twice as large.
    pub fn expecting(self, count: usize) -> Changes {
        Changes { window_changes: count.clamp(1, WINDOW_CHANGES), ..self }
    }

    /// Advances to the next change of a `wanted` key. The filter must give the same result for a key in every step.
    pub fn next_wanted(
        &mut self,
        wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<ChangeStep, StorageError> {
        if self.is_done {
            return Ok(ChangeStep::End);
        }
        let step = self.step(wanted);
        self.is_done = matches!(step, Ok(ChangeStep::End) | Err(_));
        step
    }

    /// Returns the position of the iterator: the id of the next change or, after the last one, the start of the store's
    /// next revision.
    pub fn at(&self) -> ChangeId {
        match self.window.front() {
            Some(pending) => pending.id,
            None if self.is_exhausted => {
                ChangeId { revision: self.state.metadata.revision + 1, ordinal: 0 }
            }
            None => self.scan_position,
        }
    }

    /// Returns whether all remaining changes are known without a further scan.
    pub fn has_scanned_all(&self) -> bool {
        self.is_exhausted
    }

    /// Returns the last revision whose `wanted` changes have all been returned.
    pub fn through(&mut self, wanted: impl Fn(&[u8]) -> bool) -> Result<Revision, StorageError> {
        if self.window.is_empty() && !self.is_exhausted {
            self.fill(wanted)?;
        }
        Ok(self.at().revision - 1)
    }

    fn step(&mut self, wanted: impl Fn(&[u8]) -> bool) -> Result<ChangeStep, StorageError> {
        if self.window.is_empty() && !self.is_exhausted {
            self.fill(wanted)?;
        }
        let Some(PendingChange { id, kind, key, location }) = self.window.pop_front() else {
            return Ok(if self.is_exhausted { ChangeStep::End } else { ChangeStep::Nothing });
        };
        let written = location.map(|location| self.state.fetch(&key, location)).transpose()?;
        if let Some(written) = &written {
            self.authorship = self.names.authorship(&self.state, written.authorship)?;
        }
        let record = self.names.live_record(&self.state, written)?;
        let previous = match self.with_previous {
            true => self.state.change(id)?.and_then(|change| change.replaced),
            false => None,
        };
        let previous = self.names.live_record(&self.state, previous)?;
        let key = Key::new(key)
            .map_err(|_| bad_value(BadBytes("a change's key has an invalid length")))?;
        let (revision, authorship) = (id.revision, self.authorship.clone());
        Ok(ChangeStep::Change(Change { revision, key, kind, record, previous, authorship }))
    }

    fn fill(&mut self, wanted: impl Fn(&[u8]) -> bool) -> Result<(), StorageError> {
        let (window, mut unresolved, mut remaining) =
            (&mut self.window, Unresolved::new(), SCAN_CHANGES);
        let (scan_position, window_changes) = (&mut self.scan_position, self.window_changes);
        self.window_changes = WINDOW_CHANGES.min(2 * window_changes);
        let visit = |entry: EntryRef<'_>| {
            let (id, found) = match read_change(&entry, &wanted) {
                Ok(change) => change,
                Err(error) => return ControlFlow::Break(Err(error)),
            };
            *scan_position = id.next();
            let Some((kind, key)) = found else {
                remaining -= 1;
                return match remaining {
                    0 => ControlFlow::Break(Ok(())),
                    _ => ControlFlow::Continue(()),
                };
            };
            if let Some(earlier) = unresolved.remove(&key) {
                window[earlier].location = Some(RecordLocation::ReplacedBy(id));
            }
            if kind == ChangeKind::Put
                || window.back().is_none_or(|it| it.id.revision < id.revision)
            {
                unresolved.insert(key.clone(), window.len());
            }
            window.push_back(PendingChange { id, kind, key, location: None });
            match window.len() < window_changes {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(Ok(())),
            }
        };
        match self.entries.visit(visit)? {
            Some(filled) => filled?,
            None => self.is_exhausted = true,
        }
        let max_links = SHORT_CHAIN_LINKS / unresolved.len().max(1);
        self.walk_chains(&mut unresolved, max_links)?;
        self.look_ahead(&mut unresolved)?;
        self.walk_chains(&mut unresolved, usize::MAX)
    }

    fn look_ahead(&mut self, unresolved: &mut Unresolved) -> Result<(), StorageError> {
        let Some(last) = self.window.back().filter(|_| !unresolved.is_empty()) else {
            return Ok(());
        };
        let start = Bound::Excluded(Bytes::copy_from_slice(&last.id.encode()));
        let bounds = Bounds { start, end: Bound::Unbounded };
        let mut remaining = LOOK_AHEAD_CHANGES;
        let visit = |entry: EntryRef<'_>| {
            let (id, found) = match read_change(&entry, |key| unresolved.contains_key(key)) {
                Ok(change) => change,
                Err(error) => return ControlFlow::Break(Err(error)),
            };
            if let Some(earlier) = found.and_then(|(_, key)| unresolved.remove(&key)) {
                self.window[earlier].location = Some(RecordLocation::ReplacedBy(id));
            }
            remaining -= 1;
            match remaining > 0 && !unresolved.is_empty() {
                true => ControlFlow::Continue(()),
                false => ControlFlow::Break(Ok(())),
            }
        };
        self.state.snapshot.range(CHANGES, bounds).visit(visit)?.unwrap_or(Ok(()))
    }

    /// Locates the records that are at most `max_links` from the start of their chains.
    fn walk_chains(
        &mut self,
        unresolved: &mut Unresolved,
        max_links: usize,
    ) -> Result<(), StorageError> {
        let missing = || bad_value(BadBytes("the record that a change wrote is missing"));
        for (key, index) in std::mem::take(unresolved) {
            let pending = &mut self.window[index];
            let mut stored = self.state.get_head(&key)?.ok_or_else(missing)?;
            let mut location = RecordLocation::Current;
            for _ in 0..max_links {
                let id = ChangeId::of(&stored);
                if id <= pending.id {
                    break;
                }
                location = RecordLocation::ReplacedBy(id);
                stored = self.state.read_change_head(&key, id)?.1.ok_or_else(missing)?;
            }
            match ChangeId::of(&stored).cmp(&pending.id) {
                Ordering::Equal => pending.location = Some(location),
                Ordering::Greater => _ = unresolved.insert(key, index),
                Ordering::Less => return Err(missing()),
            }
        }
        Ok(())
    }
}

/// Reads the id of a change and, if its key is `wanted`, its kind and key.
fn read_change(
    entry: &EntryRef<'_>,
    wanted: impl Fn(&[u8]) -> bool,
) -> Result<(ChangeId, Option<(ChangeKind, Bytes)>), StorageError> {
    let id = ChangeId::decode(entry.key).map_err(bad_value)?;
    let ChangeEntry { kind, key, .. } =
        change::decode_change_head(entry.head()).map_err(bad_value)?;
    let key = match key {
        Some(key) => wanted(key).then(|| Bytes::copy_from_slice(key)),
        None => {
            let key = change::decode_key(entry.value()?).map_err(bad_value)?;
            wanted(&key).then_some(key)
        }
    };
    Ok((id, key.map(|key| (kind, key))))
}
