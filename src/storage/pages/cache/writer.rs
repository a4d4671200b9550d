//! The writer's side of the cache: private pages, which readers cannot see until they are published.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::cold::Sweep;
use super::{Cache, DIRTY, FrameId, Guard, ID_MASK, PRIVATE, PageView, pin};
use crate::storage::pages::page::{self, PAGE_BYTES, Page, PageRef};

/// Number of frames taken from the pool at once, and the maximum number of spare frames kept when private pages are
/// dropped.
const MAX_SPARE_FRAMES: usize = 64;

/// The owner of the current transaction's private pages. Each cache has exactly one.
pub struct CacheWriter {
    cache: Arc<Cache>,
    /// Frames taken from the pool for future pages.
    spare: Vec<FrameId>,
    /// Frames of dropped public pages, whose deferred release is yet to be scheduled.
    retired: Vec<FrameId>,
    /// Private pages with a span above one, by number.
    large: HashMap<u64, Page>,
    sweep: Sweep,
}

impl CacheWriter {
    pub(super) fn new(cache: Arc<Cache>) -> CacheWriter {
        let (spare, retired) = (Vec::new(), Vec::new());
        CacheWriter { cache, spare, retired, large: HashMap::new(), sweep: Sweep::default() }
    }

    /// Creates a zeroed private page with a header, and calls `fill` to write the rest.
    pub fn create(
        &mut self,
        kind: page::PageKind,
        at: PageRef,
        guard: &Guard,
        fill: impl FnOnce(&mut [u8]),
    ) {
        if at.span > 1 {
            let mut page = Page::new(kind, at);
            fill(page.bytes_mut());
            self.large.insert(at.number, page);
            return;
        }
        let bytes = self.allocate_private(at, guard);
        bytes.fill(0);
        page::init(bytes, kind, at);
        fill(bytes);
    }

    /// Creates a private overflow page for a value.
    pub(crate) fn create_value(&mut self, at: PageRef, body: &[u8], guard: &Guard) {
        let kind = page::PageKind::Value;
        match at.span {
            1 => self.create(kind, at, guard, |bytes| page::set_payload(bytes, body)),
            _ => drop(self.large.insert(at.number, Page::with_payload(kind, at, body))),
        }
    }

    /// Creates a private copy of a committed page.
    pub(crate) fn create_copy(&mut self, from: &[u8], at: PageRef, guard: &Guard) -> &mut [u8] {
        debug_assert_eq!(from.len(), at.len_bytes());
        let bytes: &mut [u8] = if at.span > 1 {
            let copy = Page::from_verified(from.to_vec());
            self.large.entry(at.number).insert_entry(copy).into_mut().bytes_mut()
        } else {
            let bytes = self.allocate_private(at, guard);
            bytes.copy_from_slice(from);
            bytes
        };
        page::set_reference(bytes, at);
        bytes
    }

    /// Returns whether `at` is a private page.
    #[inline]
    pub fn is_private(&self, at: PageRef) -> bool {
        if at.span > 1 {
            return self.large.get(&at.number).is_some_and(|page| page.reference() == at);
        }
        self.private_frame(at).is_some()
    }

