//! Knobs and probes for the simulator.
//!
//! Some code runs only beyond a size that a simulated cluster never reaches: a checkpoint is postponed after 64 MiB of log,
//! a watch response is fragmented at 2 MiB. Knobs scale these sizes down, and probes count how often the code ran. Both are
//! per thread, because a simulated cluster runs on one. A real node never sets a knob.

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
    /// Multiplies the estimated cost of every write.
    pub write_cost_factor: Option<u32>,
    /// Lets a store of any size allocate by region and leave this many pages unused.
    pub extra_slack_pages: u64,
    /// Scales down, like `checkpoint_shift`, the sizes and the time from which a file is compacted.
    pub compaction_shift: u32,
    /// Scales down the chunks of a resumable snapshot, and the time between two saves of its position.
    pub snapshot_chunk_shift: u32,
    /// The number of segments that a log keeps open.
    pub open_log_segments: Option<usize>,
}

thread_local! {
    static KNOBS: Cell<Knobs> = Cell::default();
    static PROBES: RefCell<BTreeMap<&'static str, u64>> = RefCell::default();
}

/// Sets the knobs of this thread and resets its probes.
pub fn set(knobs: Knobs) {
    KNOBS.set(knobs);
    PROBES.take();
}

/// Returns the knobs of this thread.
#[inline]
pub fn get() -> Knobs {
    KNOBS.get()
}

/// Changes some knobs of this thread.
pub fn change(change: impl FnOnce(&mut Knobs)) {
    let mut knobs = get();
    change(&mut knobs);
    KNOBS.set(knobs);
}

/// Returns how often this thread has passed each probe since [`set`].
pub fn probes() -> BTreeMap<&'static str, u64> {
    PROBES.with_borrow(Clone::clone)
}

/// Counts one pass through rarely executed code. Not for hot paths.
pub fn probe(name: &'static str) {
    PROBES.with_borrow_mut(|probes| *probes.entry(name).or_default() += 1);
}
