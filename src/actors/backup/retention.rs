//! Deletes what precedes the newest snapshot that is older than the retention. The timelines of other clusters and
//! objects with unknown names are never deleted.

use super::archive::ArchiveError;
use super::catalog::{Catalog, Snapshot};
use super::names::{Name, SnapshotId};
use super::session::Session;
use crate::knobs;
use crate::planted_bugs::{PlantedBug, planted};

impl Session<'_> {
    pub fn may_delete(&self) -> bool {
        !self.options.settings.retention.is_zero() && self.begin.shared_at_ms.is_none()
    }

    pub async fn delete(&self, names: Vec<String>) -> Result<(), ArchiveError> {
        if !self.may_delete() {
            return Ok(());
        }
        self.archive.delete(&names).await.inspect_err(|_| {
            self.context.metrics.backup_failed_deletes.inc();
        })
    }

    /// `catalog` has only this cluster's timelines. `corrupt` collects the snapshots that could not be read back.
    pub async fn apply_retention(
        &self,
        catalog: &Catalog,
        corrupt: &mut Vec<SnapshotId>,
    ) -> Result<(), ArchiveError> {
        let retention_ms = self.options.settings.retention.as_millis() as u64;
        let cutoff_ms = self.context.log_ms().saturating_sub(retention_ms);
        let mut snapshots =
            catalog.line(self.id).spans().into_iter().flat_map(|span| span.snapshots);
        // A successor continues from the end of the log, and cannot use a snapshot beyond it.
        let oldest_kept = snapshots.rfind(|Snapshot { end, .. }| {
            end.clock_ms <= cutoff_ms
                && end.id.index < self.next_index.get()
                && !corrupt.contains(&end.id)
        });
        let Some(kept) = oldest_kept.filter(|_| self.may_delete()) else { return Ok(()) };
        let stages = expired(catalog, &kept);
        if stages.iter().all(Vec::is_empty) {
            return Ok(());
        }
        let mut parts = self.archive.download(kept.parts);
        while !planted(PlantedBug::DeleteBeforeReadBack)
            && let Some(part) = parts.next().await?
        {
            if let Err(error) = part.frames(&self.archive.keys) {
                corrupt.push(kept.end.id);
                self.note_loss(&error.to_string());
                return Ok(());
            }
        }
        if !self.has_rival().await? {
            for names in stages {
                self.delete(names).await?;
            }
            knobs::probe("backup_expired");
        }
        Ok(())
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
                Name::Begin => (&mut begins, u64::MAX),
            };
            if *id < kept.timeline || index < kept.end.id.index {
                stage.push(object.name.clone());
            }
        }
    }
    [ends, data, begins]
}
