//! Double-ended iteration over a key range of a tree.
//!
//! A cursor holds only the path from the root to a leaf, one reference per level. Its memory does not grow with the
//! range, and it does not keep pages from being evicted between calls. Leaves have no sibling links, so the next leaf
//! is found through the path. The pages come from a snapshot, which the range keeps pinned, or from a transaction,
//! which the range borrows.
//!
//! Each end of a range moves its own bound inward past the keys that it yielded, and checks its next key against the
//! other end's bound. The two ends therefore meet without further coordination.
//!
//! [`Range::visit`] is the fast path: it borrows keys and values in place, leaf by leaf. The iterator copies each
//! entry.

mod path;

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;

use self::path::Path;
use crate::storage::btree::node::{Node, Payload};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::{Pages, StoredValue};
use crate::types::{KeyRange, Revision};

/// The leaves, and the large values, that a scan reads as a get would: at once, and without their regions.
const SHORT_SCAN_PAGES: usize = 32;

/// The bounds of a key range, in bytewise key order.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bounds {
    pub start: Bound<Bytes>,
    pub end: Bound<Bytes>,
}

impl Bounds {
    /// All keys.
    pub const ALL: Bounds = Bounds { start: Bound::Unbounded, end: Bound::Unbounded };
}

impl From<KeyRange> for Bounds {
    fn from(range: KeyRange) -> Bounds {
        let end = range.end.map_or(Bound::Unbounded, Bound::Excluded);
        Bounds { start: Bound::Included(range.start), end }
    }
}

/// A double-ended iterator over the entries of a range. It stops after the first error.
pub struct Range<P> {
    pages: P,
    root: Option<PageRef>,
    bounds: Bounds,
    /// The position of each end, set on first use.
    front: Option<Path>,
    back: Option<Path>,
    /// The key yielded last, and from which end.
    key: Vec<u8>,
    last_end: Option<End>,
    is_done: bool,
    passed_large_values: usize,
    /// See [`Range::skip_deleted_before`].
    deleted_before: Revision,
}

/// An entry borrowed from its page.
pub struct EntryRef<'a> {
    pub key: &'a [u8],
    value: BorrowedValue<'a>,
}

struct BorrowedValue<'a> {
    pages: &'a dyn ValueSource,
    payload: Payload<'a>,
    guard: &'a Guard,
    is_scan_long: bool,
}

/// The subset of [`Pages`] that an entry needs.
trait ValueSource {
    fn stored_value(&self, value: &BorrowedValue<'_>) -> Result<StoredValue, StorageError>;
}

impl<P: Pages> ValueSource for P {
    fn stored_value(&self, value: &BorrowedValue<'_>) -> Result<StoredValue, StorageError> {
        if value.is_scan_long
            && let Payload::Overflow { page, .. } = value.payload
        {
            self.preload_around(page);
        }
        self.value(value.payload, value.guard)
    }
}

impl<'a> EntryRef<'a> {
    /// Returns the part of the value that is stored in the leaf: all of an inline value, or the head of a large one.
    pub fn head(&self) -> &'a [u8] {
        self.value.payload.head()
    }

    /// Returns the length of the value without reading it.
    pub fn value_len(&self) -> usize {
        self.value.payload.value_len()
    }

