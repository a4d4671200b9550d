//! Address selection for peers: the address in the membership, or the one from the peer's last handshake.
//!
//! Updating the membership needs a quorum, which may include members that have moved. But such a member connects to the
//! others and advertises its new address. After a failure the dialer switches to the other address, and it keeps using
//! one that works, so an incoming connection can never divert a working link. None of this is persisted.

use std::collections::{BTreeMap, BTreeSet};

use crate::types::NodeId;

/// The maximum number of advertised addresses to remember while no membership is known.
const MAX_ADVERTISED: usize = 64;

/// The known addresses of each peer.
#[derive(Default)]
pub(crate) struct Addresses {
    /// The addresses in the membership.
    registered: BTreeMap<NodeId, String>,
    /// The addresses advertised in handshakes, where they differ from the membership.
    advertised: BTreeMap<NodeId, String>,
    /// The addresses that an operator has announced. Each stands in for an advertised one.
    pub(super) expected: BTreeMap<NodeId, String>,
    /// The members that are dialed at their advertised address, because the one in the membership failed.
    moved: BTreeSet<NodeId>,
}

impl Addresses {
    /// Returns the address at which to dial a node, if one is known.
    pub(crate) fn get(&self, node_id: NodeId) -> Option<&str> {
        let advertised = self.advertised.get(&node_id).or(self.expected.get(&node_id));
        let advertised = advertised.filter(|_| self.moved.contains(&node_id));
        advertised.or_else(|| self.registered.get(&node_id)).map(String::as_str)
    }

    /// Records a new membership. Discards a member's advertised address if its address in the membership has changed.
    pub(crate) fn remember(&mut self, members: BTreeMap<NodeId, String>) {
        let Addresses { registered, advertised, expected, moved } = self;
        advertised.retain(|node_id, advertised| {
            let address = members.get(node_id);
            let has_changed =
                registered.get(node_id).is_some_and(|registered| Some(registered) != address);
            address.is_some_and(|address| address != advertised) && !has_changed
        });
        moved.retain(|node_id| advertised.contains_key(node_id) || expected.contains_key(node_id));
        *registered = members;
    }

    /// Records the address that a node advertised in a handshake.
    pub(crate) fn note_advertised(&mut self, node_id: NodeId, address: &str) {
        // Early in startup no members are known. Until they are, treat any node that proved the secret as a member.
        let may_be_member = self.registered.is_empty() && self.advertised.len() < MAX_ADVERTISED;
        match self.registered.get(&node_id) {
            Some(registered) if registered == address => {
                if self.advertised.remove(&node_id).is_some() {
                    self.moved.remove(&node_id);
                }
            }
            None if !may_be_member => {}
            _ => drop(self.advertised.insert(node_id, address.to_owned())),
        }
    }

    /// Records that a node is unreachable at `address`, so that the next attempt uses its other address, if any.
    /// Returns the advertised address if this call switches to it.
    pub(crate) fn note_unreachable(&mut self, node_id: NodeId, address: &str) -> Option<&str> {
        let advertised = self.advertised.get(&node_id).or(self.expected.get(&node_id))?;
        if advertised == address {
            self.moved.remove(&node_id);
            return None;
        }
        self.moved.insert(node_id).then_some(advertised)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(members: &[(NodeId, &str)]) -> BTreeMap<NodeId, String> {
        members.iter().map(|(node_id, address)| (*node_id, (*address).to_owned())).collect()
    }

    #[test]
    fn only_a_failure_switches_to_the_other_address() {
        let mut addresses = Addresses::default();
        addresses.remember(members(&[(1, "old"), (2, "b")]));
        addresses.note_advertised(1, "new");
        assert_eq!(addresses.get(1), Some("old"), "the old address may still work");
        assert_eq!(addresses.note_unreachable(1, "old"), Some("new"));
        assert_eq!(addresses.get(1), Some("new"));
        // A second link reports the same failure.
        assert_eq!(addresses.note_unreachable(1, "old"), None);
        assert_eq!(addresses.get(1), Some("new"));
        // A transient failure does not discard the address.
        addresses.note_unreachable(1, "new");
        assert_eq!(addresses.get(1), Some("old"));
        assert_eq!(addresses.note_unreachable(1, "old"), Some("new"));
        assert_eq!(addresses.note_unreachable(2, "b"), None);
        assert_eq!(addresses.get(2), Some("b"));
    }

    #[test]
    fn membership_change_overrides_the_advertised_address() {
        let mut addresses = Addresses::default();
        for later in ["new", "third"] {
            addresses.remember(members(&[(1, "old")]));
            addresses.note_advertised(1, "new");
            addresses.note_unreachable(1, "old");
            addresses.remember(members(&[(1, "old"), (2, "b")]));
            assert_eq!(addresses.get(1), Some("new"), "its address in the membership is unchanged");
            addresses.remember(members(&[(1, later)]));
            assert_eq!(addresses.note_unreachable(1, later), None);
            assert_eq!(addresses.get(1), Some(later));
            addresses.note_advertised(1, later);
            assert_eq!(addresses.get(1), Some(later));
        }
        addresses.note_advertised(1, "new");
        addresses.remember(members(&[]));
        assert_eq!(addresses.get(1), None);
    }

    #[test]
    fn advertised_addresses_are_bounded_without_a_membership() {
        let mut addresses = Addresses::default();
        (0..2 * MAX_ADVERTISED as NodeId)
            .for_each(|node_id| addresses.note_advertised(node_id, "new"));
        assert_eq!(addresses.advertised.len(), MAX_ADVERTISED);
        addresses.remember(members(&[(1, "old")]));
        assert_eq!(addresses.advertised.len(), 1);
        assert_eq!(addresses.note_unreachable(1, "old"), Some("new"));
        addresses.note_advertised(9, "stranger");
        assert_eq!(addresses.get(9), None);
    }
}
