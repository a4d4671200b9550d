//! Deletes what precedes the newest snapshot that is older than the retention. The timelines of other clusters and
//! objects with unknown names are never deleted.

use std::time::Duration;

use tokio::time::Instant;

use super::archive::ArchiveError;
use super::catalog::{Catalog, Snapshot};
use super::names::{Name, SnapshotId};
use super::read_back::Purpose;
use super::session::Session;
use crate::knobs;
use crate::planted_bugs::{PlantedBug, planted};

/// The clock can age the history by at most this fraction of the retention at once.
const MAX_GAP_DIVISOR: u32 = 4;

impl Session<'_> {
    pub(crate) fn may_delete(&self) -> bool {
        !self.options.settings.retention.is_zero() && !self.progress.borrow().is_shared
    }

    pub(crate) async fn delete(&self, names: Vec<String>) -> Result<(), ArchiveError> {
        if !self.may_delete() {
            return Ok(());
        }
        let result = self.archive.delete(&names).await;
        if let Err(error) = &result {
            self.context.metrics.backup_failed_deletes.inc();
            self.progress.borrow_mut().delete_error = Some(error.to_string());
            // A lock protects the newest object longest.
            self.undeleted.set(names.into_iter().last());
        }
        result
    }

    /// Repeats a delete that failed, which costs less than a run of the retention. Returns whether deletes work again.
    pub(crate) async fn retry_delete(&self) -> bool {
        let Some(name) = self.undeleted.take() else { return false };
        let works = self.delete(vec![name]).await.is_ok();
        if works {
            self.progress.borrow_mut().delete_error = None;
        }
        works
    }

    /// `corrupt` collects the snapshots that could not be read back.
    pub(crate) async fn apply_retention(
        &self,
        corrupt: &mut Vec<SnapshotId>,
    ) -> Result<(), ArchiveError> {
        if !self.may_delete() || self.is_damaged() {
            return Ok(());
        }
        let catalog = self.archive.catalog_of(|id| id.cluster == self.id.cluster).await?;
        let snapshots = Vec::from_iter(
            catalog.line(self.id).spans().into_iter().flat_map(|span| span.snapshots),
        );
        // A successor continues from the end of the log, and cannot use a snapshot beyond it.
        let is_usable = |it: &&Snapshot| {
            it.end.id.index < self.next_index.get() && !corrupt.contains(&it.end.id)
        };
        let mut candidates = self.older_than_retention(&snapshots).iter().filter(is_usable);
        // A read that has begun is finished first. Otherwise a newer snapshot could replace it after every interruption.
        let begun = self.position.borrow().retention.as_ref().map(|it| it.snapshot.clone());
        let begun = candidates.clone().find(|snapshot| Some(snapshot.folder()) == begun);
        let Some(kept) = begun.or(candidates.next_back()) else {
            return Ok(());
        };
        let stages = expired(&catalog, kept);
        if stages.iter().all(Vec::is_empty) {
            self.position.borrow_mut().retention = None;
            return Ok(());
        }
        match self.read_back(Purpose::Retention, kept, &[]).await {
            _ if planted(PlantedBug::DeleteBeforeReadBack) => {}
            Err(error) if !matches!(error, ArchiveError::Unavailable(_)) => {
                corrupt.push(kept.end.id);
                if self.base.get() == Some((kept.timeline, kept.end)) {
                    self.report_damage(&error);
                } else {
                    self.note_loss(&error);
                }
                return Ok(());
            }
            result => drop(result?),
        }
        if self.rival(&self.archive.timelines().await?).await?.is_none() && !self.is_damaged() {
            for names in stages {
                self.delete(names).await?;
            }
            knobs::probe("backup_expired");
        }
        if self.is_long_read(kept, &[]) {
            self.save_position().await;
        }
        Ok(())
    }

    /// Returns the snapshots that are certainly old enough. A clock that was far ahead at a restart looks like a long outage,
    /// so a long gap between snapshots counts in full only as far as this process has seen it pass.
    fn older_than_retention<'s>(&self, snapshots: &'s [Snapshot]) -> &'s [Snapshot] {
        let (retention, mut seen) =
            (self.options.settings.retention, self.snapshots_seen_at.borrow_mut());
        *seen = snapshots
            .iter()
            .map(|it| (it.end.id, seen.get(&it.end.id).copied().unwrap_or_else(Instant::now)))
            .collect();
        let (mut age, mut later_ms) = (Duration::ZERO, self.context.log_ms());
        let newest = snapshots.iter().rposition(|Snapshot { end, .. }| {
            let gap = Duration::from_millis(later_ms.saturating_sub(end.clock_ms));
            age = seen[&end.id].elapsed().max(age + gap.min(retention / MAX_GAP_DIVISOR));
            later_ms = later_ms.min(end.clock_ms);
            age >= retention
        });
        &snapshots[..newest.map_or(0, |position| position + 1)]
    }
}

/// Returns the objects before a snapshot, in stages after each of which the location is consistent.
fn expired(catalog: &Catalog, kept: &Snapshot) -> [Vec<String>; 3] {
    let [mut ends, mut data, mut begins] = [const { Vec::new() }; 3];
    for (id, timeline) in catalog.timelines.range(..=kept.timeline) {
        for (name, object) in &timeline.objects {
            let (stage, index) = match name {
                Name::End(end) => (&mut ends, end.id.index),
                Name::Part(snapshot, _) => (&mut data, snapshot.index),
                Name::Log(range) => (&mut data, range.last),
                Name::Position(_) => (&mut data, u64::MAX),
                Name::Begin => (&mut begins, u64::MAX),
            };
            if *id < kept.timeline || index < kept.end.id.index {
                stage.push(object.name.clone());
            }
        }
    }
    [ends, data, begins]
}
