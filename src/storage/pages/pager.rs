//! The pager: resolves page references from the cache, or from disk with verification.
//!
//! Readers and the writer share one [`Pager`]. It never writes: dirty pages enter the cache at a commit
//! ([`crate::storage::store`]) and reach the disk at a checkpoint ([`crate::storage::store::checkpoint`]), unless their
//! transaction has spilled them ([`super::spill`]).
//!
//! A page read from disk is verified once: its reference (number, birth, span), its checksum and, for a node, the
//! structure of its cells. Higher layers may then index into it without further checks. Any mismatch becomes
//! [`StorageError::Corrupt`] with the file and offset.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;

use crate::storage::btree::node::{MAX_NODE_PAGES, Node, Payload};
use crate::storage::compression::DictionaryCache;
use crate::storage::disk::DiskFile;
use crate::storage::disk::device::Device;
use crate::storage::error::{LastCorruption, StorageError};
use crate::storage::pages::cache::{Cache, Guard, PageView};
use crate::storage::pages::freemap::MapPages;
use crate::storage::pages::meta::META_PAGES;
use crate::storage::pages::page::{self, MAX_PAGES, Page, PageKind, PageRef};
use crate::storage::pages::preload::Preloader;
use crate::storage::pages::spill::WriteState;
use crate::storage::pages::{large_reads, nonblocking};
use crate::sync::Mutex;

/// A read that takes this long was not served from the kernel's page cache.
const SLOW_MISS: Duration = Duration::from_micros(250);

/// After this many such misses, the kernel's page cache is no longer relied on.
const MAX_SLOW_MISSES: u64 = 64;

/// The source of pages for the tree algorithms: a committed root or a transaction's draft.
pub trait Pages {
    /// Returns the page that `at` refers to.
    fn page<'g>(&'g self, at: PageRef, guard: &'g Guard) -> Result<PageView<'g>, StorageError>;

    /// Prefetches a cached page into the CPU cache: all of it, or only the part that a search reads first.
    fn prefetch(&self, at: PageRef, whole_page: bool);

    /// Starts to read the node `at` from disk, unless it is cached, and does not wait for it.
    fn read_ahead(&self, _at: PageRef) {}

    /// Prepares for a scan's use of `at`, by loading its region if the file fits into memory.
    fn preload_around(&self, _at: PageRef) {}

    /// Prepares for a scan's use of `pages`, the first of which is not in memory.
    fn preload(&self, pages: Vec<PageRef>) {
        pages.into_iter().for_each(|at| self.read_ahead(at));
    }

    /// Returns a corruption error for the page `at`.
    fn damaged(&self, at: PageRef, expected: String, found: String) -> StorageError;

    /// Returns the node `at`, whose parent is at `level + 1`, and checks its level. The level decreases with each step,
    /// so a descent terminates even if corrupt references form a cycle.
    fn child<'g>(
        &'g self,
        at: PageRef,
        level: u8,
        guard: &'g Guard,
    ) -> Result<PageView<'g>, StorageError> {
        let page = self.node(at, guard)?;
        let found = Node::new(&page).level();
        if found != level {
            let expected = format!("a node of level {level}");
            return Err(self.damaged(at, expected, format!("level {found}")));
        }
        Ok(page)
    }

    /// Returns the node `at` without checking its level, as for the root of a tree.
    fn node<'g>(&'g self, at: PageRef, guard: &'g Guard) -> Result<PageView<'g>, StorageError> {
        let page = self.page(at, guard)?;
        match page::kind(&page) {
            PageKind::Leaf | PageKind::Branch => Ok(page),
            other => Err(self.damaged(at, "a leaf or a branch".into(), format!("a {other:?}"))),
        }
    }

    /// Reads the value of a leaf cell.
    fn value(&self, payload: Payload<'_>, guard: &Guard) -> Result<StoredValue, StorageError> {
        match payload {
            Payload::Inline(value) => {
                Ok(StoredValue { head: Bytes::copy_from_slice(value), body: Bytes::new() })
            }
            Payload::Overflow { head, len_bytes, page: at, remainder } => {
                let page_bytes = len_bytes as usize - head.len() - remainder.len();
                let body = self.value_page(at, page_bytes, remainder, guard)?;
                Ok(StoredValue { head: Bytes::copy_from_slice(head), body })
            }
            Payload::Child(..) => unreachable!("a branch cell has no value"),
        }
    }

    /// Reads the `len_bytes` of a value that are stored in the overflow page `at`, and appends `remainder`.
    fn value_page(
        &self,
        at: PageRef,
        len_bytes: usize,
        remainder: &[u8],
        guard: &Guard,
    ) -> Result<Bytes, StorageError> {
        let page = self.page(at, guard)?;
        let range = page::payload_range(&page);
        if page::kind(&page) != PageKind::Value || range.len() != len_bytes {
            let found = format!("a {:?} of {} pages", page::kind(&page), at.span);
            return Err(self.damaged(at, format!("a value of {len_bytes} bytes"), found));
        }
        Ok(match page {
            PageView::Large(page) if remainder.is_empty() => page.view(range),
            page => [&page[range], remainder].concat().into(),
        })
    }
}

