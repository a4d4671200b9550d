//! The order of the times in a catalog, in spite of steps of the wall clock.
//!
//! The name of an object has the wall-clock time of its last entry. If the clock was set back, a later object has an
//! earlier time. The *steps* of the clock divide the history into *eras*, numbered from 0, and within one era time only
//! advances. This module finds the steps and gives each time its era, so that times compare as (era, time).
//!
//! # Example
//!
//! After revision 20, a clock that was an hour ahead is set back from 13:00 to 12:00.
//!
//! | The object ends at | Time in its name | Era |
//! |---|---|---|
//! | revision 10 | 12:50 | 0 |
//! | revision 20 | 13:00 | 0 |
//! | revision 30 | 12:10 | 1 |
//!
//! # Sources of steps
//!
//! 1. The label of an object lists the steps that its cluster had recorded. The last object of a line (`spans`) has them all.
//! 2. A cluster that was restored to an earlier revision does not know the later steps of its ancestor, so the labels of
//!    earlier clusters are read too.
//! 3. Release 0.4 recorded no steps. A step is therefore inferred wherever time goes back within an era.

use std::collections::BTreeSet;

use super::archive::{Archive, ArchiveError};
use super::catalog::Catalog;
use super::names::{DataLabel, LogRange, Name, Point, SnapshotEnd, TimelineId};
use super::spans::Span;
use crate::storage::kv::clock_steps::{ClockStep, MIN_REVERSAL_MS};
use crate::types::Revision;

/// The number of damaged objects after which the search for a label ends.
const MAX_LABEL_ATTEMPTS: usize = 8;
/// The number of steps that are kept. Everything before them counts as one era.
const MAX_STEPS: usize = 64;
/// The number of earlier clusters whose recorded steps are read.
const MAX_CLUSTERS: usize = 16;
/// A snapshot may be this much later than the next command, which was stamped before it committed.
const MAX_COMMIT_DELAY_MS: u64 = 60_000;

impl Archive {
    /// Returns `catalog` with the clock steps of a line, by default of the newest, and with the era of each time.
    pub(super) async fn with_clock_steps(
        &self,
        mut catalog: Catalog,
        line: Option<TimelineId>,
    ) -> Result<Catalog, ArchiveError> {
        let newest = catalog.newest().map(|timeline| timeline.id);
        let Some(line) = line.or(newest) else { return Ok(catalog) };
        let mut recorded = self.recorded_steps(&catalog, line).await?;
        recorded.extend(self.steps_of_earlier_clusters(&catalog, line).await?);

        let mut steps = Steps::new(recorded);
        for span in catalog.spans() {
            steps.infer_from(&span);
        }
        steps.forget_oldest();
        steps.assign_eras(&mut catalog);
        catalog.clock_steps = steps.0;
        Ok(catalog)
    }

    /// Returns the steps that other clusters have recorded before the end of `line`.
    async fn steps_of_earlier_clusters(
        &self,
        catalog: &Catalog,
        line: TimelineId,
    ) -> Result<Vec<ClockStep>, ArchiveError> {
        let mut seen_clusters = BTreeSet::from([line.cluster]);
        let newest_of_each_cluster =
            catalog.timelines.range(..line).rev().filter(|(id, timeline)| {
                timeline.last_index().is_some() && seen_clusters.insert(id.cluster)
            });
        let mut steps = Vec::new();
        for (id, _) in newest_of_each_cluster.take(MAX_CLUSTERS) {
            steps.extend(self.recorded_steps(catalog, *id).await?);
        }
        if let Some(last_span) = catalog.line(line).spans().last() {
            steps.retain(|step| step.revision < last_span.end.revision);
        }
        Ok(steps)
    }

