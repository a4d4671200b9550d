//! Key search within a node.
//!
//! The binary search over the key heads is branchless: the CPU would mispredict half of the branches, and each
//! misprediction costs as much as a dozen comparisons. Cells are read only when heads are equal.

use std::cmp::Ordering;

use super::{HEAD_BYTES, Node, SLOT_BYTES, decode_slot, key_head};
use crate::storage::pages::page::u32_at;

impl Node<'_> {
    /// Searches a leaf for `key`. Returns its slot (`Ok`) or its insertion point (`Err`).
    pub(crate) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let slots = self.slots();
        let Some(suffix) = self.strip_prefix(key) else {
            return Err(if key < self.prefix() { 0 } else { slots.len() });
        };
        let head = key_head(suffix);
        let mut slot = lower_bound(slots, head);
        let mut high = slots.len();
        while slot < high && u32_at(&slots[slot], 0) == head {
            // Usually only one slot has this head, so try the first before bisecting the rest.
            match self.compare(slot, suffix, head) {
                Ordering::Equal => return Ok(slot),
                Ordering::Greater => return Err(slot),
                Ordering::Less => slot += 1,
            }
            let middle = slot + (high - slot) / 2;
            if middle < high {
                match self.compare(middle, suffix, head) {
                    Ordering::Equal => return Ok(middle),
                    Ordering::Greater => high = middle,
                    Ordering::Less => slot = middle + 1,
                }
            }
        }
        Err(slot)
    }

    /// Returns whether all keys of a leaf are less than `key`.
    pub(crate) fn is_all_less_than(&self, key: &[u8]) -> bool {
        let Some(suffix) = self.strip_prefix(key) else { return key > self.prefix() };
        self.compare(self.count() - 1, suffix, key_head(suffix)).is_lt()
    }

    /// Returns the slot of the child of a branch that covers `key`: the last slot whose key is not greater.
    pub(crate) fn child_slot(&self, key: &[u8]) -> usize {
        let slots = self.slots();
        let Some(suffix) = self.strip_prefix(key) else {
            return if key < self.prefix() { 0 } else { slots.len() - 1 };
        };
        let head = key_head(suffix);
        // Skip the first slot: it has no lower bound, so it sorts before every key.
        let mut slot = 1 + lower_bound(&slots[1..], head);
        let mut high = slots.len();
        while slot < high && u32_at(&slots[slot], 0) == head {
            let middle = slot + (high - slot) / 2;
            match self.compare(middle, suffix, head) {
                Ordering::Equal => return middle,
                Ordering::Greater => high = middle,
                Ordering::Less => slot = middle + 1,
            }
        }
        slot - 1
    }

    /// Compares the key at `slot` with the key that has `suffix` after the prefix. `head` is the head of `suffix`.
    fn compare(&self, slot: usize, suffix: &[u8], head: u32) -> Ordering {
        let slot = decode_slot(&self.slots()[slot]);
        slot.head.cmp(&head).then_with(|| {
            // The heads are equal. If either key ends within its head, it is a prefix of the other key, so the lengths
            // decide and the cell need not be read.
            match slot.suffix_len.min(suffix.len()) <= HEAD_BYTES {
                true => slot.suffix_len.cmp(&suffix.len()),
                false => self.tail(&slot).cmp(&suffix[HEAD_BYTES..]),
            }
        })
    }
}

/// Returns the first slot whose head is not less than `head`.
fn lower_bound(slots: &[[u8; SLOT_BYTES]], head: u32) -> usize {
    let mut base = 0;
    let mut size = slots.len();
    while size > 1 {
        let half = size / 2;
        // Compiles to a conditional move.
        base = if u32_at(&slots[base + half - 1], 0) < head { base + half } else { base };
        size -= half;
    }
    base + usize::from(size == 1 && u32_at(&slots[base], 0) < head)
}
