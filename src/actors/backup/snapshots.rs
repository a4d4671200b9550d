//! Keeps a recent snapshot in the leader's line, and schedules the retention.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::archive::{ArchiveError, push_frame};
use super::catalog::Catalog;
use super::names::{Name, Point, SnapshotEnd, SnapshotId};
use super::session::Session;
use super::uploader::Activity;
use crate::actors::storage::ClockOffset;
use crate::storage::backup::Export;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const MAX_AUDIT_INTERVAL: Duration = Duration::from_secs(3_600);
/// A log that exceeds both this and the state is followed by a snapshot, which bounds the time of a restore.
const MIN_LOG_BYTES: u64 = 256 << 20;
/// The time after which a failing upload is abandoned. Its pinned state makes the store's file grow.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);
const PART_RETRY_DELAY: Duration = Duration::from_secs(1);

impl Session<'_> {
    /// Runs until the timeline has lost objects in a way that only a new timeline repairs.
    pub async fn maintain(&self) {
        let audit_interval = match self.options.settings.retention {
            Duration::ZERO => MAX_AUDIT_INTERVAL,
            retention => MAX_AUDIT_INTERVAL.min(retention / 10),
        };
        let mut corrupt = Vec::new();
        loop {
            let uploaded_end = self.next_index.get();
            let list = async || self.archive.catalog_of(|id| id.cluster == self.id.cluster).await;
            let catalog = self.retry(Activity::Snapshot, list).await;
            if catalog.timelines.get(&self.id).is_none_or(|own| own.header.problem.is_some()) {
                self.note_loss(&format!("{} is missing or corrupt", self.id.path(Name::Begin)));
                return sleep(PART_RETRY_DELAY).await;
            }
            if let Err(error) = self.apply_retention(&catalog, &mut corrupt).await {
                self.warn(&error);
            }
            let mut base = self.find_base(catalog, uploaded_end, &corrupt);
            let audited = Instant::now();
            while audited.elapsed() < audit_interval {
                self.progress.borrow_mut().base = base.map(|base| base.point.revision);
                if base.is_none_or(|base| self.is_snapshot_due(base)) {
                    let taken =
                        self.retry(Activity::Snapshot, async || self.take_snapshot().await).await;
                    (base, self.progress.borrow_mut().base) =
                        (Some(taken), Some(taken.point.revision));
                }
                self.context.next_tick(CHECK_INTERVAL).await;
            }
        }
    }

    /// Returns the newest snapshot from which the current key restores everything before `uploaded_end`.
    fn find_base(
        &self,
        catalog: Catalog,
        uploaded_end: u64,
        corrupt: &[SnapshotId],
    ) -> Option<SnapshotEnd> {
        let line = catalog.line(self.id);
        let span = line.last_span().and_then(|span| {
            let snapshot = span.snapshots.last().map_or(0, |it| it.end.id.index);
            let is_whole = span.last_index.max(snapshot) + 1 >= uploaded_end;
            is_whole.then_some(span).ok_or_else(|| format!("the end of {}/log is missing", self.id))
        });
        if let (Err(problem), Some(_)) = (&span, self.progress.borrow().base) {
            self.note_loss(problem);
        }
        let span = span.ok()?;
        let snapshot = span.snapshots.last().filter(|it| !corrupt.contains(&it.end.id))?;
        let later = span.logs.iter().filter(|log| log.range.last > snapshot.end.id.index);
        self.log_bytes.update(|bytes| bytes.max(later.map(|log| log.object.bytes).sum()));
        let mut needed = line.timelines.iter().filter(|(it, _)| it.id >= snapshot.timeline);
        needed
            .all(|(it, _)| it.header.key_id == self.archive.keys.current_id())
            .then_some(snapshot.end)
    }

    pub fn note_loss(&self, problem: &str) {
        self.context.metrics.backup_gaps.inc();
        log::warn!(
            "the backup in {} has lost data: {problem}; check its lifecycle rules",
            self.archive.location
        );
    }

    fn is_snapshot_due(&self, last: SnapshotEnd) -> bool {
        let state = self.context.reader.snapshot();
        let age = Duration::from_millis(self.context.log_ms().abs_diff(last.clock_ms));
        u64::from(state.level()) > last.level
            || state.revision() > last.point.revision
                && age >= self.options.settings.snapshot_interval
            || self.log_bytes.get() > MIN_LOG_BYTES.max(self.context.metrics.db_live_bytes.get())
    }

    async fn take_snapshot(&self) -> Result<SnapshotEnd, ArchiveError> {
        let ((index, state), log_bytes) = (self.pin()?, self.log_bytes.get());
        let id = SnapshotId { index, random: self.context.random.below(1_000_000_000) };
        let clock_ms = self.context.log_ms().max(state.clock_ms());
        let time_ms = ClockOffset(self.context.log_clock.ahead_ms()).wall_ms(clock_ms);
        let point = Point { revision: state.revision(), time_ms };
        let mut end = SnapshotEnd { id, parts: 0, point, clock_ms, level: state.level().into() };
        let export = Export::new(state.uncached());
        drop(state);
        if let Err(error) = self.upload_parts(export, &mut end).await {
            // If this fails too, the retention deletes them.
            let _ = self
                .delete((0..end.parts).map(|part| self.id.path(Name::Part(id, part))).collect())
                .await;
            return Err(error);
        }
        self.retry(Activity::Snapshot, async || self.put(Name::End(end), &[]).await).await;
        self.log_bytes.update(|bytes| bytes.saturating_sub(log_bytes));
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
        end: &mut SnapshotEnd,
    ) -> Result<(), ArchiveError> {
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
        }
    }
}
