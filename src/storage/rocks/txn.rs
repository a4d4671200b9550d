//! Write transactions. Changes are buffered in memory, visible to the transaction's reads, and committed as one batch.

use std::cell::{OnceCell, RefCell};
use std::ops::Bound;

use bytes::Bytes;
use rocksdb::WriteBatch;

use super::range::{Changes, Range, Source};
use super::snapshot::Snapshot;
use super::store::Store;
use super::{encode_value, key_in, split_value, stored};
use crate::storage::btree::bulk_replace::Decision;
use crate::storage::btree::check_size;
use crate::storage::btree::node::{MAX_VALUE_HEAD_BYTES, Totals};
use crate::storage::error::StorageError;
use crate::storage::pages::page::TxnId;
use crate::storage::pages::pager::StoredValue;
use crate::storage::store::cursor::Bounds;
use crate::storage::store::root::{Metadata, Root, TREES, TreeId};
use crate::types::KeyRange;

/// An open write transaction.
pub struct WriteTxn<'a> {
    store: &'a mut Store,
}

/// For each tree, its *floor*: a key below which the tree has no entries, and at which scans can start. Some trees are
/// used as queues. RocksDB keeps tombstones for the entries removed at the front until it compacts, and without the
/// floor it would have to skip all of them to find the first entry.
pub type Floors = [Vec<u8>; TREES];

/// The state as the current transaction sees it.
pub struct Draft {
    pub base: Snapshot,
    pub changes: Changes,
    pub root: Root,
    pub floors: RefCell<Floors>,
}

impl Draft {
    pub fn new(base: Snapshot) -> Draft {
        let (root, floors) = (*base.root(), RefCell::new(base.floors().clone()));
        Draft { base, changes: Changes::new(), root, floors }
    }

    /// Passes the value of a raw RocksDB key, including uncommitted changes, to `read`.
    fn read<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        match self.changes.get(key) {
            Some(change) => Ok(change.as_deref().map(read)),
            None => self.base.read(key, read),
        }
    }

    /// Sets or deletes a key. Returns whether it existed.
    fn set(
        &mut self,
        tree: TreeId,
        key: Vec<u8>,
        value: Option<Vec<u8>>,
    ) -> Result<bool, StorageError> {
        let was_present = self.read(&key, |_| ())?.is_some();
        self.record(tree, key, value, was_present);
        Ok(was_present)
    }

    /// Records a change, and updates the entry count of its tree.
    fn record(&mut self, tree: TreeId, key: Vec<u8>, value: Option<Vec<u8>>, was_present: bool) {
        let len = &mut self.root.trees[tree.index()].len;
        *len = *len - u64::from(was_present) + u64::from(value.is_some());
        if value.is_some() || was_present {
            self.changes.insert(key, value);
        }
    }
}

impl Source for &Draft {
    fn base(&self) -> &Snapshot {
        &self.base
    }

    fn changes(&self) -> &Changes {
        &self.changes
    }

    fn floor(&self, tree: usize) -> Vec<u8> {
        self.floors.borrow()[tree].clone()
    }

    fn note_gap(&self, low: &[u8], first: &[u8]) {
        let floor = &mut self.floors.borrow_mut()[usize::from(low[0])];
        if *floor == low && first > low {
            *floor = first.to_vec();
        }
    }
}

/// The current value of a key that is being replaced.
pub struct Present<'a> {
    stored: &'a StoredValue,
    kept: &'a OnceCell<KeptBody>,
}

/// The body of a replaced large value, kept for reuse in another entry.
#[must_use]
pub struct KeptBody(Bytes);

impl KeptBody {
    pub fn len_bytes(&self) -> usize {
        self.0.len()
    }
}

