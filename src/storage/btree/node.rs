//! B-tree nodes: the sorted cells of a leaf or branch page.
//!
//! A node is a slotted page. The slot array follows the header and grows upward; cells grow downward from the end of
//! the page. Slots are in key order, so an insert shifts eight-byte slots and never a cell. A removed cell leaves dead
//! bytes, and the node is compacted when an insert needs them.
//!
//! A search is dominated by memory latency, so it should touch few cache lines. The common *prefix* of the node's keys
//! is stored once, after the header. The next four bytes of each key, the *key head* (just "head" in the layout below),
//! are stored in the slot as an integer. Binary search compares these integers and reads cells only to break ties.
//! Prefix and key head are not repeated in the cell. Bytes 0..28 are the common page header (`pages::page`).
//!
//! ```text
//! 28..30  number of cells           34      level: 0 for a leaf, else its children's plus 1
//! 30..32  offset of lowest cell     35      zero
//! 32..34  dead bytes among cells    36..38  length of the prefix, 38..40 zeros
//! 40..    the prefix, then the slots: head u32 (its four bytes read as a big-endian
//!         number, stored little-endian), offset of the cell u16, length u16 of the key after
//!         the prefix (bit 15: out of line, or with totals)
//! …end    cells
//!
//! leaf cell     value length u16, key after prefix and head, value
//! out of line   value length u32, length of its inline part u8, reference to the overflow
//!               page, key after prefix and head, inline part of the value, remainder
//! branch cell   reference to the child, [totals], key after prefix and head
//! ```
//!
//! A head of fewer than four bytes is padded with zeros; the length distinguishes `a` from `a\0`. The child of a branch
//! cell holds the keys from that cell's key up to, but excluding, the next cell's key. The first cell has no lower
//! bound, so its key is always empty and is ignored for the prefix.
//!
//! A value longer than [`MAX_INLINE_VALUE_BYTES`] is stored *out of line*, in an overflow page. The caller may keep the
//! value's first bytes in the leaf, where they can be read without the rest. These bytes are the *value head*, which is
//! unrelated to the key head. The rest of the value is its *body*. If the body is longer than its overflow page can hold,
//! the *remainder* is in the leaf too.
//!
//! Only this module and its submodules know the byte layout of a node. `edit` modifies a node. `validate` checks a node
//! read from disk, after which all accesses are in bounds. The tree algorithms work with [`Cell`]s.

mod cell;
mod edit;
mod search;
mod summary;
#[cfg(test)]
mod tests;
mod validate;

pub(crate) use self::cell::{Cell, Payload};
pub(crate) use self::edit::NodeMut;
pub(crate) use self::summary::{Summary, Totals};

use crate::storage::migrate::formats::lower_remainder_limit;
use crate::storage::pages::page::{HEADER_BYTES, PAGE_BYTES, PageRef, u16_at, u32_at};
use crate::types::MAX_KEY_BYTES;

/// Maximum key length in a tree, in bytes: a user key plus space for an index's prefix.
pub const MAX_TREE_KEY_BYTES: usize = MAX_KEY_BYTES + 64;

/// Maximum length of an inline value; larger ones get an overflow page. A one-page leaf holds two values of this length
/// with keys of up to 64 bytes. With a lower limit, such values would get overflow pages that are half empty and must
/// be written in addition to the leaf.
pub(crate) const MAX_INLINE_VALUE_BYTES: usize =
    (PAGE_BYTES - NODE_HEADER_BYTES) / 2 - (SLOT_BYTES + INLINE_CELL_BYTES + 64);

/// Maximum length of the part of an out-of-line value that stays in the leaf.
pub(crate) const MAX_VALUE_HEAD_BYTES: usize = u8::MAX as usize;

/// Maximum length of a value's remainder. Two of them share a leaf if their keys are short. A remainder that has a leaf
/// to itself takes as much space as it would in the overflow page.
const MAX_REMAINDER_BYTES: usize = 1_984;

/// Maximum span of an overflow page whose value has a remainder. A read has to copy such a value, which is not worth a
/// saving of less than a ninth.
const MAX_SPAN_WITH_REMAINDER: usize = 8;

/// Bytes of a node before its slots.
pub(crate) const NODE_HEADER_BYTES: usize = HEADER_BYTES + 8;

/// Maximum length of a node in pages. The largest node is a branch with three children, too few to be split, and keys
/// of maximum length.
pub(crate) const MAX_NODE_PAGES: u32 = (NODE_HEADER_BYTES
    + 3 * (SLOT_BYTES + BRANCH_CELL_BYTES + TOTALS_BYTES + MAX_TREE_KEY_BYTES))
    .div_ceil(PAGE_BYTES) as u32;