/// A value in its stored form: inline in the leaf, or split between the leaf and an overflow page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredValue {
    /// All of an inline value, or the part of a large value that its writer kept in the leaf.
    pub head: Bytes,
    /// The rest of a large value; empty for an inline value.
    pub body: Bytes,
}

impl StoredValue {
    /// Returns the whole value as one buffer.
    pub fn into_bytes(self) -> Bytes {
        match (self.head.is_empty(), self.body.is_empty()) {
            (_, true) => self.head,
            (true, false) => self.body,
            (false, false) => [&self.head[..], &self.body].concat().into(),
        }
    }
}

impl<P: Pages> Pages for &P {
    fn page<'g>(&'g self, at: PageRef, guard: &'g Guard) -> Result<PageView<'g>, StorageError> {
        (**self).page(at, guard)
    }

    fn prefetch(&self, at: PageRef, whole_page: bool) {
        (**self).prefetch(at, whole_page);
    }

    fn read_ahead(&self, at: PageRef) {
        (**self).read_ahead(at);
    }

    fn preload_around(&self, at: PageRef) {
        (**self).preload_around(at);
    }

    fn preload(&self, pages: Vec<PageRef>) {
        (**self).preload(pages);
    }

    fn damaged(&self, at: PageRef, expected: String, found: String) -> StorageError {
        (**self).damaged(at, expected, found)
    }
}

/// Read access to the pages of one file.
pub struct Pager {
    file: Arc<dyn DiskFile>,
    /// The full path of the file, for messages.
    location: String,
    cache: Arc<Cache>,
    preloader: Preloader,
    slow_misses: AtomicU64,
    last_corruption: LastCorruption,
    /// Whether a branch with a single child was read since the last compaction, which repairs those.
    pub has_read_single_child: AtomicBool,
    /// The dictionaries that the readers of this file share.
    pub(crate) dictionaries: DictionaryCache,
    /// Locked by whoever writes pages or resizes the file.
    pub(crate) writes: Mutex<WriteState>,
}

impl Pager {
    pub fn new(file: Arc<dyn DiskFile>, location: String, cache: Arc<Cache>) -> Pager {
        Pager {
            preloader: Preloader::new(file.clone()),
            slow_misses: 0.into(),
            file,
            location,
            cache,
            last_corruption: LastCorruption::default(),
            has_read_single_child: false.into(),
            dictionaries: DictionaryCache::default(),
            writes: Mutex::default(),
        }
    }

    pub fn file(&self) -> &Arc<dyn DiskFile> {
        &self.file
    }

    pub(crate) fn preloader(&self) -> &Preloader {
        &self.preloader
    }

    pub fn device(&self) -> &Arc<Device> {
        self.preloader.device()
    }

    pub fn location(&self) -> &str {
        &self.location
    }

    pub fn cache(&self) -> &Arc<Cache> {
        &self.cache
    }

    /// Returns the message of the latest corruption error since the file was opened.
    pub fn last_corruption(&self) -> Option<String> {
        self.last_corruption.get()
    }

