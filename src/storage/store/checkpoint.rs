//! Checkpoints: the I/O that makes one committed root durable.
//!
//! The writer begins a checkpoint ([`super::Store::begin_checkpoint`]) and continues to commit.
//! [`Checkpoint::write`] can run concurrently on any thread, because the data that it writes is immutable, and it
//! changes no page that the durable root or a reader uses. Crash safety depends entirely on this order of calls:
//!
//! 1. `allocate` up to the root's end of file, or truncate the free tail.
//! 2. Write the pages with few requests (`gaps`), at a pace that lets the log go first (`output`).
//! 3. `sync_data`: everything that the new root references is durable *before* anything references it.
//! 4. Write the meta page that is not the current one.
//! 5. `sync_data`: the new root is now the durable root.
//!
//! A full disk is detected in step 1 or 2, before the durable state has changed. The range to allocate may consist
//! mostly of free pages, especially after a large delete, and a delete must not require the space that it is meant to
//! release. So if the whole range cannot be allocated, the file is extended with a hole instead, and only the written
//! pages use space. A compaction later closes the hole ([`super::compact`]).
//!
//! A failure up to step 2 leaves the durable root intact, and a new checkpoint may retry. A failed sync is fatal,
//! because a failed fsync may have dropped the writes that it reports on. A failure of step 4 is fatal too, because a
//! meta page whose write failed may still reach the disk; the exception is a disk that had no space for the meta page.
//! After a fatal failure the next open may find the old root or the new one, so this process must not overwrite the
//! pages of either.

mod gaps;
mod output;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use self::output::Output;
use crate::storage::disk::device::REQUEST_COST;
use crate::storage::error::{StorageError, is_full};
use crate::storage::pages::cache::pin;
use crate::storage::pages::dirty::DirtyPages;
use crate::storage::pages::freemap::FreeSet;
use crate::storage::pages::meta::{META_BYTES, Meta};
use crate::storage::pages::page::{PAGE_BYTES, Page, PageRef, TxnId, seal};
use crate::storage::pages::pager::Pager;
use crate::storage::pages::preload::runs;

/// With at least this many commits since the previous checkpoint, further commits are expected while this checkpoint is
/// written. A bulk load stays below it, because it has only a few large commits.
const STEADY_COMMITS: u64 = 16;

/// Commits during a checkpoint copy pages that it has not written yet. Those pages cannot be evicted, so the copies
/// need new cache frames, and the commits would wait for the OS to fault that memory in. The checkpoint therefore
/// prefaults frames for `1 / PREFAULT_DIVISOR` of its pages: while it writes, and at its end for the next
/// checkpoint.
const PREFAULT_DIVISOR: usize = 8;

/// A committed root that is ready to be written to disk.
pub struct Checkpoint {
    pub(crate) pager: Arc<Pager>,
    pub(crate) meta: Meta,
    /// The root's dirty pages. They stay in the cache, unchanged, until they are written.
    pub(crate) pages: Arc<DirtyPages>,
    /// The pages of the free map.
    pub(crate) map: Vec<Page>,
    /// Commits since the durable root.
    pub(crate) commits: u64,
    /// The pages that no root uses. `None` if the disk may lack the space to write more than the dirty pages.
    pub(crate) free: Option<FreeSet>,
}

/// The result of a successful checkpoint, which must still be passed to the store.
pub struct CheckpointDone {
    pub(crate) meta: Meta,
    written_bytes: u64,
    /// Whether the file may have a hole: free pages without allocated disk space.
    pub(crate) has_hole: bool,
}

impl CheckpointDone {
    /// Returns the transaction that is now durable.
    pub fn txn(&self) -> TxnId {
        self.meta.root.txn
    }

    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }
}

impl Checkpoint {
    /// Returns the transaction that this checkpoint makes durable.
    pub fn txn(&self) -> TxnId {
        self.meta.root.txn
    }

