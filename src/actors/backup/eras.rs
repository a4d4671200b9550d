//! Assigns the times in a catalog to the eras between clock steps, so that they can be ordered.

use std::collections::BTreeSet;

use super::archive::{Archive, ArchiveError};
use super::catalog::Catalog;
use super::names::{DataLabel, LogRange, Name, Point, SnapshotEnd, TimelineId};
use crate::storage::kv::clock_steps::{ClockStep, MIN_REVERSAL_MS};

/// The number of damaged objects after which the search for a label ends.
const MAX_LABEL_ATTEMPTS: usize = 8;
const MAX_STEPS: usize = 64;
/// The number of earlier clusters whose recorded steps are read.
const MAX_CLUSTERS: usize = 16;
/// A snapshot may be this much later than the next command, which was stamped before it committed.
const MAX_COMMIT_DELAY_MS: u64 = 60_000;

impl Archive {
    /// Adds the steps that the last object of a line knows, by default of the newest.
    pub(super) async fn with_clock_steps(
        &self,
        mut catalog: Catalog,
        line: Option<TimelineId>,
    ) -> Result<Catalog, ArchiveError> {
        let Some(id) = line.or(catalog.newest().map(|it| it.id)) else { return Ok(catalog) };
        let mut steps = self.recorded_steps(&catalog, id).await?;
        // A cluster that was restored to an earlier revision does not know the later steps of its ancestor.
        let (mut seen, end) = (
            BTreeSet::from([id.cluster]),
            catalog.line(id).spans().last().map(|it| it.end.revision),
        );
        let earlier = catalog
            .timelines
            .range(..id)
            .rev()
            .filter(|(id, it)| it.last_index().is_some() && seen.insert(id.cluster));
        for (other, _) in earlier.take(MAX_CLUSTERS) {
            steps.extend(
                self.recorded_steps(&catalog, *other)
                    .await?
                    .into_iter()
                    .filter(|step| end.is_none_or(|end| step.revision < end)),
            );
        }
        steps.sort_by_key(|step| (step.revision, step.index));
        steps.dedup();
        catalog.add_unrecorded_steps(&mut steps);
        for (name, _) in catalog.timelines.values_mut().flat_map(|it| &mut it.objects) {
            let index = name.index().unwrap_or(0);
            if let Name::Log(LogRange { end: Some(point), .. })
            | Name::End(SnapshotEnd { point, .. }) = name
            {
                point.time.era = era_of(&steps, *point, index);
            }
        }
        catalog.clock_steps = steps;
        Ok(catalog)
    }

    async fn recorded_steps(
        &self,
        catalog: &Catalog,
        id: TimelineId,
    ) -> Result<Vec<ClockStep>, ArchiveError> {
        let mut objects = Vec::new();
        for (timeline, limit) in catalog.line(id).timelines {
            objects.extend(
                timeline
                    .objects
                    .iter()
                    .filter(|(name, _)| name.index().is_some_and(|index| index <= limit)),
            );
        }
        objects.sort_by_key(|(name, _)| name.index());
        for (_, object) in objects.into_iter().rev().take(MAX_LABEL_ATTEMPTS) {
            match self.get(object).await.and_then(|it| it.label::<DataLabel>(&self.keys)) {
                Err(error) if error.is_damage() => {}
                label => return Ok(label?.1.clock_steps),
            }
        }
        Ok(Vec::new())
    }
}

/// Indexes alone do not order the points of a cluster and of one that was restored from it.
fn era_of(steps: &[ClockStep], point: Point, index: u64) -> usize {
    steps.partition_point(|step| (step.revision, step.index) <= (point.revision, index))
}

impl Catalog {
    /// Infers a step wherever time goes back within an era, as in the objects of release 0.4.
    fn add_unrecorded_steps(&self, steps: &mut Vec<ClockStep>) {
        for span in self.spans() {
            let SnapshotEnd { id, point, .. } = span.snapshots[0].end;
            let mut previous = (point, id.index, MAX_COMMIT_DELAY_MS);
            for (point, index) in
                span.logs.iter().filter_map(|log| Some((log.range.end?, log.range.last)))
            {
                let (before, index_before, tolerance_ms) =
                    std::mem::replace(&mut previous, (point, index, MIN_REVERSAL_MS));
                let (from_ms, to_ms, era) =
                    (before.time.ms, point.time.ms, era_of(steps, point, index));
                if to_ms + tolerance_ms < from_ms && era == era_of(steps, before, index_before) {
                    steps.insert(era, ClockStep::unmeasured(point.revision, index, from_ms, to_ms));
                }
            }
        }
        steps.drain(..steps.len().saturating_sub(MAX_STEPS));
    }
}