/// Upper limit of a node's level. No file can reach it: a file has at most 2^32 pages, and every branch has at least
/// two children.
pub(crate) const MAX_LEVEL: u8 = 40;

const COUNT_OFFSET: usize = 28;
const HEAP_OFFSET: usize = 30;
const DEAD_OFFSET: usize = 32;
const LEVEL_OFFSET: usize = 34;
const PREFIX_LEN_OFFSET: usize = 36;
const SLOT_BYTES: usize = 8;
const HEAD_BYTES: usize = 4;
const INLINE_CELL_BYTES: usize = 2;
const OVERFLOW_CELL_BYTES: usize = 4 + 1 + PageRef::ENCODED_BYTES;
const BRANCH_CELL_BYTES: usize = PageRef::ENCODED_BYTES;
const TOTALS_BYTES: usize = 12;
const EXTENDED: u16 = 1 << 15;

/// A decoded slot.
#[derive(Clone, Copy)]
struct Slot {
    head: u32,
    offset: usize,
    /// Length of the key after the prefix.
    suffix_len: usize,
    /// In a leaf, whether the value is out of line. In a branch, whether the cell has totals.
    is_extended: bool,
}

impl Slot {
    /// Returns the length of the key's *tail*: the bytes after prefix and head, which the cell stores.
    fn tail_len(&self) -> usize {
        self.suffix_len.saturating_sub(HEAD_BYTES)
    }
}

/// A read-only view of a node.
#[derive(Clone, Copy)]
pub(crate) struct Node<'a> {
    bytes: &'a [u8],
}

impl<'a> Node<'a> {
    /// Interprets a leaf or branch page as a node.
    pub(crate) fn new(bytes: &'a [u8]) -> Node<'a> {
        Node { bytes }
    }

    #[inline]
    pub(crate) fn count(&self) -> usize {
        u16_at(self.bytes, COUNT_OFFSET).into()
    }

    /// Returns the height above the leaves.
    #[inline]
    pub(crate) fn level(&self) -> u8 {
        self.bytes[LEVEL_OFFSET]
    }

    #[inline]
    pub(crate) fn is_leaf(&self) -> bool {
        self.level() == 0
    }

    /// Returns whether this is a branch with only one child. No commit creates one, but the file compaction of release
    /// 0.4 did. It works like any other branch.
    pub(crate) fn has_single_child(&self) -> bool {
        !self.is_leaf() && self.count() == 1
    }

    /// Returns the common prefix of the keys.
    #[inline]
    pub(crate) fn prefix(&self) -> &'a [u8] {
        &self.bytes[NODE_HEADER_BYTES..][..self.prefix_len()]
    }

    #[inline]
    pub(crate) fn prefix_len(&self) -> usize {
        u16_at(self.bytes, PREFIX_LEN_OFFSET).into()
    }

