//! Decoded cells, with which the tree algorithms work.

use super::{
    BRANCH_CELL_BYTES, HEAD_BYTES, INLINE_CELL_BYTES, OVERFLOW_CELL_BYTES, SLOT_BYTES, Summary,
    TOTALS_BYTES,
};
use crate::storage::pages::page::PageRef;

/// A decoded entry of a node, with its full key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cell<'a> {
    pub key: &'a [u8],
    pub payload: Payload<'a>,
}

/// The contents of a cell besides its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Payload<'a> {
    /// In a leaf: the value itself.
    Inline(&'a [u8]),
    /// In a leaf: a value of `len_bytes`, which consists of `head`, the payload of the overflow page, and `remainder`.
    Overflow { head: &'a [u8], len_bytes: u32, page: PageRef, remainder: &'a [u8] },
    /// In a branch: the reference to a child, and its totals.
    Child(PageRef, Summary),
}

impl<'a> Payload<'a> {
    /// Returns the part of the value that is stored in the leaf: all of an inline value, or the head of a large one.
    pub fn head(&self) -> &'a [u8] {
        match *self {
            Payload::Inline(value) => value,
            Payload::Overflow { head, .. } => head,
            Payload::Child(..) => unreachable!("a branch cell has no value"),
        }
    }

    /// Returns the length of the whole value.
    #[inline]
    pub fn value_len(&self) -> usize {
        match *self {
            Payload::Overflow { len_bytes, .. } => len_bytes as usize,
            _ => self.head().len(),
        }
    }

    /// Returns whether the cell has the longer of the two layouts of its level.
    pub(super) fn is_extended(&self) -> bool {
        !matches!(self, Payload::Inline(_) | Payload::Child(_, Summary::Absent))
    }

    /// Returns the size of the cell without its key.
    pub(super) fn len(&self) -> usize {
        match self {
            Payload::Inline(value) => INLINE_CELL_BYTES + value.len(),
            Payload::Overflow { head, remainder, .. } => {
                OVERFLOW_CELL_BYTES + head.len() + remainder.len()
            }
            Payload::Child(_, Summary::Absent) => BRANCH_CELL_BYTES,
            Payload::Child(..) => BRANCH_CELL_BYTES + TOTALS_BYTES,
        }
    }
}

impl Cell<'_> {
    /// Returns the size of the cell and its slot in a node with a prefix of `prefix_len` bytes.
    pub(crate) fn size(&self, prefix_len: usize) -> usize {
        SLOT_BYTES + self.len(prefix_len)
    }

    /// Returns the size of the cell without its slot.
    fn len(&self, prefix_len: usize) -> usize {
        self.key.len().saturating_sub(prefix_len + HEAD_BYTES) + self.payload.len()
    }
}