    /// Returns the total size of the pages to write.
    pub fn len_bytes(&self) -> u64 {
        let map = self.map.iter().map(Page::reference);
        self.pages.iter().chain(map).map(|at| at.len_bytes() as u64).sum()
    }

    /// Makes the root durable. Blocks on disk I/O.
    pub fn write(mut self) -> Result<CheckpointDone, StorageError> {
        let pager = Arc::clone(&self.pager);
        let writes = pager.writes.lock();
        // Pages that were free when this checkpoint began may hold spilled ones now.
        self.free.take_if(|_| writes.has_spilled);
        let hole_offset = self.resize_file(!writes.has_spilled)?;
        if let Err(error) = self.write_pages(hole_offset.is_some()) {
            // Release the space used by pages written into the hole; they will be written again.
            if let Some(len) = hole_offset.filter(|_| !error.is_fatal()) {
                let truncated = self.pager.file().set_len(len);
                truncated.map_err(|source| self.io_error("truncate the file", len, source))?;
            }
            return Err(error);
        }
        self.write_meta()?;
        self.sync("sync the meta page")?;
        let large_pages = self.pages.iter().filter(|at| at.span > 1);
        large_pages.for_each(|at| self.pager.cache().mark_clean(at));
        if self.expects_concurrent_commits() {
            self.pager.cache().prefault(self.frames_to_prefault());
        }
        let written_bytes = self.len_bytes() + PAGE_BYTES as u64;
        Ok(CheckpointDone { meta: self.meta, written_bytes, has_hole: hole_offset.is_some() })
    }

    fn expects_concurrent_commits(&self) -> bool {
        self.commits >= STEADY_COMMITS
    }

    fn frames_to_prefault(&self) -> usize {
        self.pages.iter().count() / PREFAULT_DIVISOR
    }

    /// Writes the meta page. A copy-on-write file system may lack space even for this overwrite. That failure is not
    /// fatal if reading the page back does not return the new meta page: the write then cannot reach the disk later,
    /// and the previous root remains the durable one.
    fn write_meta(&self) -> Result<(), StorageError> {
        let (file, offset) = (self.pager.file(), self.meta.offset());
        let Err(source) = file.write_at(offset, &self.meta.encode()) else { return Ok(()) };
        let mut read_back = [0; META_BYTES];
        let is_unwritten = file.read_at(offset, &mut read_back).is_ok()
            && Meta::decode(&read_back) != Ok(self.meta);
        match is_unwritten && is_full(&source) {
            true => Err(self.io_error("write the meta page", offset, source)),
            false => Err(self.durability_unknown("write the meta page", source)),
        }
    }

    /// Resizes the file to the length that the new root needs. Truncating before the new root is durable is safe,
    /// because only free pages are cut off, and no page of the previous durable root is free yet. Returns the offset of
    /// the hole, if the file was extended with one.
    fn resize_file(&self, may_truncate: bool) -> Result<Option<u64>, StorageError> {
        let file = self.pager.file();
        let end = self.meta.end * PAGE_BYTES as u64;
        let len = file.len().map_err(|source| self.io_error("read the file length", 0, source))?;
        if len > end && !may_truncate {
            return Ok(None);
        }
        if len > end {
            return match file.set_len(end) {
                Ok(()) => Ok(None),
                Err(source) => Err(self.io_error("truncate the file", end, source)),
            };
        }
        let Err(source) = file.allocate(end) else { return Ok(None) };
        let error = self.io_error("allocate space", len, source);
        if !error.is_disk_full() {
            return Err(error);
        }
        // Some file systems keep a partial allocation after they run out of space.
        let extended = file.set_len(len).and_then(|()| file.stretch(end));
        extended.map_err(|source| self.io_error("extend the file", len, source))?;
        Ok(Some(len))
    }

