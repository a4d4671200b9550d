//! What asks for a state and gets one, pinned: reads, and backups.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;

use super::actor::RaftActor;
use super::context::Context;
use super::read::{Pinned, read};
use crate::actors::messages::{
    Backup, Chunks, EtcdFile, Read, ReadView, RequestError, TakeBackup, TakeEtcdFile, View, name_of,
};
use crate::actors::storage::{Ahead, HidingView, PinnedView};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::backup::file;
use crate::storage::bolt::write;
use crate::storage::error::StorageError;

/// The state that a read asks for, as clients see it.
pub async fn view(context: Arc<Context>, message: Read) -> Result<ReadView, RequestError> {
    let Pinned { state, life, stale_for } = read(&context, message).await?;
    let now_ms = context.log_ms().max(state.clock_ms());
    let mut view: Arc<dyn View> = Arc::new(PinnedView(state));
    if planted(PlantedBug::ExpiryByLocalClock) {
        view = Arc::new(HidingView { view, now_ms });
    }
    let ahead = Ahead(context.log_clock.ahead_ms());
    let (view, now_ms) = (ahead.view(view), ahead.wall_ms(now_ms));
    Ok(ReadView { view, life, stale_for, now_ms })
}

impl Handler<TakeBackup> for RaftActor {
    type Result = ResponseFuture<Result<Backup, RequestError>>;

    fn handle(&mut self, message: TakeBackup, _: &mut Self::Context) -> Self::Result {
        let context = self.context.clone();
        Box::pin(async move {
            let state = read(&context, message.of).await?.state;
            let (cluster_id, now_ms) =
                (context.identity.borrow().cluster_id, context.clock.unix_ms());
            let mut backup = file::Backup::new(state, cluster_id, now_ms).ok_or_else(|| {
                let reason = "this node holds nothing yet that could be backed up".into();
                RequestError::NotReady { reason }
            })?;
            let file::About { cluster_id, revision, applied, .. } = *backup.about();
            log::info!(
                "a backup of revision {revision} begins request_id={}",
                name_of(&message.trace)
            );
            let chunks = chunks(move || backup.next_chunk());
            Ok(Backup { cluster_id, revision, applied, chunks })
        })
    }
}

impl Handler<TakeEtcdFile> for RaftActor {
    type Result = ResponseFuture<Result<EtcdFile, RequestError>>;

    fn handle(&mut self, message: TakeEtcdFile, _: &mut Self::Context) -> Self::Result {
        let TakeEtcdFile { of, trace } = message;
        let context = self.context.clone();
        Box::pin(async move {
            let state = read(&context, of).await?.state;
            let (revision, request_id) = (state.revision(), name_of(&trace));
            log::info!("a snapshot for etcd of revision {revision} begins request_id={request_id}");
            let file: EtcdFile = Box::new(move || {
                let mut file = write::File::new(&state).map_err(unreadable)?;
                Ok((file.len_bytes(), chunks(move || Ok(file.next_chunk()?.map(Bytes::from)))))
            });
            Ok(file)
        })
    }
}

fn unreadable(error: StorageError) -> RequestError {
    RequestError::Storage { detail: error.to_string() }
}

/// What `next` gives until it has no more, or fails.
fn chunks(
    mut next: impl FnMut() -> Result<Option<Bytes>, StorageError> + Send + 'static,
) -> Chunks {
    let mut has_failed = false;
    Box::new(std::iter::from_fn(move || {
        if has_failed {
            return None;
        }
        let chunk = next().transpose()?;
        has_failed = chunk.is_err();
        Some(chunk.map_err(unreadable))
    }))
}