    /// Returns a private page. Panics as [`CacheWriter::private_bytes`] does.
    pub fn private(&self, at: PageRef) -> PageView<'_> {
        if at.span > 1 {
            // Copying is acceptable: the writer rarely reads its own large pages, and those it reads are short.
            return PageView::Large(Arc::new(self.large[&at.number].clone()));
        }
        PageView::Frame(self.private_frame_bytes(at))
    }

    /// Returns the bytes of a private page.
    ///
    /// # Panics
    /// If there is no such page.
    pub(crate) fn private_bytes(&self, at: PageRef) -> &[u8] {
        if at.span > 1 { self.large[&at.number].bytes() } else { self.private_frame_bytes(at) }
    }

    fn private_frame_bytes(&self, at: PageRef) -> &[u8; PAGE_BYTES] {
        let id = self.private_frame(at).expect("private pages are always cached");
        // SAFETY: the entry is private, so no reader can reach the frame. The writer modifies it only through
        // `&mut self`, which the result's borrow of `self` excludes.
        unsafe { self.cache.memory.frames.bytes(id) }
    }

    /// Returns the bytes of a private page for writing. Panics as [`CacheWriter::private`] does.
    pub(crate) fn private_mut(&mut self, at: PageRef) -> &mut [u8] {
        if at.span > 1 {
            let page = self.large.get_mut(&at.number).expect("private pages are always cached");
            return page.bytes_mut();
        }
        let id = self.private_frame(at).expect("private pages are always cached");
        // SAFETY: the entry is private, and `self`, the only way to reach private frames, is mutably borrowed.
        unsafe { self.cache.memory.frames.bytes_mut(id) }
    }

    /// Drops a private page and returns whether it existed.
    pub(crate) fn drop_private(&mut self, at: PageRef) -> bool {
        if at.span > 1 {
            return self.take_large(at).is_some();
        }
        let Some(id) = self.private_frame(at) else { return false };
        self.slot(at).store(0, Ordering::Release);
        if self.spare.len() < MAX_SPARE_FRAMES {
            self.spare.push(id); // no reader ever saw it
        } else {
            self.cache.memory.pool().free.push(id);
        }
        true
    }

    /// Makes a private page public and dirty. Returns whether it existed.
    pub fn publish(&mut self, at: PageRef) -> bool {
        if at.span > 1 {
            let Some(page) = self.take_large(at) else { return false };
            self.cache.large.publish(at.number, Arc::new(page), self.cache.large_limit());
            return true;
        }
        let Some(id) = self.private_frame(at) else { return false };
        // The release store makes the frame's contents visible to readers that load the entry.
        self.slot(at).store((id + 1) | DIRTY, Ordering::Release);
        true
    }

    /// Drops a public page that is clean, or whose number is about to be reused.
    pub fn remove(&mut self, at: PageRef) {
        if at.span > 1 {
            self.cache.large.remove(at.number);
        } else if let Some(slot) = self.cache.table.get(at.number as usize) {
            let mut entry = slot.load(Ordering::Relaxed);
            if entry & DIRTY != 0 {
                // No other thread evicts a dirty page, so a plain store is enough. An atomic swap would be slower,
                // because the CPU first waits for all earlier writes.
                slot.store(0, Ordering::Release);
            } else {
                entry = slot.swap(0, Ordering::AcqRel);
            }
            self.retire_frame(at, entry);
        }
    }

    /// Evicts a public page that belongs only to older roots, unless it is dirty. Readers of those roots reload it from
    /// disk.
    pub(crate) fn evict_if_clean(&mut self, at: PageRef) {
        if at.span == 1
            && let Some(slot) = self.cache.table.get(at.number as usize)
            && slot.load(Ordering::Relaxed) & DIRTY == 0
        {
            let entry = slot.swap(0, Ordering::AcqRel);
            self.retire_frame(at, entry);
        }
    }

    /// Queues the frame, if any, of a public entry that was just removed from the table.
    fn retire_frame(&mut self, at: PageRef, entry: u32) {
        assert_eq!(entry & PRIVATE, 0, "page {} is not public", at.number);
        self.retired.extend((entry & ID_MASK).checked_sub(1));
    }

    /// Schedules the deferred release of the frames of dropped pages. Called after each commit.
    pub(crate) fn release_retired(&mut self, guard: &Guard) {
        if !self.retired.is_empty() {
            let retired = std::mem::take(&mut self.retired);
            self.retired.reserve(retired.len());
            let memory = &self.cache.memory;
            memory.release_later(&mut memory.pool(), retired, guard);
            guard.flush();
        }
    }

    /// Runs one step of returning cold memory to the OS ([`super::cold`]). First returns the writer's spare and retired
    /// frames to the pool, because a block is released only if all of its frames are free.
    pub(crate) fn release_cold_memory(&mut self) {
        self.release_retired(&pin());
        self.cache.memory.pool().free.append(&mut self.spare);
        self.sweep.step(&self.cache);
    }

    /// Returns the frame number of the cached page `at`, private or public, for the writer's bookkeeping.
    pub fn frame(&self, at: PageRef) -> Option<FrameId> {
        if at.span > 1 {
            return None;
        }
        let entry = self.cache.table.get(at.number as usize)?.load(Ordering::Relaxed);
        (entry & ID_MASK).checked_sub(1)
    }

    fn allocate_private(&mut self, at: PageRef, guard: &Guard) -> &mut [u8; PAGE_BYTES] {
        if self.spare.is_empty() {
            self.cache.take_frames(MAX_SPARE_FRAMES, &mut self.spare, guard);
        }
        let id = self.spare.pop().expect("the spare frames were just refilled");
        self.cache.memory.frames.clear_evictable(id);
        let entry = self.slot(at).swap((id + 1) | PRIVATE, Ordering::AcqRel);
        assert_eq!(entry & (PRIVATE | DIRTY), 0, "page {} is in use", at.number);
        // A reader that followed a corrupt reference may have loaded the free page from disk.
        self.retired.extend((entry & ID_MASK).checked_sub(1));
        // SAFETY: the frame was taken from the pool, its entry is private, and `self` is mutably borrowed.
        unsafe { self.cache.memory.frames.bytes_mut(id) }
    }

    fn private_frame(&self, at: PageRef) -> Option<FrameId> {
        let entry = self.slot(at).load(Ordering::Relaxed);
        (entry & PRIVATE != 0).then(|| (entry & ID_MASK) - 1)
    }

    fn take_large(&mut self, at: PageRef) -> Option<Page> {
        self.large.get(&at.number).filter(|page| page.reference() == at)?;
        self.large.remove(&at.number)
    }

    fn slot(&self, at: PageRef) -> &std::sync::atomic::AtomicU32 {
        self.cache.table.get_or_alloc(at.number as usize)
    }
}
