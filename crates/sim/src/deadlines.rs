//! The comparison of a reported deadline with the model's.
//!
//! The model has deadlines by the log clock. A node must subtract exactly the offset from the wall clocks that the log records.

use std::cell::RefCell;

use crate::exemptions::EARLIER_CLOCK_OFFSET;
use crate::report::Findings;

/// The offsets that a node may use.
#[derive(Default)]
pub struct Deadlines {
    findings: Findings,
    offsets: RefCell<Offsets>,
}

#[derive(Default)]
struct Offsets {
    current_ms: i64,
    /// A node that lags still has one of these, and a response may have been under way.
    earlier_ms: Vec<i64>,
}

impl Deadlines {
    pub fn new(findings: &Findings) -> Deadlines {
        Deadlines { findings: findings.clone(), offsets: RefCell::default() }
    }

    pub fn note_offset(&self, ahead_ms: i64) {
        let Offsets { current_ms, earlier_ms } = &mut *self.offsets.borrow_mut();
        earlier_ms.push(std::mem::replace(current_ms, ahead_ms));
    }

    /// Requires the current offset from now on. All nodes must have it.
    pub fn forget_earlier_offsets(&self) {
        self.offsets.borrow_mut().earlier_ms.clear();
    }

    /// Returns whether `wall_ms` is the time `log_ms` of the log clock.
    pub fn agree(&self, log_ms: u64, wall_ms: u64) -> bool {
        let (offsets, used_ms) =
            (self.offsets.borrow(), log_ms.wrapping_sub(wall_ms).cast_signed());
        used_ms == offsets.current_ms
            || self.findings.exempts(EARLIER_CLOCK_OFFSET, offsets.earlier_ms.contains(&used_ms))
    }
}
