//! The IDs of an eventually consistent store that release 0.2 has created, which stored none.

use crate::codec;
use crate::eventual::{Members, StoreId, StoreIds};

/// Derives an ID from each member. Nodes that list a common member derive a common ID, so they recognize each other. A new node has
/// no members, and so no ID.
pub fn derive_store_ids(members: &Members) -> StoreIds {
    let id = |name: &str, joined_ms| {
        StoreId::new(joined_ms, codec::checksum(&name).unwrap_or_default().into())
    };
    members.present().map(|(name, entry)| id(name, entry.joined_ms)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn derived_ids_differ_between_stores_with_equal_node_names() {
        let derived = |members: &[(&str, u64)]| {
            let mut list = Members::default();
            for (name, joined_ms) in members {
                list.upsert(name, "host:1", *joined_ms);
            }
            derive_store_ids(&list)
        };
        let store = derived(&[("node1", 1), ("node2", 2)]);
        assert!(store.intersects(&derived(&[("node2", 2), ("node3", 3)])));
        assert!(!store.intersects(&derived(&[("node1", 2), ("node2", 3)])));
    }
}
