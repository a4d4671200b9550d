//! Verification of the B-tree file: a full traversal, and incremental scrubbing.

pub mod check;
pub mod scrub;
pub(crate) mod walk;