    /// Returns the steps in the label of the last intact object of `line`.
    async fn recorded_steps(
        &self,
        catalog: &Catalog,
        line: TimelineId,
    ) -> Result<Vec<ClockStep>, ArchiveError> {
        let mut objects = Vec::new();
        for (timeline, last_index) in catalog.line(line).timelines {
            let is_in_line = |name: &Name| name.index().is_some_and(|index| index <= last_index);
            objects.extend(timeline.objects.iter().filter(|(name, _)| is_in_line(name)));
        }
        objects.sort_by_key(|(name, _)| name.index());
        for (_, object) in objects.into_iter().rev().take(MAX_LABEL_ATTEMPTS) {
            match self.get(object).await.and_then(|download| download.label(&self.keys)) {
                Ok((_, DataLabel { clock_steps })) => return Ok(clock_steps),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Vec::new())
    }
}

/// A position in the history. The revision is compared first, because log indexes do not order the entries of a cluster
/// and of one that was restored from it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Position {
    revision: Revision,
    index: u64,
}

impl Position {
    fn of_step(step: &ClockStep) -> Position {
        Position { revision: step.revision, index: step.index }
    }
}

/// The end of an object, as its name states it.
#[derive(Clone, Copy)]
struct ObjectEnd {
    position: Position,
    wall_ms: u64,
}

impl ObjectEnd {
    fn new(point: Point, index: u64) -> ObjectEnd {
        ObjectEnd { position: Position { revision: point.revision, index }, wall_ms: point.time.ms }
    }
}

/// Clock steps, sorted by position. Step `n` ends era `n`.
struct Steps(Vec<ClockStep>);

impl Steps {
    fn new(mut steps: Vec<ClockStep>) -> Steps {
        steps.sort_by_key(Position::of_step);
        steps.dedup();
        Steps(steps)
    }

    fn era_at(&self, position: Position) -> usize {
        self.0.partition_point(|step| Position::of_step(step) <= position)
    }

    /// Adds the steps that the times in a span imply.
    fn infer_from(&mut self, span: &Span) {
        let snapshot = span.snapshots[0].end;
        let mut previous = ObjectEnd::new(snapshot.point, snapshot.id.index);
        let mut tolerance_ms = MAX_COMMIT_DELAY_MS;
        for log in &span.logs {
            let Some(point) = log.range.end else { continue };
            let next = ObjectEnd::new(point, log.range.last);
            self.infer_between(previous, next, tolerance_ms);
            previous = next;
            tolerance_ms = MIN_REVERSAL_MS;
        }
    }

    /// Adds a step if time goes back by more than `tolerance_ms`, and no known step explains that.
    fn infer_between(&mut self, previous: ObjectEnd, next: ObjectEnd, tolerance_ms: u64) {
        let era = self.era_at(next.position);
        let goes_back = next.wall_ms + tolerance_ms < previous.wall_ms;
        if goes_back && era == self.era_at(previous.position) {
            let Position { revision, index } = next.position;
            self.0.insert(
                era,
                ClockStep::unmeasured(revision, index, previous.wall_ms, next.wall_ms),
            );
            assert_eq!(self.era_at(next.position), era + 1, "the later object begins a new era");
        }
    }

    fn forget_oldest(&mut self) {
        let excess = self.0.len().saturating_sub(MAX_STEPS);
        self.0.drain(..excess);
    }

    fn assign_eras(&self, catalog: &mut Catalog) {
        assert!(self.0.is_sorted_by_key(Position::of_step), "eras are found by binary search");
        for (name, _) in catalog.timelines.values_mut().flat_map(|timeline| &mut timeline.objects) {
            let Some(index) = name.index() else { continue };
            if let Name::Log(LogRange { end: Some(point), .. })
            | Name::End(SnapshotEnd { point, .. }) = name
            {
                point.time.era = self.era_at(Position { revision: point.revision, index });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_that_goes_back_begins_one_new_era() {
        let end = |revision, hour: u64, minute: u64| {
            ObjectEnd::new(Point::new(revision, (hour * 60 + minute) * 60_000), revision)
        };
        let ends = [end(10, 12, 50), end(20, 13, 0), end(30, 12, 10)];
        let mut steps = Steps::new(Vec::new());
        // Two spans may share objects.
        for pair in ends.windows(2).chain(ends.windows(2)) {
            steps.infer_between(pair[0], pair[1], MIN_REVERSAL_MS);
        }
        assert_eq!(ends.map(|end| steps.era_at(end.position)), [0, 0, 1]);
    }
}
