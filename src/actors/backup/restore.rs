//! Rebuilds the state at a target from a snapshot and the log after it. The result is exactly that state, or an error.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::archive::{Archive, ArchiveError, Download};
use super::catalog::Snapshot;
use super::log_reader::LogReader;
use super::plan::{Goal, Plan};
use super::spans::{LogObject, Span};
use crate::storage::backup::replay::Replay;
use crate::storage::backup::{Import, ImportError};
use crate::storage::disk::Disk;
use crate::storage::store::StoreOptions;
use crate::types::{ClusterId, Compression, Revision};

pub struct Rebuilt {
    pub replay: Replay,
    pub cluster_id: ClusterId,
    pub warnings: Vec<String>,
    /// Whether plaintext was used although there is a key. Anyone with access to the location could have written it.
    pub is_unauthenticated: bool,
}

impl Plan {
    /// Returns the size of the snapshot, which is compressed. The restored store is larger.
    pub(super) fn snapshot_bytes(&self) -> u64 {
        self.candidates[0].1.newest_snapshot().bytes()
    }

    /// Builds the state in a temporary file, and stores the values of the log with `compression`; those of the snapshot keep their form.
    /// `progress` receives the downloaded and the total bytes.
    pub async fn run(
        &self,
        archive: &Archive,
        disk: &Arc<dyn Disk>,
        options: &StoreOptions,
        compression: Compression,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Rebuilt, ArchiveError> {
        let (done_bytes, total_bytes, saw_plaintext) = Default::default();
        let encrypted = self.encrypted.clone();
        let mut reader = Reader {
            plan: self,
            archive,
            disk,
            options,
            compression,
            progress,
            encrypted,
            done_bytes,
            total_bytes,
            saw_plaintext,
        };
        // There is one temporary file, so the likeliest state is built last.
        let mut others = BTreeSet::new();
        for (goal, span) in &self.candidates[1..] {
            others.insert(reader.rebuild(*goal, span.clone()).await?.replay.state().revision());
        }
        let (goal, span) = self.candidates[0].clone();
        let rebuilt = reader.rebuild(goal, span).await?;
        let revision = rebuilt.replay.state().revision();
        others.remove(&revision);
        if others.is_empty() && !self.lacks_candidate && !rebuilt.replay.was_time_skipped() {
            return Ok(rebuilt);
        }
        Err(self.ambiguity(revision, &others))
    }

    fn ambiguity(&self, first: Revision, others: &BTreeSet<Revision>) -> ArchiveError {
        let rest =
            String::from_iter(others.iter().map(|revision| format!(" or revision {revision}")));
        let choices = if self.lacks_candidate {
            format!("revision {first}{rest}, or a state that the backup lacks")
        } else if self.clock_steps.iter().any(|step| !step.is_measured) {
            format!(
                "revision {first}{rest}, or another, since an outage hides the size of the change"
            )
        } else if others.is_empty() {
            format!("revision {first} or an earlier one")
        } else {
            format!("revision {first} (if the latest clock is right){rest}")
        };
        ArchiveError::Refused(format!(
            "{} is ambiguous, because the cluster's clock was changed or fell behind in a slow failover: it may mean {choices}; choose one with --revision",
            self.target
        ))
    }

    /// Returns the log entries of an era, as far as they matter between a snapshot and the end of its span.
    fn entries_of(&self, era: usize, snapshot: &Snapshot, span: &Span) -> Range<u64> {
        let start = if snapshot.end.point.time.era < era {
            self.clock_steps[era - 1].index.saturating_add(1)
        } else {
            0
        };
        start..if span.end.time.era > era { self.clock_steps[era].index } else { u64::MAX }
    }
}

struct Reader<'a> {
    plan: &'a Plan,
    archive: &'a Archive,
    disk: &'a Arc<dyn Disk>,
    options: &'a StoreOptions,
    compression: Compression,
    progress: &'a dyn Fn(u64, u64),
    encrypted: Vec<String>,
    done_bytes: u64,
    total_bytes: u64,
    saw_plaintext: bool,
}

