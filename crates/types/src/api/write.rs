//! Write results.

use serde::{Deserialize, Serialize};

use crate::types::Revision;

/// The result of a put.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Written {
    /// The revision of this write, which is the key's new `mod_revision`.
    pub revision: Revision,
    /// The revision that created the key.
    pub create_revision: Revision,
    /// The number of writes since the key was created.
    pub version: u64,
}

/// The result of deleting a range of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletedRange {
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The store's revision after the delete.
    pub revision: Revision,
}

/// The result of a range delete with a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DeletedBatch {
    /// The number of keys that were deleted.
    pub deleted: u64,
    /// The store's revision after the delete.
    pub revision: Revision,
    /// Whether keys remain in the range.
    pub more: bool,
}

impl DeletedBatch {
    /// Creates a response from its fields.
    pub fn new(deleted: u64, revision: Revision, more: bool) -> DeletedBatch {
        DeletedBatch { deleted, revision, more }
    }
}
