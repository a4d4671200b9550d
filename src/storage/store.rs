//! The store: a single writer with concurrent snapshots and checkpoints.
//!
//! [`Store`] is the writer's side and is not shared, so its owner is the only writer. Readers take snapshots through a
//! [`Reader`]. They share only the page table and the committed root with the writer, and both are lock-free. In
//! this module a *snapshot* is a pinned root, not the Raft snapshot that is sent to a follower.
//!
//! A commit does no I/O; the log makes it durable. It publishes the transaction's pages in the page table, swaps the
//! root, and retires the replaced pages. Pages that exist only in memory (*dirty* pages) accumulate until a checkpoint,
//! which the caller schedules based on [`StoreStats::dirty_bytes`]:
//!
//! ```text
//! begin_checkpoint  (writer)      pins the committed root and takes its page list; no I/O
//! Checkpoint::write (any thread)  does the I/O while the writer continues to commit
//! finish_checkpoint (writer)      the root is durable; releases the previous one
//! ```
//!
//! Two exceptions keep the memory bounded. A very large transaction writes its own pages (`pages::spill`), and a checkpoint
//! also writes the dirty pages that only snapshots can see, if there are many (`pinned_pages`).
//!
//! Nothing here prevents two processes from opening the same file. The owner of the data directory locks it.

pub mod checkpoint;
mod checkpointing;
pub mod compact;
mod costs;
pub mod cursor;
mod history_pages;
pub(crate) mod open;
mod pinned_pages;
pub(crate) mod root;
pub mod snapshot;
mod tree_sizes;
pub mod txn;
pub(crate) mod warm_up;

use std::sync::Arc;

use arc_swap::ArcSwap;

use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::pin;
use crate::storage::pages::dirty::{DirtyPages, DirtySet};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::freemap::Freemap;
use crate::storage::pages::meta::Meta;
use crate::storage::pages::page::{PAGE_BYTES, PageRef, TxnId};
use crate::storage::pages::pager::Pager;
use crate::storage::store::compact::{Compaction, CompactionTrigger};
use crate::storage::store::history_pages::HistoryPages;
use crate::storage::store::pinned_pages::PinnedPages;
use crate::storage::store::root::Root;
use crate::storage::store::snapshot::{Reader, Snapshot};
use crate::storage::store::tree_sizes::TreeSizes;
use crate::storage::store::txn::WriteTxn;

/// A run of free pages at the end of the file that is longer than this (1 MiB) justifies a checkpoint, which truncates
/// it, even if nothing else changed.
pub(super) const TRUNCATION_THRESHOLD_PAGES: u64 = 256;

/// Options for opening a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// Size of the page cache. Dirty pages may exceed it, so the caller should begin a checkpoint before
    /// [`StoreStats::dirty_bytes`] reaches it.
    pub cache_bytes: usize,
}

impl Default for StoreOptions {
    fn default() -> StoreOptions {
        StoreOptions { cache_bytes: 64 << 20 }
    }
}

/// Statistics of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreStats {
    /// The newest committed transaction, and the durable one.
    pub txn: TxnId,
    pub durable_txn: TxnId,
    /// Logical length of the file: the sum of `live_bytes`, `held_bytes` and `free_bytes`.
    pub file_bytes: u64,
    /// The newest root's pages, the meta pages and the free map.
    pub live_bytes: u64,
    /// Pages that belong only to an older root: a snapshot's, a checkpoint's, or the durable root.
    pub held_bytes: u64,
    pub free_bytes: u64,
    /// Bytes by which the next checkpoint will extend the file.
    pub growth_bytes: u64,
    /// The pages that the next checkpoint will make durable, plus those of a checkpoint in flight.
    pub dirty_bytes: u64,
    /// Memory used by cached pages, including dirty ones.
    pub cached_bytes: u64,
    /// Superseded roots that snapshots still pin, and the oldest of them.
    pub pinned_roots: usize,
    pub oldest_pinned_txn: Option<TxnId>,
}

