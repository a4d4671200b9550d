//! The share of a table that one user may fill.
//!
//! The rule is a dynamic threshold (Choudhury and Hahne, 1998): the more of the table is in use, the less a user may hold. One
//! user can fill eight ninths of it, and a second one eight ninths of the rest. A user who holds little is refused last.

/// A user may hold this many times what is still free.
const HELD_PER_FREE: u64 = 8;

/// Returns whether a user who holds `held` of a table may take more of the `free` rest.
pub fn is_within_share(held: u64, free: u64) -> bool {
    held < free.saturating_mul(HELD_PER_FREE)
}