    /// Reads the whole value.
    pub fn value(&self) -> Result<StoredValue, StorageError> {
        self.value.pages.stored_value(&self.value)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum End {
    Front,
    Back,
}

impl<P: Pages> Range<P> {
    pub(crate) fn new(pages: P, root: Option<PageRef>, bounds: Bounds) -> Range<P> {
        let (front, back, last_end) = (None, None, None);
        Range {
            pages,
            root,
            bounds,
            front,
            back,
            key: Vec::new(),
            last_end,
            is_done: false,
            passed_large_values: 0,
            deleted_before: 0,
        }
    }

    /// Skips the subtrees that hold only tombstones from before `revision`. Other tombstones are still returned.
    pub(crate) fn skip_deleted_before(self, revision: Revision) -> Range<P> {
        Range { deleted_before: revision, ..self }
    }

    /// Calls `visit` with each entry from the front until it breaks. Returns the break value, or `None` at the end of
    /// the range. Another call resumes after the last visited entry.
    pub fn visit<T>(
        &mut self,
        visit: impl FnMut(EntryRef<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        self.walk(End::Front, visit)
    }

    /// Works like `visit`, but from the back.
    pub(crate) fn visit_back<T>(
        &mut self,
        visit: impl FnMut(EntryRef<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        self.walk(End::Back, visit)
    }

    /// Returns an iterator over the keys only, which reads no overflow pages.
    pub fn keys(self) -> Keys<P> {
        Keys { range: self }
    }

    fn next_entry(&mut self, end: End) -> Option<Result<(Bytes, Bytes), StorageError>> {
        let entry = self
            .walk(end, |entry| {
                let key = Bytes::copy_from_slice(entry.key);
                ControlFlow::Break(entry.value().map(|value| (key, value.into_bytes())))
            })
            .transpose()?
            .flatten();
        self.is_done |= entry.is_err();
        Some(entry)
    }

    fn walk<T>(
        &mut self,
        end: End,
        visit: impl FnMut(EntryRef<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        if self.is_done {
            return Ok(None);
        }
        let result = self.try_walk(end, visit);
        self.is_done = !matches!(result, Ok(Some(_)));
        result
    }

    fn try_walk<T>(
        &mut self,
        end: End,
        mut visit: impl FnMut(EntryRef<'_>) -> ControlFlow<T>,
    ) -> Result<Option<T>, StorageError> {
        let Some(root) = self.root else { return Ok(None) };
        self.narrow_bounds(end);
        let (path, from, to) = match end {
            End::Front => (&mut self.front, &self.bounds.start, &self.bounds.end),
            End::Back => (&mut self.back, &self.bounds.end, &self.bounds.start),
        };
        let path = match path {
            Some(path) => path,
            None => path.insert(Path::seek(&self.pages, root, from, end, self.deleted_before)?),
        };
        self.last_end = Some(end);
        loop {
            let guard = &pin();
            let Some(leaf) = path.seek_leaf(&self.pages, end, guard)? else { return Ok(None) };
            let page = self.pages.page(leaf, guard)?;
            let node = Node::new(&page);
            let stop = stop_slot(&node, to, end);
            path.prefetch_next(&self.pages, end, guard)?;
            let step = path.last_step();
            self.key.clear();
            self.key.extend_from_slice(node.prefix());
            while let Some(slot) = end.next_slot(step.slot, stop) {
                step.slot = end.after(slot);
                let payload = node.entry_into(slot, &mut self.key);
                self.passed_large_values +=
                    usize::from(matches!(payload, Payload::Overflow { .. }));
                let is_scan_long = self.passed_large_values > SHORT_SCAN_PAGES;
                let value = BorrowedValue { pages: &self.pages, payload, guard, is_scan_long };
                if let ControlFlow::Break(result) = visit(EntryRef { key: &self.key, value }) {
                    return Ok(Some(result));
                }
            }
            if stop != end.exit_slot(&node) {
                return Ok(None); // the bound is in this leaf
            }
        }
    }

    /// If the range was last read from the end opposite to `end`, moves the bound of that opposite end past the key
    /// that it yielded last.
    fn narrow_bounds(&mut self, end: End) {
        let yielded = || Bound::Excluded(Bytes::copy_from_slice(&self.key));
        match self.last_end {
            Some(End::Front) if end == End::Back => self.bounds.start = yielded(),
            Some(End::Back) if end == End::Front => self.bounds.end = yielded(),
            _ => {}
        }
    }
}

impl End {
    /// Returns the slot of the next entry from position `position`, or `None` at position `stop`.
    fn next_slot(self, position: usize, stop: usize) -> Option<usize> {
        match self {
            End::Front => (position < stop).then_some(position),
            End::Back => (position > stop).then(|| position - 1),
        }
    }

    /// Returns the position past the entry at `slot`, in the direction of iteration.
    fn after(self, slot: usize) -> usize {
        match self {
            End::Front => slot + 1,
            End::Back => slot,
        }
    }

    /// Returns the position at which iteration leaves `leaf`.
    fn exit_slot(self, leaf: &Node<'_>) -> usize {
        match self {
            End::Front => leaf.count(),
            End::Back => 0,
        }
    }
}

/// Returns the position in `leaf` at which iteration must stop to stay within the bound `to`.
fn stop_slot(leaf: &Node<'_>, to: &Bound<Bytes>, end: End) -> usize {
    let (key, is_included) = match to {
        Bound::Unbounded => return end.exit_slot(leaf),
        Bound::Included(key) => (key, true),
        Bound::Excluded(key) => (key, false),
    };
    match (leaf.search(key), end) {
        (Err(slot), _) => slot,
        (Ok(slot), End::Front) => slot + usize::from(is_included),
        (Ok(slot), End::Back) => slot + usize::from(!is_included),
    }
}

impl<P: Pages> Iterator for Range<P> {
    type Item = Result<(Bytes, Bytes), StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        self.next_entry(End::Front)
    }
}

impl<P: Pages> DoubleEndedIterator for Range<P> {
    fn next_back(&mut self) -> Option<Self::Item> {
        self.next_entry(End::Back)
    }
}

/// A double-ended iterator over the keys of a range.
pub struct Keys<P> {
    range: Range<P>,
}

impl<P: Pages> Iterator for Keys<P> {
    type Item = Result<Bytes, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let key = |entry: EntryRef<'_>| ControlFlow::Break(Bytes::copy_from_slice(entry.key));
        self.range.visit(key).transpose()
    }
}

impl<P: Pages> DoubleEndedIterator for Keys<P> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let key = |entry: EntryRef<'_>| ControlFlow::Break(Bytes::copy_from_slice(entry.key));
        self.range.visit_back(key).transpose()
    }
}
