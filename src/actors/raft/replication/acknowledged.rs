//! A leader's record of its peers' acknowledgements, by which it detects that a log has regressed.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::actors::raft::types::Vote;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The highest log index that each peer has acknowledged, with the leader vote under which it did so. Shared by all
/// clients of a factory.
#[derive(Clone, Default)]
pub(super) struct Acknowledged(Arc<Mutex<BTreeMap<NodeId, (Vote, u64)>>>);

impl Acknowledged {
    /// Returns the highest index that `peer` has acknowledged under `vote`.
    pub(super) fn get(&self, peer: NodeId, vote: &Vote) -> Option<u64> {
        let by_peer = self.0.lock();
        by_peer.get(&peer).filter(|(leader_vote, _)| leader_vote == vote).map(|(_, index)| *index)
    }

    pub(super) fn note(&self, peer: NodeId, vote: Vote, index: u64) {
        let mut by_peer = self.0.lock();
        let newest = by_peer
            .get(&peer)
            .filter(|(leader_vote, _)| *leader_vote == vote)
            .map_or(0, |(_, acknowledged_index)| *acknowledged_index);
        by_peer.insert(peer, (vote, index.max(newest)));
    }
}
