//! Allocation by region, which lets a checkpoint write many pages with one request.
//!
//! A *region* is 64 aligned pages: one word of the bitmap, and one request. Pages with similar lifetimes form a *class*. A class
//! claims a region until the next checkpoint, and fills all its free pages before it claims another. It prefers regions that are
//! mostly free, and extends the file rather than use one that is nearly full.
//!
//! That leaves holes unused. The file is therefore extended only while it is at most a sixth larger than the most pages that were in
//! use at once, which is its length if every hole is used.

use std::ops::RangeInclusive;

use super::{Freemap, GROUP_PAGES, MapPages, locate};
use crate::knobs;
use crate::storage::error::StorageError;

const REGION_PAGES: u64 = 64;

/// A longer extent is worth a request of its own, and would leave much of a region unused.
const MAX_SPAN: u32 = 8;

/// A file of up to 8 MiB uses every hole.
const SMALL_FILE_PAGES: u64 = 2_048;

/// The file may exceed the peak of the pages in use by that number divided by this.
const SLACK_DIVISOR: u64 = 6;

/// For nodes the limit is lower, so that they leave slack for the other classes.
const NODE_SLACK_DIVISOR: u64 = 10;

/// A group with fewer free pages is not read from disk only to be searched.
const MIN_FREE_TO_LOAD: u32 = GROUP_PAGES as u32 / 16;

/// Pages that are kept together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PageClass {
    /// Nodes that any write may replace.
    Nodes,
    /// Nodes that are freed in the order in which they were written.
    History,
    /// Overflow pages.
    Values,
}

/// A place where a class can find its next region.
enum Source {
    /// A region with this many free pages.
    Free(RangeInclusive<u32>),
    /// The end of the file, within the slack of this divisor.
    End(u64),
}

const SOURCES: usize = 6;

impl PageClass {
    /// Returns the sources in the order of preference.
    fn sources(self) -> [Source; SOURCES] {
        use Source::{End, Free};
        let [first, second, third, fourth] = match self {
            PageClass::Nodes => {
                [Free(40..=55), Free(56..=64), Free(24..=64), End(NODE_SLACK_DIVISOR)]
            }
            PageClass::History | PageClass::Values => {
                [Free(56..=64), End(SLACK_DIVISOR), Free(40..=64), Free(24..=64)]
            }
        };
        [first, second, third, fourth, Free(16..=64), Free(8..=64)]
    }
}

/// The regions that were claimed since the last checkpoint.
#[derive(Default)]
pub(super) struct Claims {
    by_region: Vec<Option<Claim>>,
    /// For each class, its regions that may have free pages. The last one is used first.
    open: [Vec<u64>; 3],
    /// For each class and source, the region at which the search resumes.
    positions: [[u64; SOURCES]; 3],
    /// The pages of unclaimed regions that were freed since the searches began.
    freed_pages: u64,
}

#[derive(Clone, Copy)]
struct Claim {
    class: PageClass,
    is_open: bool,
}

impl Claims {
    pub(crate) fn is_claimed(&self, number: u64) -> bool {
        self.by_region.get((number / REGION_PAGES) as usize).is_some_and(Option::is_some)
    }

    /// Records that pages have become free. If their region is going to be written, they are reused first.
    pub(crate) fn note_free(&mut self, number: u64, span: u32) {
        let region = number / REGION_PAGES;
        let Some(Some(claim)) = self.by_region.get_mut(region as usize) else {
            self.freed_pages += u64::from(span);
            return;
        };
        if !std::mem::replace(&mut claim.is_open, true) {
            self.open[claim.class as usize].push(region);
        }
    }

    fn claim(&mut self, region: u64, class: PageClass) {
        self.by_region.resize(self.by_region.len().max(region as usize + 1), None);
        self.by_region[region as usize] = Some(Claim { class, is_open: true });
        self.open[class as usize].push(region);
    }
}

