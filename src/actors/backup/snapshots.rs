//! Keeps a recent snapshot in the leader's line.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::archive::ArchiveError;
use super::catalog::{Header, Timeline};
use super::names::{Name, Point, SnapshotEnd, SnapshotId, TimelineId};
use super::session::Session;
use super::spans::Line;
use super::upload::{Abandoned, MIN_RESUMED_OBJECTS, Upload};
use super::uploader::Activity;
use crate::actors::storage::ClockOffset;
use crate::knobs;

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
/// A former leader's upload counts as stopped if it stores no part for the interval of the audit, plus this much for each part that
/// it has stored. That is about a tenth of the time of uploading the part again.
const WAIT_PER_PART: Duration = Duration::from_millis(10);
const MAX_EXTRA_WAIT: Duration = Duration::from_mins(10);
const LISTINGS_PER_WAIT: u32 = 8;

/// The snapshots of the timelines that a new one continues.
#[derive(Default)]
struct Ancestry {
    /// The number of timelines since the last complete snapshot.
    timelines: usize,
    unfinished: Option<Unfinished>,
}

/// A snapshot without an end, whose upload a former leader may still be running.
#[derive(Clone, Copy)]
struct Unfinished {
    timeline: TimelineId,
    id: SnapshotId,
    parts: u64,
}

impl Unfinished {
    /// Returns the newest snapshot of a line, if it has no end and is large enough to be continued.
    fn find(line: &Line<'_>) -> Option<Unfinished> {
        let newest = line.timelines.iter().find_map(|&(timeline, limit)| {
            let (name, _) = timeline.objects.iter().rfind(|(name, _)| match name {
                Name::Part(id, _) | Name::End(SnapshotEnd { id, .. }) => id.index <= limit,
                _ => false,
            })?;
            Some((timeline.id, *name))
        });
        let (timeline, Name::Part(id, number)) = newest? else { return None };
        Some(Unfinished { timeline, id, parts: number + 1 })
            .filter(|unfinished| unfinished.parts >= MIN_RESUMED_OBJECTS)
    }
}

impl Session<'_> {
    /// Runs until the timeline is full.
    pub(crate) async fn keep_snapshots(&self) {
        let find_base =
            async || self.retry(Activity::Snapshot, async || self.find_base().await).await;
        let mut ancestry = find_base().await;
        while self.may_delete() || self.objects.get() < MAX_TIMELINE_OBJECTS {
            let is_due = ancestry.timelines > MAX_TIMELINES
                || self.base.get().is_none_or(|(_, base)| self.is_snapshot_due(base));
            if is_due && !self.is_damaged() && !self.upload.is_running() {
                if let Some(unfinished) = ancestry.unfinished.take()
                    && self
                        .retry(Activity::Snapshot, async || self.wait_for(unfinished).await)
                        .await
                {
                    knobs::probe("backup_upload_adopted");
                    ancestry = Ancestry { unfinished: None, ..find_base().await };
                    continue;
                }
                let taken =
                    self.retry(Activity::Snapshot, async || self.take_snapshot().await).await;
                self.set_base(self.id, taken);
                ancestry = Ancestry::default();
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
    async fn find_base(&self) -> Result<Ancestry, ArchiveError> {
        let parent = self
            .begin
            .parent
            .as_ref()
            .and_then(|(name, fork)| Some((TimelineId::parse(name)?, *fork)));
        let Some((id, fork)) = parent.filter(|_| self.progress.borrow().damage.is_none()) else {
            return Ok(Ancestry::default());
        };
        let (mut catalog, key_id) =
            (self.archive.line_up_to(id, fork, 1).await?, self.archive.keys.current_id());
        let header = Header { parent, key_id, ..Header::default() };
        catalog.timelines.insert(self.id, Timeline { id: self.id, header, objects: Vec::new() });
        let (timelines, line) = (catalog.timelines.len(), catalog.line(self.id));
        if catalog.timelines.values().any(|it| it.header.key_id != key_id) {
            return Ok(Ancestry { timelines, unfinished: None });
        }
        if let Ok(span) = self.span_up_to(&catalog, fork + 1) {
            let snapshot = span.newest_snapshot();
            let logs = span.logs_after(snapshot);
            if self.base.get().is_some() {
                // The counts were those since an older snapshot.
                self.log_bytes.set(0);
                self.log_objects.set(0);
            } else if self.is_long_read(snapshot, logs) {
                self.inherit_position(&line).await?;
            }
            self.log_bytes.update(|bytes| bytes.max(logs.iter().map(|log| log.object.bytes).sum()));
            self.log_objects.update(|count| count.max(logs.len() as u64));
            self.set_base(snapshot.timeline, snapshot.end);
        }
        Ok(Ancestry { timelines, unfinished: Unfinished::find(&line) })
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
        let upload = Upload {
            context: self.context.clone(),
            archive: self.archive.clone(),
            leadership: self.leadership,
            timeline: self.id,
            object_bytes: self.options.object_bytes,
            end: SnapshotEnd { id, parts: 0, point, clock_ms, level: state.level().into() },
            label: self.label.borrow().clone(),
        };
        self.upload.start(upload, state);
        // A successor can use the snapshot only if the uploaded log reaches it, and that log ends with a command.
        if self.context.space.store_usage.get().live_bytes >= self.min_resumed_bytes() {
            self.urgent_index.set(Some(index));
            self.context.commit_tick().await;
        }
        match self.upload.finish().await.expect("the upload has just been started") {
            Ok(end) => {
                self.objects.update(|count| count + end.parts + 1);
                self.log_bytes.update(|bytes| bytes.saturating_sub(log_bytes));
                self.log_objects.set(0);
                Ok(end)
            }
            Err(Abandoned { error, unused_parts }) => {
                self.note_failed_upload(&error);
                // If this fails too, the retention deletes them.
                let parts = (0..unused_parts).map(|part| self.id.path(Name::Part(id, part)));
                let _ = self.delete(parts.collect()).await;
                Err(error)
            }
        }
    }

    /// Waits while a former leader's upload makes progress. Returns whether it is complete.
    async fn wait_for(&self, unfinished: Unfinished) -> Result<bool, ArchiveError> {
        let Unfinished { timeline, id, mut parts } = unfinished;
        let (folder, mut grown_at) = (format!("{timeline}/{id}"), Instant::now());
        loop {
            let last_part = timeline.path(Name::Part(id, parts - 1));
            for object in self.archive.list(&folder, Some(&last_part)).await? {
                match Name::of_path(&object.name) {
                    Some(Name::End(_)) => return Ok(true),
                    Some(Name::Part(_, number)) if number >= parts => {
                        (parts, grown_at) = (number + 1, Instant::now());
                    }
                    _ => {}
                }
            }
            let extra = WAIT_PER_PART.saturating_mul(parts as u32).min(MAX_EXTRA_WAIT);
            if grown_at.elapsed() >= self.options.rival_interval + extra {
                log::info!("the upload of {folder} has stopped; taking a new snapshot");
                return Ok(false);
            }
            sleep(self.options.rival_interval / LISTINGS_PER_WAIT).await;
        }
    }
}
