//! Chooses the objects from which a target is restored.

use std::collections::BTreeSet;

use super::archive::ArchiveError;
use super::catalog::Catalog;
use super::names::{Point, TimelineId};
use super::spans::Span;
use crate::actors::messages::archive::{Target, format_time};
use crate::storage::kv::clock_steps::{ClockStep, Reading, readings};
use crate::types::Revision;

/// The number of readings of a time that are restored besides the earliest and the latest.
const MAX_READINGS: usize = 3;

/// The objects from which a target can be restored.
pub struct Plan {
    pub(super) target: Target,
    /// The states that the target may denote, the most likely first. Only a time has several, after a clock step.
    pub(super) candidates: Vec<(Goal, Span)>,
    /// Whether the target may also denote a state that the location lacks.
    pub(super) lacks_candidate: bool,
    pub(super) clock_steps: Vec<ClockStep>,
    /// Whether the location may have earlier snapshots than the spans.
    pub(super) is_partial: bool,
    /// The timelines whose objects must be encrypted.
    pub(super) encrypted: Vec<String>,
}

/// A target that denotes one state.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Goal {
    Newest,
    Revision(Revision),
    Time(Reading),
}

impl Goal {
    fn is_at_or_after(self, point: Point) -> bool {
        match self {
            Goal::Newest => true,
            Goal::Revision(revision) => point.revision <= revision,
            Goal::Time(time) => point.time <= time,
        }
    }

    /// Returns whether no command after `point` is needed. Several commands may have the same time.
    pub(crate) fn is_reached_by(self, point: Point) -> bool {
        !self.is_at_or_after(point) || self == Goal::Revision(point.revision)
    }
}

fn describe(point: Point) -> String {
    format!("revision {} ({})", point.revision, format_time(point.time.ms))
}

impl Catalog {
    /// Chooses the newest span that has the target. `timeline` restricts the choice to one line.
    pub fn plan(&self, target: Target, timeline: Option<&str>) -> Result<Plan, ArchiveError> {
        self.plan_from(target, self.choose_timeline(timeline)?, timeline.is_some())
    }

    pub(super) fn plan_from(
        &self,
        target: Target,
        newest: TimelineId,
        is_only_line: bool,
    ) -> Result<Plan, ArchiveError> {
        let (mut candidates, mut first_error) = (Vec::new(), None);
        for goal in self.goals(target) {
            match self.find_span(target, goal, newest, is_only_line) {
                Ok(span) => candidates.push((goal, span)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        if let Some(error) = first_error.take_if(|_| candidates.is_empty()) {
            return Err(error);
        }
        let encrypted = self.timelines.values().filter(|it| it.header.key_id.is_some());
        Ok(Plan {
            target,
            candidates,
            lacks_candidate: first_error.is_some(),
            clock_steps: self.clock_steps.clone(),
            is_partial: self.is_partial,
            encrypted: encrypted.map(|it| it.id.to_string()).collect(),
        })
    }

    pub(super) fn goals(&self, target: Target) -> Vec<Goal> {
        let mut times = match target {
            Target::Newest => return vec![Goal::Newest],
            Target::Revision(revision) => return vec![Goal::Revision(revision)],
            Target::Time(ms) => readings(&self.clock_steps, ms),
        };
        // An outdated clock raises no doubt if it puts the time before the backup began.
        let (likeliest, start) = (times[0], self.spans().map(|span| span.start().time).min());
        times.retain(|time| *time == likeliest || Some(*time) >= start);
        let extremes = [times.iter().min(), times.iter().max()].into_iter().flatten();
        let mut seen = BTreeSet::new();
        times
            .iter()
            .take(MAX_READINGS)
            .chain(extremes)
            .filter(|time| seen.insert(**time))
            .map(|time| Goal::Time(*time))
            .collect()
    }

    fn find_span(
        &self,
        target: Target,
        goal: Goal,
        newest: TimelineId,
        is_only_line: bool,
    ) -> Result<Span, ArchiveError> {
        let newest = match goal {
            Goal::Time(time) if !is_only_line => self.line_in_service_at(time.ms, newest)?,
            _ => newest,
        };
        let line = self.line(newest);
        let spans = || -> Box<dyn Iterator<Item = Span>> {
            if is_only_line {
                Box::new(line.spans().into_iter().rev())
            } else {
                Box::new(self.spans())
            }
        };
        let last = line.last_span();
        // The newest state stays current until the next write.
        let is_open_ended = !matches!(target, Target::Revision(_));
        let has_begun = |span: &Span| goal.is_at_or_after(span.start());
        let found = last.clone().ok().filter(|span| is_open_ended && has_begun(span));
        // The end of a span also stays current if a later span starts with the same revision.
        let resumes = |span: &Span| {
            spans().any(|later| {
                !has_begun(&later)
                    && (later.timeline.cluster, later.start().revision)
                        == (span.timeline.cluster, span.end.revision)
            })
        };
        let found =
            found.or_else(|| spans().find(|it| has_begun(it) && goal.is_reached_by(it.end)));
        if let Some(mut span) = found.or_else(|| spans().find(has_begun).filter(resumes)) {
            span.snapshots.retain(|snapshot| goal.is_at_or_after(snapshot.end.point));
            return Ok(span);
        }
        let before = spans().find(has_begun);
        let after = spans().filter(|span| !has_begun(span)).map(|span| span.start()).min();
        let nearest = Vec::from_iter(before.iter().map(|span| span.end).chain(after).map(describe));
        let advice = match &nearest[..] {
            [] => "nothing can be restored".to_owned(),
            _ => format!("the nearest that can be restored is {}", nearest.join(" or ")),
        };
        Err(match before.and_then(|span| span.hole).or(last.err().filter(|_| after.is_none())) {
            Some(problem) => ArchiveError::Corrupt(format!("{problem}; {advice}")),
            None => ArchiveError::Refused(format!("{target} is not in the backup; {advice}")),
        })
    }

    /// Returns the newest timeline of the line that clients saw at a time. Before a fork, that is the abandoned one.
    fn line_in_service_at(&self, ms: u64, newest: TimelineId) -> Result<TimelineId, ArchiveError> {
        for (id, fork) in
            self.forks().rev().filter(|(id, _)| id.cluster == newest.cluster && *id <= newest)
        {
            let Some(end) = self.line(fork.abandoned).spans().last().map(|span| span.end) else {
                continue;
            };
            return match (ms >= fork.found_at_ms, ms > end.time.ms) {
                (true, true) => Ok(newest),
                (false, false) => self.line_in_service_at(ms, fork.abandoned),
                _ => Err(ArchiveError::Refused(format!(
                    "{} is ambiguous, because the store went back to an older state between {} and {}. For the state before \
                     that, use `conure-db restore --timeline {} --at {0}`; for the state after it, use `--timeline {id}` and its first revision",
                    format_time(ms),
                    format_time(end.time.ms),
                    format_time(fork.found_at_ms),
                    fork.abandoned
                ))),
            };
        }
        Ok(newest)
    }

    fn choose_timeline(&self, name: Option<&str>) -> Result<TimelineId, ArchiveError> {
        let chosen = match name {
            Some(name) => TimelineId::parse(name)
                .filter(|id| self.timelines.contains_key(id))
                .ok_or("there is no such timeline; `conure-db backups` lists them"),
            None if self.is_shared() => Err(
                "the location is shared by two clusters; list their timelines with `conure-db backups`, and choose one \
                 with `conure-db restore --timeline`",
            ),
            None => self.newest().map(|it| it.id).ok_or("the location holds no backup"),
        };
        chosen.map_err(|problem| ArchiveError::Refused(problem.into()))
    }
}
