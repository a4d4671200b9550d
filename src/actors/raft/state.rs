//! A summary of this node's state, computed locally.

use std::sync::atomic::Ordering;

use openraft::ServerState;
use openraft::async_runtime::WatchReceiver;

use super::context::Context;
use super::voters::Voters;
use crate::actors::messages::NodeState;

impl Context {
    /// Returns the index of the last entry that this node knows to be committed, unless Raft is stopped.
    pub fn commit_index(&self) -> Option<u64> {
        let committed = self.raft.load_full()?.metrics().borrow_watched().local_committed;
        Some(committed.map_or(0, |id| id.index))
    }

    /// Returns the voters, unless Raft is stopped.
    pub(super) fn voters(&self) -> Option<Voters<'static>> {
        let metrics = self.raft.load_full()?.metrics();
        Some(Voters::new(metrics.borrow_watched().membership_config.get_joint_config().clone()))
    }

    pub fn node_state(&self) -> NodeState {
        let (cluster_id, node_id) = {
            let identity = self.identity.borrow();
            (identity.cluster_id, identity.node_id)
        };
        let (generation, state) = self.reader.snapshot_with_generation();
        let (revision, has_leftover) = (state.revision(), state.has_leftover());
        let Some(raft) = self.raft.load_full() else {
            // The node is starting or closed. Report the last known term, since terms never decrease.
            let term = self.elections.last_term.load(Ordering::Relaxed);
            let (has_leader, is_learner) = (false, false);
            return NodeState {
                cluster_id,
                node_id,
                term,
                revision,
                life: generation,
                has_leftover,
                has_leader,
                is_learner,
            };
        };
        let metrics = raft.metrics();
        let metrics = WatchReceiver::borrow_watched(&metrics);
        let membership = &metrics.membership_config;
        let is_member = membership.get_node(&metrics.id).is_some();
        let is_voter = || membership.voter_ids().any(|id| id == metrics.id);
        NodeState {
            cluster_id,
            node_id,
            term: metrics.current_term,
            revision,
            life: generation,
            has_leftover,
            has_leader: self.leader_by(&metrics).is_some(),
            // openraft also reports `Learner` for a node that is not a member yet, such as one about to bootstrap a
            // cluster.
            is_learner: metrics.state == ServerState::Learner && is_member && !is_voter(),
        }
    }
}
