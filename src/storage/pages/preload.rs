//! Preloading: brings many pages into the kernel's page cache with few, paced requests.
//!
//! Work that needs much of a file would otherwise spend a request on each page. There are two methods:
//!
//! * If the file fits into memory, the first use of a page loads its whole *region*, an aligned 256 KiB. In whatever order the pages
//!   are used, that costs at most one sequential read of the file.
//! * Otherwise the caller names the pages that it needs next. They are read in file order, and close ones with one request.
//!
//! Other processes may leave less memory than expected, so that regions are evicted before their other pages are used. A region is
//! therefore loaded only once per *pass*, and a pass lasts several times as long as its loads took. Pages that are missing
//! again are loaded by the second method.
//!
//! The kernel's read-ahead can be several mebibytes long, and would delay the log. With the first method it is switched off, and
//! other reads get a shorter one if they turn out to be sequential.
//!
//! Preloading cannot change a result. It ignores errors, which the read that needs the page reports.

mod sequences;

use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use self::sequences::Sequences;
use crate::knobs;
use crate::storage::disk::DiskFile;
use crate::storage::disk::device::{Cause, Device, MAX_REQUEST_BYTES, REQUEST_COST, Requests};
use crate::storage::pages::nonblocking;
use crate::storage::pages::page::{PAGE_BYTES, PageRef};
use crate::sync::Mutex;

pub(crate) const REGION_BYTES: u64 = MAX_REQUEST_BYTES;

/// A region counts as cached if its first two pages are. `mincore` would be exact, but systemd's usual filter of system calls
/// forbids it.
const PROBE_BYTES: usize = 2 * PAGE_BYTES;

/// A pass lasts this long, plus `PASS_FACTOR` times the duration of its loads.
const MIN_PASS_DURATION: Duration = Duration::from_secs(5);
const PASS_FACTOR: u32 = 5;

/// The preloader of one file.
pub(crate) struct Preloader {
    file: Arc<dyn DiskFile>,
    device: Arc<Device>,
    pass: Mutex<Pass>,
    /// Whether nonblocking reads fail even for cached pages, as on some file systems.
    are_misses_unknown: AtomicBool,
}

#[derive(Default)]
struct Pass {
    ends_at: Duration,
    /// The length of the file when the pass began, or 0 if it does not fit into memory.
    len_bytes: u64,
    /// Indexed by region.
    is_visited: Vec<bool>,
    sequences: Sequences,
}

impl Preloader {
    pub(crate) fn new(file: Arc<dyn DiskFile>) -> Preloader {
        let device = file.device().cloned().unwrap_or_default();
        Preloader { file, device, pass: Mutex::default(), are_misses_unknown: false.into() }
    }

    pub(crate) fn device(&self) -> &Arc<Device> {
        &self.device
    }

    /// Returns whether the kernel can be expected to cache the whole file.
    pub(crate) fn fits_memory(&self) -> bool {
        self.current_pass().len_bytes > 0
    }

    /// Loads the region around `offset`, if the file fits into memory.
    pub(crate) fn load_region(&self, offset: u64) {
        let (index, pass) = ((offset / REGION_BYTES) as usize, self.current_pass());
        if pass.is_visited.get(index) != Some(&false) {
            return;
        }
        let start = index as u64 * REGION_BYTES;
        let len = REGION_BYTES.min(pass.len_bytes - start);
        drop(pass);
        let is_cached = self.probe(start, len);
        if !is_cached && !nonblocking::request_wait() {
            return;
        }
        if let Some(is_visited) = self.current_pass().is_visited.get_mut(index) {
            *is_visited = true;
        }
        if !is_cached {
            knobs::probe("region_loaded");
            let elapsed = self.read_slice(std::slice::from_ref(&(start..start + len)), Cause::Scan);
            self.current_pass().ends_at += PASS_FACTOR * elapsed;
            self.are_misses_unknown.store(!self.probe(start, len), Ordering::Relaxed);
        }
    }

    /// Records that a page is about to be read. If it continues a sequence, starts to read the rest of its region and the next.
    pub(crate) fn note_miss(&self, at: PageRef) {
        // Concurrent misses do not wait for each other.
        let Some(mut pass) = self.pass.try_lock() else { return };
        let region = at.offset() / REGION_BYTES;
        let is_sequential = pass.len_bytes > 0
            && pass.is_visited.get(region as usize) != Some(&true)
            && pass.sequences.record(region, at);
        drop(pass);
        if is_sequential {
            self.announce(&(at.offset()..(region + 2) * REGION_BYTES));
        }
    }