/// A B-tree file, owned by its writer.
pub struct Store {
    pub(super) pager: Arc<Pager>,
    committed: Arc<ArcSwap<Root>>,
    /// Older roots that snapshots may still pin, oldest first. Each has a hold in the free map, which keeps its pages
    /// from being reused.
    superseded: Vec<Arc<Root>>,
    pub(super) draft: Draft,
    /// The committed root's pages that are not on disk, except those of a checkpoint in flight.
    pub(super) dirty: DirtySet,
    pinned_pages: PinnedPages,
    history_pages: HistoryPages,
    /// The estimated size of the records when history was last evicted.
    record_page_bytes: Option<u64>,
    /// The pages that commits have spilled since the last checkpoint began. They are not durable until the next.
    spilled_bytes: u64,
    /// The current meta page. Its root has a hold in the free map.
    pub(super) durable: Meta,
    /// The checkpoint that has begun but not finished. Its root has a hold in the free map.
    pub(super) in_flight: Option<PendingCheckpoint>,
    has_fatal_error: bool,
    /// The compaction in progress, and the statistics collected since the last one.
    pub(super) compaction: Option<Compaction>,
    pub(super) compaction_trigger: CompactionTrigger,
    tree_sizes: TreeSizes,
    /// Whether the disk has too little space to spend any on saving requests.
    is_space_low: bool,
}

/// The store's record of a checkpoint in flight.
pub struct PendingCheckpoint {
    meta: Meta,
    pub(super) pages: Arc<DirtyPages>,
    bytes: u64,
    /// The older roots that have some of the pages. They must not be released while those are being written.
    _pinned_roots: Vec<Arc<Root>>,
    /// The pages to evict when it has finished.
    history_pages: Vec<PageRef>,
}

impl Store {
    /// Opens the file `name`, creating an empty one if it does not exist.
    pub fn open(
        disk: &Arc<dyn Disk>,
        name: &str,
        options: StoreOptions,
    ) -> Result<Store, StorageError> {
        let open::OpenedFile { pager, cache, meta, mut freemap } =
            open::open(&**disk, name, options.cache_bytes)?;
        freemap.hold(meta.root.txn);
        let pager = Arc::new(pager);
        Ok(Store {
            committed: Arc::new(ArcSwap::from_pointee(meta.root)),
            draft: Draft::new(Arc::clone(&pager), cache, freemap),
            pager,
            superseded: Vec::new(),
            dirty: DirtySet::default(),
            pinned_pages: PinnedPages::default(),
            history_pages: HistoryPages::default(),
            record_page_bytes: None,
            spilled_bytes: 0,
            durable: meta,
            in_flight: None,
            has_fatal_error: false,
            compaction: None,
            compaction_trigger: CompactionTrigger::default(),
            tree_sizes: TreeSizes::default(),
            is_space_low: false,
        })
    }

    /// Returns a handle that takes snapshots concurrently with the writer.
    pub fn reader(&self) -> Reader {
        Reader { pager: Arc::clone(&self.pager), committed: Arc::clone(&self.committed) }
    }

    /// Pins the newest committed root.
    pub fn snapshot(&self) -> Snapshot {
        self.reader().snapshot()
    }

