//! Handlers for requests that pin a state of the store: reads and backups.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;

use super::actor::RaftActor;
use super::context::Context;
use super::read::{Pinned, read};
use crate::actors::messages::{
    Backup, Chunks, EtcdFile, Read, ReadView, RequestError, TakeBackup, TakeEtcdFile, View,
    request_id_for_log,
};
use crate::actors::storage::PinnedView;
use crate::storage::backup::file;
use crate::storage::bolt::write;
use crate::storage::error::StorageError;

/// Returns the client-facing view of the state that satisfies a read's consistency level.
pub async fn view(context: Arc<Context>, message: Read) -> Result<ReadView, RequestError> {
    let Pinned { state, life: generation, stale_for } = read(&context, message).await?;
    let now_ms = context.log_ms().max(state.clock_ms());
    let view: Arc<dyn View> = Arc::new(PinnedView(state.observed_at(now_ms)));
    #[cfg(feature = "planted-bugs")]
    let view = super::planted::alter_view(view, now_ms);
    let clock_offset = context.clock_offset();
    let (view, now_ms) = (clock_offset.view(view), clock_offset.wall_ms(now_ms));
    Ok(ReadView { view, life: generation, stale_for, now_ms })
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
                let reason = "this node has no data to back up yet".into();
                RequestError::NotReady { reason }
            })?;
            let file::BackupHeader { cluster_id, revision, applied, .. } = *backup.header();
            log::info!(
                "backup started at revision {revision} request_id={}",
                request_id_for_log(&message.trace)
            );
            let chunks = chunks(move || backup.next_chunk());
            Ok(Backup { cluster_id, revision, applied, chunks })
        })
    }
}

impl Handler<TakeEtcdFile> for RaftActor {
    type Result = ResponseFuture<Result<EtcdFile, RequestError>>;

    fn handle(&mut self, message: TakeEtcdFile, _: &mut Self::Context) -> Self::Result {
        let TakeEtcdFile { of: source, trace } = message;
        let context = self.context.clone();
        Box::pin(async move {
            let state = read(&context, source).await?.state;
            let (revision, request_id) = (state.revision(), request_id_for_log(&trace));
            log::info!("etcd snapshot started at revision {revision} request_id={request_id}");
            let file: EtcdFile = Box::new(move || {
                let mut file = write::File::new(&state).map_err(storage_error)?;
                Ok((file.len_bytes(), chunks(move || Ok(file.next_chunk()?.map(Bytes::from)))))
            });
            Ok(file)
        })
    }
}

fn storage_error(error: StorageError) -> RequestError {
    RequestError::Storage { detail: error.to_string() }
}

/// Wraps `next` in an iterator that stops when it is exhausted or after its first error.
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
        Some(chunk.map_err(storage_error))
    }))
}
