//! Store identity, which keeps unrelated stores from merging.
//!
//! A store receives an ID when it is created. A node keeps the IDs of all stores that were merged into its own as a
//! grow-only set, and two nodes belong to the same store if their sets intersect. A merge is a set union, so concurrent
//! merges commute, and a member that was offline during a merge is still recognized by its earlier ID. Operators see
//! the oldest ID of the set.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::members::Members;
use crate::codec;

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

    /// Derives an ID from a member of a store that was created by release 0.2, which had no store IDs.
    pub fn from_member(name: &str, joined_ms: u64) -> StoreId {
        StoreId::new(joined_ms, codec::checksum(&name).unwrap_or_default().into())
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

    /// Derives the IDs of a store of release 0.2. Nodes that list a common member derive a common
    /// ID, so they recognize each other in whichever order they are upgraded.
    pub fn from_members(members: &Members) -> StoreIds {
        let current = members.present();
        StoreIds(current.map(|(name, entry)| StoreId::from_member(name, entry.joined_ms)).collect())
    }

    /// Returns whether both sets belong to the same store.
    pub fn intersects(&self, other: &StoreIds) -> bool {
        !self.0.is_disjoint(&other.0)
    }

    pub fn union(&self, other: &StoreIds) -> StoreIds {
        StoreIds(self.0.union(&other.0).take(MAX_IDS).copied().collect())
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

    #[test]
    fn derived_ids_differ_between_stores_with_equal_node_names() {
        let derived = |members: &[(&str, u64)]| {
            let mut list = Members::default();
            for (name, joined_ms) in members {
                list.upsert(name, "host:1", *joined_ms);
            }
            StoreIds::from_members(&list)
        };
        let store = derived(&[("node1", 1), ("node2", 2)]);
        assert!(store.intersects(&derived(&[("node2", 2), ("node3", 3)])));
        assert!(!store.intersects(&derived(&[("node1", 2), ("node2", 3)])));
    }
}