    /// Begins the next transaction; there is one at a time.
    pub fn begin(&mut self) -> WriteTxn<'_> {
        self.begin_placed(self.is_space_low || self.is_compacting())
    }

    /// Begins a transaction that allocates the lowest free pages if `uses_every_hole`.
    fn begin_placed(&mut self, uses_every_hole: bool) -> WriteTxn<'_> {
        self.release_unpinned();
        self.draft.begin(self.root().txn);
        self.draft.uses_every_hole = uses_every_hole;
        WriteTxn::new(self)
    }

    pub fn stats(&self) -> StoreStats {
        let bytes = |pages: u64| pages * PAGE_BYTES as u64;
        let freemap = &self.draft.freemap;
        let (held, free) = (freemap.held_pages(), freemap.free_pages());
        let allocated = self.newest_checkpoint().end;
        StoreStats {
            txn: self.root().txn,
            durable_txn: self.durable.root.txn,
            file_bytes: bytes(freemap.end()),
            live_bytes: bytes(freemap.live_pages()),
            held_bytes: bytes(held),
            free_bytes: bytes(free),
            growth_bytes: bytes(freemap.end().saturating_sub(allocated)),
            dirty_bytes: self.dirty_bytes(),
            cached_bytes: self.pager.cache().used_bytes() as u64,
            pinned_roots: self.superseded.len(),
            oldest_pinned_txn: self.superseded.first().map(|root| root.txn),
        }
    }

    /// See [`StoreStats::dirty_bytes`].
    pub fn dirty_bytes(&self) -> u64 {
        let in_flight_bytes = self.in_flight.as_ref().map_or(0, |pending| pending.bytes);
        self.dirty.bytes() + self.spilled_bytes + self.pinned_pages.due_bytes() + in_flight_bytes
    }

    /// Runs one step of returning the memory of cold pages to the OS.
    pub fn give_back_cold(&mut self) {
        self.draft.cache.release_cold_memory();
    }

    /// Returns the newest committed root without pinning it, which is safe because only the writer supersedes it.
    pub(super) fn root(&self) -> Root {
        **self.committed.load()
    }

    /// Returns the meta page of the checkpoint in flight, or else the durable one.
    fn newest_checkpoint(&self) -> &Meta {
        self.in_flight.as_ref().map_or(&self.durable, |pending| &pending.meta)
    }

    pub(super) fn freemap(&self) -> &Freemap {
        &self.draft.freemap
    }

    /// Makes the draft the newest committed root.
    pub(super) fn publish(&mut self, root: Root) -> TxnId {
        let txn = self.draft.txn();
        self.spilled_bytes += self.draft.spilled_bytes();
        let dirty = &mut self.dirty;
        // Publish the pages before the root, so that a reader that sees the root finds them.
        let retired = self.draft.publish(|page, frame| dirty.insert(page, frame));
        let superseded = self.committed.swap(Arc::new(Root { txn, ..root }));
        self.compaction_trigger.record_commit(&superseded);
        self.draft.freemap.hold(superseded.txn);
        self.superseded.push(superseded);
        // Release unpinned roots before retiring the pages, or the pages would be held by a root that no snapshot
        // pins.
        self.release_unpinned();
        // A separate loop, so that the CPU can overlap the cache misses.
        for &page in &retired {
            self.dirty.remove(page, self.draft.cache.frame(page));
        }
        let keeps_replaced = self.keeps_replaced_pages();
        let checkpointed = self.newest_checkpoint().root.txn;
        for &page in &retired {
            if self.draft.freemap.retire(page, txn) {
                self.draft.cache.remove(page);
            } else if page.birth > checkpointed {
                self.pinned_pages.add(page);
            } else if !keeps_replaced {
                self.draft.cache.evict_if_clean(page);
            }
        }
        self.pinned_pages.count_if_grown(self.pager.cache());
        let counts = |page| self.pager.cache().holds(page) && !self.draft.freemap.is_retired(page);
        self.history_pages.extend(self.draft.history_pages.drain(..), counts);
        self.draft.reuse_retired_buffer(retired);
        self.compaction_trigger.record_live_pages(self.freemap().live_pages());
        self.draft.cache.release_retired(&pin());
        txn
    }

    /// Releases the superseded roots that no snapshot pins any more. [`snapshot`] explains why `Arc::get_mut`
    /// detects this reliably.
    pub(super) fn release_unpinned(&mut self) {
        let Store { superseded, draft, .. } = self;
        superseded.retain_mut(|root| {
            let is_pinned = Arc::get_mut(root).is_none();
            if !is_pinned {
                draft.release(root.txn);
            }
            is_pinned
        });
    }
}
