//! Store identity, which keeps unrelated stores from merging.
//!
//! A store receives an ID when it is created. A node keeps the IDs of all stores that were merged into its own as a
//! grow-only set, and two nodes belong to the same store if their sets intersect. A merge is a set union, so concurrent
//! merges commute, and a member that was offline during a merge is still recognized by its earlier ID. Operators see
//! the oldest ID of the set.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// The maximum size of a set. Beyond it, the youngest IDs are dropped.
const MAX_IDS: usize = 1_024;

/// The number of random low bits in an ID. They distinguish stores that were created in the same millisecond.
const RANDOM_BITS: u32 = 80;

/// The ID of a store. An older store has a smaller ID.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, derive_more::Display,
)]
#[display("{:032x}", *_0)]
pub struct StoreId(u128);

impl StoreId {
    pub fn new(created_ms: u64, random: u128) -> StoreId {
        StoreId(u128::from(created_ms) << RANDOM_BITS | random & ((1 << RANDOM_BITS) - 1))
    }
}

/// The IDs of all stores that were merged into one. Empty while a new node waits for a response from its seed nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreIds(BTreeSet<StoreId>);

impl StoreIds {
    /// Returns the ID by which the store is known: the oldest.
    pub fn current(&self) -> Option<StoreId> {
        self.0.first().copied()
    }

    /// Returns whether both sets belong to the same store.
    pub fn intersects(&self, other: &StoreIds) -> bool {
        !self.0.is_disjoint(&other.0)
    }

    pub fn union(&self, other: &StoreIds) -> StoreIds {
        StoreIds(self.0.union(&other.0).take(MAX_IDS).copied().collect())
    }
}

impl FromIterator<StoreId> for StoreIds {
    fn from_iter<I: IntoIterator<Item = StoreId>>(ids: I) -> StoreIds {
        StoreIds(ids.into_iter().collect())
    }
}

impl From<StoreId> for StoreIds {
    fn from(id: StoreId) -> StoreIds {
        StoreIds(BTreeSet::from([id]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn created_at(ms: u64) -> StoreIds {
        StoreId::new(ms, u128::MAX - u128::from(ms)).into()
    }

    #[test]
    fn concurrent_merges_converge_on_the_oldest_id() {
        let [a, b, c] = [1, 2, 3].map(created_at);
        let (left, right) = (a.union(&c), b.union(&c));
        assert!(!a.intersects(&b) && left.intersects(&right));
        assert_eq!(left.union(&right), right.union(&left));
        assert_eq!(right.union(&left).current(), a.current());
    }

    #[test]
    fn set_is_bounded() {
        let all = (0..1_100).rev().fold(StoreIds::default(), |all, ms| all.union(&created_at(ms)));
        assert_eq!((all.0.len(), all.current()), (MAX_IDS, created_at(0).current()));
    }
}