    /// Reads a page from disk, bypassing the cache, and verifies it.
    pub fn read(&self, at: PageRef) -> Result<Page, StorageError> {
        self.check_reference(at)?;
        large_reads::check(at.len_bytes())?;
        // A value's span comes from disk and may be corrupt, so check it against the file length before allocating the
        // buffer. A node's span is bounded, so there the read itself is check enough.
        if at.span > MAX_NODE_PAGES {
            let len = self
                .file
                .len()
                .map_err(|source| self.io_error("read the file length", at, source))?;
            if len < at.offset() + at.len_bytes() as u64 {
                return Err(self.corruption_error(
                    at,
                    at.to_string(),
                    format!("a file of {len} bytes"),
                ));
            }
        }
        let mut bytes = vec![0; at.len_bytes()];
        self.read_into(at, &mut bytes)?;
        Ok(Page::from_verified(bytes))
    }

    /// Works like [`Pager::read`], for background work that reads much of the file.
    pub(crate) fn read_in_bulk(&self, at: PageRef) -> Result<Page, StorageError> {
        self.preloader.load_region(at.offset());
        self.read_paced(at)
    }

    /// Works like [`Pager::read`], but lets the log go first.
    pub(crate) fn read_paced(&self, at: PageRef) -> Result<Page, StorageError> {
        nonblocking::without_blocking(|| self.read(at)).unwrap_or_else(|| {
            self.preloader.load_missed(vec![at]);
            self.read(at)
        })
    }

    /// Runs a read that a cached page would have saved, and counts it if it has waited for the disk.
    pub(crate) fn time_miss<T>(&self, read: impl FnOnce() -> T) -> T {
        let (result, elapsed) = self.device().time(read);
        if elapsed >= SLOW_MISS {
            self.slow_misses.fetch_add(1, Ordering::Relaxed);
        }
        result
    }

    /// Returns the number of misses that have waited for the disk since the file was opened.
    pub fn slow_misses(&self) -> u64 {
        self.slow_misses.load(Ordering::Relaxed)
    }

    /// Returns whether a miss must be expected to wait for the disk.
    pub(crate) fn are_misses_slow(&self) -> bool {
        self.slow_misses() >= MAX_SLOW_MISSES
    }

