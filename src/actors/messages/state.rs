//! Node state that is available at any time without messaging an actor.

use crate::types::{ClusterId, NodeId, Revision};

/// The node information that some protocols include in every response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodeState {
    pub cluster_id: ClusterId,
    pub node_id: NodeId,
    pub term: u64,
    /// The revision of this node's state.
    pub revision: Revision,
    /// The generation of the store: see [`ReadView::life`](super::ReadView).
    pub life: u64,
    /// Whether history compaction has discarded changes that are not physically removed yet.
    pub has_leftover: bool,
    /// Whether a leader is known and in contact.
    pub has_leader: bool,
    /// Whether this node is a non-voting member.
    pub is_learner: bool,
}
