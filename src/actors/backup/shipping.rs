//! Uploads applied log entries, and merges small objects.
//!
//! An object ends with an entry that holds a command, because the blank entries of two diverged copies can be equal.

use std::ops::ControlFlow;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::time::Instant;

use super::archive::{ArchiveError, push_frame, with_retries};
use super::location::Listed;
use super::names::{LogRange, Name, Point};
use super::session::Session;
use super::uploader::Activity;
use crate::actors::raft::archive::{has_commands, is_idle_entry};
use crate::actors::storage::ClockOffset;
use crate::knobs;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::log::{Log, LogEntry};

/// The time after which the ticks of an idle cluster with leases are uploaded, so that its log can be purged.
pub(super) const IDLE_INTERVAL: Duration = Duration::from_mins(10);
/// The number of entries that are searched for the last command.
const MAX_BLANK_ENTRIES: usize = 1_000;
/// Objects are merged if a full object holds at least this many.
const MIN_MERGED: usize = 8;

/// Consecutive small objects, and their entries.
#[derive(Default)]
pub(super) struct SmallObjects {
    ranges: Vec<LogRange>,
    body: Vec<u8>,
}

struct Shipment {
    uploaded_at: Option<Instant>,
    small: SmallObjects,
    to_merge: mpsc::Sender<SmallObjects>,
}

/// Returns the index of the last entry before `end` that holds a command.
pub(super) fn last_command(log: &Log, end: u64) -> Option<u64> {
    let entries = (0..end).rev().map_while(|index| log.read(index..index + 1, 0).ok()?.pop());
    Some(entries.take(MAX_BLANK_ENTRIES).find(has_commands)?.id.index)
}

