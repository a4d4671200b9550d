//! The warm-up: loads the records into the page cache, level by level and in file order.
//!
//! That takes about one request per region, whereas the writes and reads that need these pages would take one each. It fills the
//! store's own cache, because the kernel may evict its copy at any time. Records that do not fit are not warmed up at all.

use std::time::Duration;

use super::root::RECORDS;
use super::snapshot::Snapshot;
use crate::knobs;
use crate::storage::btree::node::Node;
use crate::storage::disk::device::{Cause, REQUEST_COST};
use crate::storage::pages::cache::pin;
use crate::storage::pages::page::{self, PageKind, PageRef};
use crate::storage::pages::pager::Pages;
use crate::types::KeyRange;

/// The pages of one step.
const STEP_BYTES: usize = 2 << 20;

/// Reading a gap costs less than writing one, so longer ones are included.
const MAX_GAP_BYTES: u64 = 2 * REQUEST_COST;

/// The bytes of a cell and its slot besides the key and the value.
const RECORD_OVERHEAD_BYTES: u64 = 24;

/// A warm-up in progress. It keeps its root pinned.
pub struct WarmUp {
    snapshot: Snapshot,
    /// The remaining pages of the current level, in reverse file order.
    level: Vec<PageRef>,
    next_level: Vec<PageRef>,
    /// The room for further pages. It also ends the walk of a corrupt tree.
    remaining_bytes: u64,
    estimate: Duration,
}

impl Snapshot {
    /// Begins a warm-up, if the records fit into the page cache.
    pub(crate) fn warm_up(&self) -> Option<WarmUp> {
        let (root, device) = (self.tree_root(RECORDS)?, self.device()?);
        let page_bytes = self.record_page_bytes()?;
        let remaining_bytes = self.pager().cache().optional_bytes();
        (page_bytes <= remaining_bytes).then(|| WarmUp {
            snapshot: self.clone(),
            level: vec![root],
            next_level: Vec::new(),
            remaining_bytes,
            // After random writes, leaves make up half of their regions.
            estimate: device.time_to_transfer(2 * page_bytes),
        })
    }

    /// Estimates the size of the records' pages, without history. After random writes, leaves are about two thirds full.
    pub(super) fn record_page_bytes(&self) -> Option<u64> {
        let totals = self.totals(&KeyRange::default()).ok()??;
        Some((totals.bytes + totals.keys * RECORD_OVERHEAD_BYTES) / 2 * 3)
    }
}

impl WarmUp {
    /// Returns the expected duration of all steps.
    pub fn estimate(&self) -> Duration {
        self.estimate
    }

    /// Loads some pages, and returns the rest of the warm-up, if any. The read that needs a page reports any error.
    pub fn step(mut self) -> Option<WarmUp> {
        let (mut pages, mut bytes) = (Vec::new(), 0);
        while let Some(at) = self.level.pop_if(|_| bytes < STEP_BYTES) {
            bytes += at.len_bytes();
            pages.push(at);
        }
        let pager = self.snapshot.pager();
        let missing =
            Vec::from_iter(pages.iter().copied().filter(|at| !pager.cache().contains(*at)));
        if !missing.is_empty() {
            knobs::probe("warmed_up");
            pager.preloader().load_pages(missing, MAX_GAP_BYTES, Cause::WarmUp);
        }
        for at in pages {
            let guard = &pin();
            let page = pager.page(at, guard).ok()?;
            if !matches!(page::kind(&page), PageKind::Branch | PageKind::Leaf) {
                continue;
            }
            for below in Node::new(&page).references() {
                if let Some(rest) = self.remaining_bytes.checked_sub(below.len_bytes() as u64) {
                    self.remaining_bytes = rest;
                    self.next_level.push(below);
                }
            }
        }
        if self.level.is_empty() {
            self.level = std::mem::take(&mut self.next_level);
            self.level.sort_unstable_by(|a, b| b.cmp(a));
        }
        (!self.level.is_empty()).then_some(self)
    }
}
