//! Range iteration over a snapshot or a transaction: RocksDB's entries, merged with the transaction's changes.
//!
//! Each end of a range moves its own bound inward past the entries that it has yielded, so the two ends meet without
//! coordination.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use crate::types::Revision;
use bytes::Bytes;
use self_cell::self_cell;

use super::snapshot::Snapshot;
use super::{key_in, split_value, stored};
use crate::storage::error::StorageError;
use crate::storage::pages::pager::StoredValue;
use crate::storage::store::cursor::Bounds;
use crate::storage::store::root::TreeId;

/// A transaction's changes, by RocksDB key: the new value, or `None` for a deletion.
pub type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

pub type Iter<'a> = rocksdb::DBRawIterator<'a>;

/// The data that a range iterates over.
pub trait Source {
    fn base(&self) -> &Snapshot;

    fn changes(&self) -> &Changes;

    /// Returns the floor of `tree`: a key below which that tree has no entries in `base` (see `Floors`).
    fn floor(&self, tree: usize) -> Vec<u8>;

    /// Records that `base` has no entries in `low..first`.
    fn note_gap(&self, _low: &[u8], _first: &[u8]) {}
}

impl Source for Snapshot {
    fn base(&self) -> &Snapshot {
        self
    }

    fn changes(&self) -> &Changes {
        static NONE: Changes = Changes::new();
        &NONE
    }

    fn floor(&self, tree: usize) -> Vec<u8> {
        self.floors()[tree].clone()
    }
}

self_cell!(
    struct Cursor {
        owner: Snapshot,
        #[covariant]
        dependent: Iter,
    }
);

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Front,
    Back,
}

/// The entries of a range, available through iteration or visits from either end. Stops after the first error.
pub struct Range<S> {
    source: S,
    /// The RocksDB keys in `low..high` remain to be visited.
    low: Vec<u8>,
    high: Vec<u8>,
    /// An iterator over `source.base()`, positioned on the next entry at whichever end of the range was read last.
    cursor: Option<(End, Cursor)>,
}

/// A borrowed entry.
pub struct EntryRef<'a> {
    pub key: &'a [u8],
    stored: &'a [u8],
}

impl<'a> EntryRef<'a> {
    /// Returns all of a short value, or the part of a large value that its writer designated as the head.
    pub fn head(&self) -> &'a [u8] {
        split_value(self.stored).0
    }

    pub fn value_len(&self) -> usize {
        self.stored.len().saturating_sub(1)
    }

    pub fn value(&self) -> Result<StoredValue, StorageError> {
        Ok(stored(self.stored))
    }
}

impl<S: Source> Range<S> {
    pub(super) fn new(source: S, tree: TreeId, bounds: Bounds) -> Range<S> {
        // The smallest key after `key`.
        let successor = |key: &[u8]| [&key_in(tree, key)[..], &[0]].concat();
        let low = match bounds.start {
            Bound::Included(key) => key_in(tree, &key),
            Bound::Excluded(key) => successor(&key),
            Bound::Unbounded => key_in(tree, &[]),
        };
        let high = match bounds.end {
            Bound::Included(key) => successor(&key),
            Bound::Excluded(key) => key_in(tree, &key),
            Bound::Unbounded => vec![tree.index() as u8 + 1],
        };
        Range { source, low, high, cursor: None }
    }

