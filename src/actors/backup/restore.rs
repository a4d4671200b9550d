//! Rebuilds the state at a target from a snapshot and the log after it. The result is exactly that state, or an error.

use std::sync::Arc;

use bytes::Bytes;

use super::archive::{Archive, ArchiveError, Download};
use super::catalog::{Catalog, Snapshot};
use super::names::{LogRange, Point, TimelineId};
use super::spans::{LogObject, Span};
use crate::actors::messages::archive::{Target, format_time};
use crate::actors::raft::archive::decode_entry;
use crate::storage::backup::replay::Replay;
use crate::storage::backup::{Import, ImportError};
use crate::storage::disk::Disk;
use crate::storage::store::StoreOptions;
use crate::types::ClusterId;

/// The number of commands that share a commit.
const BATCH_COMMANDS: usize = 2_048;

/// The objects from which a target can be restored.
pub struct Plan {
    pub(super) span: Span,
    target: Target,
    /// The timelines whose objects must be encrypted.
    encrypted: Vec<String>,
}

#[non_exhaustive]
pub struct Rebuilt {
    pub replay: Replay,
    pub cluster_id: ClusterId,
    pub warnings: Vec<String>,
    /// Whether plaintext was used although there is a key. Anyone with access to the location could have written it.
    pub is_unauthenticated: bool,
}

fn describe(point: Point) -> String {
    format!("revision {} ({})", point.revision, format_time(point.time_ms))
}

impl Target {
    /// Returns the positions of `point` and of this target, in the unit of the target.
    fn positions(self, point: Point) -> (u64, u64) {
        match self {
            Target::Newest => (point.revision, u64::MAX),
            Target::Revision(revision) => (point.revision, revision),
            Target::Time(ms) => (point.time_ms, ms),
        }
    }

    fn is_at_or_after(self, point: Point) -> bool {
        let (point, target) = self.positions(point);
        point <= target
    }

    /// Returns whether no command after `point` is needed. Several commands may have the same time.
    pub(super) fn is_reached_by(self, point: Point) -> bool {
        !self.is_at_or_after(point) || self == Target::Revision(point.revision)
    }
}

