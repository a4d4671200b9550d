//! Knobs and probes for the simulator.
//!
//! Some code runs only beyond a size that a simulated cluster never reaches: a checkpoint is postponed after 64 MiB of log,
//! a watch response is fragmented at 2 MiB. Knobs scale these sizes down, and probes count how often the code ran. Both are
//! per thread, because a simulated cluster runs on one. A real node never sets a knob. This module is not a stable API.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

/// Overrides of built-in constants. The default overrides nothing.
#[derive(Debug, Clone, Copy, Default)]
pub struct Knobs {
    /// Scales down the log sizes at which automatic checkpoints are scheduled, and the batches of a replay: they are
    /// divided by 2 to the power of this number.
    pub checkpoint_shift: u32,
    /// Bytes that a checkpoint writes between two syncs.
    pub checkpoint_chunk_bytes: Option<usize>,
    /// Maximum size of a fragment of an etcd watch response.
    pub fragment_bytes: Option<usize>,
    /// Whether to hash passwords on the calling thread, because the timing of another thread is not deterministic.
    pub hashes_inline: bool,
}

thread_local! {
    static KNOBS: Cell<Knobs> = Cell::default();
    static WRITE_COST_FACTOR: Cell<u32> = const { Cell::new(1) };
    static EXTRA_SLACK_PAGES: Cell<u64> = const { Cell::new(0) };
    static COMPACTION_SHIFT: Cell<u32> = const { Cell::new(0) };
    static SNAPSHOT_CHUNK_SHIFT: Cell<u32> = const { Cell::new(0) };
    static OPEN_LOG_SEGMENTS: Cell<Option<usize>> = const { Cell::new(None) };
    static PROBES: RefCell<BTreeMap<&'static str, u64>> = RefCell::default();
}

/// Sets the knobs of this thread and resets its probes.
pub fn set(knobs: Knobs) {
    KNOBS.set(knobs);
    WRITE_COST_FACTOR.set(1);
    EXTRA_SLACK_PAGES.set(0);
    COMPACTION_SHIFT.set(0);
    SNAPSHOT_CHUNK_SHIFT.set(0);
    OPEN_LOG_SEGMENTS.set(None);
    PROBES.take();
}

/// Returns the knobs of this thread.
#[inline]
pub fn get() -> Knobs {
    KNOBS.get()
}

/// Multiplies the estimated cost of every write, until the next [`set`]. The fields of [`Knobs`] are released and cannot change.
#[doc(hidden)]
pub fn set_write_cost_factor(factor: u32) {
    WRITE_COST_FACTOR.set(factor);
}

#[doc(hidden)]
#[inline]
pub fn write_cost_factor() -> u32 {
    WRITE_COST_FACTOR.get()
}

/// Lets a store of any size allocate by region and leave this many pages unused, until the next [`set`].
#[doc(hidden)]
pub fn set_extra_slack_pages(pages: u64) {
    EXTRA_SLACK_PAGES.set(pages);
}

#[inline]
pub(crate) fn extra_slack_pages() -> u64 {
    EXTRA_SLACK_PAGES.get()
}

/// Divides the sizes and the time from which a file is compacted by 2 to the power of `shift`, until the next [`set`].
#[doc(hidden)]
pub fn set_compaction_shift(shift: u32) {
    COMPACTION_SHIFT.set(shift);
}

#[doc(hidden)]
#[inline]
pub fn compaction_shift() -> u32 {
    COMPACTION_SHIFT.get()
}

/// Divides the chunks of a resumable snapshot, and the time between two saves of its position, by 2 to the power of `shift`, until
/// the next [`set`].
#[doc(hidden)]
pub fn set_snapshot_chunk_shift(shift: u32) {
    SNAPSHOT_CHUNK_SHIFT.set(shift);
}

#[doc(hidden)]
#[inline]
pub fn snapshot_chunk_shift() -> u32 {
    SNAPSHOT_CHUNK_SHIFT.get()
}

/// Keeps only this many segments of a log open, until the next [`set`].
#[doc(hidden)]
pub fn set_open_log_segments(count: usize) {
    OPEN_LOG_SEGMENTS.set(Some(count));
}

#[inline]
pub(crate) fn open_log_segments() -> Option<usize> {
    OPEN_LOG_SEGMENTS.get()
}

/// Returns how often this thread has passed each probe since [`set`].
pub fn probes() -> BTreeMap<&'static str, u64> {
    PROBES.with_borrow(Clone::clone)
}

/// Counts one pass through rarely executed code. Not for hot paths.
pub fn probe(name: &'static str) {
    PROBES.with_borrow_mut(|probes| *probes.entry(name).or_default() += 1);
}
