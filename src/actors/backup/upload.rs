//! The upload of one snapshot.
//!
//! It does not depend on the leadership that began it, because a committed state stays valid under any leader. A deposed leader
//! therefore finishes a long upload, in its own timeline, and its successor waits for that (`snapshots`).

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Poll, ready};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::time::{Instant, sleep};

use super::archive::{Archive, ArchiveError, push_frame};
use super::names::{Name, SnapshotEnd, TimelineId};
use crate::actors::raft::archive::Leadership;
use crate::actors::raft::context::Context;
use crate::actors::transfer_timeouts::keep_time;
use crate::knobs;
use crate::metrics::TaskKind;
use crate::storage::backup::{Export, StreamPosition};
use crate::storage::kv::KvSnapshot;

/// Work on fewer full objects than this is repeated after an interruption, which costs less than resuming it.
pub(super) const MIN_RESUMED_OBJECTS: u64 = 8;
/// The least time after which a failing upload is abandoned. Its pinned state makes the store's file grow.
const MIN_STALL_TIMEOUT: Duration = Duration::from_mins(1);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A snapshot that is being uploaded.
pub(super) struct Upload {
    pub context: Arc<Context>,
    pub archive: Archive,
    pub leadership: Leadership,
    pub timeline: TimelineId,
    pub object_bytes: usize,
    /// The name of the last object, without the number of parts.
    pub end: SnapshotEnd,
    /// The label of that object.
    pub label: String,
}

/// The failure of an upload.
pub(super) struct Abandoned {
    pub error: ArchiveError,
    /// The number of parts that may be deleted, since no end refers to them.
    pub unused_parts: u64,
}

type Outcome = Result<SnapshotEnd, Abandoned>;

/// The upload of a node, if it has one. It advances while [`RunningUpload::finish`] is awaited.
#[derive(Default)]
pub(super) struct RunningUpload {
    future: RefCell<Option<LocalBoxFuture<'static, Outcome>>>,
    timeline: Cell<Option<TimelineId>>,
    parts: Rc<Cell<u64>>,
}

impl RunningUpload {
    pub(crate) fn start(&self, upload: Upload, state: KvSnapshot) {
        self.parts.set(0);
        self.timeline.set(Some(upload.timeline));
        self.future.replace(Some(Box::pin(upload.run(state, self.parts.clone()))));
    }

    pub(crate) fn is_running(&self) -> bool {
        self.future.borrow().is_some()
    }

    /// Runs the upload to its end. Returns `None` if there is none. If the caller is cancelled, the next one continues.
    pub(crate) async fn finish(&self) -> Option<Outcome> {
        poll_fn(|task| {
            let mut slot = self.future.borrow_mut();
            let Some(future) = &mut *slot else { return Poll::Ready(None) };
            let outcome = ready!(future.as_mut().poll(task));
            *slot = None;
            Poll::Ready(Some(outcome))
        })
        .await
    }

    /// Cancels the upload if it belongs to this timeline.
    pub(crate) fn cancel_in(&self, timeline: TimelineId) {
        if self.timeline.get() == Some(timeline) {
            self.future.take();
        }
    }

    /// Cancels an upload for which no successor waits.
    pub(crate) fn cancel_if_short(&self) {
        if self.parts.get() < MIN_RESUMED_OBJECTS {
            self.future.take();
        }
    }
}

impl Upload {
    async fn run(self, state: KvSnapshot, parts: Rc<Cell<u64>>) -> Outcome {
        let stored = async {
            let bytes = self.put_parts(state, &parts).await?;
            self.check_parts(parts.get()).await.map(|()| bytes)
        };
        let bytes = stored.await.map_err(|error| Abandoned { error, unused_parts: parts.get() })?;
        let end = SnapshotEnd { parts: parts.get(), ..self.end };
        // A request that has failed may have stored the end nevertheless.
        let stored = self.put(Name::End(end), &self.label, &[], bytes).await;
        stored.map_err(|error| Abandoned { error, unused_parts: 0 })?;
        self.context.metrics.backup_snapshots.inc();
        log::info!(
            "uploaded a snapshot of revision {} to {}",
            end.point.revision,
            self.archive.location
        );
        Ok(end)
    }

    /// Uploads the state, and returns the length of its stream.
    async fn put_parts(&self, state: KvSnapshot, parts: &Cell<u64>) -> Result<u64, ArchiveError> {
        let expected_bytes = Export::expected_bytes(&state);
        // Unlike `Export::new`, this has small chunks in simulations.
        let mut export = Export::resume(state, &StreamPosition::default());
        let task =
            self.context.metrics.begin_task(TaskKind::BackupUpload, 0, Instant::now().into_std());
        let mut done_bytes = 0;
        loop {
            let mut body = Vec::new();
            while body.len() < self.object_bytes
                && let Some(chunk) = export.next_chunk()?
            {
                push_frame(&mut body, &chunk);
                tokio::task::yield_now().await;
            }
            if body.is_empty() {
                return Ok(done_bytes);
            }
            self.put(Name::Part(self.end.id, parts.get()), "", &body, done_bytes).await?;
            parts.update(|count| count + 1);
            done_bytes += body.len() as u64;
            task.set(done_bytes, expected_bytes);
        }
    }

    /// Checks that a successor's retention has not deleted any parts. The timeline of a leader is checked by its audit.
    async fn check_parts(&self, parts: u64) -> Result<(), ArchiveError> {
        if self.context.leadership() == Some(self.leadership) {
            return Ok(());
        }
        knobs::probe("backup_upload_outlived_leadership");
        let folder = format!("{}/{}", self.timeline, self.end.id);
        let is_whole = self.archive.list(&folder, None).await?.len() as u64 >= parts;
        is_whole.ok_or_else(|| ArchiveError::Corrupt(format!("{folder} is incomplete")))
    }

    /// Stores an object. Retries for a time that grows with `done_bytes`, the work that would otherwise be repeated.
    async fn put(
        &self,
        name: Name,
        label: &str,
        body: &[u8],
        done_bytes: u64,
    ) -> Result<(), ArchiveError> {
        let (path, metrics) = (self.timeline.path(name), &self.context.metrics);
        let deadline = Instant::now() + keep_time(done_bytes).max(MIN_STALL_TIMEOUT);
        let mut has_warned = false;
        loop {
            if self.context.identity.borrow().cluster_id.0 != self.timeline.cluster {
                return Err(ArchiveError::Unavailable("this node has left its cluster".into()));
            }
            match self.archive.put(&path, label, body).await {
                Ok(bytes) => {
                    metrics.backup_uploaded_bytes.inc_by(bytes);
                    return Ok(());
                }
                Err(error)
                    if done_bytes == 0 || error.is_damage() || Instant::now() >= deadline =>
                {
                    return Err(error);
                }
                Err(error) => {
                    metrics.backup_errors.inc();
                    if !std::mem::replace(&mut has_warned, true) {
                        log::warn!("backup: retrying the upload of a snapshot: {error}");
                    }
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }
}
