//! Validation of a node read from disk. It runs once, so that all later accesses are in bounds.

use super::{
    HEAD_BYTES, MAX_INLINE_VALUE_BYTES, MAX_LEVEL, MAX_NODE_PAGES, MAX_REMAINDER_BYTES,
    MAX_TREE_KEY_BYTES, Node, Payload, SLOT_BYTES, Slot,
};
use crate::storage::pages::page::{self, PageKind, span_of_payload, u16_at, u32_at};

impl Node<'_> {
    /// Checks everything that the accessors and searches rely on: cells within the page, strictly ascending keys and
    /// plausible references. The error describes the problem.
    pub(crate) fn validate(bytes: &[u8]) -> Result<(), String> {
        let node = Node { bytes };
        let at = page::reference(bytes);
        let is_leaf = page::kind(bytes) == PageKind::Leaf;
        if at.span > MAX_NODE_PAGES {
            return Err(format!("a node of {} pages", at.span));
        }
        if is_leaf != node.is_leaf() || node.level() > MAX_LEVEL {
            return Err(format!("a {:?} of level {}", page::kind(bytes), node.level()));
        }
        if node.count() == 0 {
            return Err(format!("a {:?} of {} cells", page::kind(bytes), node.count()));
        }
        let slots_end = node.slots_start() + node.count() * SLOT_BYTES;
        if slots_end > node.heap_start() || node.heap_start() > bytes.len() {
            return Err(format!(
                "{} cells from byte {}, a prefix of {} bytes",
                node.count(),
                node.heap_start(),
                node.prefix_len()
            ));
        }
        let mut live_bytes = 0;
        for slot in 0..node.count() {
            live_bytes += node
                .validate_cell(slot, at.birth)
                .map_err(|problem| format!("cell {slot}: {problem}"))?;
            if slot > usize::from(!is_leaf) && !node.is_greater_than_previous(slot) {
                return Err(format!("cell {slot}: its key is not greater than the previous key"));
            }
        }
        if live_bytes + node.dead() != bytes.len() - node.heap_start() {
            return Err(format!("{live_bytes} live and {} dead bytes", node.dead()));
        }
        Ok(())
    }

    /// Validates a cell and returns its length.
    fn validate_cell(&self, index: usize, birth: u64) -> Result<usize, String> {
        let slot = self.slot(index);
        let end = self.bytes.len();
        if slot.offset < self.heap_start() || slot.offset + self.fixed_bytes(&slot) > end {
            return Err(format!("offset {}", slot.offset));
        }
        let cell = &self.bytes[slot.offset..end];
        let len = self.cell_len(&slot);
        let key_len = self.prefix_len() + slot.suffix_len;
        if key_len > MAX_TREE_KEY_BYTES || len > cell.len() {
            return Err(format!("a key of {key_len} bytes in a cell of {len}"));
        }
        if !self.is_leaf() && index == 0 && slot.suffix_len > 0 {
            return Err("a branch whose first key is not empty".into());
        }
        if !is_zero_padded(&slot) {
            return Err(format!("a head of {:08x} for {} bytes", slot.head, slot.suffix_len));
        }
        if self.is_leaf() && !slot.is_extended {
            let value_len = usize::from(u16_at(cell, 0));
            if value_len > MAX_INLINE_VALUE_BYTES {
                return Err(format!("an inline value of {value_len} bytes"));
            }
            return Ok(len);
        }
        let (page, is_span_valid) = match self.payload(index) {
            Payload::Overflow { page, head, remainder, .. } => {
                let overflow_bytes =
                    u32_at(cell, 0).checked_sub((head.len() + remainder.len()) as u32);
                let span = overflow_bytes
                    .filter(|&overflow_bytes| overflow_bytes > 0)
                    .map(|overflow_bytes| span_of_payload(overflow_bytes as usize));
                (page, span == Some(page.span) && remainder.len() <= MAX_REMAINDER_BYTES)
            }
            Payload::Child(page, _) => (page, (1..=MAX_NODE_PAGES).contains(&page.span)),
            Payload::Inline(_) => unreachable!("inline values were handled above"),
        };
        if !is_span_valid || page.birth > birth {
            return Err(format!("a reference to {page}"));
        }
        Ok(len)
    }

    /// Returns whether the key at `slot` is greater than the previous one. Neither may be the first key of a branch,
    /// which lacks the prefix.
    fn is_greater_than_previous(&self, slot: usize) -> bool {
        let (before, this) = (self.slot(slot - 1), self.slot(slot));
        let key = |slot: &Slot| (slot.head, self.tail(slot), slot.suffix_len);
        key(&before) < key(&this)
    }
}

/// Returns whether the head of a short key is padded with zeros.
fn is_zero_padded(slot: &Slot) -> bool {
    match HEAD_BYTES.checked_sub(slot.suffix_len) {
        Some(padding @ 1..) => slot.head.trailing_zeros() as usize >= 8 * padding,
        _ => true,
    }
}