impl Present<'_> {
    pub fn head(&self) -> &[u8] {
        &self.stored.head
    }

    pub(crate) fn value_len(&self) -> usize {
        self.stored.head.len() + self.stored.body.len()
    }

    pub fn body(&self) -> Result<Bytes, StorageError> {
        Ok(self.stored.body.clone())
    }

    /// Keeps the body of a large value if the key is replaced. Returns whether there is a body.
    pub(crate) fn keep_body(&self) -> bool {
        if !self.stored.body.is_empty() {
            self.kept.get_or_init(|| KeptBody(self.stored.body.clone()));
        }
        !self.stored.body.is_empty()
    }
}

impl<'a> WriteTxn<'a> {
    pub(super) fn new(store: &'a mut Store) -> WriteTxn<'a> {
        let draft = &mut store.draft;
        draft.changes.clear();
        draft.root = *draft.base.root();
        WriteTxn { store }
    }

    pub fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_stored(tree, key)?.map(StoredValue::into_bytes))
    }

    pub(crate) fn get_stored(
        &self,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<StoredValue>, StorageError> {
        self.store.draft.read(&key_in(tree, key), stored)
    }

    /// Passes the head of a value to `read`.
    pub(crate) fn read_head<T>(
        &self,
        tree: TreeId,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        self.store.draft.read(&key_in(tree, key), |stored| read(split_value(stored).0))
    }

    /// Returns the entries within `bounds` as this transaction sees them, iterable from either end.
    pub fn range(
        &self,
        tree: TreeId,
        bounds: impl Into<Bounds>,
    ) -> Result<Range<&Draft>, StorageError> {
        Ok(Range::new(&self.store.draft, tree, bounds.into()))
    }

    pub fn len(&self, tree: TreeId) -> Result<u64, StorageError> {
        Ok(self.store.draft.root.tree(tree).len)
    }

    pub fn metadata(&self) -> &Metadata {
        &self.store.draft.root.metadata
    }

    pub fn set_metadata(&mut self, metadata: Metadata) {
        self.store.draft.root.metadata = metadata;
    }

    /// Sets the format version that a reader of this state must support.
    pub fn set_format(&mut self, format: u32) {
        self.store.draft.root.format = format;
    }

    /// Does nothing: RocksDB has no equivalent.
    pub fn prefetch(&self, _: TreeId, _: &[&[u8]]) -> Result<(), StorageError> {
        Ok(())
    }

    /// Does nothing: RocksDB has no equivalent.
    pub(crate) fn read_ahead(&self, _: TreeId, _: &[&[u8]]) {}

    /// Sets a key. Returns whether it existed.
    pub fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<bool, StorageError> {
        self.put_parts(tree, key, &[], value)
    }

    /// Sets a key to `head`, which has at most 255 bytes, followed by `body`.
    pub fn put_parts(
        &mut self,
        tree: TreeId,
        key: &[u8],
        head: &[u8],
        body: &[u8],
    ) -> Result<bool, StorageError> {
        check_size(key, head, body.len())?;
        self.store.draft.set(tree, key_in(tree, key), Some(encode_value(head, body)))
    }

    /// Like `put_parts`, with a body that [`WriteTxn::replace`] kept.
    pub(crate) fn put_kept(
        &mut self,
        tree: TreeId,
        key: &[u8],
        head: &[u8],
        body: KeptBody,
    ) -> Result<bool, StorageError> {
        self.put_parts(tree, key, head, &body.0)
    }

    /// Conditionally sets a key. `decide` receives the current value, appends the new head (at most 255 bytes) to the
    /// vector, and returns whether to set the key to that head followed by `body`. Returns the body that
    /// [`Present::keep_body`] kept.
    pub fn replace(
        &mut self,
        tree: TreeId,
        key: &[u8],
        body: &[u8],
        decide: impl FnOnce(Option<Present<'_>>, &mut Vec<u8>) -> Result<bool, StorageError>,
    ) -> Result<Option<KeptBody>, StorageError> {
        check_size(key, &[0; MAX_VALUE_HEAD_BYTES], body.len())?;
        let (stored, mut head) = (self.get_stored(tree, key)?, Vec::new());
        let kept = OnceCell::new();
        let present = stored.as_ref().map(|stored| Present { stored, kept: &kept });
        if !decide(present, &mut head)? {
            return Ok(None);
        }
        let (key, value) = (key_in(tree, key), encode_value(&head, body));
        self.store.draft.record(tree, key, Some(value), stored.is_some());
        Ok(kept.into_inner())
    }

    /// Offers the first entries of `range` to `decide`, which may give each a new value. Returns the kept bodies, in order.
    pub(crate) fn replace_run(
        &mut self,
        tree: TreeId,
        range: &KeyRange,
        mut decide: impl FnMut(&[u8], Present<'_>, &mut Vec<u8>) -> Result<Decision, StorageError>,
    ) -> Result<Vec<KeptBody>, StorageError> {
        const MAX_RUN_KEYS: usize = 256;
        let keys: Vec<Bytes> =
            self.range(tree, range.clone())?.keys().take(MAX_RUN_KEYS).collect::<Result<_, _>>()?;
        let mut kept_bodies = Vec::new();
        for key in keys {
            let mut decision = Decision::Keep;
            kept_bodies.extend(self.replace(tree, &key, &[], |present, value| {
                decision = present.map_or(Ok(Decision::Keep), |it| decide(&key, it, value))?;
                Ok(matches!(decision, Decision::Replace))
            })?);
            if matches!(decision, Decision::Stop) {
                break;
            }
        }
        Ok(kept_bodies)
    }

    /// Stores nothing: in RocksDB, puts are as fast.
    pub(crate) fn try_append<'v, K: AsRef<[u8]>>(
        &mut self,
        _: TreeId,
        _: impl Iterator<Item = (K, &'v [u8])>,
    ) -> Result<usize, StorageError> {
        Ok(0)
    }

    /// Returns `None`: RocksDB has no totals.
    pub(crate) fn totals(&self, _: &KeyRange) -> Result<Option<Totals>, StorageError> {
        Ok(None)
    }

    /// Does nothing: RocksDB has no totals.
    pub(crate) fn update_totals(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Removes a key. Returns whether it existed.
    pub fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool, StorageError> {
        self.store.draft.set(tree, key_in(tree, key), None)
    }

    /// Removes all keys within `bounds`, and returns their number.
    pub fn delete_range(
        &mut self,
        tree: TreeId,
        bounds: impl Into<Bounds>,
    ) -> Result<u64, StorageError> {
        let keys: Vec<Bytes> = self.range(tree, bounds)?.keys().collect::<Result<_, _>>()?;
        keys.iter().try_for_each(|key| self.delete(tree, key).map(drop))?;
        Ok(keys.len() as u64)
    }

    /// Removes all keys below `bound`, and returns their number.
    pub(crate) fn delete_below(&mut self, tree: TreeId, bound: &[u8]) -> Result<u64, StorageError> {
        let end = Bound::Excluded(Bytes::copy_from_slice(bound));
        self.delete_range(tree, Bounds { end, ..Bounds::ALL })
    }

    /// Removes everything in a tree.
    pub fn clear(&mut self, tree: TreeId) -> Result<(), StorageError> {
        self.delete_range(tree, Bounds::ALL).map(drop)
    }

    /// Atomically makes the changes visible to new snapshots. Returns the transaction's number, or that of the previous
    /// transaction if nothing changed.
    pub fn commit(self) -> Result<TxnId, StorageError> {
        let Draft { base, changes, root, floors } = &mut self.store.draft;
        if changes.is_empty() && root == base.root() {
            return Ok(root.txn);
        }
        root.txn += 1;
        let mut batch = WriteBatch::default();
        for (key, value) in std::mem::take(changes) {
            match value {
                Some(value) => {
                    let floor = &mut floors.get_mut()[usize::from(key[0])];
                    if key < *floor {
                        floor.clone_from(&key);
                    }
                    batch.put(key, value);
                }
                None => batch.delete(key),
            }
        }
        self.store.publish(batch)
    }
}
