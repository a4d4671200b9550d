//! The ranges of revisions that a catalog can restore.
//!
//! A timeline and its ancestors form a *line*. An ancestor counts only up to the index at which its child left it:
//! beyond that, it may hold the entries of a copy of the cluster that has diverged. A *span* of a line is a snapshot and
//! the uninterrupted log after it. An intact line has one.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::catalog::{Catalog, Snapshot, Timeline};
use super::location::Listed;
use super::names::{LogRange, Point, TimelineId};

/// A log object, with the range of its entries that belong to a line.
#[derive(Clone)]
pub(super) struct LogObject {
    pub range: LogRange,
    pub object: Listed,
}

pub(super) struct Line<'a> {
    /// The timelines, newest first, each with its last index that counts.
    pub timelines: Vec<(&'a Timeline, u64)>,
    logs: Vec<LogObject>,
}

#[derive(Clone)]
pub(super) struct Span {
    /// The newest timeline of the line.
    pub timeline: TimelineId,
    /// Oldest first, and never empty.
    pub snapshots: Vec<Snapshot>,
    pub logs: Vec<LogObject>,
    pub last_index: u64,
    pub end: Point,
    /// The objects whose absence ends the span before the end of its line.
    pub hole: Option<String>,
}

impl Span {
    pub(crate) fn start(&self) -> Point {
        self.snapshots[0].end.point
    }

    pub(crate) fn newest_snapshot(&self) -> &Snapshot {
        &self.snapshots[self.snapshots.len() - 1]
    }

    pub(crate) fn logs_after(&self, snapshot: &Snapshot) -> &[LogObject] {
        &self.logs[self.logs.partition_point(|log| log.range.last <= snapshot.end.id.index)..]
    }
}

impl Catalog {
    pub(super) fn line(&self, id: TimelineId) -> Line<'_> {
        let first = self.timelines.get(&id).map(|timeline| (timeline, u64::MAX));
        let timelines = Vec::from_iter(std::iter::successors(first, |(child, limit)| {
            let (parent, fork) = child.header.parent?;
            Some((self.timelines.get(&parent)?, fork.min(*limit)))
        }));
        let mut logs = Vec::new();
        for &(timeline, limit) in &timelines {
            for (mut range, object) in timeline.logs().filter(|(range, _)| range.first <= limit) {
                if range.last > limit {
                    (range.last, range.end) = (limit, None);
                }
                logs.push(LogObject { range, object: object.clone() });
            }
        }
        logs.sort_by_key(|log| (log.range.first, Reverse((log.range.last, log.range.end))));
        Line { timelines, logs }
    }

    /// Returns the spans of all lines, newest first.
    pub(super) fn spans(&self) -> impl Iterator<Item = Span> {
        let mut covered = BTreeSet::new();
        self.timelines.values().rev().flat_map(move |timeline| {
            if timeline.last_index().is_none() || covered.contains(&timeline.id) {
                return Vec::new();
            }
            let line = self.line(timeline.id);
            let whole = line.timelines.iter().filter(|(it, limit)| it.last_index() <= Some(*limit));
            covered.extend(whole.map(|(it, _)| it.id));
            line.spans().into_iter().rev().collect()
        })
    }
}

impl Line<'_> {
    /// Returns the objects that continue the log after `index` without interruption.
    pub(crate) fn log_after(&self, mut index: u64) -> Vec<LogObject> {
        let mut logs = Vec::new();
        for log in &self.logs {
            if (log.range.first..=log.range.last).contains(&(index + 1)) {
                index = log.range.last;
                logs.push(log.clone());
            }
        }
        logs
    }

    /// Returns the spans, oldest first.
    pub(crate) fn spans(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for snapshot in self.snapshots().filter(|it| it.missing_part().is_none()) {
            let (index, point) = (snapshot.end.id.index, snapshot.end.point);
            // The log stops at the last command, but a snapshot includes the blank entries after it.
            let continues =
                |span: &Span| span.hole.is_none() && span.end.revision == point.revision;
            if let Some(span) =
                spans.last_mut().filter(|it| index <= it.last_index || continues(it))
            {
                span.end = span.end.max(point);
                span.snapshots.push(snapshot);
                continue;
            }
            let logs = self.log_after(index);
            let last_index = logs.last().map_or(index, |log| log.range.last);
            let reached = self.logs.iter().filter(|log| log.range.last <= last_index);
            let end = reached.filter_map(|log| log.range.end).fold(point, Point::max);
            let (timeline, hole) = (self.timelines[0].0.id, self.hole_after(last_index));
            spans.push(Span { timeline, snapshots: vec![snapshot], logs, last_index, end, hole });
        }
        spans
    }

    /// Returns the span that reaches the end of the line, or the reason why there is none.
    pub(crate) fn last_span(&self) -> Result<Span, String> {
        let span = self.spans().pop();
        let revision = span.as_ref().map(|span| span.end.revision);
        let lost = self.snapshots().filter(|it| Some(it.end.point.revision) > revision).last();
        if let Some(problem) = lost.and_then(|snapshot| snapshot.missing_part()) {
            return Err(problem);
        }
        match (span, self.timelines.last()) {
            (Some(span), _) => span.hole.clone().map_or(Ok(span), Err),
            (None, Some((Timeline { id, header, .. }, _))) => {
                Err(match (&header.problem, header.parent) {
                    (Some(problem), _) => problem.clone(),
                    (None, Some((parent, _))) => {
                        format!("{parent} or a snapshot in {id} is missing")
                    }
                    (None, None) => format!("{id}/snapshot is missing or unfinished"),
                })
            }
            (None, None) => Err("the timeline is missing".into()),
        }
    }

    fn snapshots(&self) -> impl Iterator<Item = Snapshot> {
        let oldest_first = self.timelines.iter().rev();
        oldest_first.flat_map(|(it, limit)| it.snapshots().filter(|it| it.end.id.index <= *limit))
    }

    fn hole_after(&self, index: u64) -> Option<String> {
        let next = self.logs.iter().find(|log| log.range.last > index)?.range.first;
        let (timeline, _) = self.timelines.iter().rfind(|(_, limit)| *limit > index)?;
        Some(format!(
            "the entries {} to {} are missing from {}/log",
            index + 1,
            next - 1,
            timeline.id
        ))
    }
}
