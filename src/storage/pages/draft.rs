//! The draft: the uncommitted pages of one write transaction.
//!
//! This module implements copy-on-write. A committed page is never modified. The first edit copies it to a newly
//! allocated page and *retires* the original, which will be freed once no root in use contains it. Later edits in the
//! same transaction modify the copy in place. The pages that a transaction created are *fresh*, and it recognizes them
//! by their birth (the transaction number in the reference). Fresh pages are invisible to readers until the commit
//! publishes them, so a rollback only needs to free them. A large transaction moves some to the file ([`super::spill`]).
//!
//! The tree algorithms read and edit through a draft and never deal with page allocation.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::knobs;
use crate::storage::btree::PathStep;
use crate::storage::btree::append::Edges;
use crate::storage::btree::node::{Cell, Payload, Summary};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{CacheWriter, Guard, PageView};
use crate::storage::pages::freemap::{Freemap, PageClass};
use crate::storage::pages::page::{
    self, MAX_PAGES, MAX_TXN, PageKind, PageRef, TxnId, span_of_payload,
};
use crate::storage::pages::pager::{Pager, Pages};
use crate::storage::pages::spill;

/// A transaction spills whenever its new pages amount to the size of the cache divided by this, or to the maximum.
const SPILL_DIVISOR: usize = 4;
const MAX_UNSPILLED_BYTES: usize = 64 << 20;

/// The writer's workspace; empty between transactions.
pub struct Draft {
    pager: Arc<Pager>,
    pub(crate) cache: CacheWriter,
    pub(crate) freemap: Freemap,
    /// The transaction being written.
    txn: TxnId,
    /// Pages that the transaction created. Some may have been discarded since, or be listed twice; a page still exists
    /// only if the cache has it as a private page.
    fresh: Vec<PageRef>,
    /// Fresh pages that are in the file instead of the cache.
    spilled: BTreeSet<PageRef>,
    /// The size of the pages that the transaction has created or loaded since it began or last spilled.
    unspilled_bytes: usize,
    /// Pages that the transaction has added to history. Some may have been discarded since.
    pub(crate) history_pages: Vec<PageRef>,
    /// Committed pages that the transaction replaced.
    retired: Vec<PageRef>,
    /// Pages created minus pages discarded, since the transaction last took this count.
    pub(crate) net_pages: i64,
    /// Reusable buffer for the root-to-leaf path of a put or removal.
    pub(crate) path: Vec<PathStep>,
    /// Reusable buffer for the value of a put.
    pub(crate) value_buffer: Vec<u8>,
    /// An overflow page that must not be discarded with its entry, because another entry will take it over.
    pub(crate) kept_page: Option<PageRef>,
    /// The remainders of the values whose overflow pages await another entry.
    pub(crate) kept_remainders: BTreeMap<PageRef, Vec<u8>>,
    /// The format version, which limits the remainders of new values.
    pub(crate) format: u32,
    /// The summary of new branch cells in the tree that is being changed.
    pub(crate) new_summary: Summary,
    /// The cached right edges of the trees that the transaction last appended to.
    pub(crate) edges: Edges,
    /// The class of the nodes of the tree that is being changed.
    pub(crate) node_class: PageClass,
    /// Whether to ignore classes, and allocate the lowest free pages.
    pub(crate) uses_every_hole: bool,
}

impl Draft {
    pub fn new(pager: Arc<Pager>, cache: CacheWriter, freemap: Freemap) -> Draft {
        let (fresh, retired, path, value_buffer) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
        let edges = Edges::default();
        Draft {
            pager,
            cache,
            freemap,
            txn: 0,
            fresh,
            spilled: BTreeSet::new(),
            unspilled_bytes: 0,
            history_pages: Vec::new(),
            retired,
            net_pages: 0,
            path,
            value_buffer,
            kept_page: None,
            kept_remainders: BTreeMap::new(),
            format: 0,
            new_summary: Summary::Absent,
            edges,
            node_class: PageClass::Nodes,
            uses_every_hole: false,
        }
    }

    /// Starts the transaction after `committed`.
    pub fn begin(&mut self, committed: TxnId) {
        debug_assert!(self.fresh.is_empty() && self.retired.is_empty());
        self.txn = committed + 1;
        self.history_pages.clear();
        self.unspilled_bytes = 0;
        self.edges = Edges::default();
        self.kept_remainders.clear();
        assert!(self.txn < MAX_TXN, "transaction number exceeds 48 bits");
    }

    pub fn txn(&self) -> TxnId {
        self.txn
    }

    /// Returns whether this transaction created the page, so that it may be edited in place.
    pub fn is_fresh(&self, at: PageRef) -> bool {
        at.birth == self.txn
    }

