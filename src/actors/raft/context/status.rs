//! The status that a node reports on itself and its cluster.

use std::collections::BTreeMap;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::{Context, readiness};
use crate::actors::messages::{Member, Members, PeerProgress, Role, Status};
use crate::actors::raft::types::{Metrics, RaftLogId};

impl Context {
    /// Returns this node's view of itself and its cluster.
    pub fn status(&self) -> Status {
        let identity = self.identity.borrow().clone();
        let raft = self.raft.load_full();
        let metrics = match &raft {
            Some(raft) => {
                let metrics = raft.metrics();
                WatchReceiver::borrow_watched(&metrics).clone()
            }
            None => Metrics::new_initial(identity.node_id),
        };
        let Members { leader, members } = self.members();
        let state = self.reader.snapshot();
        let last = self.log.load_full().and_then(|log| log.state().last);
        // Copy the value instead of holding the borrow. A second borrow would deadlock with a sender that waits for the
        // first.
        let applied = *self.applied.borrow();
        let index = |id: &Option<RaftLogId>| id.map_or(0, |id| id.index);
        let role = match metrics.state {
            // A leader whose lease has expired is looking for a quorum again, like a candidate.
            ServerState::Leader if self.leader_by(&metrics).is_some() => Role::Leader,
            ServerState::Leader | ServerState::Candidate => Role::Candidate,
            ServerState::Follower => Role::Follower,
            ServerState::Learner | ServerState::Shutdown => Role::Learner,
        };
        let usage = self.space.store_usage.get();
        Status {
            role,
            term: metrics.current_term,
            commit_index: index(&metrics.cluster_committed).max(index(&metrics.local_committed)),
            applied_index: applied.saturating_sub(1),
            last_log_index: metrics.last_log_index.unwrap_or(0),
            last_log_term: last.map_or(0, |id| id.term),
            snapshot_index: index(&metrics.snapshot),
            snapshot_term: metrics.snapshot.map_or(0, |id| *id.leader_id),
            first_log_index: metrics.purged.map_or(0, |id| id.index + 1),
            revision: state.revision(),
            last_contact: self.last_contact(&metrics),
            peers: peer_progress(&metrics, &members),
            member_count: members.len(),
            not_ready: readiness::reasons(self, &identity, &metrics, applied, leader.as_ref()),
            leader,
            node_name: identity.name,
            raft_addr: (self.peers.dialer().info)().raft_addr,
            node_id: identity.node_id,
            cluster_id: identity.cluster_id,
            db_file_bytes: usage.file_bytes,
            db_live_bytes: usage.live_bytes,
            log_bytes: self.log.load_full().map_or(0, |log| log.file_bytes()),
            compacting: usage.is_compacting,
            compactions: usage.compactions,
            oldest_revision: state.oldest_revision(),
            level: state.level(),
        }
    }
}

/// Returns the replication progress of the other members. Empty unless this node is the leader.
pub fn peer_progress(metrics: &Metrics, members: &[Member]) -> BTreeMap<String, PeerProgress> {
    let last = metrics.last_log_index.unwrap_or(0);
    let Some(replication) = &metrics.replication else { return Default::default() };
    members
        .iter()
        .filter(|member| member.node_id != metrics.id)
        .filter_map(|member| {
            let matched = replication.get(&member.node_id)?.as_ref().map_or(0, |id| id.index);
            let progress = PeerProgress { match_index: matched, lag: last.saturating_sub(matched) };
            Some((member.name.clone(), progress))
        })
        .collect()
}
