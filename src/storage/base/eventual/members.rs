//! The gossiped member list of an eventually consistent store.
//!
//! No node is authoritative for membership. Each keeps its own list and merges every list that it receives: for each
//! name, the entry with the higher version wins. A node that finds itself removed adds itself again, so a live node is
//! never excluded by mistake.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The maximum number of members. Replication uses a full mesh.
pub(crate) const MAX_MEMBERS: usize = 256;

/// The maximum number of entries in a list, including removed members.
const MAX_ENTRIES: usize = 4 * MAX_MEMBERS;

/// The entry of one node in the member list. A merge keeps the greater of two entries.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Entry {
    /// The version of this entry, which each update increments.
    pub count: u64,
    /// Whether the node is a member. False after its removal.
    pub is_present: bool,
    /// The `host:port` at which the node serves clients and members.
    pub address: String,
    /// The creation time of the node's data directory, in milliseconds since the Unix epoch.
    pub joined_ms: u64,
}

/// A list of members, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Members(BTreeMap<String, Entry>);

impl Members {
    pub fn get(&self, name: &str) -> Option<&Entry> {
        self.0.get(name)
    }

    /// Returns the current members, ordered by name.
    pub fn present(&self) -> impl Iterator<Item = (&String, &Entry)> {
        self.0.iter().filter(|(_, entry)| entry.is_present)
    }

    /// Returns the entries of the former members.
    pub fn removed(&self) -> impl Iterator<Item = &Entry> {
        self.0.values().filter(|entry| !entry.is_present)
    }

    pub fn has(&self, name: &str) -> bool {
        self.get(name).is_some_and(|entry| entry.is_present)
    }

    /// Merges `other` into this list. Returns whether the list has changed.
    pub fn merge(&mut self, other: &Members) -> bool {
        let mut is_changed = false;
        for (name, entry) in &other.0 {
            let has_capacity = self.0.contains_key(name) || self.0.len() < MAX_ENTRIES;
            if has_capacity && self.get(name).is_none_or(|local| entry > local) {
                self.0.insert(name.clone(), entry.clone());
                is_changed = true;
            }
        }
        is_changed
    }

    /// Adds a node at `address`, or updates its entry. Returns whether the list has changed.
    pub fn upsert(&mut self, name: &str, address: &str, joined_ms: u64) -> bool {
        let previous = self.get(name);
        if previous.is_some_and(|entry| {
            entry.is_present && entry.address == address && entry.joined_ms == joined_ms
        }) {
            return false;
        }
        let count = previous.map_or(1, |entry| entry.count + 1);
        let entry = Entry { count, is_present: true, address: address.into(), joined_ms };
        self.0.insert(name.into(), entry);
        true
    }

    /// Replaces the address of a node if `replacement` returns one. The version of the entry does not change.
    pub fn replace_address(
        &mut self,
        name: &str,
        replacement: impl FnOnce(&str) -> Option<String>,
    ) {
        if let Some(entry) = self.0.get_mut(name)
            && let Some(address) = replacement(&entry.address)
        {
            entry.address = address;
        }
    }

    /// Marks a node as removed. Returns whether it was a member.
    pub fn mark_removed(&mut self, name: &str) -> bool {
        match self.0.get_mut(name) {
            Some(entry) if entry.is_present => {
                (entry.count, entry.is_present) = (entry.count + 1, false);
                true
            }
            _ => false,
        }
    }

    /// Returns a list that contains only `name`, for a node that leaves the store.
    pub fn alone(&self, name: &str) -> Members {
        Members(
            self.0
                .get_key_value(name)
                .map(|(name, entry)| (name.clone(), entry.clone()))
                .into_iter()
                .collect(),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(members: &Members) -> Vec<&str> {
        members.present().map(|(name, _)| name.as_str()).collect()
    }

    #[test]
    fn merge_converges_in_either_order() {
        let (mut one, mut other) = (Members::default(), Members::default());
        one.upsert("a", "a:1", 1);
        one.upsert("b", "b:1", 2);
        other.merge(&one);
        other.mark_removed("b");
        other.upsert("c", "c:1", 3);
        one.upsert("a", "a:2", 1);
        let (local, theirs) = (one.clone(), other.clone());
        assert!(one.merge(&theirs) && other.merge(&local));
        assert_eq!(one, other);
        assert_eq!(names(&one), ["a", "c"]);
        assert_eq!(one.get("a").map(|entry| &*entry.address), Some("a:2"));
        assert!(!one.merge(&other), "a repeated merge changes nothing");
    }

    #[test]
    fn removed_live_node_adds_itself_again() {
        let mut list = Members::default();
        assert!(list.upsert("a", "a:1", 1) && !list.upsert("a", "a:1", 1));
        let before = list.clone();
        assert!(list.mark_removed("a") && !list.mark_removed("a"));
        assert!(!list.merge(&before), "an older list does not restore a removed member");
        assert!(list.upsert("a", "a:1", 1) && list.has("a"));
    }
}
