//! The totals in a branch cell: the number of live records below it as a u40, and their bytes as a u56.
//!
//! Without a live record, the second number is the revision of the newest tombstone instead. The largest u40 means that the
//! totals are pending. No file can hold that many records.

use std::ops::Add;

use super::{BRANCH_CELL_BYTES, Node, Payload, Slot, TOTALS_BYTES, decode_slot};
use crate::storage::pages::page::u64_at;
use crate::storage::record_head;
use crate::types::Revision;

const PENDING: u64 = (1 << 40) - 1;
const MAX_U56: u64 = (1 << 56) - 1;

/// The number and the size of live records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    pub keys: u64,
    /// The length of the clients' keys and values.
    pub bytes: u64,
    /// If `keys` is 0, the revision of the newest tombstone, and otherwise 0.
    deleted_at: Revision,
}

/// The state of the totals of a branch cell.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Summary {
    /// The cell has no space for totals.
    Absent,
    /// The current transaction has modified the subtree, or a cell in it has no totals.
    Pending,
    Known(Totals),
}

impl Totals {
    /// Returns the totals of one leaf cell.
    #[inline]
    pub fn of_record(key_len: usize, payload: Payload<'_>) -> Totals {
        let Some(value_len) = record_head::value_len(payload.head(), payload.value_len()) else {
            let deleted_at = record_head::delete_revision(payload.head()).unwrap_or(MAX_U56);
            return Totals { deleted_at: deleted_at.min(MAX_U56), ..Totals::default() };
        };
        Totals { keys: 1, bytes: (key_len + value_len) as u64, deleted_at: 0 }
    }
}

impl Add for Totals {
    type Output = Totals;

    #[inline]
    fn add(self, other: Totals) -> Totals {
        let keys = self.keys.wrapping_add(other.keys);
        let deleted_at = if keys == 0 { self.deleted_at.max(other.deleted_at) } else { 0 };
        Totals { keys, bytes: self.bytes.wrapping_add(other.bytes), deleted_at }
    }
}

impl std::fmt::Display for Totals {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.keys {
            0 => write!(f, "no keys since revision {}", self.deleted_at),
            keys => write!(f, "{keys} keys of {} bytes", self.bytes),
        }
    }
}

impl Summary {
    #[inline]
    pub fn known(self) -> Option<Totals> {
        match self {
            Summary::Known(totals) => Some(totals),
            Summary::Absent | Summary::Pending => None,
        }
    }

    /// Returns the summary after one record has changed from the first totals to the second, or after an unknown change.
    #[inline]
    pub fn after(self, change: Option<[Totals; 2]>) -> Summary {
        match (self, change) {
            (Summary::Absent, _) => Summary::Absent,
            // The newest tombstone of a subtree without live records has to be searched for.
            (Summary::Known(totals), Some([old, new])) if totals.keys + new.keys > old.keys => {
                Summary::Known(Totals {
                    keys: totals.keys + new.keys - old.keys,
                    bytes: (totals.bytes + new.bytes).wrapping_sub(old.bytes),
                    deleted_at: 0,
                })
            }
            _ => Summary::Pending,
        }
    }

    /// Returns whether the subtree is known to hold only tombstones from before `revision`.
    #[inline]
    pub(crate) fn is_deleted_before(self, revision: Revision) -> bool {
        self.known().is_some_and(|totals| totals.keys == 0 && totals.deleted_at < revision)
    }

    #[inline]
    pub(super) fn decode(slot: &Slot, cell: &[u8]) -> Summary {
        if !slot.is_extended {
            return Summary::Absent;
        }
        let field = &cell[BRANCH_CELL_BYTES..][..TOTALS_BYTES];
        match (u64_at(field, 0) & PENDING, u64_at(field, 4) >> 8) {
            (PENDING, _) => Summary::Pending,
            (0, deleted_at) => Summary::Known(Totals { deleted_at, ..Totals::default() }),
            (keys, bytes) => Summary::Known(Totals { keys, bytes, deleted_at: 0 }),
        }
    }

    pub(super) fn encode(self, cell: &mut [u8]) {
        let (first, second) = match self {
            Summary::Absent => return,
            Summary::Pending => (PENDING, 0),
            Summary::Known(Totals { keys: 0, deleted_at, .. }) => (0, deleted_at),
            Summary::Known(Totals { keys, bytes, .. }) => (keys, bytes),
        };
        let field = &mut cell[BRANCH_CELL_BYTES..][..TOTALS_BYTES];
        field[..5].copy_from_slice(&first.to_le_bytes()[..5]);
        field[5..].copy_from_slice(&second.to_le_bytes()[..7]);
    }
}

impl Node<'_> {
    /// Returns the summary at `slot` of a branch.
    #[inline]
    pub(crate) fn summary(&self, slot: usize) -> Summary {
        let slot = self.slot(slot);
        Summary::decode(&slot, &self.bytes[slot.offset..])
    }

    /// Returns the totals of the whole node, unless a cell lacks them.
    pub(crate) fn totals(&self) -> Option<Totals> {
        self.totals_of(0..self.count())
    }

    /// Returns the totals of some cells, unless one lacks them.
    pub(crate) fn totals_of(&self, slots: std::ops::Range<usize>) -> Option<Totals> {
        let (totals, end) = self.sum_while_known(slots.clone());
        (end == slots.end).then_some(totals)
    }

    /// Adds the totals of `slots`, up to the first cell that lacks them. Also returns the slot at which it stopped.
    pub(crate) fn sum_while_known(&self, slots: std::ops::Range<usize>) -> (Totals, usize) {
        let cells = self.slots()[slots.clone()].iter().map(decode_slot);
        let mut sum = Totals::default();
        if self.is_leaf() {
            return (cells.fold(sum, |sum, slot| sum + self.record_totals(&slot)), slots.end);
        }
        for (nth, slot) in cells.enumerate() {
            match Summary::decode(&slot, &self.bytes[slot.offset..]) {
                Summary::Known(totals) => sum = sum + totals,
                Summary::Absent | Summary::Pending => return (sum, slots.start + nth),
            }
        }
        (sum, slots.end)
    }

    #[inline]
    fn record_totals(&self, slot: &Slot) -> Totals {
        Totals::of_record(self.prefix_len() + slot.suffix_len, self.payload_of(slot))
    }
}
