//! The step in which a new node takes the id that was reserved for it (`crate::actors::membership::reservations`).

use actix::prelude::*;

use crate::actors::messages::RequestError;
use crate::actors::raft::actor::RaftActor;
use crate::storage::identity::Standing;
use crate::types::NodeId;

/// Tells the invited incarnation `claimant` to continue as `node_id`.
#[derive(Message)]
#[rtype(result = "Result<(), RequestError>")]
pub(crate) struct AssignId {
    pub claimant: NodeId,
    pub node_id: NodeId,
}

impl Handler<AssignId> for RaftActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(
        &mut self,
        AssignId { claimant, node_id }: AssignId,
        _: &mut Self::Context,
    ) -> Self::Result {
        let shared = self.shared();
        Box::pin(async move {
            let _guard = shared.lifecycle_lock.lock().await;
            let (identity, context) = (shared.identity_store.identity(), &shared.context);
            let is_empty = context.log.load_full().is_some_and(|log| log.state().last.is_none())
                && context.reader.snapshot().applied().is_none();
            if identity.node_id != claimant || identity.standing != Standing::Invited || !is_empty {
                let reason = format!("{} has changed since it was invited", identity.name);
                return Err(RequestError::NotReady { reason });
            }
            // Raft stops first, so that the claimant's instance cannot respond to a message for the new id.
            shared.stop().await;
            let started = shared.start_incarnation(identity.cluster_id, node_id).await;
            started.map(drop).inspect_err(|error| (context.on_fatal)(error.to_string()))
        })
    }
}
