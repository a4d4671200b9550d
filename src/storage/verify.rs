//! Verification of the B-tree file: a full traversal, and incremental scrubbing.

pub mod check;
mod claims;
pub mod position;
pub mod scrub;
pub(crate) mod walk;
