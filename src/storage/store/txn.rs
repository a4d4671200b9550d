//! Atomic write transactions over any of the store's trees.
//!
//! A transaction sees its own writes, and readers see none of them until [`WriteTxn::commit`]. Dropping it rolls it
//! back. A disk error in the middle of an operation leaves a tree partly modified, so the transaction then refuses all
//! operations and can only be dropped. The store is unchanged.

use std::ops::Bound;

use bytes::Bytes;

use crate::storage::btree;
pub use crate::storage::btree::PREFETCH_KEYS;
use crate::storage::btree::bulk_replace::{self, Decision};
use crate::storage::btree::node::{MAX_VALUE_HEAD_BYTES, Summary, Totals};
use crate::storage::btree::overwrite::Body;
pub use crate::storage::btree::overwrite::{KeptBody, Present};
use crate::storage::btree::{bulk_remove, totals};
use crate::storage::error::StorageError;
use crate::storage::migrate::formats::has_totals;
use crate::storage::pages::draft::Draft;
use crate::storage::pages::freemap::PageClass;
use crate::storage::pages::page::TxnId;
use crate::storage::pages::pager::StoredValue;
use crate::storage::store::Store;
use crate::storage::store::cursor::{Bounds, Range};
use crate::storage::store::root::{HISTORY, Metadata, RECORDS, Root, TREES, Tree, TreeId};
use crate::types::KeyRange;

/// An open write transaction.
pub struct WriteTxn<'a> {
    store: &'a mut Store,
    /// The root that the commit will publish.
    root: Root,
    /// The growth of each tree since the file was opened, including this transaction.
    grown_pages: [i64; TREES],
    has_failed: bool,
}

