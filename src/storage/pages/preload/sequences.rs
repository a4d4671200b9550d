//! The detection of sequential reads, such as those of a range delete in keys that were written in order.

use crate::storage::pages::page::PageRef;

/// The number of regions that are observed at once.
const SLOTS: usize = 32;

/// A read continues a sequence if it skips at most this many pages.
const MAX_SKIPPED_PAGES: u64 = 4;

#[derive(Default)]
pub(super) struct Sequences([Sequence; SLOTS]);

#[derive(Default)]
struct Sequence {
    /// The page after the last read.
    end: u64,
    reported_region: Option<u64>,
}

impl Sequences {
    /// Records a read in `region`, and returns whether it is the first there that continues a sequence.
    pub(crate) fn record(&mut self, region: u64, at: PageRef) -> bool {
        let slot = |region: u64| region as usize % SLOTS;
        let continues = [region, region.wrapping_sub(1)].into_iter().any(|region| {
            let end = self.0[slot(region)].end;
            (end..=end + MAX_SKIPPED_PAGES).contains(&at.number)
        });
        let sequence = &mut self.0[slot(region)];
        sequence.end = at.end();
        continues && sequence.reported_region.replace(region) != Some(region)
    }
}