impl Freemap {
    /// Works like [`Freemap::allocate`], but places the pages near the others of `class` if it can.
    pub(crate) fn allocate_in(
        &mut self,
        class: PageClass,
        span: u32,
        pages: &impl MapPages,
    ) -> Result<u64, StorageError> {
        let is_small = self.end <= SMALL_FILE_PAGES && knobs::get().extra_slack_pages == 0;
        // `recently_freed` has pages only if no region could be found for them.
        if span > MAX_SPAN || is_small || span == 1 && !self.recently_freed.is_empty() {
            return self.allocate(span, pages);
        }
        loop {
            let Some(&region) = self.claims.open[class as usize].last() else {
                match self.next_region(class, span, pages)? {
                    Some(region) => self.claims.claim(region, class),
                    None => return self.allocate(span, pages),
                }
                knobs::probe("region_claimed");
                continue;
            };
            if let Some(first) = first_run(self.free_mask(region), span) {
                self.mark_allocated(region * REGION_PAGES + first, span.into());
                return Ok(region * REGION_PAGES + first);
            }
            self.claims.open[class as usize].pop();
            self.claims.by_region[region as usize] = Some(Claim { class, is_open: false });
        }
    }

    /// Updates the peak of the pages in use. Call it before many are freed.
    pub(super) fn note_peak(&mut self) {
        self.peak_used_pages = self.peak_used_pages.max(self.end - self.free_pages);
    }

    /// Finds an unclaimed region with `span` adjacent free pages.
    fn next_region(
        &mut self,
        class: PageClass,
        span: u32,
        pages: &impl MapPages,
    ) -> Result<Option<u64>, StorageError> {
        // With this threshold, repeated searches cost a constant time for each freed page.
        if self.claims.freed_pages > self.end / REGION_PAGES {
            (self.claims.positions, self.claims.freed_pages) = Default::default();
        }
        for (index, source) in class.sources().into_iter().enumerate() {
            let found = match source {
                Source::End(divisor) => self.append_region(divisor, pages)?,
                Source::Free(count) => {
                    let from = self.claims.positions[class as usize][index];
                    let found = self.find_region(from, count, span, pages)?;
                    self.claims.positions[class as usize][index] =
                        found.unwrap_or(self.end / REGION_PAGES);
                    found
                }
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn find_region(
        &mut self,
        mut region: u64,
        free_pages: RangeInclusive<u32>,
        span: u32,
        pages: &impl MapPages,
    ) -> Result<Option<u64>, StorageError> {
        while region * REGION_PAGES < self.end {
            let (index, _) = locate(region * REGION_PAGES);
            let group = &self.groups[index];
            if group.free() < if group.is_loaded() { *free_pages.start() } else { MIN_FREE_TO_LOAD }
            {
                region = (index as u64 + 1) * GROUP_PAGES / REGION_PAGES;
                continue;
            }
            self.load(index, pages)?;
            let mask = self.free_mask(region);
            if free_pages.contains(&mask.count_ones())
                && first_run(mask, span).is_some()
                && !self.claims.is_claimed(region * REGION_PAGES)
            {
                return Ok(Some(region));
            }
            region += 1;
        }
        Ok(None)
    }

    fn append_region(
        &mut self,
        slack_divisor: u64,
        pages: &impl MapPages,
    ) -> Result<Option<u64>, StorageError> {
        self.note_peak();
        let (region, peak) = (self.end.div_ceil(REGION_PAGES), self.peak_used_pages);
        let end = (region + 1) * REGION_PAGES;
        if end > peak + peak / slack_divisor + knobs::get().extra_slack_pages {
            return Ok(None);
        }
        self.load(locate(self.end - 1).0, pages)?;
        self.grow(end);
        Ok(Some(region))
    }

    /// Returns a bit for each free page of a region, whose group must be loaded.
    fn free_mask(&self, region: u64) -> u64 {
        let (group, first) = locate(region * REGION_PAGES);
        self.groups[group].free_mask(first)
    }

    /// Returns the pages that are free now, as far as the map is loaded.
    pub(crate) fn free_set(&self) -> FreeSet {
        let masks = (0..self.end.div_ceil(REGION_PAGES)).map(|region| {
            let is_loaded = self.groups[locate(region * REGION_PAGES).0].is_loaded();
            if is_loaded { self.free_mask(region) } else { 0 }
        });
        FreeSet(masks.collect())
    }
}

/// A copy of the free pages, at 32 KiB per GiB of file.
pub(crate) struct FreeSet(Vec<u64>);

impl FreeSet {
    pub(crate) fn contains(&self, number: u64) -> bool {
        let mask = self.0.get((number / REGION_PAGES) as usize);
        mask.is_some_and(|mask| mask >> (number % REGION_PAGES) & 1 == 1)
    }
}

/// Returns the position of the first `len` adjacent bits that are set.
fn first_run(mask: u64, len: u32) -> Option<u64> {
    let starts = (1..len).fold(mask, |starts, shift| starts & mask >> shift);
    (starts != 0).then(|| starts.trailing_zeros().into())
}