    /// Strips the node's prefix from `key`, or returns `None` if `key` does not start with it.
    #[inline]
    fn strip_prefix<'k>(&self, key: &'k [u8]) -> Option<&'k [u8]> {
        // Random keys rarely share a prefix, and even an empty comparison costs a function call.
        if self.prefix_len() == 0 { Some(key) } else { key.strip_prefix(self.prefix()) }
    }

    /// Returns the children of a branch, or the overflow pages of a leaf.
    pub(crate) fn references(&self) -> impl Iterator<Item = PageRef> {
        (0..self.count()).filter_map(|slot| match self.payload(slot) {
            Payload::Child(page, _) | Payload::Overflow { page, .. } => Some(page),
            Payload::Inline(_) => None,
        })
    }

    /// Returns the child at `slot` of a branch.
    #[inline]
    pub(crate) fn child(&self, slot: usize) -> PageRef {
        debug_assert!(!self.is_leaf());
        PageRef::decode(&self.bytes[self.slot(slot).offset..])
    }

    /// Returns the payload of the cell at `slot`.
    #[inline]
    pub(crate) fn payload(&self, slot: usize) -> Payload<'a> {
        self.payload_of(&self.slot(slot))
    }

    #[inline]
    fn payload_of(&self, slot: &Slot) -> Payload<'a> {
        let cell = &self.bytes[slot.offset..];
        if !self.is_leaf() {
            return Payload::Child(PageRef::decode(cell), Summary::decode(slot, cell));
        }
        if slot.is_extended {
            let head_at = OVERFLOW_CELL_BYTES + slot.tail_len();
            let (head, rest) = cell[head_at..].split_at(cell[4].into());
            return Payload::Overflow {
                head,
                remainder: &rest[..stored_remainder_len(cell)],
                len_bytes: u32_at(cell, 0),
                page: PageRef::decode(&cell[5..]),
            };
        }
        let value_at = INLINE_CELL_BYTES + slot.tail_len();
        Payload::Inline(&cell[value_at..][..u16_at(cell, 0).into()])
    }

    /// Appends the key at `slot` to `out`.
    pub(crate) fn key_into(&self, slot: usize, out: &mut Vec<u8>) {
        if slot == 0 && !self.is_leaf() {
            return; // no lower bound, and thus no prefix
        }
        let slot = self.slot(slot);
        out.extend_from_slice(self.prefix());
        out.extend_from_slice(&slot.head.to_be_bytes()[..slot.suffix_len.min(HEAD_BYTES)]);
        out.extend_from_slice(self.tail(&slot));
    }

    /// Returns the payload at `slot` of a leaf and writes its key to `key`, which must already start with the prefix.
    #[inline]
    pub(crate) fn entry_into(&self, slot: usize, key: &mut Vec<u8>) -> Payload<'a> {
        let decoded_slot = self.slot(slot);
        key.truncate(self.prefix_len());
        if decoded_slot.suffix_len >= HEAD_BYTES {
            key.extend_from_slice(&decoded_slot.head.to_be_bytes());
            key.extend_from_slice(self.tail(&decoded_slot));
        } else {
            key.extend_from_slice(&decoded_slot.head.to_be_bytes()[..decoded_slot.suffix_len]);
        }
        self.payload_of(&decoded_slot)
    }

    /// Returns the key at `slot`.
    pub(crate) fn key(&self, slot: usize) -> Vec<u8> {
        let mut key = Vec::with_capacity(self.prefix_len() + self.slot(slot).suffix_len);
        self.key_into(slot, &mut key);
        key
    }

    /// Returns all keys in one contiguous buffer.
    pub(crate) fn keys(&self) -> Keys {
        let key_bytes: usize =
            self.slots().iter().map(|slot| self.prefix_len() + decode_slot(slot).suffix_len).sum();
        let mut keys =
            Keys { bytes: Vec::with_capacity(key_bytes), ends: Vec::with_capacity(self.count()) };
        for slot in 0..self.count() {
            self.key_into(slot, &mut keys.bytes);
            keys.ends.push(keys.bytes.len());
        }
        keys
    }

    /// Returns all cells. `keys` must come from [`Node::keys`].
    pub(crate) fn cells<'k>(self, keys: &'k Keys) -> impl Iterator<Item = Cell<'k>>
    where
        'a: 'k,
    {
        (0..self.count()).map(move |slot| Cell { key: keys.get(slot), payload: self.payload(slot) })
    }

    /// Returns the bytes that the node needs once compacted.
    #[inline]
    pub(crate) fn used_bytes(&self) -> usize {
        self.slots_start() + self.count() * SLOT_BYTES + (self.bytes.len() - self.heap_start())
            - self.dead()
    }

    /// Returns the size of the cell at `slot`, including its slot.
    pub(crate) fn cell_size(&self, slot: usize) -> usize {
        let slot = self.slot(slot);
        SLOT_BYTES + self.cell_len(&slot)
    }

    /// Returns the offset in the page of the cell at `slot`.
    pub(crate) fn cell_offset(&self, slot: usize) -> usize {
        self.slot(slot).offset
    }

    /// Returns the number of unused bytes between the cells.
    pub(crate) fn dead_bytes(&self) -> usize {
        self.dead()
    }

    fn cell_len(&self, slot: &Slot) -> usize {
        let cell = &self.bytes[slot.offset..];
        let value_bytes = match (self.is_leaf(), slot.is_extended) {
            (false, _) => 0,
            (true, false) => u16_at(cell, 0).into(),
            (true, true) => usize::from(cell[4]) + stored_remainder_len(cell),
        };
        self.fixed_bytes(slot) + slot.tail_len() + value_bytes
    }

    /// Returns the length of the part of a cell that precedes its key.
    #[inline]
    fn fixed_bytes(&self, slot: &Slot) -> usize {
        match (self.is_leaf(), slot.is_extended) {
            (false, false) => BRANCH_CELL_BYTES,
            (false, true) => BRANCH_CELL_BYTES + TOTALS_BYTES,
            (true, false) => INLINE_CELL_BYTES,
            (true, true) => OVERFLOW_CELL_BYTES,
        }
    }

    /// Returns the part of the key that is stored in the cell.
    #[inline]
    fn tail(&self, slot: &Slot) -> &'a [u8] {
        &self.bytes[slot.offset + self.fixed_bytes(slot)..][..slot.tail_len()]
    }

    #[inline]
    fn slot(&self, slot: usize) -> Slot {
        decode_slot(&self.slots()[slot])
    }

    #[inline]
    fn slots(&self) -> &'a [[u8; SLOT_BYTES]] {
        self.bytes[self.slots_start()..][..self.count() * SLOT_BYTES].as_chunks().0
    }

    #[inline]
    fn slots_start(&self) -> usize {
        NODE_HEADER_BYTES + self.prefix_len()
    }

    #[inline]
    fn heap_start(&self) -> usize {
        u16_at(self.bytes, HEAP_OFFSET).into()
    }

    #[inline]
    fn dead(&self) -> usize {
        u16_at(self.bytes, DEAD_OFFSET).into()
    }
}