    /// Loads the pages that a scan needs next, after a nonblocking read of the first has failed.
    pub(crate) fn load_missed(&self, pages: Vec<PageRef>) {
        if !nonblocking::request_wait() {
            return;
        }
        // They are probably cached, and hints then cost less.
        if self.are_misses_unknown.load(Ordering::Relaxed) && self.fits_memory() {
            return self.announce_pages(pages);
        }
        knobs::probe("pages_preloaded");
        self.load_pages(pages, if self.device.is_fast() { 0 } else { REQUEST_COST }, Cause::Scan);
    }

    /// Loads `pages`, and the gaps of up to `max_gap_bytes` between them.
    pub(crate) fn load_pages(&self, pages: Vec<PageRef>, max_gap_bytes: u64, cause: Cause) {
        let runs = reads(pages, max_gap_bytes);
        let mut rest = &runs[..];
        while !rest.is_empty() {
            let limit = self.device.slice_cost();
            let fitting =
                (2..=rest.len()).take_while(|&len| requests(&rest[..len]).cost() <= limit);
            let (slice, later) = rest.split_at(1 + fitting.count());
            self.read_slice(slice, cause);
            rest = later;
        }
    }

    /// Loads adjacent bytes.
    pub(crate) fn load_range(&self, range: Range<u64>) {
        for start in range.clone().step_by(MAX_REQUEST_BYTES as usize) {
            self.read_slice(
                std::slice::from_ref(&(start..range.end.min(start + MAX_REQUEST_BYTES))),
                Cause::Scan,
            );
        }
    }

    /// Starts to read `pages` at once, adjacent ones with one request, and does not wait for them.
    pub(crate) fn announce_pages(&self, pages: Vec<PageRef>) {
        reads(pages, 0).iter().for_each(|run| self.announce(run));
    }

    /// Returns whether a region seems to be cached.
    fn probe(&self, start: u64, len: u64) -> bool {
        self.file.try_read_at(start, &mut [0; PROBE_BYTES][..PROBE_BYTES.min(len as usize)]).is_ok()
    }

    /// Reads all `runs` concurrently, and returns the time that took.
    fn read_slice(&self, runs: &[Range<u64>], cause: Cause) -> Duration {
        let mut buffer = Vec::new();
        let read = || {
            runs.iter().for_each(|run| self.announce(run));
            for run in runs {
                buffer.resize((run.end - run.start) as usize, 0);
                let _ = self.file.read_at(run.start, &mut buffer);
            }
        };
        self.device.run_slice(cause, requests(runs), read).1
    }

    fn announce(&self, run: &Range<u64>) {
        self.file.read_ahead(run.start, run.end - run.start);
    }

    fn current_pass(&self) -> MutexGuard<'_, Pass> {
        let (now, cache_bytes) = (self.device.host().now(), self.device.host().cache_bytes());
        let mut pass = self.pass.lock();
        if now >= pass.ends_at && cache_bytes > 0 {
            let len_bytes = self.file.len().ok().filter(|len| *len <= cache_bytes).unwrap_or(0);
            self.file.allow_kernel_read_ahead(len_bytes == 0);
            let is_visited = vec![false; len_bytes.div_ceil(REGION_BYTES) as usize];
            *pass =
                Pass { ends_at: now + MIN_PASS_DURATION, len_bytes, is_visited, ..Pass::default() };
        }
        pass
    }
}

/// Returns the requests for `pages` in file order. One may include gaps of up to `max_gap_bytes`.
pub(crate) fn runs(mut pages: Vec<PageRef>, max_gap_bytes: u64) -> Vec<Range<u64>> {
    pages.sort_unstable();
    let mut runs: Vec<_> = pages.into_iter().map(byte_range).collect();
    runs.dedup_by(|next, run| {
        let joins =
            next.start <= run.end + max_gap_bytes && next.end <= run.start + MAX_REQUEST_BYTES;
        if joins {
            run.end = run.end.max(next.end);
        }
        joins
    });
    runs
}

/// Works like [`runs`], but leaves out extents that exceed a request. They need no help, and their span may be corrupt.
fn reads(mut pages: Vec<PageRef>, max_gap_bytes: u64) -> Vec<Range<u64>> {
    pages.retain(|at| at.len_bytes() as u64 <= MAX_REQUEST_BYTES);
    runs(pages, max_gap_bytes)
}

fn byte_range(at: PageRef) -> Range<u64> {
    at.offset()..at.offset() + at.len_bytes() as u64
}

fn requests(runs: &[Range<u64>]) -> Requests {
    runs.iter().fold(Requests::default(), |sum, run| sum.plus(run.end - run.start))
}