impl Session<'_> {
    /// Uploads entries until no member can provide one that the location lacks.
    pub(crate) async fn ship(&self, to_merge: mpsc::Sender<SmallObjects>) {
        let mut shipment = Shipment { uploaded_at: None, small: SmallObjects::default(), to_merge };
        let mut applied = self.context.applied.clone();
        loop {
            applied.mark_unchanged();
            let started = Instant::now();
            if self
                .retry(Activity::Log, async || self.ship_applied(&mut shipment).await)
                .await
                .is_break()
            {
                return;
            }
            self.publish();
            self.pause(self.options.settings.interval.saturating_sub(started.elapsed())).await;
            let _ = applied.changed().await;
        }
    }

    async fn ship_applied(&self, shipment: &mut Shipment) -> Result<ControlFlow<()>, ArchiveError> {
        let (pinned_at, (index, state)) = (Instant::now(), self.pin()?);
        let point =
            Point::new(state.revision(), ClockOffset::of(&state)?.wall_ms(state.clock_ms()));
        drop(state);
        let uncommitted =
            planted(PlantedBug::UncommittedUploaded).then(|| self.log.state().last).flatten();
        let end = uncommitted.map_or(index, |last| last.index) + 1;
        let can_wait = shipment.uploaded_at.is_some_and(|at| at.elapsed() < IDLE_INTERVAL)
            && self.urgent_index.get() < Some(self.next_index.get())
            && self.is_idle(point, end)?;
        if !can_wait && self.upload_until(end, point, shipment).await?.is_break() {
            return Ok(ControlFlow::Break(()));
        }
        let mut progress = self.progress.borrow_mut();
        (progress.handled_end, progress.log_revision) = (end, point.revision);
        progress.pending_since = Some(pinned_at);
        Ok(ControlFlow::Continue(()))
    }

    /// Uploads the commands before `end`, which lead to `point`. Breaks at an entry that no member can provide.
    async fn upload_until(
        &self,
        end: u64,
        point: Point,
        shipment: &mut Shipment,
    ) -> Result<ControlFlow<()>, ArchiveError> {
        // Entries are held back until it is known whether more commands follow, because only the last object names the point.
        let (mut entries, mut next) = (Vec::new(), self.next_index.get());
        while next < end {
            let mut more = self.read_log(next, end)?;
            if more.is_empty() {
                more = self.borrow_entries(next).await;
                // During the last upload, this node may have purged entries beyond `end`.
                more.retain(|entry| entry.id.index < end);
            }
            if more.is_empty() || more.iter().any(has_commands) {
                self.upload(&mut entries, None, shipment).await?;
            }
            let Some(last) = more.last() else { return Ok(ControlFlow::Break(())) };
            next = last.id.index + 1;
            entries.extend(more);
        }
        self.upload(&mut entries, Some(point).filter(|point| point.revision > 0), shipment).await?;
        Ok(ControlFlow::Continue(()))
    }

    /// Returns whether only ticks and blank entries were applied since the last call of `ship_applied`.
    fn is_idle(&self, point: Point, end: u64) -> Result<bool, ArchiveError> {
        let progress = self.progress.borrow();
        if point.revision != progress.log_revision {
            return Ok(false);
        }
        let entries = self.read_log(progress.handled_end, end)?;
        Ok(progress.handled_end + entries.len() as u64 == end && entries.iter().all(is_idle_entry))
    }

    /// Reads entries for one object. Returns none if `first` has been purged.
    fn read_log(&self, first: u64, end: u64) -> Result<Vec<LogEntry>, ArchiveError> {
        let entries = self.log.read(first..end.max(first), self.options.object_bytes as u64);
        let entries = entries.map_err(|error| ArchiveError::Unavailable(error.to_string()))?;
        Ok(if entries.first().is_some_and(|entry| entry.id.index == first) {
            entries
        } else {
            Vec::new()
        })
    }

    /// Removes the entries up to the last command from `pending`, and uploads them as one object.
    async fn upload(
        &self,
        pending: &mut Vec<LogEntry>,
        end: Option<Point>,
        shipment: &mut Shipment,
    ) -> Result<(), ArchiveError> {
        let Some(position) = pending.iter().rposition(has_commands) else { return Ok(()) };
        let entries = Vec::from_iter(pending.drain(..=position));
        let first = self.next_index.get();
        let range = LogRange { first, last: first + entries.len() as u64 - 1, end };
        let mut body =
            Vec::with_capacity(entries.iter().map(|entry| 4 + entry.payload.len()).sum());
        entries.into_iter().for_each(|entry| push_frame(&mut body, &entry.payload));
        self.put(Name::Log(range), &body).await?;
        self.next_index.set(range.last + 1);
        self.log_bytes.update(|bytes| bytes + body.len() as u64);
        self.log_objects.update(|count| count + 1);
        self.context.backup.log_hold.keep_from(range.last);
        shipment.uploaded_at = Some(Instant::now());

        let (small, options) = (&mut shipment.small, &self.options);
        let is_small = self.may_delete() && body.len() < options.object_bytes / MIN_MERGED;
        if is_small {
            small.ranges.push(range);
            small.body.extend(body);
        }
        if !is_small
            || small.ranges.len() >= options.merge_count
            || small.body.len() >= options.object_bytes
        {
            // Merging only saves objects, so it is skipped while earlier merges are stuck.
            let _ = shipment.to_merge.try_send(std::mem::take(small));
        }
        Ok(())
    }

    /// Replaces runs of small objects with one each. A week of steady writes would otherwise leave 1.2 million.
    pub(crate) async fn merge(&self, mut runs: mpsc::Receiver<SmallObjects>) {
        while let Some(SmallObjects { ranges, body }) = runs.recv().await {
            let [first, _, .., last] = ranges[..] else { continue };
            let merged = Name::Log(LogRange { first: first.first, ..last });
            let replace = async {
                with_retries(|_| true, || self.put(merged, &body)).await?;
                let stored = Listed { name: self.id.path(merged), bytes: body.len() as u64 };
                self.archive.get(&stored).await?.frames(&self.archive.keys)?;
                knobs::probe("backup_merged");
                self.delete(ranges.iter().map(|range| self.id.path(Name::Log(*range))).collect())
                    .await
            };
            match replace.await {
                Ok(()) => {
                    self.log_objects.update(|count| count.saturating_sub(ranges.len() as u64 - 1))
                }
                Err(error) => {
                    self.warn(&error);
                    // A restore would prefer it to the intact objects that it was to replace.
                    if error.is_damage() {
                        let _ = self.delete(vec![self.id.path(merged)]).await;
                    }
                }
            }
        }
    }
}
