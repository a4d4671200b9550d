//! Keeps a recent snapshot in the leader's line.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::archive::{ArchiveError, push_frame};
use super::catalog::{Header, Timeline};
use super::names::{Name, Point, SnapshotEnd, SnapshotId, TimelineId};
use super::session::Session;
use super::uploader::Activity;
use crate::actors::storage::ClockOffset;
use crate::metrics::TaskKind;
use crate::storage::backup::Export;

pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// A log that exceeds both this and the state is followed by a snapshot, which bounds the time of a restore.
const MIN_LOG_BYTES: u64 = 256 << 20;
/// The same for the number of log objects, which every audit lists. The state counts as one per [`BYTES_PER_OBJECT`].
const MIN_LOG_OBJECTS: u64 = 10_000;
const BYTES_PER_OBJECT: u64 = 4_096;
/// The same for the timelines since the last snapshot.
const MAX_TIMELINES: usize = 8;
/// If nothing is deleted, a new timeline follows this many objects. A directory cannot list part of a folder.
const MAX_TIMELINE_OBJECTS: u64 = 200_000;
/// The time after which a failing upload is abandoned. Its pinned state makes the store's file grow.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const PART_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Session<'_> {
    /// Runs until the timeline is full.
    pub async fn keep_snapshots(&self) {
        let mut is_due =
            self.retry(Activity::Snapshot, async || self.find_base().await).await > MAX_TIMELINES;
        while self.may_delete() || self.objects.get() < MAX_TIMELINE_OBJECTS {
            is_due |= self.base.get().is_none_or(|(_, base)| self.is_snapshot_due(base));
            if std::mem::take(&mut is_due) && !self.is_damaged() {
                let taken =
                    self.retry(Activity::Snapshot, async || self.take_snapshot().await).await;
                self.set_base(self.id, taken);
            }
            self.context.next_tick(CHECK_INTERVAL).await;
        }
    }

    fn set_base(&self, timeline: TimelineId, snapshot: SnapshotEnd) {
        self.base.set(Some((timeline, snapshot)));
        if !self.is_damaged() {
            self.progress.borrow_mut().base = Some(snapshot.point.revision);
        }
    }

    /// Adopts the snapshot of an earlier timeline, if the current key restores everything up to the fork from it.
    /// Returns the number of timelines since that snapshot.
    async fn find_base(&self) -> Result<usize, ArchiveError> {
        let parent = self
            .begin
            .parent
            .as_ref()
            .and_then(|(name, fork)| Some((TimelineId::parse(name)?, *fork)));
        let Some((id, fork)) = parent.filter(|_| self.progress.borrow().damage.is_none()) else {
            return Ok(0);
        };
        let (mut catalog, key_id) =
            (self.archive.line_up_to(id, fork, 1).await?, self.archive.keys.current_id());
        let header = Header { parent, key_id, ..Header::default() };
        catalog.timelines.insert(self.id, Timeline { id: self.id, header, objects: Vec::new() });
        if let Ok(span) = self.span_up_to(&catalog, fork + 1)
            && catalog.timelines.values().all(|it| it.header.key_id == key_id)
        {
            let snapshot = span.newest_snapshot();
            let logs = span.logs_after(snapshot);
            self.log_bytes.update(|bytes| bytes.max(logs.iter().map(|log| log.object.bytes).sum()));
            self.log_objects.update(|count| count.max(logs.len() as u64));
            self.set_base(snapshot.timeline, snapshot.end);
        }
        Ok(catalog.timelines.len())
    }

    fn is_snapshot_due(&self, last: SnapshotEnd) -> bool {
        let (state, live_bytes) =
            (self.context.reader.snapshot(), self.context.space.store_usage.get().live_bytes);
        let age = Duration::from_millis(self.context.log_ms().abs_diff(last.clock_ms));
        u64::from(state.level()) > last.level
            || state.revision() > last.point.revision
                && age >= self.options.settings.snapshot_interval
            || self.log_bytes.get() > MIN_LOG_BYTES.max(live_bytes)
            || self.log_objects.get() > MIN_LOG_OBJECTS.max(live_bytes / BYTES_PER_OBJECT)
    }

    async fn take_snapshot(&self) -> Result<SnapshotEnd, ArchiveError> {
        // The snapshot claims to have every write before its time, which only a leader that is confirmed afterwards knows.
        let now_ms = self.context.log_ms();
        self.confirm_leadership().await?;
        let ((index, state), log_bytes) = (self.pin()?, self.log_bytes.get());
        let id = SnapshotId { index, random: self.context.random.below(1_000_000_000) };
        let clock_ms = now_ms.max(state.clock_ms());
        let point = Point::new(state.revision(), ClockOffset::of(&state)?.wall_ms(clock_ms));
        let mut end = SnapshotEnd { id, parts: 0, point, clock_ms, level: state.level().into() };
        let (export, expected_bytes) = (Export::new(state.clone()), Export::expected_bytes(&state));
        drop(state);
        if let Err(error) = self.upload_parts(export, expected_bytes, &mut end).await {
            // If this fails too, the retention deletes them.
            let _ = self
                .delete((0..end.parts).map(|part| self.id.path(Name::Part(id, part))).collect())
                .await;
            return Err(error);
        }
        self.retry(Activity::Snapshot, async || self.put(Name::End(end), &[]).await).await;
        self.log_bytes.update(|bytes| bytes.saturating_sub(log_bytes));
        self.log_objects.set(0);
        self.context.metrics.backup_snapshots.inc();
        log::info!(
            "uploaded a snapshot of revision {} to {}",
            point.revision,
            self.archive.location
        );
        Ok(end)
    }

    async fn upload_parts(
        &self,
        mut export: Export,
        expected_bytes: u64,
        end: &mut SnapshotEnd,
    ) -> Result<(), ArchiveError> {
        let task =
            self.context.metrics.begin_task(TaskKind::BackupUpload, 0, Instant::now().into_std());
        let mut done_bytes = 0;
        loop {
            let mut body = Vec::new();
            while body.len() < self.options.object_bytes
                && let Some(chunk) = export.next_chunk()?
            {
                push_frame(&mut body, &chunk);
                tokio::task::yield_now().await;
            }
            if body.is_empty() {
                return Ok(());
            }
            let started = Instant::now();
            while let Err(error) = self.put(Name::Part(end.id, end.parts), &body).await {
                if end.parts == 0 || started.elapsed() >= STALL_TIMEOUT {
                    return Err(error);
                }
                self.warn(&error);
                sleep(PART_RETRY_DELAY).await;
            }
            end.parts += 1;
            done_bytes += body.len() as u64;
            task.set(done_bytes, expected_bytes);
        }
    }
}
