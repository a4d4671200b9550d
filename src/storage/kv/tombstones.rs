//! The tombstone count, from which the number of live keys is derived.
//!
//! The writer counts the tombstones that it adds and removes. Existing ones follow from the totals of the tree.
//! Without those, they are counted incrementally from the change
//! index ([`Kv::count_tombstones`]): each retained delete has a tombstone, unless its key was written since. Until that
//! scan finishes, some tombstones are counted as keys.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use super::change::{self, ChangeId, ChangeKind};
use super::layout::BadBytes;
use super::{CHANGES, Kv, KvSnapshot, bad_value};
use crate::storage::engine::EntryRef;
use crate::storage::error::StorageError;
use crate::storage::store::cursor::Bounds;
use crate::types::KeyRange;

/// Changes scanned in one step: a few tenths of a millisecond.
const STEP_CHANGES: u64 = 2_048;

/// The number of tombstones, and the progress of the initial scan.
#[derive(Default)]
pub(super) struct Tombstones {
    /// The net number that the writer has added since the scan began.
    pub added: i64,
    /// The number that the scan has found so far.
    found: i64,
    scan: ScanState,
}

#[derive(Default)]
enum ScanState {
    #[default]
    NotStarted,
    Running(Box<TombstoneScan>),
    Finished,
}

/// The part of history that remains to be scanned, as it was when the scan began.
pub struct TombstoneScan {
    state: KvSnapshot,
    from: Bounds,
    /// The oldest retained change. Any older tombstone was removed together with its delete.
    oldest: Option<ChangeId>,
}

impl Kv {
    /// Returns the number of live keys.
    pub fn keys(&self) -> u64 {
        let Tombstones { added, found, .. } = self.tombstones;
        let records = self.reader.snapshot().records_and_tombstones();
        records.saturating_add_signed(-(found + added))
    }

    /// Counts the existing tombstones. If the tree has no totals, returns the scan that does so, whose steps may run on any thread.
    pub fn begin_tombstone_scan(&mut self) -> Option<TombstoneScan> {
        let state = self.reader.snapshot();
        (self.tombstones.added, self.tombstones.found) = (0, 0);
        let Ok(Some(live)) = state.snapshot.totals(&KeyRange::default()) else {
            return Some(TombstoneScan {
                state: state.uncached(),
                from: Bounds::ALL,
                oldest: None,
            });
        };
        self.tombstones.found = state.records_and_tombstones().saturating_sub(live.keys) as i64;
        None
    }

    /// Records the result of a [`TombstoneScan::step`].
    pub fn add_found_tombstones(&mut self, found: i64) {
        self.tombstones.found += found;
    }

    /// Runs one step of counting the tombstones that existed at the first call. Returns whether more steps are needed.
    /// An error ends the scan.
    pub fn count_tombstones(&mut self) -> Result<bool, StorageError> {
        self.tombstones.scan =
            match std::mem::replace(&mut self.tombstones.scan, ScanState::Finished) {
                ScanState::NotStarted => self
                    .begin_tombstone_scan()
                    .map_or(ScanState::Finished, |scan| ScanState::Running(Box::new(scan))),
                ScanState::Running(mut scan) => match scan.step()? {
                    Some(found) => {
                        self.add_found_tombstones(found);
                        ScanState::Running(scan)
                    }
                    None => ScanState::Finished,
                },
                ScanState::Finished => ScanState::Finished,
            };
        Ok(!matches!(self.tombstones.scan, ScanState::Finished))
    }
}

impl TombstoneScan {
    /// Scans the next changes, and returns the number of deletes minus the puts over tombstones. Returns `None` if no
    /// changes remain.
    pub fn step(&mut self) -> Result<Option<i64>, StorageError> {
        let (mut found, mut seen, mut last) = (0, 0, None);
        let oldest = &mut self.oldest;
        let mut count_change = |entry: &EntryRef<'_>| -> Result<(), BadBytes> {
            let id = ChangeId::decode(entry.key)?;
            let oldest = *oldest.get_or_insert(id);
            let change = change::decode_change_head(entry.head())?;
            found += match (change.kind, change.replaced) {
                (ChangeKind::Delete | ChangeKind::Expire, _) => 1,
                (ChangeKind::Put, Some(replaced)) if replaced.is_deleted => {
                    -i64::from(ChangeId::of(&replaced) >= oldest)
                }
                (ChangeKind::Put, _) => 0,
            };
            last = Some(Bytes::copy_from_slice(entry.key));
            Ok(())
        };
        let mut changes = self.state.snapshot.range(CHANGES, self.from.clone());
        let stopped = changes.visit(|entry| {
            seen += 1;
            match count_change(&entry) {
                Ok(()) if seen < STEP_CHANGES => ControlFlow::Continue(()),
                result => ControlFlow::Break(result),
            }
        })?;
        stopped.unwrap_or(Ok(())).map_err(bad_value)?;
        Ok(last.map(|last| {
            self.from.start = Bound::Excluded(last);
            found
        }))
    }
}
