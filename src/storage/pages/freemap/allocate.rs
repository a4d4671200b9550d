//! Allocation that uses every hole.

use super::{Claims, Freemap, GROUP_PAGES, MapPages, locate};
use crate::storage::error::StorageError;

impl Freemap {
    /// Allocates `span` adjacent pages and returns the first page number. An extent stays within one group, unless it
    /// is longer than a group, in which case it starts at a group boundary.
    pub fn allocate(&mut self, span: u32, source: &impl MapPages) -> Result<u64, StorageError> {
        match span {
            0 => panic!("cannot allocate an extent of zero pages"),
            1 => self.allocate_page(source),
            _ => self.allocate_extent(span, source),
        }
    }

    /// Returns the page at which [`Freemap::allocate`] would allocate `span` pages, or `None` if it would extend the
    /// file.
    pub(crate) fn peek_allocation(
        &mut self,
        span: u32,
        source: &impl MapPages,
    ) -> Result<Option<u64>, StorageError> {
        match (span, self.recently_freed.last()) {
            (1, Some(&number)) => Ok(Some(number)),
            (1, None) => self.sweep(source),
            _ => self.find_extent(span, source),
        }
    }

    /// Restarts the sweep, releases all claimed regions, and turns the pages in `recently_freed` into ordinary free pages.
    pub(crate) fn restart_sweep(&mut self) {
        for number in std::mem::take(&mut self.recently_freed) {
            let (group, at) = locate(number);
            self.groups[group].mark_free(at..at + 1);
        }
        self.sweep_position = 0;
        self.claims = Claims::default();
    }

    fn allocate_page(&mut self, source: &impl MapPages) -> Result<u64, StorageError> {
        if let Some(number) = self.recently_freed.pop() {
            let (group, at) = locate(number);
            self.groups[group].mark_live(at..at + 1);
            self.free_pages -= 1;
            return Ok(number);
        }
        let Some(number) = self.sweep(source)? else { return self.append(1, source) };
        self.mark_allocated(number, 1);
        self.sweep_position = number + 1;
        Ok(number)
    }

    /// Advances the sweep to the next free page. `recently_freed` must be empty.
    fn sweep(&mut self, source: &impl MapPages) -> Result<Option<u64>, StorageError> {
        if self.free_pages == 0 {
            return Ok(None);
        }
        loop {
            let (index, from) = locate(self.sweep_position);
            if index >= self.groups.len() {
                self.sweep_position = 0; // wrap around: the free pages are before the sweep position
                continue;
            }
            if self.groups[index].free() > 0 {
                self.load(index, source)?;
                if let Some(at) = self.groups[index].find_page(from) {
                    self.sweep_position = self.sweep_position - u64::from(from) + u64::from(at);
                    return Ok(Some(self.sweep_position));
                }
            }
            self.sweep_position = (index as u64 + 1) * GROUP_PAGES;
        }
    }

    fn allocate_extent(&mut self, span: u32, source: &impl MapPages) -> Result<u64, StorageError> {
        let Some(number) = self.find_extent(span, source)? else {
            return self.append(span, source);
        };
        self.mark_allocated(number, u64::from(span));
        Ok(number)
    }

    /// Finds the first free run of at least `span` pages.
    fn find_extent(
        &mut self,
        span: u32,
        source: &impl MapPages,
    ) -> Result<Option<u64>, StorageError> {
        for index in 0..self.groups.len() {
            if self.groups[index].may_have_run(span) {
                self.load(index, source)?;
                if let Some(at) = self.groups[index].find_run(span) {
                    return Ok(Some(index as u64 * GROUP_PAGES + u64::from(at)));
                }
            }
        }
        Ok(None)
    }

    /// Allocates an extent by extending the file. The extent starts in the free pages at the end of the file, if the
    /// group boundary allows it.
    fn append(&mut self, span: u32, source: &impl MapPages) -> Result<u64, StorageError> {
        let (last, in_last) = locate(self.end - 1);
        self.load(last, source)?;
        let tail =
            last as u64 * GROUP_PAGES + u64::from(self.groups[last].free_run_start(in_last + 1));
        let pages = u64::from(span);
        let fits = tail % GROUP_PAGES + pages <= GROUP_PAGES;
        let number = if fits { tail } else { tail.next_multiple_of(GROUP_PAGES) };
        self.grow(number + pages);
        self.mark_allocated(number, pages);
        Ok(number)
    }
}
