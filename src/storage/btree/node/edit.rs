//! In-place editing of a node.

use super::{
    COUNT_OFFSET, Cell, DEAD_OFFSET, HEAD_BYTES, HEAP_OFFSET, INLINE_CELL_BYTES, LEVEL_OFFSET,
    NODE_HEADER_BYTES, Node, OVERFLOW_CELL_BYTES, PREFIX_LEN_OFFSET, Payload, SLOT_BYTES, Slot,
    Summary, encode_slot, key_head, prefix_len_of,
};
use crate::storage::pages::page::PageRef;

/// A mutable view of a node. Callers must ensure that an inserted cell fits and starts with the node's prefix
/// ([`Node::has_room_for`]).
pub(crate) struct NodeMut<'a> {
    bytes: &'a mut [u8],
}

impl Node<'_> {
    /// Returns whether [`NodeMut::insert`] can insert this cell once `removed_bytes` of other cells are removed.
    pub(crate) fn has_room_for(&self, cell: &Cell<'_>, removed_bytes: usize) -> bool {
        self.strip_prefix(cell.key).is_some()
            && self.used_bytes() - removed_bytes + cell.size(self.prefix_len()) <= self.bytes.len()
    }
}

impl<'a> NodeMut<'a> {
    pub(crate) fn new(bytes: &'a mut [u8]) -> NodeMut<'a> {
        NodeMut { bytes }
    }

    /// Writes the sorted `cells` into a new page.
    pub(crate) fn fill(bytes: &'a mut [u8], level: u8, cells: &[Cell<'_>]) {
        let prefix_len = prefix_len_of(level, cells);
        let prefix = cells.last().map_or(&[][..], |last| &last.key[..prefix_len]);
        let mut node = NodeMut::init(bytes, level, prefix);
        cells.iter().for_each(|cell| node.push(cell));
    }

