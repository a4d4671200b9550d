//! What the front end asks of the replica actor.

use actix::prelude::*;
use bytes::Bytes;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::{Core, LOOKED_AT_ONCE, ReplicaActor, not_ready};
use crate::actors::messages::RequestError;
use crate::actors::messages::inside::Close;
use crate::actors::messages::replica::{
    AddReplica, AwaitVersion, DataDigest, Exchange, GetDigest, GetLives, GetReplicas, Leave,
};
use crate::eventual::Lives;
use crate::storage::kv::replica::Digest;

impl Handler<Exchange> for ReplicaActor {
    type Result = ResponseFuture<Result<Bytes, RequestError>>;

    fn handle(
        &mut self,
        Exchange { question, from }: Exchange,
        _: &mut Self::Context,
    ) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.answer(&question, from).await })
    }
}

impl Handler<GetReplicas> for ReplicaActor {
    type Result = MessageResult<GetReplicas>;

    fn handle(&mut self, _: GetReplicas, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.core.listed())
    }
}

impl Handler<AddReplica> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(
        &mut self,
        AddReplica { address }: AddReplica,
        _: &mut Self::Context,
    ) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.add(&address).await })
    }
}

impl Handler<Leave> for ReplicaActor {
    type Result = ResponseFuture<Result<(), RequestError>>;

    fn handle(&mut self, Leave { name }: Leave, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move {
            match name {
                Some(name) if name != core.options.name => core.send_away(&name).await,
                _ => core.leave().await,
            }
        })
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

    fn handle(&mut self, wanted: AwaitVersion, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.wait_for(wanted).await })
    }
}

impl Handler<GetLives> for ReplicaActor {
    type Result = ResponseFuture<Result<Lives, RequestError>>;

    fn handle(&mut self, _: GetLives, _: &mut Self::Context) -> Self::Result {
        let core = self.core.clone();
        Box::pin(async move { core.lives().await })
    }
}

impl Handler<Close> for ReplicaActor {
    type Result = ();

    fn handle(&mut self, _: Close, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

impl Core {
    async fn wait_for(&self, wanted: AwaitVersion) -> Result<(), RequestError> {
        let deadline = Instant::now() + wanted.timeout;
        let mut applied = self.around.applied.clone();
        loop {
            applied.borrow_and_update();
            let (state, replica) = self.state().map_err(unreadable)?;
            let held = state.held(&replica, &wanted.key).map_err(unreadable)?;
            let is_it = held.is_some_and(|held| held.stamp.name == wanted.version);
            if is_it || replica.standing.vector.covers(wanted.version) {
                return Ok(());
            }
            let waited = timeout_at(deadline, applied.changed()).await;
            if !matches!(waited, Ok(Ok(()))) {
                let waiting_for = format!("version {} of this key to arrive", wanted.version);
                return Err(RequestError::TimedOut { waiting_for });
            }
        }
    }

    async fn lives(&self) -> Result<Lives, RequestError> {
        let begun = self.has_begun.subscribe().wait_for(|has_begun| *has_begun).await.is_ok();
        let lives = self.around.reader.snapshot().lives().map_err(unreadable)?;
        lives.filter(|_| begun).ok_or_else(|| not_ready("this node has not begun yet".into()))
    }

    async fn digest(&self) -> Result<DataDigest, RequestError> {
        let (state, replica) = self.state().map_err(unreadable)?;
        let (state, now_ms) = (state.in_passing(), self.now_ms());
        let (mut digest, mut after) = (Digest::default(), None);
        loop {
            after = state
                .digest(&replica, now_ms, &after, LOOKED_AT_ONCE, &mut digest)
                .map_err(unreadable)?;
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

fn unreadable(error: impl std::fmt::Display) -> RequestError {
    RequestError::Storage { detail: error.to_string() }
}