/// The full keys of a node.
pub(crate) struct Keys {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Keys {
    pub(crate) fn get(&self, slot: usize) -> &[u8] {
        let start = slot.checked_sub(1).map_or(0, |before| self.ends[before]);
        &self.bytes[start..self.ends[slot]]
    }
}

#[inline]
fn decode_slot(bytes: &[u8; SLOT_BYTES]) -> Slot {
    let len = u16_at(bytes, 6);
    Slot {
        head: u32_at(bytes, 0),
        offset: u16_at(bytes, 4).into(),
        suffix_len: (len & !EXTENDED).into(),
        is_extended: len & EXTENDED != 0,
    }
}

fn encode_slot(slot: &Slot) -> [u8; SLOT_BYTES] {
    let mut bytes = [0; SLOT_BYTES];
    let flag = if slot.is_extended { EXTENDED } else { 0 };
    bytes[0..4].copy_from_slice(&slot.head.to_le_bytes());
    bytes[4..6].copy_from_slice(&(slot.offset as u16).to_le_bytes());
    bytes[6..8].copy_from_slice(&(slot.suffix_len as u16 | flag).to_le_bytes());
    bytes
}

/// Returns the first four bytes, zero-padded, as an integer that preserves their order.
#[inline]
fn key_head(suffix: &[u8]) -> u32 {
    match suffix.first_chunk() {
        Some(head) => u32::from_be_bytes(*head),
        None => {
            let mut head = [0; HEAD_BYTES];
            head[..suffix.len()].copy_from_slice(suffix);
            u32::from_be_bytes(head)
        }
    }
}

/// Returns the length of the remainder in an out-of-line cell.
#[inline]
fn stored_remainder_len(cell: &[u8]) -> usize {
    let capacity = PageRef::decode(&cell[5..]).len_bytes().saturating_sub(HEADER_BYTES);
    (u32_at(cell, 0) as usize).saturating_sub(usize::from(cell[4]) + capacity)
}

/// Returns how many bytes at the end of a body should stay in the leaf, because they would leave a page mostly empty.
/// `format` is the version of the store's file.
pub(crate) fn remainder_len(body_bytes: usize, format: u32) -> usize {
    let max_bytes = lower_remainder_limit(format).unwrap_or(MAX_REMAINDER_BYTES);
    let bytes = HEADER_BYTES + body_bytes;
    match (bytes / PAGE_BYTES, bytes % PAGE_BYTES) {
        (1..=MAX_SPAN_WITH_REMAINDER, len) if len <= max_bytes => len,
        _ => 0,
    }
}

/// Returns the length of the common prefix.
pub(crate) fn common_prefix_len(left: &[u8], right: &[u8]) -> usize {
    left.iter().zip(right).take_while(|(a, b)| a == b).count()
}

/// Returns the prefix length of a node built from these sorted cells.
pub(crate) fn prefix_len_of(level: u8, cells: &[Cell<'_>]) -> usize {
    // A branch stores its first key as empty, whatever key the cell has.
    match &cells[usize::from(level > 0).min(cells.len())..] {
        [] => 0,
        [first, .., last] => common_prefix_len(first.key, last.key),
        [only] => only.key.len(),
    }
}

/// Returns the size of a node built from these sorted cells.
pub(crate) fn node_bytes(level: u8, cells: &[Cell<'_>]) -> usize {
    let prefix_len = prefix_len_of(level, cells);
    let mut bytes = NODE_HEADER_BYTES + prefix_len;
    for (slot, cell) in cells.iter().enumerate() {
        let is_unbounded = level > 0 && slot == 0;
        let prefix_len = if is_unbounded { cell.key.len() } else { prefix_len };
        bytes += cell.size(prefix_len);
    }
    bytes
}

/// Returns the shortest string `s` with `left < s <= right`, which separates two adjacent leaves in their parent
/// (suffix truncation).
pub(crate) fn shortest_separator<'a>(left: &[u8], right: &'a [u8]) -> &'a [u8] {
    debug_assert!(left < right);
    &right[..common_prefix_len(left, right) + 1]
}