    /// Initializes an empty node whose keys will all start with `prefix`, except the first key of a branch.
    pub(crate) fn init(bytes: &'a mut [u8], level: u8, prefix: &[u8]) -> NodeMut<'a> {
        let heap_start = bytes.len();
        bytes[NODE_HEADER_BYTES..][..prefix.len()].copy_from_slice(prefix);
        bytes[LEVEL_OFFSET] = level;
        let mut node = NodeMut { bytes };
        node.put_u16(PREFIX_LEN_OFFSET, prefix.len());
        node.put_u16(HEAP_OFFSET, heap_start);
        node
    }

    /// Appends a cell whose key is greater than all others.
    pub(crate) fn push(&mut self, cell: &Cell<'_>) {
        self.insert(self.as_node().count(), cell);
    }

    /// Inserts `cell` before `slot`. The node must have enough space, counting its dead bytes.
    pub(crate) fn insert(&mut self, slot: usize, cell: &Cell<'_>) {
        let node = self.as_node();
        let (count, is_unbounded) = (node.count(), slot == 0 && !node.is_leaf());
        // The first cell of a branch covers all keys below the second, so its own key is not stored.
        let suffix = if is_unbounded { &[] } else { &cell.key[node.prefix_len()..] };
        let tail = suffix.get(HEAD_BYTES..).unwrap_or_default();
        let len = tail.len() + cell.payload.len();
        let slots_start = node.slots_start();
        let slots_end = slots_start + (count + 1) * SLOT_BYTES;
        if slots_end + len > self.as_node().heap_start() {
            self.compact();
        }
        let offset = self
            .as_node()
            .heap_start()
            .checked_sub(len)
            .expect("the caller checked that the cell fits");
        assert!(slots_end <= offset, "the cell does not fit in the node");
        encode_cell(&mut self.bytes[offset..offset + len], tail, &cell.payload);
        let slot_at = slots_start + slot * SLOT_BYTES;
        if slot < count {
            self.bytes.copy_within(slot_at..slots_end - SLOT_BYTES, slot_at + SLOT_BYTES);
        }
        let is_extended = cell.payload.is_extended();
        let decoded_slot =
            Slot { head: key_head(suffix), offset, suffix_len: suffix.len(), is_extended };
        self.bytes[slot_at..slot_at + SLOT_BYTES].copy_from_slice(&encode_slot(&decoded_slot));
        self.put_u16(HEAP_OFFSET, offset);
        self.put_u16(COUNT_OFFSET, count + 1);
    }

    pub(crate) fn remove(&mut self, slot: usize) {
        let (count, dead) = (self.as_node().count(), self.as_node().dead());
        let len = self.as_node().cell_size(slot) - SLOT_BYTES;
        let slots_start = self.as_node().slots_start();
        let slot_at = slots_start + slot * SLOT_BYTES;
        let slots_end = slots_start + count * SLOT_BYTES;
        self.bytes.copy_within(slot_at + SLOT_BYTES..slots_end, slot_at);
        self.put_u16(COUNT_OFFSET, count - 1);
        self.put_u16(DEAD_OFFSET, dead + len);
    }

    /// Replaces the value of the leaf cell at `slot`, in place if both values are inline and of equal length. The node
    /// must have enough space.
    pub(crate) fn set_value(&mut self, slot: usize, cell: &Cell<'_>) {
        let node = self.as_node();
        if let (Payload::Inline(old), Payload::Inline(new)) = (node.payload(slot), &cell.payload)
            && old.len() == new.len()
        {
            let decoded_slot = node.slot(slot);
            let value_at = decoded_slot.offset + INLINE_CELL_BYTES + decoded_slot.tail_len();
            self.bytes[value_at..][..new.len()].copy_from_slice(new);
            return;
        }
        self.remove(slot);
        self.insert(slot, cell);
    }

    /// Points the branch's cell at `slot` to another child, whose totals are then pending.
    pub(crate) fn set_child(&mut self, slot: usize, child: PageRef) {
        self.set_child_with(slot, child, Summary::Pending);
    }

    pub(crate) fn set_child_with(&mut self, slot: usize, child: PageRef, summary: Summary) {
        let at = self.as_node().slot(slot).offset;
        child.encode(&mut self.bytes[at..]);
        self.set_summary(slot, summary);
    }

    /// Sets the summary of the branch's cell at `slot`. Returns `false` if the cell has no space for one.
    pub(crate) fn set_summary(&mut self, slot: usize, summary: Summary) -> bool {
        let slot = self.as_node().slot(slot);
        if slot.is_extended {
            summary.encode(&mut self.bytes[slot.offset..]);
        }
        slot.is_extended
    }

    /// Points the out-of-line leaf cell at `slot` to a relocated overflow page.
    pub(crate) fn set_value_page(&mut self, slot: usize, value: PageRef) {
        let at = self.as_node().slot(slot).offset + OVERFLOW_CELL_BYTES - PageRef::ENCODED_BYTES;
        value.encode(&mut self.bytes[at..]);
    }

    /// Moves all cells to the end of the page, so that no bytes between them are dead.
    fn compact(&mut self) {
        let old = self.bytes.to_vec();
        let old = Node { bytes: &old };
        let mut heap_start = self.bytes.len();
        for slot in 0..old.count() {
            let decoded_slot = old.slot(slot);
            let len = old.cell_len(&decoded_slot);
            heap_start -= len;
            self.bytes[heap_start..heap_start + len]
                .copy_from_slice(&old.bytes[decoded_slot.offset..][..len]);
            let slot_at = old.slots_start() + slot * SLOT_BYTES;
            let moved = encode_slot(&Slot { offset: heap_start, ..decoded_slot });
            self.bytes[slot_at..slot_at + SLOT_BYTES].copy_from_slice(&moved);
        }
        self.put_u16(HEAP_OFFSET, heap_start);
        self.put_u16(DEAD_OFFSET, 0);
    }

    fn as_node(&self) -> Node<'_> {
        Node { bytes: self.bytes }
    }

    fn put_u16(&mut self, at: usize, value: usize) {
        let value = u16::try_from(value).expect("a node is smaller than 64 KiB");
        self.bytes[at..at + 2].copy_from_slice(&value.to_le_bytes());
    }
}

fn encode_cell(out: &mut [u8], tail: &[u8], payload: &Payload<'_>) {
    match payload {
        Payload::Inline(value) => {
            out[0..2].copy_from_slice(&(value.len() as u16).to_le_bytes());
            out[INLINE_CELL_BYTES..][..tail.len()].copy_from_slice(tail);
            out[INLINE_CELL_BYTES + tail.len()..].copy_from_slice(value);
        }
        Payload::Overflow { head, len_bytes, page, remainder } => {
            out[0..4].copy_from_slice(&len_bytes.to_le_bytes());
            out[4] = head.len() as u8;
            page.encode(&mut out[5..]);
            out[OVERFLOW_CELL_BYTES..][..tail.len()].copy_from_slice(tail);
            let value = &mut out[OVERFLOW_CELL_BYTES + tail.len()..];
            value[..head.len()].copy_from_slice(head);
            value[head.len()..].copy_from_slice(remainder);
        }
        Payload::Child(page, summary) => {
            page.encode(out);
            summary.encode(out);
            out[payload.len()..].copy_from_slice(tail);
        }
    }
}
