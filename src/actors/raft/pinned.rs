//! Handlers for requests that pin a state of the store: reads and backups.

use std::sync::Arc;

use actix::prelude::*;
use bytes::Bytes;
use tokio::time::Instant;

use super::actor::RaftActor;
use super::context::Context;
use super::read::{Pinned, read};
use crate::actors::messages::{
    Backup, Chunks, EtcdFile, Read, ReadView, RequestError, TakeBackup, TakeEtcdFile, View,
    request_id_for_log,
};
use crate::actors::storage::PinnedView;
use crate::metrics::{Metrics, TaskKind};
use crate::storage::backup::file;
use crate::storage::bolt::write;
use crate::storage::cancellation;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::kv::KvSnapshot;

/// Returns the client-facing view of the state that satisfies a read's consistency level.
pub(crate) async fn view(context: Arc<Context>, message: Read) -> Result<ReadView, RequestError> {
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
            let (disk, metrics) = (context.space.disk.clone(), context.metrics.clone());
            let file: EtcdFile =
                Box::new(move || open_etcd_file(&state, disk, &metrics).map_err(storage_error));
            Ok(file)
        })
    }
}

/// Returns the length and the chunks of `state` in etcd's format. Blocks while it reads all keys.
fn open_etcd_file(
    state: &KvSnapshot,
    disk: Arc<dyn Disk>,
    metrics: &Metrics,
) -> Result<(u64, Chunks), StorageError> {
    let begin = |kind| metrics.begin_task(kind, 0, Instant::now().into_std());
    let sorting = begin(TaskKind::EtcdSnapshotSort);
    let sorted = write::File::sorted_on(state, disk, &|done, total| sorting.set(done, total));
    drop(sorting);
    let mut file = sorted.or_else(|error| {
        if error.is_corrupt() || cancellation::check().is_err() {
            return Err(error);
        }
        log::warn!("sorting the etcd snapshot without a temporary file, which is slow for many keys: {error}");
        let sorting = begin(TaskKind::EtcdSnapshotSort);
        write::File::sorted_in_rounds(state, &|done, total| sorting.set(done, total))
    })?;
    let (sending, len_bytes, mut sent_bytes) = (begin(TaskKind::EtcdSnapshot), file.len_bytes(), 0);
    let next = move || {
        let chunk = file.next_chunk()?.map(Bytes::from);
        sent_bytes += chunk.as_ref().map_or(0, |chunk| chunk.len() as u64);
        sending.set(sent_bytes, len_bytes);
        Ok(chunk)
    };
    Ok((len_bytes, chunks(next)))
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
