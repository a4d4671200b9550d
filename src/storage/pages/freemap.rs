//! The free map: tracks which pages may be allocated and which are still held by a reader.
//!
//! The map is a bitmap of the file, divided into *groups* of 32,512 pages ([`group`]). Each group is stored in its own
//! *map page*, and one *map root* lists the groups. Allocating or freeing a page changes a few bits in a word that is
//! likely in the CPU cache. A checkpoint writes only the groups that changed since the previous one. Opening reads only
//! the map root, and groups are loaded on first use. The cost of a checkpoint or of opening therefore does not grow
//! with the file.
//!
//! A page is *live* while it belongs to the newest root of the store (its latest committed state, not the map root),
//! and *dead* once it is replaced. A dead page becomes free when no *holder* contains it; a holder is an older root
//! that is still in use ([`holders`]).
//!
//! Commits normally allocate whole regions, so that a checkpoint needs few requests ([`regions`]). A small file, a file on a
//! nearly full disk and a compaction use every hole instead ([`allocate`]): single pages in address order, by a sweep that
//! restarts at every checkpoint, and extents first-fit. Both prefer low addresses, so that the end of the file (its *tail*)
//! empties and can be truncated ([`tail`]). Both first reuse short-lived pages, which no holder ever contained.
//!
//! A map page is itself a page of the file and is never overwritten. A checkpoint serializes a changed group into a new
//! page, and the old page is freed once the checkpoint is durable ([`Freemap::serialize`]). The payloads are:
//!
//! ```text
//! map page   the group's live pages, one bit each (see `group`)
//! map root   18 bytes for each group that overlaps the file, integers little-endian:
//!            0..14   reference to its map page; zeros if the group has no live page
//!            14..18  number of its pages below the end of the file that are not live
//! ```
//!
//! Pages that are dead but still held are written as free. That is safe because no holder survives a restart, after
//! which only the root that was checkpointed together with this map exists. If the meta page has no map root, the store
//! has never allocated a page.
//!
//! Loaded groups stay in memory, at 8 KiB per 127 MiB of file. There is no index over the groups. Allocation scans
//! their counters linearly, which is 800 groups for 100 GiB.

mod allocate;
mod group;
mod holders;
#[cfg(test)]
mod model;
mod regions;
mod serialize;
mod tail;
#[cfg(test)]
mod tests;

use std::ops::Range;

use crate::storage::error::StorageError;
use crate::storage::pages::meta::META_PAGES;
use crate::storage::pages::page::{PageRef, TxnId};

pub(crate) use group::GROUP_PAGES;
use group::Group;
use holders::Holders;
use regions::Claims;
pub(crate) use regions::{FreeSet, PageClass};

/// A run of adjacent pages: the first page number and the count.
pub(crate) type Run = (u64, u64);

/// The source of the map's own pages. The caller provides the I/O.
pub trait MapPages {
    /// Reads a page, verifies it against its header, and returns its payload.
    fn payload(&self, at: PageRef) -> Result<Vec<u8>, StorageError>;

    /// Returns the corruption error for a page with invalid contents.
    fn damaged(&self, at: PageRef, found: String) -> StorageError;
}

/// The free pages of a file, and the dead pages that will become free.
pub struct Freemap {
    /// The groups up to the end of the file, followed by any groups beyond a truncated end that the newest serialized
    /// map may still list.
    groups: Vec<Group>,
    /// Pages in the file.
    end: u64,
    /// Free pages in all groups, loaded or not, plus those in `recently_freed`.
    free_pages: u64,
    /// The page at which the sweep resumes.
    sweep_position: u64,
    /// Free pages that are reused first, in LIFO order. Their groups still mark them as dead, so that no search for
    /// free pages finds them.
    recently_freed: Vec<u64>,
    claims: Claims,
    /// The most pages that were live or held at once since the file was opened or truncated.
    peak_used_pages: u64,
    holders: Holders,
    /// The map root of the newest serialized map, and the end of the file in that map.
    root: Option<PageRef>,
    serialized_end: u64,
    in_flight: Option<serialize::Undo>,
}

impl Default for Freemap {
    fn default() -> Freemap {
        Freemap::new()
    }
}

impl Freemap {
    /// Creates the map of a file that contains only its meta pages.
    pub fn new() -> Freemap {
        let mut map = Freemap::from_groups(Vec::new(), 0, None);
        map.grow(META_PAGES);
        map.mark_allocated(0, META_PAGES);
        map.groups[0].changed = false;
        map.serialized_end = META_PAGES;
        map
    }