    /// Returns the number of pages created so far, including those discarded since.
    pub(crate) fn created_pages(&self) -> u64 {
        self.fresh.iter().chain(&self.spilled).map(|at| u64::from(at.span)).sum()
    }

    pub(crate) fn spilled_bytes(&self) -> u64 {
        self.spilled.iter().map(|at| at.len_bytes() as u64).sum()
    }

    /// Moves the fresh leaves and values to the file if they take too much memory. Branches stay, because the transaction
    /// edits them again and again.
    ///
    /// # Errors
    /// Every error is fatal to the store. If the pages merely cannot be written, they stay in memory.
    #[inline]
    pub(crate) fn spill_if_large(&mut self) -> Result<(), StorageError> {
        let max_bytes = (self.pager.cache().pool_bytes() / SPILL_DIVISOR).min(MAX_UNSPILLED_BYTES);
        if self.unspilled_bytes > max_bytes { self.spill() } else { Ok(()) }
    }

    #[cold]
    fn spill(&mut self) -> Result<(), StorageError> {
        self.unspilled_bytes = 0;
        self.fresh.retain(|&at| self.cache.is_private(at));
        self.fresh.sort_unstable();
        self.fresh.dedup();
        let is_branch =
            |at: &PageRef| page::kind(self.cache.private_bytes(*at)) == PageKind::Branch;
        let (branches, others): (Vec<_>, Vec<_>) = self.fresh.iter().copied().partition(is_branch);
        if let Err(error) = spill::write(&self.pager, &self.cache, &others) {
            return if error.is_fatal() { Err(error) } else { Ok(()) };
        }
        knobs::probe("transaction_spilled");
        self.fresh = branches;
        self.history_pages.retain(|at| at.birth != self.txn);
        for at in others {
            self.cache.drop_private(at);
            self.spilled.insert(at);
        }
        Ok(())
    }

    /// Returns whether an extent of `span` pages allocated now would end at or below page `limit`.
    pub(crate) fn can_allocate_below(
        &mut self,
        span: u32,
        limit: u64,
    ) -> Result<bool, StorageError> {
        let start = self.freemap.peek_allocation(span, &*self.pager)?;
        Ok(start.unwrap_or(self.freemap.end()) + u64::from(span) <= limit)
    }

    /// Creates a zeroed extent of `span` pages with a header, and calls `fill` to complete it.
    pub fn create(
        &mut self,
        kind: PageKind,
        span: u32,
        guard: &Guard,
        fill: impl FnOnce(&mut [u8]),
    ) -> Result<PageRef, StorageError> {
        let class = self.class_for(kind);
        let at = allocate(&mut self.freemap, &self.pager, class, self.txn, span)?;
        self.cache.create(kind, at, guard, fill);
        self.add_fresh(at);
        self.net_pages += i64::from(at.span);
        Ok(at)
    }

