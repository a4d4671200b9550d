//! Pinned snapshots of RocksDB.

use std::sync::Arc;

use crate::storage::btree::node::Totals;
use crate::types::KeyRange;
use arc_swap::ArcSwap;
use bytes::Bytes;
use rocksdb::ReadOptions;
use self_cell::self_cell;

use super::range::{Iter, Range};
use super::store::Database;
use super::txn::Floors;
use super::{key_in, split_value, stored};
use crate::storage::compression::DictionaryCache;
use crate::storage::error::StorageError;
use crate::storage::pages::page::TxnId;
use crate::storage::pages::pager::StoredValue;
use crate::storage::store::cursor::Bounds;
use crate::storage::store::root::{Metadata, Root, TreeId};

type Pin<'a> = rocksdb::Snapshot<'a>;

self_cell!(
    /// The state after a commit. A RocksDB snapshot borrows its database, so this cell also owns a reference to the
    /// database.
    pub struct State {
        owner: Committed,
        #[covariant]
        dependent: Pin,
    }
);

pub struct Committed {
    pub database: Arc<Database>,
    /// The metadata and the entry count of each tree. The page references in it are unused.
    pub root: Root,
    pub floors: Floors,
}

impl State {
    /// Pins the current state of the database.
    pub fn pin(now: Committed) -> State {
        State::new(now, |committed| committed.database.rocks.snapshot())
    }
}

/// Takes snapshots, from any thread.
#[derive(Clone)]
pub struct Reader {
    pub(super) committed: Arc<ArcSwap<State>>,
}

impl Reader {
    pub fn snapshot(&self) -> Snapshot {
        Snapshot { state: self.committed.load_full(), is_uncached: false }
    }

    /// Returns the message of the last corruption error since the store was opened.
    pub fn damage(&self) -> Option<String> {
        self.committed.load().borrow_owner().database.damage.get()
    }
}

/// The state of all trees after one transaction; unchanged for as long as it is held.
#[derive(Clone)]
pub struct Snapshot {
    state: Arc<State>,
    /// Whether scans through this snapshot bypass the block cache.
    is_uncached: bool,
}

impl Snapshot {
    /// Returns a snapshot of the same state whose scans do not fill the block cache, for large scans.
    pub fn uncached(&self) -> Snapshot {
        Snapshot { is_uncached: true, ..self.clone() }
    }

    pub(in crate::storage) fn root(&self) -> &Root {
        &self.state.borrow_owner().root
    }

    /// Returns no limit, because RocksDB manages its own memory.
    pub(crate) fn cache_bytes(&self) -> usize {
        usize::MAX
    }

    /// Returns `None`: RocksDB schedules its own I/O.
    pub(crate) fn device(&self) -> Option<&Arc<crate::storage::disk::Device>> {
        None
    }

    pub(crate) fn warm_up(&self) -> Option<crate::storage::WarmUp> {
        None
    }

    pub(crate) fn dictionaries(&self) -> &DictionaryCache {
        &self.database().dictionaries
    }

    /// Returns the error for an entry whose contents are corrupt, and records it.
    pub(crate) fn corrupt_entry(
        &self,
        _: TreeId,
        _: &[u8],
        expected: &str,
        found: &str,
    ) -> StorageError {
        self.database().corruption_error(expected.to_owned(), found.to_owned())
    }

    pub(super) fn floors(&self) -> &Floors {
        &self.state.borrow_owner().floors
    }

    pub(super) fn database(&self) -> &Database {
        &self.state.borrow_owner().database
    }

    /// Returns the last transaction visible in this snapshot.
    pub fn txn(&self) -> TxnId {
        self.root().txn
    }

    pub fn metadata(&self) -> &Metadata {
        &self.root().metadata
    }

    /// Returns the number of entries in the tree.
    pub fn len(&self, tree: TreeId) -> u64 {
        self.root().tree(tree).len
    }

    pub fn get(&self, tree: TreeId, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        Ok(self.get_stored(tree, key)?.map(StoredValue::into_bytes))
    }

    /// Returns a value split into head and body, as it is stored.
    pub(crate) fn get_stored(
        &self,
        tree: TreeId,
        key: &[u8],
    ) -> Result<Option<StoredValue>, StorageError> {
        self.read(&key_in(tree, key), stored)
    }

    /// Passes the head of a value to `read`.
    pub(crate) fn read_head<T>(
        &self,
        tree: TreeId,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        self.read(&key_in(tree, key), |stored| read(split_value(stored).0))
    }

    /// Passes the value stored under a raw RocksDB key to `read`.
    pub(super) fn read<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(&[u8]) -> T,
    ) -> Result<Option<T>, StorageError> {
        let found = self.state.borrow_dependent().get_pinned(key);
        let found = found.map_err(|error| self.database().failed("read", error))?;
        Ok(found.map(|stored| read(&stored)))
    }

    /// Returns the entries within `bounds`, iterable from either end. The range keeps the snapshot pinned.
    pub fn range(&self, tree: TreeId, bounds: impl Into<Bounds>) -> Range<Snapshot> {
        Range::new(self.clone(), tree, bounds.into())
    }

    /// Returns `None`: RocksDB has no totals.
    pub(crate) fn totals(&self, _: &KeyRange) -> Result<Option<Totals>, StorageError> {
        Ok(None)
    }

    /// Returns an iterator over the RocksDB keys in `low..high`.
    pub(super) fn iter(&self, low: &[u8], high: &[u8]) -> Iter<'_> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(low);
        options.set_iterate_upper_bound(high);
        options.fill_cache(!self.is_uncached);
        self.state.borrow_dependent().raw_iterator_opt(options)
    }
}