    fn from_groups(groups: Vec<Group>, end: u64, root: Option<PageRef>) -> Freemap {
        Freemap {
            free_pages: groups.iter().map(|group| u64::from(group.free())).sum(),
            groups,
            end,
            sweep_position: 0,
            recently_freed: Vec::new(),
            claims: Claims::default(),
            peak_used_pages: 0,
            holders: Holders::default(),
            root,
            serialized_end: end,
            in_flight: None,
        }
    }

    /// Returns the number of pages in the file. Everything beyond is free.
    pub fn end(&self) -> u64 {
        self.end
    }

    pub(crate) fn free_pages(&self) -> u64 {
        self.free_pages
    }

    pub(crate) fn live_pages(&self) -> u64 {
        self.end - self.held_pages() - self.free_pages
    }

    /// Returns the number of dead pages that are still held.
    pub(crate) fn held_pages(&self) -> u64 {
        self.holders.held_pages()
    }

    /// Returns the newest map root, to be stored in the meta page.
    pub fn root(&self) -> Option<PageRef> {
        self.root
    }

    /// Loads the groups that [`Freemap::retire`] and [`Freemap::free`] need for this page. Afterwards neither they nor
    /// [`Freemap::release`] can fail on it.
    pub(crate) fn ensure_loaded(
        &mut self,
        page: PageRef,
        source: &impl MapPages,
    ) -> Result<(), StorageError> {
        if page.end() > self.end {
            return Err(source
                .damaged(page, format!("a page past the end of the file ({} pages)", self.end)));
        }
        split_by_group(page.number, u64::from(page.span))
            .try_for_each(|(group, _)| self.load(group, source))
    }

    /// Reads all groups, for the consistency check.
    pub fn load_all(&mut self, source: &impl MapPages) -> Result<(), StorageError> {
        (0..self.groups.len()).try_for_each(|group| self.load(group, source))
    }

    /// Loads all readable groups, and returns the errors of the others.
    pub(crate) fn load_readable(&mut self, source: &impl MapPages) -> Vec<StorageError> {
        (0..self.groups.len()).filter_map(|group| self.load(group, source).err()).collect()
    }

    /// Returns whether any of these pages is in a group that is not loaded.
    pub(crate) fn is_any_unloaded(&self, pages: Range<u64>) -> bool {
        split_by_group(pages.start, pages.end - pages.start)
            .any(|(group, _)| self.groups.get(group).is_some_and(|group| !group.is_loaded()))
    }

    /// Returns the map page and the free page count of each group, in order.
    pub fn groups(&self) -> impl Iterator<Item = (Option<PageRef>, u32)> {
        self.groups.iter().map(|group| (group.page, group.free()))
    }

    /// Adds a hold on the root of transaction `txn`. Its pages are not reused until every hold has been released.
    pub fn hold(&mut self, txn: TxnId) {
        self.holders.hold(txn);
    }

    /// Releases one hold on root `txn`, and returns the pages that became free.
    pub fn release(&mut self, txn: TxnId) -> Vec<PageRef> {
        self.note_peak();
        let freed = self.holders.release(txn);
        freed.iter().for_each(|&page| self.mark_free(page));
        freed
    }

    /// Retires a page that transaction `death` replaced, so that neither that transaction's root nor any later one
    /// contains it. Returns whether the page is free immediately.
    pub fn retire(&mut self, page: PageRef, death: TxnId) -> bool {
        self.mark_dead(page);
        if self.holders.try_attach(page, death) {
            return false;
        }
        if page.span == 1 && !self.claims.is_claimed(page.number) {
            // No holder contains the page, not even the durable root, so it was allocated after the last checkpoint.
            // Reuse such short-lived pages first.
            self.recently_freed.push(page.number);
            self.free_pages += 1;
        } else {
            self.mark_free(page);
        }
        true
    }

    /// Frees a page that no root contains, such as one allocated by a transaction that was rolled back.
    pub fn free(&mut self, page: PageRef) {
        self.mark_dead(page);
        self.mark_free(page);
    }

    /// Returns whether all pages of this extent are live. Its groups must be loaded.
    pub fn is_live(&self, page: PageRef) -> bool {
        page.end() <= self.end
            && split_by_group(page.number, u64::from(page.span))
                .all(|(group, range)| self.groups[group].is_live(range))
    }

