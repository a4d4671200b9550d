//! Describes and verifies a location.

use std::collections::BTreeSet;

use super::archive::{Archive, ArchiveError};
use super::catalog::Catalog;
use super::names::{Point, TimelineId};
use crate::actors::messages::archive::{Inventory, RestorableRange, TimelineFork};
use crate::types::ClusterId;

#[derive(Default)]
pub struct Verification {
    /// The missing, corrupt and unreadable objects.
    pub problems: BTreeSet<String>,
    /// The number of objects of which only the checksum was verified, because there is no key.
    pub undecrypted: u64,
}

impl Catalog {
    pub fn inventory(&self, archive: &Archive) -> Inventory {
        let objects = || self.timelines.values().flat_map(|timeline| &timeline.objects);
        let key_ids =
            BTreeSet::from_iter(self.timelines.values().filter_map(|it| it.header.key_id));
        Inventory {
            location: archive.location.to_string(),
            ranges: self.ranges(),
            shared: self.is_shared(),
            forks: Vec::from_iter(self.forks().map(|(timeline, fork)| TimelineFork {
                timeline: timeline.to_string(),
                abandoned_timeline: fork.abandoned.to_string(),
                found_at_ms: fork.found_at_ms,
            })),
            key_ids: key_ids.iter().map(ToString::to_string).collect(),
            snapshots: self.timelines.values().map(|it| it.snapshots().count() as u64).sum(),
            objects: objects().count() as u64,
            bytes: objects().map(|(_, object)| object.bytes).sum(),
            problems: self.problems().into_iter().collect(),
        }
    }

    /// Returns the restorable ranges, oldest first. Spans that overlap are joined, unless they may have diverged.
    fn ranges(&self) -> Vec<RestorableRange> {
        let mut ranges: Vec<(TimelineId, Point, Point)> = Vec::new();
        let may_differ = self
            .timelines
            .values()
            .any(|it| it.header.shared_at_ms.is_some() || it.header.fork.is_some());
        for span in self.spans() {
            let touching = ranges.iter_mut().find(|(id, start, end)| {
                id.cluster == span.timeline.cluster
                    && (!may_differ || *id == span.timeline)
                    && (start.revision..=end.revision).contains(&span.end.revision)
            });
            match touching {
                Some((_, start, _)) => *start = span.start().min(*start),
                None => ranges.push((span.timeline, span.start(), span.end)),
            }
        }
        let range = |(timeline, start, end): (TimelineId, Point, Point)| RestorableRange {
            cluster_id: ClusterId(timeline.cluster).to_string(),
            timeline: timeline.to_string(),
            first_revision: start.revision,
            last_revision: end.revision,
            first_time_ms: start.time.ms,
            last_time_ms: end.time.ms.max(start.time.ms),
        };
        ranges.into_iter().rev().map(range).collect()
    }

    /// Returns what is missing. Timelines before the first snapshot of their cluster are leftovers of the retention.
    fn problems(&self) -> BTreeSet<String> {
        let mut problems = BTreeSet::from_iter(self.spans().filter_map(|span| span.hole));
        problems.extend(self.newest().and_then(|newest| self.line(newest.id).last_span().err()));
        let mut begun = BTreeSet::new();
        for timeline in self.timelines.values() {
            for snapshot in timeline.snapshots() {
                begun.insert(timeline.id.cluster);
                problems.extend(snapshot.missing_part());
            }
            problems.extend(
                timeline.header.problem.clone().filter(|_| begun.contains(&timeline.id.cluster)),
            );
        }
        problems
    }

    /// Downloads and checks every object. `progress` receives the downloaded and the total bytes.
    pub async fn verify(
        &self,
        archive: &Archive,
        progress: &dyn Fn(u64, u64),
    ) -> Result<Verification, ArchiveError> {
        let objects =
            || self.timelines.values().flat_map(|it| &it.objects).map(|(_, object)| object.clone());
        let (mut done_bytes, total_bytes) = (0, objects().map(|object| object.bytes).sum());
        let (mut found, mut downloads) = (Verification::default(), archive.download(objects()));
        let mut unreadable = Vec::new();
        while let Some(download) = downloads.next().await.transpose() {
            let download = match download {
                Err(ArchiveError::Unreadable(problem)) => {
                    unreadable.push(problem);
                    continue;
                }
                download => download?,
            };
            // A running leader merges and deletes objects. The second listing shows whether they are needed.
            let Some(bytes) = &download.bytes else { continue };
            done_bytes += bytes.len() as u64;
            progress(done_bytes, total_bytes);
            if !archive.keys.is_configured() && download.parse().is_ok_and(|it| it.key_id.is_some())
            {
                found.undecrypted += 1;
                continue;
            }
            match download.frames(&archive.keys) {
                Err(ArchiveError::Corrupt(problem)) => drop(found.problems.insert(problem)),
                result => drop(result?),
            }
        }
        // Missing permissions are no evidence of damage.
        if done_bytes == 0
            && let Some(problem) = unreadable.pop()
        {
            return Err(ArchiveError::Unreadable(problem));
        }
        found.problems.extend(unreadable);
        found.problems.extend(archive.catalog_of(|_| true).await?.problems());
        Ok(found)
    }
}

impl Archive {
    /// Like [`Archive::catalog`], but fails if there is no backup.
    pub async fn nonempty_catalog(&self) -> Result<Catalog, ArchiveError> {
        let catalog = self.catalog().await?;
        if !catalog.is_empty() {
            return Ok(catalog);
        }
        let folder =
            self.folders("").await?.into_iter().filter(|it| TimelineId::parse(it).is_none()).min();
        let hint = folder.map(|name| {
            format!("; a KVS node's backup is in a folder with its name, such as {name:?}")
        });
        Err(ArchiveError::Refused(format!(
            "{} holds no backup{}",
            self.location,
            hint.unwrap_or_default()
        )))
    }
}
