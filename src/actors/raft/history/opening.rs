//! A leader's first entry. openraft appends a blank one, which the log store replaces with one that has a leadership ID.
//!
//! An entry of our own would follow the blank one. It could not be ordered before the changes of the membership, and would cost each
//! failover another commit.

use std::sync::Arc;

use openraft::EntryPayload;

use crate::actors::peer::versions::Versions;
use crate::actors::raft::context::Context;
use crate::actors::raft::read::quorum::vote_of;
use crate::actors::raft::types::{EncodedBatch, Entry, log_id};
use crate::env::Random;
use crate::storage::log::Log;
use crate::types::{LeadershipId, Level, NodeId, since};

/// The source of one incarnation's first entries.
#[derive(Clone)]
pub(crate) struct Openings {
    own_id: NodeId,
    versions: Versions,
    /// The level that the log sets before the store has applied it.
    logged_level: Level,
    random: Arc<dyn Random>,
}

impl Openings {
    /// Returns `None` for an eventually consistent node, which has no other members. `is_new` is whether this node has just written
    /// the first entries of its cluster.
    pub(crate) fn new(context: &Context, is_new: bool) -> Option<Openings> {
        let versions = context.peers.dialer().versions.clone();
        (!context.is_eventual()).then(|| Openings {
            own_id: context.own_id(),
            logged_level: if is_new { versions.newest() } else { 0 },
            versions,
            random: context.random.clone(),
        })
    }

    /// Gives an entry a leadership ID if it is this leader's blank one. Those of other leaders stay as they are.
    pub(crate) fn identify(&self, entry: &mut Entry, log: &Log) {
        if matches!(entry.payload, EntryPayload::Blank)
            && self.versions.level().max(self.logged_level) >= since::LEADERSHIP_IDS
            && let Some(vote) = vote_of(&log.state())
            && (vote.leader_id.term, vote.leader_id.voted_for)
                == (log_id(&entry.log_id).term, self.own_id)
        {
            let leadership = LeadershipId(self.random.next_u64());
            entry.payload = EntryPayload::Normal(EncodedBatch::opening(leadership));
        }
    }
}
