//! The gaps between the dirty pages of one request.
//!
//! Random writes free random pages, so even a well-chosen region has some that are still in use. Writing around them would take a
//! request for every few pages. A checkpoint instead writes them again with the bytes that they already have, which costs as much
//! bandwidth as relocating them would.
//!
//! A crash keeps any subset of the written sectors, and each has the same contents either way. The log relies on the same when it
//! appends to a partly filled block. Nothing else writes pages during a checkpoint, so a gap cannot change between its read and its write. The bytes come from
//! the page cache if possible. Those that are read must match their checksum, so that a faulty read does not become permanent.

use std::io;
use std::ops::Range;
use std::time::Duration;

use crate::knobs;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::disk::device::{Cause, Requests};
use crate::storage::pages::cache::pin;
use crate::storage::pages::freemap::FreeSet;
use crate::storage::pages::page::{self, PAGE_BYTES, PageRef, seal};
use crate::storage::pages::pager::Pager;

/// The recent duration of reading a run. It ranges from a copy out of the kernel's cache to many requests around the cached pages.
#[derive(Default)]
pub(super) struct ReadTime(Duration);

impl ReadTime {
    /// Returns whether a read is expected to take less than `saved`. The expectation decays, so that it is measured again.
    fn is_below(&mut self, saved: Duration) -> bool {
        self.0 -= self.0 / 64;
        self.0 < saved
    }

    fn record(&mut self, elapsed: Duration) {
        self.0 = (3 * self.0 + elapsed) / 4;
    }
}

/// Fills the gaps between `pages` in `buffer`, which spans them. Returns the gaps that must not be written. `free` is `None` if
/// that applies to all.
pub(super) fn fill(
    pager: &Pager,
    free: Option<&FreeSet>,
    pages: &[PageRef],
    buffer: &mut [u8],
    read_time: &mut ReadTime,
) -> Vec<Range<u64>> {
    let between = pages.windows(2).map(|pair| pair[0].end()..pair[1].number);
    let mut gaps = Vec::from_iter(between.filter(|gap| !gap.is_empty()));
    let Some(free) = free else { return gaps };
    let count = gaps.len();
    let mut run = Run { pager, free, first: pages[0].number, buffer, stored: Vec::new() };
    gaps.retain(|gap| !planted(PlantedBug::GapNotPreserved) && !run.fill(gap.clone()));
    let saved = pager.device().time_to_transfer(PAGE_BYTES as u64) * gaps.len() as u32;
    if !gaps.is_empty() && read_time.is_below(saved) && run.read(gaps[0].start, read_time).is_ok() {
        knobs::probe("gaps_read");
        gaps.retain(|gap| !run.fill(gap.clone()));
    }
    if gaps.len() < count {
        knobs::probe("gaps_written");
    }
    gaps
}

/// Adjacent pages that one request can write.
struct Run<'a> {
    pager: &'a Pager,
    free: &'a FreeSet,
    /// The number of the first page.
    first: u64,
    buffer: &'a mut [u8],
    /// The current bytes of the file, once they have been read.
    stored: Vec<u8>,
}

impl Run<'_> {
    /// Copies the pages of `gap` that are in use into the buffer. Returns whether all were found.
    fn fill(&mut self, mut gap: Range<u64>) -> bool {
        while let Some(number) = gap.find(|number| !self.free.contains(*number)) {
            let offset = |number: u64| (number - self.first) as usize * PAGE_BYTES;
            let (rest, guard) = (offset(number)..offset(gap.end), &pin());
            // The span only selects the part of the cache. If the number was reused after the checkpoint began, nobody needs
            // the old page.
            let cached = (1..=2)
                .find_map(|span| self.pager.cache().get(PageRef { number, birth: 0, span }, guard));
            let found =
                cached.as_deref().or_else(|| verified(self.stored.get(rest.clone())?, number));
            let Some(page) = found.filter(|page| page.len() <= rest.len()) else { return false };
            let copy = &mut self.buffer[rest][..page.len()];
            copy.copy_from_slice(page);
            seal(copy);
            gap.start = number + (page.len() / PAGE_BYTES) as u64;
        }
        true
    }

    /// Reads the run, of which the page `missing` is needed. A file that does not fit into memory is cached in single pages, and a
    /// read around those would take as many requests as it saves. There it fails unless the kernel has the whole run.
    fn read(&mut self, missing: u64, read_time: &mut ReadTime) -> io::Result<()> {
        let (pager, offset) = (self.pager, self.first * PAGE_BYTES as u64);
        let (file, mut bytes) = (pager.file(), vec![0; self.buffer.len()]);
        if pager.preloader().fits_memory() {
            let requests = Requests::default().plus(bytes.len() as u64);
            let read = || pager.time_miss(|| file.read_at(offset, &mut bytes));
            let (result, elapsed) = pager.device().run_slice(Cause::Gaps, requests, read);
            read_time.record(elapsed);
            result?;
        } else {
            // A refused read may still be submitted to the device, so try a single page first.
            file.try_read_at(missing * PAGE_BYTES as u64, &mut bytes[..PAGE_BYTES])?;
            file.try_read_at(offset, &mut bytes)?;
        }
        self.stored = bytes;
        Ok(())
    }
}

/// Returns the start of `bytes` if it is an intact page with this number.
fn verified(bytes: &[u8], number: u64) -> Option<&[u8]> {
    let at = PageRef { number, ..page::reference(bytes) };
    bytes.get(..at.len_bytes()).filter(|page| at.span > 0 && page::verify(page, at).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_reads_are_rarely_tried_until_they_are_fast_again() {
        let (mut time, saved) = (ReadTime::default(), Duration::from_millis(1));
        let mut count_reads = |elapsed| {
            let mut reads = 0;
            for _ in 0..1_000 {
                if time.is_below(saved) {
                    time.record(elapsed);
                    reads += 1;
                }
            }
            reads
        };
        assert!((1..20).contains(&count_reads(10 * saved)));
        assert!(count_reads(saved / 2) > 900);
    }
}