    /// Returns whether an extent that was live has been retired since. That would have loaded its groups.
    pub(crate) fn is_retired(&self, page: PageRef) -> bool {
        page.end() > self.end
            || split_by_group(page.number, u64::from(page.span)).any(|(group, range)| {
                self.groups[group].is_loaded() && !self.groups[group].is_live(range)
            })
    }

    /// Returns the free runs of the loaded groups. They are in address order, followed by the recently freed pages, and may be adjacent.
    pub(crate) fn unmerged_free_runs(&self) -> impl Iterator<Item = Run> {
        let loaded = (0_u64..).zip(&self.groups).filter(|(_, group)| group.is_loaded());
        let in_groups = loaded.flat_map(|(index, group)| {
            let first = index * GROUP_PAGES;
            group.runs().map(move |run| (first + u64::from(run.start), run.len() as u64))
        });
        in_groups.chain(self.recently_freed.iter().map(|&number| (number, 1)))
    }

    /// Returns the maximal free runs of the loaded groups, in address order.
    #[cfg(test)]
    pub(crate) fn free_runs(&self) -> Vec<Run> {
        let mut runs: Vec<Run> = self.unmerged_free_runs().collect();
        runs.sort_unstable();
        runs.dedup_by(|next, run| {
            let is_adjacent = run.0 + run.1 == next.0;
            run.1 += if is_adjacent { next.1 } else { 0 };
            is_adjacent
        });
        runs
    }

    /// Returns all dead pages that are still held.
    pub(crate) fn held_extents(&self) -> impl Iterator<Item = PageRef> {
        self.holders.held()
    }

    /// Returns the pages of the newest map and, while it is being written, the pages of the previous map that it
    /// replaces.
    pub(crate) fn map_pages(&self) -> impl Iterator<Item = PageRef> {
        self.newest_map_pages().chain(self.in_flight.iter().flat_map(serialize::Undo::superseded))
    }

    fn newest_map_pages(&self) -> impl Iterator<Item = PageRef> {
        self.groups.iter().filter_map(|group| group.page).chain(self.root)
    }

    fn load(&mut self, index: usize, source: &impl MapPages) -> Result<(), StorageError> {
        let group = &mut self.groups[index];
        if group.is_loaded() {
            return Ok(());
        }
        let at = group.page.expect("an unloaded group has a map page");
        let payload = source.payload(at)?;
        group.load(&payload, self.end).map_err(|found| source.damaged(at, found))
    }

    /// Extends the file with free pages. Its last group must be loaded.
    fn grow(&mut self, end: u64) {
        let groups = end.div_ceil(GROUP_PAGES);
        for index in self.groups.len() as u64..groups {
            self.groups.push(Group::beyond_end(index * GROUP_PAGES));
        }
        for (group, range) in split_by_group(self.end, end - self.end) {
            self.groups[group].mark_free(range);
        }
        self.free_pages += end - self.end;
        self.end = end;
    }

    /// Marks free pages as live.
    fn mark_allocated(&mut self, number: u64, pages: u64) {
        for (group, range) in split_by_group(number, pages) {
            self.groups[group].mark_allocated(range);
        }
        self.free_pages -= pages;
    }

    /// Marks live pages as dead.
    fn mark_dead(&mut self, page: PageRef) {
        for (group, range) in split_by_group(page.number, u64::from(page.span)) {
            self.groups[group].mark_dead(range);
        }
    }

    /// Marks dead pages as live.
    fn mark_live(&mut self, page: PageRef) {
        for (group, range) in split_by_group(page.number, u64::from(page.span)) {
            self.groups[group].mark_live(range);
        }
    }

    /// Marks dead pages as free.
    fn mark_free(&mut self, page: PageRef) {
        for (group, range) in split_by_group(page.number, u64::from(page.span)) {
            self.groups[group].mark_free(range);
        }
        self.free_pages += u64::from(page.span);
        self.claims.note_free(page.number, page.span);
    }
}

/// Returns the group of a page and its index in that group.
fn locate(number: u64) -> (usize, u32) {
    ((number / GROUP_PAGES) as usize, (number % GROUP_PAGES) as u32)
}

/// Splits an extent at group boundaries.
fn split_by_group(number: u64, pages: u64) -> impl Iterator<Item = (usize, Range<u32>)> {
    let (mut at, end) = (number, number + pages);
    std::iter::from_fn(move || {
        let (group, first) = locate(at);
        let pages = (end - at).min(GROUP_PAGES - u64::from(first));
        at += pages;
        (pages > 0).then(|| (group, first..first + pages as u32))
    })
}