    /// Returns a branch cell for a node that this transaction has created.
    pub(crate) fn child_cell<'k>(&self, key: &'k [u8], child: PageRef) -> Cell<'k> {
        Cell { key, payload: Payload::Child(child, self.new_summary) }
    }

    /// Creates the overflow page of a large value.
    pub(crate) fn create_value(
        &mut self,
        body: &[u8],
        guard: &Guard,
    ) -> Result<PageRef, StorageError> {
        let (class, span) = (self.class_for(PageKind::Value), span_of_payload(body.len()));
        let at = allocate(&mut self.freemap, &self.pager, class, self.txn, span)?;
        self.cache.create_value(at, body, guard);
        self.add_fresh(at);
        self.net_pages += i64::from(at.span);
        Ok(at)
    }

    /// Edits a page, copying it on the first edit. Returns its current reference.
    pub fn edit(
        &mut self,
        at: PageRef,
        guard: &Guard,
        change: impl FnOnce(&mut [u8]),
    ) -> Result<PageRef, StorageError> {
        if self.is_fresh(at) {
            if self.spilled.contains(&at) {
                self.cache.create_copy(self.pager.read(at)?.bytes(), at, guard);
                self.spilled.remove(&at);
                self.add_fresh(at);
            }
            change(self.cache.private_mut(at));
            return Ok(at);
        }
        self.record_retired(at)?;
        let page = self.pager.page(at, guard)?;
        let class = self.class_for(page::kind(&page));
        let copy = allocate(&mut self.freemap, &self.pager, class, self.txn, at.span)?;
        change(self.cache.create_copy(&page, copy, guard));
        drop(page);
        self.add_fresh(copy);
        Ok(copy)
    }

    /// Discards a page, unless it is `kept_page`. A fresh page is freed immediately; a committed one is retired when
    /// the transaction commits.
    pub fn discard(&mut self, at: PageRef) -> Result<(), StorageError> {
        if self.kept_page == Some(at) {
            return Ok(());
        }
        self.net_pages -= i64::from(at.span);
        if !self.is_fresh(at) {
            return self.record_retired(at);
        }
        self.edges.invalidate(at);
        let was_present = self.cache.drop_private(at) || self.spilled.remove(&at);
        assert!(was_present, "{at} was already discarded");
        self.freemap.free(at);
        Ok(())
    }

    /// Publishes the transaction's pages and calls `on_publish` for each that is not in the file, with its cache frame if it has
    /// one. Returns the pages that the transaction replaced.
    pub fn publish(&mut self, mut on_publish: impl FnMut(PageRef, Option<u32>)) -> Vec<PageRef> {
        for at in self.fresh.drain(..) {
            if self.cache.publish(at) {
                on_publish(at, self.cache.frame(at));
            }
        }
        self.spilled.clear();
        std::mem::take(&mut self.retired)
    }

    /// Takes back the vector of retired pages, so that the next transaction can reuse its allocation.
    pub(crate) fn reuse_retired_buffer(&mut self, mut retired: Vec<PageRef>) {
        retired.clear();
        self.retired = retired;
    }

    /// Releases one hold on root `txn`, and drops the pages that become free from the cache.
    pub fn release(&mut self, txn: TxnId) {
        for page in self.freemap.release(txn) {
            self.cache.remove(page);
        }
    }

    /// Rolls back the transaction.
    pub fn roll_back(&mut self) {
        for at in self.fresh.drain(..) {
            if self.cache.drop_private(at) {
                self.freemap.free(at);
            }
        }
        while let Some(at) = self.spilled.pop_first() {
            self.freemap.free(at);
        }
        self.retired.clear();
    }

    fn add_fresh(&mut self, at: PageRef) {
        self.fresh.push(at);
        self.unspilled_bytes += at.len_bytes();
        self.note_page_of_tree(at);
    }

    /// Records that a page now belongs to the tree that is being changed.
    pub(crate) fn note_page_of_tree(&mut self, at: PageRef) {
        if self.node_class == PageClass::History {
            self.history_pages.push(at);
        }
    }

    fn class_for(&self, kind: PageKind) -> Option<PageClass> {
        let class = if kind == PageKind::Value { PageClass::Values } else { self.node_class };
        (!self.uses_every_hole).then_some(class)
    }

    /// Records that the commit will retire a page. Loads the page's part of the free map now, because that read can
    /// fail and the commit must not.
    fn record_retired(&mut self, at: PageRef) -> Result<(), StorageError> {
        self.freemap.ensure_loaded(at, &*self.pager)?;
        self.retired.push(at);
        Ok(())
    }
}

fn allocate(
    freemap: &mut Freemap,
    pager: &Pager,
    class: Option<PageClass>,
    birth: TxnId,
    span: u32,
) -> Result<PageRef, StorageError> {
    let number = match class {
        Some(class) => freemap.allocate_in(class, span, pager)?,
        None => freemap.allocate(span, pager)?,
    };
    let at = PageRef { number, birth, span };
    if at.end() > MAX_PAGES {
        freemap.free(at);
        let file = pager.location().to_owned();
        return Err(StorageError::FileTooLarge { file, max_pages: MAX_PAGES });
    }
    Ok(at)
}

impl Pages for Draft {
    #[inline]
    fn page<'g>(&'g self, at: PageRef, guard: &'g Guard) -> Result<PageView<'g>, StorageError> {
        if !self.is_fresh(at) {
            self.pager.page(at, guard)
        } else if self.spilled.contains(&at) {
            Ok(PageView::Large(Arc::new(self.pager.read(at)?)))
        } else {
            Ok(self.cache.private(at))
        }
    }

    fn prefetch(&self, at: PageRef, whole_page: bool) {
        self.pager.prefetch(at, whole_page);
    }

    fn read_ahead(&self, at: PageRef) {
        if !self.is_fresh(at) {
            self.pager.read_ahead(at);
        }
    }

    /// Clients wait for a commit, so its reads are not paced.
    fn preload(&self, mut pages: Vec<PageRef>) {
        pages.retain(|&at| !self.is_fresh(at) && !self.pager.cache().contains(at));
        self.pager.preloader().announce_pages(pages);
    }

    fn damaged(&self, at: PageRef, expected: String, found: String) -> StorageError {
        self.pager.corruption_error(at, expected, found)
    }
}