impl Catalog {
    /// Chooses the newest span that has the target. `timeline` restricts the choice to one line.
    pub fn plan(&self, target: Target, timeline: Option<&str>) -> Result<Plan, ArchiveError> {
        let line = self.line(self.choose_timeline(timeline)?);
        let spans = || -> Box<dyn Iterator<Item = Span>> {
            match timeline {
                Some(_) => Box::new(line.spans().into_iter().rev()),
                None => Box::new(self.spans()),
            }
        };
        let last = line.last_span();
        // The newest state stays current until the next write.
        let is_open_ended = !matches!(target, Target::Revision(_));
        let has_begun = |span: &Span| target.is_at_or_after(span.start());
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
            found.or_else(|| spans().find(|it| has_begun(it) && target.is_reached_by(it.end)));
        if let Some(mut span) = found.or_else(|| spans().find(has_begun).filter(resumes)) {
            span.snapshots.retain(|snapshot| target.is_at_or_after(snapshot.end.point));
            let encrypted = self.timelines.values().filter(|it| it.header.key_id.is_some());
            return Ok(Plan {
                span,
                target,
                encrypted: encrypted.map(|it| it.id.to_string()).collect(),
            });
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

impl Plan {
    /// Returns the size of the snapshot, which is compressed. The restored store is larger.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.span.snapshots.last().map_or(0, Snapshot::bytes)
    }

    /// Builds the state in a temporary file. `progress` receives the downloaded and the total bytes.
    pub async fn run(
        &self,
        archive: &Archive,
        disk: &Arc<dyn Disk>,
        options: &StoreOptions,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Rebuilt, ArchiveError> {
        let mut problems = Vec::new();
        for snapshot in self.span.snapshots.iter().rev() {
            let logs = self.logs_after(snapshot);
            let total_bytes =
                snapshot.bytes() + logs.iter().map(|log| log.object.bytes).sum::<u64>();
            let mut reader = Reader {
                plan: self,
                archive,
                progress,
                done_bytes: 0,
                total_bytes,
                saw_plaintext: false,
            };
            let mut replay =
                match reader.import(snapshot, Replay::import(disk, options.clone())?).await {
                    Ok(import) => Replay::new(import, options.clone())?,
                    Err(ArchiveError::Corrupt(problem)) => {
                        problems.push(problem);
                        continue;
                    }
                    Err(error) => return Err(error),
                };
            reader.replay(&mut replay, snapshot, logs).await?;
            return Ok(Rebuilt {
                replay,
                cluster_id: ClusterId(self.span.timeline.cluster),
                warnings: problems
                    .iter()
                    .map(|it| format!("{it}; an earlier snapshot was used"))
                    .collect(),
                is_unauthenticated: reader.saw_plaintext && archive.keys.current_id().is_some(),
            });
        }
        Err(ArchiveError::Corrupt(format!("{}; there is no earlier snapshot", problems.join("; "))))
    }

    fn logs_after(&self, snapshot: &Snapshot) -> Vec<LogObject> {
        let logs = &self.span.logs;
        let logs = &logs[logs.partition_point(|log| log.range.last <= snapshot.end.id.index)..];
        let is_last =
            |log: &LogObject| log.range.end.is_some_and(|end| self.target.is_reached_by(end));
        logs.split_inclusive(is_last).next().unwrap_or_default().to_vec()
    }
}

struct Reader<'a> {
    plan: &'a Plan,
    archive: &'a Archive,
    progress: &'a dyn Fn(u64, u64),
    done_bytes: u64,
    total_bytes: u64,
    saw_plaintext: bool,
}

impl Reader<'_> {
    fn frames(&mut self, download: &Download) -> Result<Vec<Bytes>, ArchiveError> {
        let (key_id, frames) = download.frames(&self.archive.keys)?;
        if key_id.is_none() && self.plan.encrypted.iter().any(|id| download.name.starts_with(id)) {
            return Err(download.corrupt("it is not encrypted, unlike its timeline"));
        }
        self.saw_plaintext |= key_id.is_none();
        self.done_bytes += download.bytes.as_ref().map_or(0, |bytes| bytes.len() as u64);
        (self.progress)(self.done_bytes.min(self.total_bytes), self.total_bytes);
        Ok(frames)
    }

    async fn import(
        &mut self,
        snapshot: &Snapshot,
        mut import: Import,
    ) -> Result<Import, ArchiveError> {
        let name = format!("{}/{}", snapshot.timeline, snapshot.end.id);
        let to_error = |error| match error {
            ImportError::Storage(error) => ArchiveError::Storage(error),
            ImportError::Version { .. } => ArchiveError::Refused(format!("{name}: {error}")),
            error => ArchiveError::Corrupt(format!("{name}: {error}")),
        };
        let (mut parts, mut sequence) = (self.archive.download(snapshot.parts.clone()), 0..);
        while let Some(part) = parts.next().await? {
            for (chunk, number) in self.frames(&part)?.into_iter().zip(&mut sequence) {
                import.apply_chunk(number, chunk).map_err(to_error)?;
            }
        }
        import.finish().map_err(to_error)?;
        Ok(import)
    }

    async fn replay(
        &mut self,
        replay: &mut Replay,
        snapshot: &Snapshot,
        logs: Vec<LogObject>,
    ) -> Result<(), ArchiveError> {
        let target = self.plan.target;
        match target {
            Target::Newest => {}
            Target::Revision(revision) => replay.stop_at_revision(revision),
            Target::Time(ms) => replay.stop_after_time(ms),
        }
        let result = self.apply_all(replay, snapshot.end.id.index, logs).await;
        let revision = replay.state().revision();
        match result {
            Err(ArchiveError::Corrupt(problem)) => Err(ArchiveError::Corrupt(format!(
                "{problem}; the last that can be restored before it is revision {revision}"
            ))),
            Ok(()) if matches!(target, Target::Revision(wanted) if wanted != revision) => {
                Err(ArchiveError::Corrupt(format!(
                    "the replay ended at revision {revision} instead of {target}"
                )))
            }
            result => result,
        }
    }

    async fn apply_all(
        &mut self,
        replay: &mut Replay,
        mut index: u64,
        mut logs: Vec<LogObject>,
    ) -> Result<(), ArchiveError> {
        let goal = logs.last().map_or(index, |log| log.range.last);
        let (archive, timeline) = (self.archive, self.plan.span.timeline);
        let start =
            |logs: &[LogObject]| archive.download(logs.iter().map(|log| log.object.clone()));
        let (mut downloads, mut position) = (start(&logs), 0);
        while index < goal && !replay.has_stopped() {
            let missing =
                || ArchiveError::Corrupt(format!("entry {} is missing from {timeline}", index + 1));
            let download = downloads.next().await?.ok_or_else(missing)?;
            if download.bytes.is_none() {
                // A running leader may have merged the object since it was listed.
                let catalog = archive.catalog_of(|id| id.cluster == timeline.cluster).await?;
                let current = catalog.line(timeline).log_after(index);
                if current.first().is_some_and(|log| log.object.name != download.name) {
                    (downloads, position, logs) = (start(&current), 0, current);
                    continue;
                }
            }
            let range = logs[position].range;
            self.apply(replay, &download, range, index)?;
            (index, position) = (range.last, position + 1);
        }
        Ok(())
    }

    /// Applies the entries of an object that follow `applied`.
    fn apply(
        &mut self,
        replay: &mut Replay,
        download: &Download,
        range: LogRange,
        applied: u64,
    ) -> Result<(), ArchiveError> {
        let (frames, mut batch) = (self.frames(download)?, Vec::new());
        for index in applied + 1..=range.last {
            let frame = frames.get((index - range.first) as usize);
            let frame =
                frame.ok_or_else(|| download.corrupt("it has fewer entries than its name says"))?;
            decode_entry(frame, index, &mut batch).map_err(|error| {
                let name = &download.name;
                ArchiveError::Refused(format!(
                    "cannot decode {name}: {error}; run the release that wrote it"
                ))
            })?;
            if batch.len() >= BATCH_COMMANDS || index == range.last {
                replay.apply(std::mem::take(&mut batch))?;
            }
        }
        let revision = replay.state().revision();
        match range.end.filter(|end| end.revision != revision && !replay.has_stopped()) {
            Some(end) => Err(ArchiveError::Refused(format!(
                "{} leads to revision {revision} instead of {}; run the release that wrote it",
                download.name, end.revision
            ))),
            None => Ok(()),
        }
    }
}