impl Reader<'_> {
    /// Restores from the newest snapshot of a span that is intact.
    async fn rebuild(&mut self, goal: Goal, mut span: Span) -> Result<Rebuilt, ArchiveError> {
        let (mut damaged, mut warnings) = (Vec::new(), Vec::new());
        let (mut replay, snapshot, logs) = loop {
            let snapshot = span.newest_snapshot();
            let is_last =
                |log: &LogObject| log.range.end.is_some_and(|end| goal.is_reached_by(end));
            let logs =
                span.logs_after(snapshot).split_inclusive(is_last).next().unwrap_or_default();
            self.total_bytes =
                snapshot.bytes() + logs.iter().map(|log| log.object.bytes).sum::<u64>();
            (self.done_bytes, self.saw_plaintext) = (0, false);
            let error = match self
                .import(snapshot, Replay::import(self.disk, self.options.clone())?)
                .await
            {
                Ok(import) => break (Replay::new(import, self.options.clone())?, snapshot, logs),
                Err(error) if error.is_damage() => error,
                Err(error) => return Err(error),
            };
            damaged.push(snapshot.end.id);
            if self.plan.is_partial {
                self.extend(&mut span, damaged.len() + 1).await?;
            }
            span.snapshots.retain(|it| !damaged.contains(&it.end.id));
            if span.snapshots.is_empty() {
                let others = if warnings.is_empty() {
                    ""
                } else {
                    "the later snapshots are unusable too, and "
                };
                return Err(error.with_advice(&format!("{others}there is no earlier snapshot")));
            }
            warnings.push(error.to_string());
        };
        replay.set_compression(self.compression);
        match goal {
            Goal::Newest => {}
            Goal::Revision(revision) => replay.stop_at_revision(revision),
            Goal::Time(time) => {
                replay.stop_after_time(time.ms);
                replay.limit_time_to(self.plan.entries_of(time.era, snapshot, &span));
            }
        }
        let logs = LogReader::new(self.archive, snapshot.end.id.index, logs.to_vec().into(), None);
        let (result, revision) = (self.replay(&mut replay, logs).await, replay.state().revision());
        result.map_err(|error| {
            error.with_advice(&format!(
                "the last that can be restored before it is revision {revision}"
            ))
        })?;
        if matches!(goal, Goal::Revision(wanted) if wanted != revision) {
            return Err(ArchiveError::Corrupt(format!(
                "the replay ended at revision {revision} instead of {}",
                self.plan.target
            )));
        }
        Ok(Rebuilt {
            replay,
            cluster_id: ClusterId(span.timeline.cluster),
            warnings: warnings
                .iter()
                .map(|it| format!("{it}; an earlier snapshot was used"))
                .collect(),
            is_unauthenticated: self.saw_plaintext && self.archive.keys.current_id().is_some(),
        })
    }

    /// Lists the line of a span back to this many snapshots.
    async fn extend(&mut self, span: &mut Span, snapshots: usize) -> Result<(), ArchiveError> {
        let catalog = self.archive.end_of_line(span.timeline, snapshots).await?;
        if let Ok(mut plan) = catalog.plan_from(self.plan.target, span.timeline, true) {
            (*span, self.encrypted) = (plan.candidates.swap_remove(0).1, plan.encrypted);
        }
        Ok(())
    }

    fn frames(&mut self, download: &Download) -> Result<Vec<Bytes>, ArchiveError> {
        let (key_id, frames) = download.frames(&self.archive.keys)?;
        if key_id.is_none() && self.encrypted.iter().any(|id| download.name.starts_with(id)) {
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
        mut logs: LogReader<'_>,
    ) -> Result<(), ArchiveError> {
        while !replay.has_stopped()
            && let Some(log) = logs.next().await?
        {
            log.decode(&self.frames(&log.download)?, |batch| Ok(replay.apply(batch)?))?;
            let revision = replay.state().revision();
            if let Some(end) =
                log.range.end.filter(|end| end.revision != revision && !replay.has_stopped())
            {
                return Err(ArchiveError::Refused(format!(
                    "{} leads to revision {revision} instead of {}; run the release that wrote it",
                    log.download.name, end.revision
                )));
            }
        }
        Ok(())
    }
}