    /// Passes entries from the front to `visit` until it breaks. Returns the break value, or `None` at the end of the
    /// range. Another call resumes after the last visited entry.
    pub fn visit<T>(
        &mut self,
        visit: impl FnMut(EntryRef<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        self.walk(End::Front, visit)
    }

    /// Like `visit`, but from the back.
    pub(crate) fn visit_back<T>(
        &mut self,
        visit: impl FnMut(EntryRef<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        self.walk(End::Back, visit)
    }

    /// Does nothing: RocksDB has no totals.
    pub(crate) fn skip_deleted_before(self, _: Revision) -> Range<S> {
        self
    }

    /// Iterates over the keys only.
    pub fn keys(self) -> impl DoubleEndedIterator<Item = Result<Bytes, StorageError>> {
        Keys(self)
    }

    fn walk<T>(
        &mut self,
        end: End,
        mut visit: impl FnMut(EntryRef<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        while self.low < self.high {
            if self.cursor.as_ref().is_none_or(|(last, _)| *last != end) {
                self.cursor = Some((end, self.seek(end)?));
            }
            let Range { source, low, high, cursor } = self;
            let Some((_, cursor)) = cursor else { break };
            let base_entry = cursor.borrow_dependent().item();
            let mut changes = source
                .changes()
                .range::<[u8], _>((Bound::Included(&low[..]), Bound::Excluded(&high[..])));
            let change = match end {
                End::Front => changes.next(),
                End::Back => changes.next_back(),
            };
            let is_first = |key: &[u8], other: &[u8]| match end {
                End::Front => key <= other,
                End::Back => key >= other,
            };
            let (key, stored, advances_base) = match (base_entry, change) {
                (None, None) => {
                    low.clone_from(high);
                    return self.check().map(|()| None);
                }
                (Some((base_key, _)), Some((key, stored))) if is_first(key, base_key) => {
                    (&key[..], stored.as_deref(), key == base_key)
                }
                (Some((key, stored)), _) => (key, Some(stored), true),
                (None, Some((key, stored))) => (&key[..], stored.as_deref(), false),
            };
            let done = stored.map(|stored| visit(EntryRef { key: &key[1..], stored }));
            match end {
                End::Front => {
                    low.clear();
                    low.extend_from_slice(key);
                    low.push(0);
                }
                End::Back => {
                    high.clear();
                    high.extend_from_slice(key);
                }
            }
            if advances_base {
                cursor.with_dependent_mut(|_, iter| match end {
                    End::Front => iter.next(),
                    End::Back => iter.prev(),
                });
                self.check()?;
            }
            if let Some(ControlFlow::Break(done)) = done {
                return Ok(Some(done));
            }
        }
        Ok(None)
    }

    fn seek(&mut self, end: End) -> Result<Cursor, StorageError> {
        let low = self.source.floor(usize::from(self.low[0])).max(self.low.clone());
        let cursor = Cursor::new(self.source.base().clone(), |base| {
            let mut iter = base.iter(&low, &self.high);
            match end {
                End::Front => iter.seek_to_first(),
                End::Back => iter.seek_to_last(),
            }
            iter
        });
        let iter = cursor.borrow_dependent();
        iter.status().map_err(|error| self.source.base().database().failed("read", error))?;
        if end == End::Front {
            self.source.note_gap(&low, iter.key().unwrap_or(&self.high));
        }
        Ok(cursor)
    }

    /// Checks that RocksDB's iterator has not failed. After an error the range is empty.
    fn check(&mut self) -> Result<(), StorageError> {
        let status = self.cursor.as_ref().map_or(Ok(()), |(_, at)| at.borrow_dependent().status());
        status.map_err(|error| {
            self.low.clone_from(&self.high);
            self.source.base().database().failed("read", error)
        })
    }
}

/// The keys of a range.
struct Keys<S: Source>(Range<S>);

fn copy_key(entry: EntryRef<'_>) -> ControlFlow<Bytes> {
    ControlFlow::Break(Bytes::copy_from_slice(entry.key))
}

impl<S: Source> Iterator for Keys<S> {
    type Item = Result<Bytes, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.0.visit(copy_key).transpose()
    }
}

impl<S: Source> DoubleEndedIterator for Keys<S> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.0.visit_back(copy_key).transpose()
    }
}

/// Copies an entry and stops the visit.
fn copy(entry: EntryRef<'_>) -> ControlFlow<Result<(Bytes, Bytes), StorageError>> {
    let key = Bytes::copy_from_slice(entry.key);
    ControlFlow::Break(entry.value().map(|value| (key, value.into_bytes())))
}

impl<S: Source> Iterator for Range<S> {
    type Item = Result<(Bytes, Bytes), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.visit(copy).transpose().map(Result::flatten)
    }
}

impl<S: Source> DoubleEndedIterator for Range<S> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.visit_back(copy).transpose().map(Result::flatten)
    }
}
