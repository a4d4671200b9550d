//! Verification of the B-tree file: a full traversal, and incremental scrubbing.

pub(crate) mod check;
mod claims;
pub mod position;
pub(crate) mod scrub;
pub(crate) mod walk;