    /// Fills `bytes` with the page at `at` and verifies it.
    fn read_into(&self, at: PageRef, bytes: &mut [u8]) -> Result<(), StorageError> {
        let read = nonblocking::read_at(&*self.file, at.offset(), bytes);
        read.map_err(|source| match source.kind() {
            io::ErrorKind::UnexpectedEof => {
                self.corruption_error(at, at.to_string(), "the end of the file".into())
            }
            _ => self.io_error("read", at, source),
        })?;
        page::verify(bytes, at)
            .map_err(|problem| self.corruption_error(at, problem.expected, problem.found))?;
        if matches!(page::kind(bytes), PageKind::Leaf | PageKind::Branch) {
            Node::validate(bytes).map_err(|problem| {
                self.corruption_error(at, "a well-formed node".into(), problem)
            })?;
            if Node::new(bytes).has_single_child() {
                self.has_read_single_child.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// Returns the page `at` if it is cached.
    #[inline]
    pub fn cached<'g>(
        &'g self,
        at: PageRef,
        guard: &'g Guard,
    ) -> Result<Option<PageView<'g>>, StorageError> {
        self.cache.get(at, guard).map(|page| self.check_header(at, page)).transpose()
    }

    /// Checks that the header of `page` matches the requested reference `at`.
    #[inline]
    fn check_header<'g>(
        &self,
        at: PageRef,
        page: PageView<'g>,
    ) -> Result<PageView<'g>, StorageError> {
        if page::reference(&page) != at {
            let found = page::reference(&page).to_string();
            return Err(self.corruption_error(at, at.to_string(), found));
        }
        Ok(page)
    }

    /// Loads a page into the cache after a miss.
    #[cold]
    fn load<'g>(&'g self, at: PageRef, guard: &'g Guard) -> Result<PageView<'g>, StorageError> {
        self.check_reference(at)?;
        self.preloader.note_miss(at);
        let Some(mut frame) = (at.span == 1).then(|| self.cache.free_frame(guard)).flatten() else {
            let page = Arc::new(self.time_miss(|| self.read(at))?);
            if at.span > 1 {
                self.cache.install_large(&page);
            }
            return Ok(PageView::Large(page));
        };
        self.time_miss(|| self.read_into(at, &mut *frame))?;
        match self.cache.install(at, frame, guard) {
            Some(page) => Ok(page),
            // The cache does not have the page after all, so read a private copy. Either the page was already evicted
            // again, or the writer is reusing its number, which happens only if `at` is a corrupt reference.
            None => Ok(PageView::Large(Arc::new(self.read(at)?))),
        }
    }

    /// Caches a page that was read by [`Pager::read`], which bypasses the cache.
    pub(crate) fn insert_into_cache(&self, page: &Arc<Page>, guard: &Guard) {
        let at = page.reference();
        if at.span > 1 {
            return self.cache.install_large(page);
        }
        let Some(mut frame) = self.cache.free_frame(guard) else { return };
        frame.copy_from_slice(page.bytes());
        // Another reader may have installed the same page first.
        self.cache.install(at, frame, guard);
    }

    /// Rejects a reference that cannot be valid. A corrupt one may contain any values.
    fn check_reference(&self, at: PageRef) -> Result<(), StorageError> {
        if at.number < META_PAGES || at.span == 0 || at.end() > MAX_PAGES {
            return Err(self.corruption_error(at, "a valid page reference".into(), at.to_string()));
        }
        Ok(())
    }

    /// Records and returns a corruption error for the page `at`.
    pub(crate) fn corruption_error(
        &self,
        at: PageRef,
        expected: String,
        found: String,
    ) -> StorageError {
        let (file, offset) = (self.location.clone(), at.offset());
        let error = StorageError::Corrupt { file, offset, expected, found };
        self.last_corruption.note(&error);
        error
    }

    pub(super) fn io_error(
        &self,
        action: &'static str,
        at: PageRef,
        source: io::Error,
    ) -> StorageError {
        StorageError::Io { file: self.location.clone(), action, offset: at.offset(), source }
    }
}

impl Pages for Pager {
    #[inline]
    fn page<'g>(&'g self, at: PageRef, guard: &'g Guard) -> Result<PageView<'g>, StorageError> {
        match self.cached(at, guard)? {
            Some(page) => Ok(page),
            None => self.check_header(at, self.load(at, guard)?),
        }
    }

    fn prefetch(&self, at: PageRef, whole_page: bool) {
        self.cache.prefetch(at, whole_page);
    }

    fn read_ahead(&self, at: PageRef) {
        let is_plausible = at.span <= MAX_NODE_PAGES && at.end() <= MAX_PAGES;
        if is_plausible && !self.cache.contains(at) {
            self.file.read_ahead(at.offset(), at.len_bytes() as u64);
        }
    }

    fn preload_around(&self, at: PageRef) {
        if !self.cache.contains(at) {
            self.preloader.load_region(at.offset());
        }
    }

    fn preload(&self, mut pages: Vec<PageRef>) {
        pages.retain(|&at| !self.cache.contains(at));
        pages.iter().for_each(|at| self.preloader.load_region(at.offset()));
        self.preloader.load_missed(pages);
    }

    fn damaged(&self, at: PageRef, expected: String, found: String) -> StorageError {
        Pager::corruption_error(self, at, expected, found)
    }
}

impl MapPages for Pager {
    fn payload(&self, at: PageRef) -> Result<Vec<u8>, StorageError> {
        let page = self.read(at)?;
        match page::kind(page.bytes()) {
            PageKind::Map => Ok(page.bytes()[page::payload_range(page.bytes())].to_vec()),
            other => Err(MapPages::damaged(self, at, format!("a {other:?}"))),
        }
    }

    fn damaged(&self, at: PageRef, found: String) -> StorageError {
        Pager::corruption_error(self, at, "a valid free map".into(), found)
    }
}
