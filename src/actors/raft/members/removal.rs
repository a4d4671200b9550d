//! Nodes that must stop participating in Raft: removed, corrupt, or found to have lost acknowledged entries.
//!
//! A node's log *regresses*, that is, loses acknowledged entries, only if the node is given an older copy of its disk.
//! A quorum that relies on that node may then lose those entries, and the node may vote twice in one term. The leader
//! that received the acknowledgements detects the regression on its first contact
//! (`crate::actors::raft::replication::network`) and notifies the node. A leader elected in the meantime never received
//! the acknowledgements, and cannot detect it.
//!
//! In each case the node durably records its status, stops Raft and serves only stale reads. It can return only as a
//! new incarnation: with an empty disk, or by being removed (if it is still a member) and joined again. A corrupt node
//! is replaced automatically by its peers (`crate::actors::membership`).

use actix::prelude::*;

use crate::actors::raft::actor::{RaftActor, Shared};
use crate::storage::identity::{Identity, Standing};
use crate::types::NodeId;

/// A notification that this node was removed.
#[derive(Message)]
#[rtype(result = "()")]
pub struct NoteRemoval {
    pub node_id: NodeId,
}

/// A notification that this node is missing entries that it has acknowledged.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct NoteLogRegression {
    pub node_id: NodeId,
    /// The highest log index that it had acknowledged.
    pub acknowledged: u64,
}

/// Logs why this node does not participate in Raft.
pub(crate) fn log_status(identity: &Identity) {
    let cluster = identity.cluster_id;
    match identity.standing {
        Standing::LogRegressed => log::error!(
            "the data directory is missing entries that this node acknowledged to cluster {cluster}; it no \
             longer participates and serves only stale reads. Stop it, move the directory away and restart it \
             with an empty one"
        ),
        Standing::Damaged => log::error!(
            "this node's data is corrupt; it no longer participates in cluster {cluster} and is waiting for \
             its peers to replace the data"
        ),
        _ => log::warn!(
            "this node was removed from cluster {cluster}; it serves only stale reads, and none if the store has users"
        ),
    }
}

/// Records `standing` durably and stops Raft for this incarnation.
async fn stop_participating(shared: Shared, node_id: NodeId, standing: Standing) {
    let _guard = shared.lifecycle_lock.lock().await;
    let identity = shared.identity_store.identity();
    // A node whose log regressed can still become `Removed`, and then rejoin, but not the reverse.
    let is_recorded = identity.standing == standing || identity.standing == Standing::Removed;
    if identity.node_id != node_id || is_recorded {
        return;
    }
    if let Err(error) = shared.identity_store.change(|identity| identity.standing = standing) {
        (shared.context.on_fatal)(error.to_string());
    }
    log_status(&shared.identity_store.identity());
    shared.stop().await;
}

impl Handler<NoteRemoval> for RaftActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, message: NoteRemoval, _: &mut Self::Context) -> Self::Result {
        Box::pin(stop_participating(self.shared(), message.node_id, Standing::Removed))
    }
}

impl Handler<NoteLogRegression> for RaftActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, message: NoteLogRegression, _: &mut Self::Context) -> Self::Result {
        log::error!(
            "log regression detected: this node had acknowledged entries up to index {}, but some of them are missing",
            message.acknowledged
        );
        Box::pin(stop_participating(self.shared(), message.node_id, Standing::LogRegressed))
    }
}
