//! Nodes that must stop participating in Raft: removed, corrupt, outdated copies, or of another history.
//!
//! A node's log *regresses*, that is, loses acknowledged entries, only if the node is given an older copy of its disk.
//! A quorum that relies on that node may then lose those entries, and the node may vote twice in one term. The leader
//! that received the acknowledgements detects the regression on its first contact
//! (`crate::actors::raft::replication::network`) and notifies the node. If the entries are lost before that, the members that still
//! have them find the [fork](crate::actors::raft::history).
//!
//! In each case the node durably records its status and stops Raft. It can return only as a
//! new incarnation: with an empty disk, or by being removed (if it is still a member) and joined again. A corrupt node
//! is replaced automatically by its peers (`crate::actors::membership`). A diverged node never discards its files itself.

use actix::prelude::*;

use crate::actors::messages::internal::AbortReceive;
use crate::actors::raft::actor::{RaftActor, Shared};
use crate::actors::raft::context::DIVERGED;
use crate::storage::identity::{Identity, Standing};
use crate::types::NodeId;

/// A notification that an incarnation of this node must stop participating.
#[derive(Message)]
#[rtype(result = "()")]
pub struct Exclude {
    pub node_id: NodeId,
    pub standing: Standing,
}

/// Logs why this node does not participate in Raft.
pub(crate) fn log_status(identity: &Identity) {
    let cluster = identity.cluster_id;
    match identity.standing {
        Standing::LogRegressed => log::error!(
            "the data directory is missing entries that this node acknowledged to cluster {cluster}, or is a clone; it no \
             longer participates and serves only stale reads. Stop it, move the directory away and restart it \
             with an empty one"
        ),
        Standing::Diverged => log::error!("{DIVERGED}"),
        Standing::Damaged => log::error!(
            "this node's data is corrupt; it no longer participates in cluster {cluster} and is waiting for \
             its peers to replace the data"
        ),
        _ => log::warn!(
            "this node was removed from cluster {cluster}; it serves only stale reads, and none if the store has users"
        ),
    }
}

impl Shared {
    /// Records `standing` durably and stops Raft. The caller holds the life cycle lock.
    pub(super) async fn exclude(&self, standing: Standing) {
        let is_change = match (self.identity_store.identity().standing, standing) {
            // Only a diverged node keeps its files when it is added again.
            (Standing::Diverged, _) | (Standing::Removed, Standing::LogRegressed) => false,
            (old, new) => old != new,
        };
        if !is_change {
            return;
        }
        if let Err(error) = self.identity_store.change(|identity| identity.standing = standing) {
            (self.context.on_fatal)(error.to_string());
        }
        log_status(&self.identity_store.identity());
        self.stop().await;
        self.context.storage.do_send(AbortReceive);
    }
}

impl Handler<Exclude> for RaftActor {
    type Result = ResponseFuture<()>;

    fn handle(
        &mut self,
        Exclude { node_id, standing }: Exclude,
        _: &mut Self::Context,
    ) -> Self::Result {
        let shared = self.shared();
        Box::pin(async move {
            let _guard = shared.lifecycle_lock.lock().await;
            if shared.identity_store.identity().node_id == node_id {
                shared.exclude(standing).await;
            }
        })
    }
}