impl<'a> WriteTxn<'a> {
    pub(crate) fn new(store: &'a mut Store) -> WriteTxn<'a> {
        let root = store.root();
        WriteTxn { grown_pages: store.tree_sizes.grown_pages, store, root, has_failed: false }
    }

    pub fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_stored(tree, key)?.map(StoredValue::into_bytes))
    }

    /// Returns a value as its stored head and body.
    pub(crate) fn get_stored(
        &self,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<StoredValue>, StorageError> {
        btree::get(&self.store.draft, self.tree(tree)?, key)
    }

    /// Calls `read` with the part of the value of `key` that is stored in its leaf: all of an inline value, or the head
    /// of a large one.
    pub(crate) fn read_head<T>(
        &self,
        tree: TreeId,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        btree::read_head(&self.store.draft, self.tree(tree)?, key, read)
    }

    /// Returns a double-ended iterator over the entries within `bounds`, including this transaction's writes.
    pub fn range(
        &self,
        tree: TreeId,
        bounds: impl Into<Bounds>,
    ) -> Result<Range<&Draft>, StorageError> {
        Ok(Range::new(&self.store.draft, self.tree(tree)?.root, bounds.into()))
    }

    /// Returns the number of entries in the tree.
    pub fn len(&self, tree: TreeId) -> Result<u64, StorageError> {
        Ok(self.tree(tree)?.len)
    }

    /// Returns the metadata that the layer above stored in the root.
    pub fn metadata(&self) -> &Metadata {
        &self.root.metadata
    }

    pub fn set_metadata(&mut self, metadata: Metadata) {
        self.root.metadata = metadata;
    }

    /// Sets the format version that readers of this state must support.
    pub fn set_format(&mut self, format: u32) {
        self.root.format = format;
    }

    /// Prefetches the nodes needed to modify these keys into the CPU cache. Takes at most [`PREFETCH_KEYS`] keys.
    pub fn prefetch(&self, tree: TreeId, keys: &[&[u8]]) -> Result<(), StorageError> {
        btree::prefetch(&self.store.draft, self.tree(tree)?, keys)
    }

    /// Starts the disk reads that writes to these keys will need, so that they overlap. A failed read is not reported
    /// here, but by the write that needs the page.
    pub(crate) fn read_ahead(&self, tree: TreeId, keys: &[&[u8]]) {
        // A single key has nothing to overlap with, and a store that is cached needs no reads.
        if let ([_, _, ..], Ok(tree)) = (keys, self.tree(tree))
            && self.store.uncached_bytes() > self.store.stats().live_bytes / 256
        {
            let _ = btree::read_ahead(&self.store.draft, tree, keys);
        }
    }

    /// Sets a key and returns whether it existed.
    pub fn put(&mut self, tree: TreeId, key: &[u8], value: &[u8]) -> Result<bool, StorageError> {
        self.put_parts(tree, key, &[], value)
    }

    /// Sets a key to `head` followed by `body`. The head has at most 255 bytes. It stays in the leaf even for a large
    /// value, and can be read without the body.
    pub fn put_parts(
        &mut self,
        tree: TreeId,
        key: &[u8],
        head: &[u8],
        body: &[u8],
    ) -> Result<bool, StorageError> {
        self.put_body(tree, key, head, Body::Bytes(body))
    }

    /// Works like `put_parts`, but reuses an overflow page that [`WriteTxn::replace`] kept.
    pub(crate) fn put_kept(
        &mut self,
        tree: TreeId,
        key: &[u8],
        head: &[u8],
        body: KeptBody,
    ) -> Result<bool, StorageError> {
        self.put_body(tree, key, head, Body::Kept(body))
    }

    fn put_body(
        &mut self,
        tree: TreeId,
        key: &[u8],
        head: &[u8],
        body: Body<'_>,
    ) -> Result<bool, StorageError> {
        btree::check_size(key, head, body.len_bytes())?;
        let set = |_: Option<Present<'_>>, out: &mut Vec<u8>| {
            out.extend_from_slice(head);
            Ok(true)
        };
        let result =
            self.change(tree, |draft, tree| btree::replace(draft, tree, key, body, set))?;
        Ok(result.is_some_and(|result| result.was_present))
    }

    /// Sets a key conditionally, faster than a get followed by a put.
    ///
    /// `decide` receives the current value and an empty vector, and returns whether to set the key. The new value is
    /// what `decide` appends to the vector, at most 255 bytes, followed by `body`. Returns the overflow page that
    /// `Present::keep_body` kept.
    pub fn replace(
        &mut self,
        tree: TreeId,
        key: &[u8],
        body: &[u8],
        decide: impl FnOnce(Option<Present<'_>>, &mut Vec<u8>) -> Result<bool, StorageError>,
    ) -> Result<Option<KeptBody>, StorageError> {
        btree::check_size(key, &[0; MAX_VALUE_HEAD_BYTES], body.len())?;
        let body = Body::Bytes(body);
        let result =
            self.change(tree, |draft, tree| btree::replace(draft, tree, key, body, decide))?;
        Ok(result.and_then(|result| result.kept_body))
    }

    /// Offers consecutive entries of `range` to `decide`, which may give each a new value of at most 255 bytes by appending it to
    /// the vector. The start of the range must be an existing key. The run ends after a few leaves. Returns the overflow pages that
    /// [`Present::keep_body`] kept, in order.
    pub(crate) fn replace_run(
        &mut self,
        tree: TreeId,
        range: &KeyRange,
        decide: impl FnMut(&[u8], Present<'_>, &mut Vec<u8>) -> Result<Decision, StorageError>,
    ) -> Result<Vec<KeptBody>, StorageError> {
        self.change(tree, |draft, tree| bulk_replace::replace_run(draft, tree, range, decide))
    }

    /// Stores the first few `entries`, whose keys must ascend, if that is faster than puts. Returns their number, which may be 0.
    pub(crate) fn try_append<'v, K: AsRef<[u8]>>(
        &mut self,
        tree: TreeId,
        entries: impl Iterator<Item = (K, &'v [u8])>,
    ) -> Result<usize, StorageError> {
        self.change(tree, |draft, tree| btree::append::fill_last_leaf(draft, tree, entries))
    }

    /// Returns the totals of the live records in `range`, unless they are missing or pending.
    pub(crate) fn totals(&self, range: &KeyRange) -> Result<Option<Totals>, StorageError> {
        totals::of_range(&self.store.draft, self.tree(RECORDS)?, range)
    }

    /// Computes the totals that this transaction has left pending.
    pub(crate) fn update_totals(&mut self) -> Result<(), StorageError> {
        self.change(RECORDS, |draft, tree| totals::update(draft, *tree))
    }

    /// Removes a key and returns whether it existed.
    pub fn delete(&mut self, tree: TreeId, key: &[u8]) -> Result<bool, StorageError> {
        self.change(tree, |draft, tree| btree::remove(draft, tree, key))
    }

    /// Removes all keys within `bounds`, a leaf at a time, and returns their number.
    pub fn delete_range(
        &mut self,
        tree: TreeId,
        bounds: impl Into<Bounds>,
    ) -> Result<u64, StorageError> {
        let mut bounds = bounds.into();
        let mut count = 0;
        while let Some(first) = self.range(tree, bounds.clone())?.keys().next() {
            let first = first?;
            count += self.change(tree, |draft, tree| {
                bulk_remove::remove_range(draft, tree, &first, &bounds.end)
            })?;
            bounds.start = Bound::Included(first);
        }
        Ok(count)
    }

    /// Removes all keys below `bound` and returns their number. Much faster than individual deletes.
    pub(crate) fn delete_below(&mut self, tree: TreeId, bound: &[u8]) -> Result<u64, StorageError> {
        self.change(tree, |draft, tree| bulk_remove::trim(draft, tree, bound))
    }

    /// Removes everything in a tree at once, reading its nodes but not its values.
    pub fn clear(&mut self, tree: TreeId) -> Result<(), StorageError> {
        self.change(tree, btree::clear)
    }

    /// Atomically makes the changes visible to new snapshots. They become durable at the next
    /// checkpoint. Returns the transaction's number, or the previous number if nothing changed.
    pub fn commit(mut self) -> Result<TxnId, StorageError> {
        self.update_totals()?;
        let before = self.store.root();
        if self.root == before {
            return Ok(before.txn);
        }
        self.store.tree_sizes.grown_pages = self.grown_pages;
        Ok(self.store.publish(self.root))
    }

    /// Returns the number of pages that the transaction has created so far.
    pub(crate) fn created_pages(&self) -> u64 {
        self.store.draft.created_pages()
    }

    fn tree(&self, id: TreeId) -> Result<Tree, StorageError> {
        if self.has_failed {
            return Err(StorageError::TransactionFailed);
        }
        Ok(self.root.tree(id))
    }

    /// Runs `operation` on a tree. An error marks the transaction as failed.
    pub(crate) fn change<T>(
        &mut self,
        id: TreeId,
        operation: impl FnOnce(&mut Draft, &mut Tree) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if self.has_failed {
            return Err(StorageError::TransactionFailed);
        }
        let (draft, is_new_format) = (&mut self.store.draft, has_totals(self.root.format));
        draft.format = self.root.format;
        draft.node_class = if id == HISTORY { PageClass::History } else { PageClass::Nodes };
        draft.new_summary =
            if is_new_format && id == RECORDS { Summary::Pending } else { Summary::Absent };
        let result = operation(draft, &mut self.root.trees[id.index()]);
        self.grown_pages[id.index()] += std::mem::take(&mut draft.net_pages);
        self.has_failed = true;
        let changed = result?;
        draft.spill_if_large().inspect_err(|_| self.store.has_fatal_error = true)?;
        self.has_failed = false;
        Ok(changed)
    }
}

impl Drop for WriteTxn<'_> {
    fn drop(&mut self) {
        self.store.draft.roll_back(); // a no-op after a commit has published the pages
    }
}
