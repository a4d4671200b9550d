//! The exchange of which members have a full disk, which this node keeps in its table ([`super::conditions`]).
//!
//! Each follower reports its own disk when it checks in, and receives the leader's list (`check_in`). The list is
//! advisory and is not stored. It steers leadership to members with space, stops puts unless a quorum has space, and
//! lets any node report a full member. A member that is down keeps the state that it last reported.

use std::collections::{BTreeMap, BTreeSet};

use openraft::async_runtime::WatchReceiver;

use super::context::Context;
use super::leadership::time_since_response;
use super::types::Raft;
use super::voters::Voters;
use crate::types::NodeId;

impl Context {
    /// Returns whether this node's disk is full.
    pub fn is_full(&self) -> bool {
        self.space.is_full()
    }

    /// Returns why this node falls behind, if its disk is the cause.
    pub(super) fn full_disk_reason(&self) -> Option<&'static str> {
        self.is_full().then_some(
            "this node's disk is full, so it may be unable to store new entries; free disk space on it",
        )
    }

    /// Returns the members whose disk is full, including this node.
    pub(super) fn full_members(&self) -> BTreeSet<NodeId> {
        let others = self.conditions.full().into_keys();
        others.chain(self.is_full().then(|| self.own_id())).collect()
    }

    /// Records what a follower has reported about its disk.
    pub(super) fn note_disk_state(&self, raft: &Raft, member: NodeId, is_full: bool) {
        let others = self.full_members().into_iter().filter(|id| *id != member);
        self.set_full_members(raft, others.chain(is_full.then_some(member)));
    }

    /// Replaces the list. Ignores non-members, and this node, which knows its own disk best.
    pub(super) fn set_full_members(&self, raft: &Raft, members: impl IntoIterator<Item = NodeId>) {
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let peers = members.into_iter().filter(|id| *id != metrics.id);
        let with_name = |id| Some((id, metrics.membership_config.get_node(&id)?.name.clone()));
        let full: BTreeMap<NodeId, String> = peers.filter_map(with_name).collect();
        let has_space = |id: NodeId| {
            id == metrics.id
                || !full.contains_key(&id)
                    && (!metrics.state.is_leader()
                        || time_since_response(self, &metrics, id) <= self.timing.contact_timeout())
        };
        let voters = Voters::of(&metrics.membership_config);
        let quorum_lacks_space =
            full.keys().any(|id| voters.contains(*id)) && !voters.has_quorum(has_space);
        if full != self.conditions.full() {
            self.metrics.peers.set_full_peers(full.clone());
            self.conditions.set_full(&full);
        }
        self.space
            .peer_disks
            .set(quorum_lacks_space.then(|| Vec::from_iter(full.into_values()).join(", ")));
    }
}
