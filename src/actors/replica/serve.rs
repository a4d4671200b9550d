//! Handlers for the messages that this node's client APIs send to the replica actor.

use actix::prelude::*;
use bytes::Bytes;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::leave::Removal;
use super::wire::Merge;
use super::{Core, ReplicaActor, VERSIONS_PER_YIELD, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::internal::Close;
use crate::actors::messages::relay::{RelayError, RelayRequest};
use crate::actors::messages::replica::{
    AwaitVersion, DataDigest, DeclareStandalone, Exchange, FollowCluster, ForceLeave, GetDigest,
    GetLives, GetReplicas, GetStoreId, JoinReplica, Leave, RemoveFormerMember, SurveyReplicas,
};
use crate::eventual::{OriginHistory, StoreId};
use crate::storage::kv::replica::Digest;

impl Handler<Exchange> for ReplicaActor {
    type Result = ResponseFuture<Result<Bytes, RequestError>>;

    fn handle(&mut self, request: Exchange, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.handle_request(&request).await })
    }
}

impl Handler<GetReplicas> for ReplicaActor {
    type Result = MessageResult<GetReplicas>;

    fn handle(&mut self, _: GetReplicas, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.core.list_members())
    }
}

impl Handler<JoinReplica> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, join: JoinReplica, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        let merge = if join.merges_stores { Merge::Join } else { Merge::Never };
        Box::pin(async move { core.add_member(join.name, &join.address, merge).await })
    }
}

impl Handler<FollowCluster> for ReplicaActor {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, cluster: FollowCluster, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.follow_cluster(cluster).await })
    }
}

impl Handler<GetStoreId> for ReplicaActor {
    type Result = Option<StoreId>;

    fn handle(&mut self, _: GetStoreId, _: &mut Self::Context) -> Self::Result {
        self.core.store_ids().ok()?.current()
    }
}

impl Handler<Leave> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, Leave { name }: Leave, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.remove(name, Removal::AfterHandover).await })
    }
}

impl Handler<ForceLeave> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, ForceLeave(leave): ForceLeave, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.remove(leave.name, Removal::Forced).await })
    }
}

impl Handler<RemoveFormerMember> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(
        &mut self,
        RemoveFormerMember(name): RemoveFormerMember,
        _: &mut Self::Context,
    ) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.remove(Some(name), Removal::AlsoIfDead).await })
    }
}

impl Handler<DeclareStandalone> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, _: DeclareStandalone, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.declare_standalone().await })
    }
}

impl Handler<SurveyReplicas> for ReplicaActor {
    type Result = ResponseFuture<<SurveyReplicas as Message>::Result>;

    fn handle(
        &mut self,
        SurveyReplicas(depth): SurveyReplicas,
        _: &mut Self::Context,
    ) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.survey(depth).await })
    }
}

impl Handler<RelayRequest> for ReplicaActor {
    type Result = ResponseFuture<Result<String, RelayError>>;

    fn handle(&mut self, request: RelayRequest, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.relay(request).await })
    }
}

impl Handler<GetDigest> for ReplicaActor {
    type Result = ResponseFuture<Result<DataDigest, RequestError>>;

    fn handle(&mut self, _: GetDigest, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.digest().await })
    }
}

impl Handler<AwaitVersion> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, request: AwaitVersion, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.wait_for(request).await })
    }
}

impl Handler<GetLives> for ReplicaActor {
    type Result = ResponseFuture<Result<OriginHistory, RequestError>>;

    fn handle(&mut self, _: GetLives, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.origins().await })
    }
}

impl Handler<Close> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

impl Core {
    async fn wait_for(&self, request: AwaitVersion) -> Result<(), RequestError> {
        let deadline = Instant::now() + request.timeout;
        let mut applied = self.env.applied.clone();
        loop {
            applied.borrow_and_update();
            let (state, replica) = self.state().map_err(storage_error)?;
            let stored = state.version_meta(&replica, &request.key).map_err(storage_error)?;
            let is_requested_version =
                stored.is_some_and(|stored| stored.stamp.name == request.version);
            if is_requested_version || replica.standing.vector.covers(request.version) {
                return Ok(());
            }
            let waited = timeout_at(deadline, applied.changed()).await;
            if !matches!(waited, Ok(Ok(()))) {
                let waiting_for = format!("version {} of this key to arrive", request.version);
                return Err(RequestError::TimedOut { waiting_for });
            }
        }
    }

    async fn origins(&self) -> Result<OriginHistory, RequestError> {
        let is_started = self
            .lifecycle
            .has_started
            .subscribe()
            .wait_for(|has_started| *has_started)
            .await
            .is_ok();
        let origins = self.env.reader.snapshot().origin_history().map_err(storage_error)?;
        origins.filter(|_| is_started).ok_or_else(|| not_ready("this node is starting".into()))
    }

    async fn digest(&self) -> Result<DataDigest, RequestError> {
        let (state, replica) = self.state().map_err(storage_error)?;
        let (state, now_ms) = (state.uncached(), self.now_ms());
        let (mut digest, mut after) = (Digest::default(), None);
        loop {
            after = state
                .digest(&replica, now_ms, &after, VERSIONS_PER_YIELD, &mut digest)
                .map_err(storage_error)?;
            if after.is_none() {
                break;
            }
            yield_now().await;
        }
        Ok(DataDigest {
            keys: digest.keys,
            digest: format!("{:032x}", digest.finish()),
            vector: replica.standing.vector.to_string(),
        })
    }
}

fn storage_error(error: impl std::fmt::Display) -> RequestError {
    RequestError::Storage { detail: error.to_string() }
}
