//! The writer's part of a checkpoint: its beginning and its end. [`super::checkpoint`] does the I/O in between.

use std::sync::Arc;

use super::checkpoint::{Checkpoint, CheckpointDone};
use super::{PendingCheckpoint, Store, TRUNCATION_THRESHOLD_PAGES, compact, history_pages};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::error::StorageError;
use crate::storage::migrate::formats::Formats;
use crate::storage::pages::cache::pin;
use crate::storage::pages::dirty::DirtyPages;
use crate::storage::pages::meta::Meta;
use crate::storage::pages::page::{MAX_PAGES, PAGE_BYTES, Page, PageKind, PageRef, TxnId};

impl Store {
    /// Pins the committed root for a checkpoint, or returns `None` if it is already durable and the free tail of the
    /// file is too short to be worth truncating. The outcome must be passed to [`Store::finish_checkpoint`] before
    /// another checkpoint can begin.
    pub fn begin_checkpoint(&mut self) -> Result<Option<Checkpoint>, StorageError> {
        let pager = Arc::clone(&self.pager);
        let file = || pager.location().to_owned();
        if self.has_fatal_error {
            return Err(StorageError::Stopped { file: file() });
        }
        if self.in_flight.is_some() {
            return Err(StorageError::CheckpointInFlight { file: file() });
        }
        self.release_unpinned();
        let mut root = self.root();
        root.format = root.format.max(Formats::FIRST.store);
        if planted(PlantedBug::AppliedIndexNotAtomic) {
            root.metadata = self.durable.root.metadata;
        }
        self.load_tail()?;
        let freemap = &mut self.draft.freemap;
        // The free tail includes free pages that only the free map's own pages separate from the end of the file,
        // because this checkpoint moves those map pages lower. Once moved, they cause no further checkpoint.
        let is_tail_long = freemap.tail_pages() > compact::scaled(TRUNCATION_THRESHOLD_PAGES);
        if root.txn == self.durable.root.txn && !is_tail_long {
            return Ok(None);
        }
        freemap.truncate_tail();
        let sequence = self.durable.sequence + 1;
        let serialized = freemap.serialize(sequence, &*pager)?;
        if serialized.end > MAX_PAGES {
            freemap.abort_serialized();
            return Err(StorageError::FileTooLarge { file: file(), max_pages: MAX_PAGES });
        }
        let map: Vec<Page> = serialized
            .root
            .iter()
            .chain(&serialized.pages)
            .map(|(at, payload)| Page::with_payload(PageKind::Map, *at, payload))
            .collect();
        let (end, map_root) = (serialized.end, self.freemap().root());
        let meta = Meta { sequence, end, map: map_root, root };
        self.draft.freemap.hold(root.txn);
        let pages = self.take_dirty_pages(meta);
        pager.writes.lock().has_spilled = false;
        let commits = root.txn - self.durable.root.txn;
        let may_fill_gaps = !self.is_space_low && !self.compaction_trigger.has_hole;
        let free = may_fill_gaps.then(|| self.freemap().free_set());
        Ok(Some(Checkpoint { pager, meta, pages, map, commits, free }))
    }

    /// Moves the dirty pages to a new checkpoint in flight, and returns them.
    fn take_dirty_pages(&mut self, meta: Meta) -> Arc<DirtyPages> {
        let pinned = self.pinned_pages.take_due(self.pager.cache());
        let _pinned_roots = if pinned.is_empty() { Vec::new() } else { self.superseded.clone() };
        for page in pinned {
            self.dirty.insert(page, self.draft.cache.frame(page));
        }
        let bytes = self.dirty.bytes() + std::mem::take(&mut self.spilled_bytes);
        let pages = Arc::new(self.dirty.take());
        let history_pages = self.history_pages.take();
        self.in_flight = Some(PendingCheckpoint {
            meta,
            pages: Arc::clone(&pages),
            bytes,
            _pinned_roots,
            history_pages,
        });
        pages
    }

    /// Loads the last group of the free map. Without it the free tail appears shorter than it is.
    pub(in crate::storage) fn load_tail(&mut self) -> Result<(), StorageError> {
        let freemap = &mut self.draft.freemap;
        let last = PageRef { number: freemap.end() - 1, birth: 0, span: 1 };
        freemap.ensure_loaded(last, &*self.pager)
    }

    /// Records the outcome of the checkpoint in flight, and returns its error if it failed.
    ///
    /// After a non-fatal error the previous root remains the durable one, and the next checkpoint writes whatever this
    /// one did not. After a fatal error the store begins no more checkpoints, and all pages of both roots stay held.
    pub fn finish_checkpoint(
        &mut self,
        result: Result<CheckpointDone, StorageError>,
    ) -> Result<TxnId, StorageError> {
        let pending = self
            .in_flight
            .take()
            .expect("finish_checkpoint was called without a checkpoint in progress");
        let txn = pending.meta.root.txn;
        match result {
            Ok(done) => {
                assert_eq!(done.meta, pending.meta, "the result belongs to another checkpoint");
                self.draft.freemap.commit_serialized();
                // Some of this checkpoint's pages were replaced by commits while it was in flight. They stayed cached
                // only so that it could write them.
                if !self.keeps_replaced_pages() {
                    for page in
                        pending.pages.iter().filter(|page| !self.draft.freemap.is_live(*page))
                    {
                        self.draft.cache.evict_if_clean(page);
                    }
                }
                if !pending.history_pages.is_empty() {
                    self.record_page_bytes = self.snapshot().record_page_bytes();
                }
                history_pages::evict(
                    pending.history_pages,
                    self.pager.cache(),
                    &mut self.draft.cache,
                );
                self.draft.cache.release_retired(&pin());
                let previous = std::mem::replace(&mut self.durable, pending.meta);
                let free_before = self.draft.freemap.free_pages();
                self.draft.release(previous.root.txn);
                // Release unpinned roots here rather than at the next write, which may never come.
                self.release_unpinned();
                let free_after = self.draft.freemap.free_pages();
                if !self.is_compacting() {
                    let written = pending.bytes / PAGE_BYTES as u64;
                    self.compaction_trigger.record_checkpoint(
                        written,
                        free_after - free_before,
                        free_after,
                    );
                }
                self.compaction_trigger.has_hole |= done.has_hole;
                Ok(txn)
            }
            Err(error) if error.is_fatal() => {
                self.in_flight = Some(pending);
                self.has_fatal_error = true;
                Err(error)
            }
            Err(error) => {
                for page in pending.pages.iter() {
                    // Skip the pages that were already written, which the next checkpoint's sync makes durable.
                    if !self.freemap().is_live(page) {
                        self.pinned_pages.add(page);
                    } else if self.pager.cache().is_dirty(page) {
                        self.dirty.insert(page, self.draft.cache.frame(page));
                    }
                }
                self.draft.freemap.abort_serialized();
                self.draft.release(txn);
                Err(error)
            }
        }
    }
}
