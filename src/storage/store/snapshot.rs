//! Snapshots: pinned committed roots.
//!
//! Taking a snapshot is an atomic load. It never waits for the writer, and the writer never waits for it. The root's
//! `Arc` *is* the pin: each commit allocates a [`Root`], the store keeps one `Arc` of every superseded root, and a
//! superseded root is unpinned when that `Arc` is the last one.
//!
//! The store cannot mistake a pinned root for an unpinned one:
//!
//! * A pin is created by a load from the `ArcSwap` or by cloning another pin. Once a commit has swapped a root out, no
//!   load returns it, so new pins of it can only come from existing pins.
//! * A load may be in progress during the swap. `ArcSwap::swap` resolves this before it returns: a reader that
//!   announced the old pointer and will use it has been added to the reference count by then, and a reader that finds
//!   the pointer changed loads again and gets the new root.
//! * After the swap the count is therefore one plus the number of pins, and once it is one it never rises again.
//!   `Arc::get_mut` succeeds exactly when it is one, and its acquire pairs with the release by the last pin: every page
//!   access of that reader happens before the store reuses the pages. (`strong_count` is a relaxed load and would not
//!   give that ordering.)
//!
//! Limitation: a snapshot that outlives its store can still read, but nothing protects its pages from reuse if the file
//! is reopened and written. The snapshot never returns wrong data in that case: an overwritten page was created by
//! another transaction than its reference names (its birth differs), so it is reported as corrupt.

use std::sync::Arc;

use arc_swap::ArcSwap;
use bytes::Bytes;

use crate::storage::btree;
use crate::storage::btree::node::Totals;
use crate::storage::compression::DictionaryCache;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, PageView};
use crate::storage::pages::page::{PageRef, TxnId};
use crate::storage::pages::pager::{Pager, Pages, StoredValue};
use crate::storage::pages::uncached::UncachedReads;
use crate::storage::store::cursor::{Bounds, Range};
use crate::storage::store::root::{Metadata, RECORDS, Root, TreeId};
use crate::types::KeyRange;

/// A handle for taking snapshots from any thread.
#[derive(Clone)]
pub struct Reader {
    pub(crate) pager: Arc<Pager>,
    pub(crate) committed: Arc<ArcSwap<Root>>,
}

impl Reader {
    /// Pins the newest committed root.
    pub fn snapshot(&self) -> Snapshot {
        let (pager, root) = (Arc::clone(&self.pager), self.committed.load_full());
        Snapshot { pager, root, uncached: None }
    }

    /// Returns the message of the latest corruption error since the file was opened.
    pub fn damage(&self) -> Option<String> {
        self.pager.last_corruption()
    }

    /// Pins the newest committed root briefly, on this thread. Cheaper than a snapshot, because it updates no reference
    /// count that is shared with other threads.
    pub fn peek(&self) -> Peek<'_> {
        Peek { pager: &self.pager, root: self.committed.load() }
    }
}

/// The newest state, for a short read; see [`Reader::peek`].
pub struct Peek<'r> {
    pager: &'r Pager,
    root: arc_swap::Guard<Arc<Root>>,
}

impl Peek<'_> {
    /// Calls `read` with the whole value of `key`, borrowed in place if possible. Returns `None` if the key does not
    /// exist.
    pub fn read<T>(
        &self,
        tree: TreeId,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        btree::read(self.pager, self.root.tree(tree), key, read)
    }
}

/// The state of all trees after one transaction; unchanged for as long as it is held.
#[derive(Clone)]
pub struct Snapshot {
    pager: Arc<Pager>,
    root: Arc<Root>,
    /// The private page buffer, if this snapshot reads without filling the cache.
    uncached: Option<Arc<UncachedReads>>,
}

impl Snapshot {
    /// Returns a snapshot of a root in a file that no store has open.
    pub(crate) fn of_file(pager: Arc<Pager>, root: Root) -> Snapshot {
        Snapshot { pager, root: Arc::new(root), uncached: Some(Arc::default()) }
    }

    /// Returns a snapshot of the same state that does not fill the page cache, for a large scan. Pages that are not
    /// cached are read without being added to the cache, except branches.
    pub fn uncached(&self) -> Snapshot {
        Snapshot { uncached: Some(Arc::default()), ..self.clone() }
    }

    /// Returns the last transaction visible in this snapshot.
    pub fn txn(&self) -> TxnId {
        self.root.txn
    }

    /// Returns the metadata that the layer above stored in the root.
    pub fn metadata(&self) -> &Metadata {
        &self.root.metadata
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
        btree::get(self, self.root.tree(tree), key)
    }

    /// Calls `read` with the whole value of `key`, borrowed in place if possible. Returns `None` if the key does not
    /// exist.
    pub fn read<T>(
        &self,
        tree: TreeId,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        btree::read(self, self.root.tree(tree), key, read)
    }

    /// Calls `read` with the part of the value of `key` that is stored in its leaf: all of an inline value, or the head
    /// of a large one.
    pub(crate) fn read_head<T>(
        &self,
        tree: TreeId,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        btree::read_head(self, self.root.tree(tree), key, read)
    }

    /// Returns a double-ended iterator over the entries within `bounds`. It keeps the snapshot pinned.
    pub fn range(&self, tree: TreeId, bounds: impl Into<Bounds>) -> Range<Snapshot> {
        Range::new(self.clone(), self.root.tree(tree).root, bounds.into())
    }

    /// Returns the totals of the live records in `range`, unless the tree lacks them.
    pub(crate) fn totals(&self, range: &KeyRange) -> Result<Option<Totals>, StorageError> {
        btree::totals::of_range(self, self.root.tree(RECORDS), range)
    }

    pub(crate) fn dictionaries(&self) -> &DictionaryCache {
        &self.pager.dictionaries
    }

    /// Returns the error for an entry whose contents are corrupt, with the position of its leaf, and records it.
    pub(crate) fn corrupt_entry(
        &self,
        tree: TreeId,
        key: &[u8],
        expected: &str,
        found: &str,
    ) -> StorageError {
        let leaf = self.tree_root(tree).and_then(|root| btree::find_leaf(self, root, key).ok());
        let leaf = leaf.unwrap_or(PageRef { number: 0, birth: 0, span: 1 });
        self.damaged(leaf, expected.to_owned(), found.to_owned())
    }

    /// Returns the pager, for callers that bypass the cache.
    pub(crate) fn pager(&self) -> &Pager {
        &self.pager
    }

    pub(crate) fn tree_root(&self, tree: TreeId) -> Option<PageRef> {
        self.root.tree(tree).root
    }

    /// Returns the number of entries in the tree.
    pub fn len(&self, tree: TreeId) -> u64 {
        self.root.tree(tree).len
    }
}

impl Pages for Snapshot {
    #[inline]
    fn page<'g>(&'g self, at: PageRef, guard: &'g Guard) -> Result<PageView<'g>, StorageError> {
        match &self.uncached {
            None => self.pager.page(at, guard),
            Some(uncached) => uncached.page(&self.pager, at, guard),
        }
    }

    fn prefetch(&self, at: PageRef, whole_page: bool) {
        self.pager.prefetch(at, whole_page);
    }

    fn read_ahead(&self, at: PageRef) {
        self.pager.read_ahead(at);
    }

    fn preload_around(&self, at: PageRef) {
        self.pager.preload_around(at);
    }

    fn preload(&self, pages: Vec<PageRef>) {
        self.pager.preload(pages);
    }

    fn damaged(&self, at: PageRef, expected: String, found: String) -> StorageError {
        self.pager.corruption_error(at, expected, found)
    }
}
