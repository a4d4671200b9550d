//! The *free tail*: the run of free pages at the end of the file, which can be truncated.
//!
//! The search for the start of the tail stops at a group that is not loaded. To get the tail's full length, first call
//! `ensure_loaded` with the last page of the file.

use super::{Claims, Freemap, GROUP_PAGES, locate, split_by_group};
use crate::storage::pages::page::PageRef;

impl Freemap {
    /// Moves the end of the file down to the start of the free tail.
    pub(crate) fn truncate_tail(&mut self) {
        let start = self.tail_start(self.recently_freed_pages());
        let is_in_tail = |number: &mut u64| *number >= start;
        for number in self.recently_freed.extract_if(.., is_in_tail) {
            let (group, at) = locate(number);
            self.groups[group].mark_free(at..at + 1);
        }
        for (group, range) in split_by_group(start, self.end - start) {
            self.groups[group].mark_beyond_end(range);
        }
        self.free_pages -= self.end - start;
        self.end = start;
        self.peak_used_pages = self.peak_used_pages.min(start);
        self.claims = Claims::default();
    }

    /// Returns the number of pages that [`Freemap::truncate_tail`] removes, either now or once the next serialization
    /// has moved the map's own pages out of the tail. Serialization moves the map's pages whenever this number is not
    /// zero.
    pub(crate) fn tail_pages(&self) -> u64 {
        let start = self.movable_tail_start();
        let in_tail = self.newest_map_pages().filter(|page| page.number >= start);
        self.end - start - in_tail.map(|page| u64::from(page.span)).sum::<u64>()
    }

    /// Returns the start of the file's final run of pages that are free or belong to the newest map.
    pub(super) fn movable_tail_start(&self) -> u64 {
        self.tail_start(self.recently_freed_pages().chain(self.newest_map_pages()))
    }

    fn recently_freed_pages(&self) -> impl Iterator<Item = PageRef> {
        self.recently_freed.iter().map(|&number| PageRef { number, birth: 0, span: 1 })
    }

    /// Returns the start of the file's final run of pages that are free or in `movable`.
    fn tail_start(&self, movable: impl Iterator<Item = PageRef>) -> u64 {
        let mut at = self.free_run_start(self.end);
        let mut movable: Vec<PageRef> = movable.collect();
        movable.sort_unstable();
        while let Some(page) = movable.pop_if(|page| page.end() == at) {
            at = self.free_run_start(page.number);
        }
        at
    }

    /// Returns the start of the free run that ends just before `end`. Meta pages are never free, so some page always
    /// precedes the run.
    fn free_run_start(&self, mut end: u64) -> u64 {
        loop {
            let (group, at) = locate(end - 1);
            if !self.groups[group].is_loaded() {
                return end;
            }
            let start = self.groups[group].free_run_start(at + 1);
            end = group as u64 * GROUP_PAGES + u64::from(start);
            if start > 0 {
                return end;
            }
        }
    }
}