    /// Writes and syncs the pages. In a file that was extended with a hole, they stay dirty until the last write, because a failure
    /// truncates those already written.
    fn write_pages(&self, has_hole: bool) -> Result<(), StorageError> {
        let map: BTreeMap<PageRef, &Page> =
            self.map.iter().map(|it| (it.reference(), it)).collect();
        let mut pages: Vec<PageRef> = self.pages.iter().chain(map.keys().copied()).collect();
        pages.sort_unstable();
        let frames_to_prefault = self.frames_to_prefault();
        let (mut output, mut buffer, mut rest) = (Output::new(self), Vec::new(), &pages[..]);
        let mut read_time = gaps::ReadTime::default();
        for run in runs(pages.clone(), REQUEST_COST) {
            let (pages, later) = rest.split_at(rest.partition_point(|at| at.offset() < run.end));
            rest = later;
            let in_buffer = |first: PageRef, last: PageRef| {
                let start = |at: PageRef| (at.offset() - run.start) as usize;
                start(first)..start(last) + last.len_bytes()
            };
            let free = self.free.as_ref().filter(|_| !has_hole && !self.pager.device().is_fast());
            buffer.clear();
            buffer.resize((run.end - run.start) as usize, 0);
            let skipped = gaps::fill(&self.pager, free, pages, &mut buffer, &mut read_time);
            for &at in pages {
                self.copy_page(at, map.get(&at).copied(), &mut buffer[in_buffer(at, at)]);
            }
            for part in pages.chunk_by(|at, next| !skipped.contains(&(at.end()..next.number))) {
                output
                    .write(part[0].offset(), &buffer[in_buffer(part[0], part[part.len() - 1])])?;
            }
            if !has_hole {
                self.mark_clean(pages.iter().copied().filter(|at| !map.contains_key(at)));
            }
            if self.expects_concurrent_commits() {
                self.pager.cache().prefault(frames_to_prefault);
            }
        }
        if has_hole {
            self.mark_clean(self.pages.iter());
        }
        output.sync()
    }

    /// Fills `bytes` with a dirty page or a page of the map, as it is stored.
    fn copy_page(&self, at: PageRef, map_page: Option<&Page>, bytes: &mut [u8]) {
        match map_page {
            Some(page) => bytes.copy_from_slice(page.bytes()),
            None => {
                let guard = &pin();
                let dirty = self.pager.cache().get(at, guard);
                bytes.copy_from_slice(&dirty.expect("dirty pages are never evicted"));
            }
        }
        seal(bytes);
    }

    /// Marks written pages with a span of one as clean, so that they can be evicted before the sync.
    ///
    /// Reads of the file return these pages whether or not it is synced, and concurrent commits need their memory. If
    /// this checkpoint fails later, the sync of the next one covers them. Marking happens here rather than on the
    /// writer's thread because it takes milliseconds for tens of thousands of pages. It is safe because the
    /// checkpoint's root holds all of them until the store finishes the checkpoint, so none of their numbers is reused.
    ///
    /// The trade-off: if writeback of a page fails in the background, a read may find the previous contents. The
    /// checksum or birth detects that, and the read reports corruption before a sync reports the I/O error.
    fn mark_clean(&self, pages: impl Iterator<Item = PageRef>) {
        let cache = self.pager.cache();
        pages.filter(|at| at.span == 1).for_each(|at| cache.mark_clean(at));
    }

    fn sync(&self, action: &'static str) -> Result<(), StorageError> {
        self.pager.file().sync_data().map_err(|source| self.durability_unknown(action, source))
    }

    fn io_error(&self, action: &'static str, offset: u64, source: io::Error) -> StorageError {
        let file = self.pager.location().to_owned();
        StorageError::Io { file, action, offset, source }
    }

    fn durability_unknown(&self, action: &'static str, source: io::Error) -> StorageError {
        let file = self.pager.location().to_owned();
        StorageError::DurabilityUnknown { file, action, source }
    }
}
