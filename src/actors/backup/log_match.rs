//! The comparison of a timeline with this node's log, which tells a cluster's own timelines from those of a copy.
//!
//! Terms are not enough, since copies of a cluster reach the same term and index. Nor is one entry, which may be a
//! tick of the same millisecond. All entries of the last few objects are therefore compared, byte for byte.

use super::archive::{Archive, ArchiveError};
use super::catalog::{Catalog, Timeline};
use super::names::TimelineId;
use super::ownership::MAX_HEADERS;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::log::{Log, LogEntry};

/// The number of objects at the end of a timeline that are examined.
pub(super) const COMPARED_OBJECTS: usize = 4;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum LogMatch {
    Equal,
    Different,
    /// The objects are damaged, or the log has purged their entries.
    Unknown,
}

impl Archive {
    /// Returns the newest timeline that the cluster with this log wrote, as opposed to a copy of it.
    pub(super) async fn own_timeline(
        &self,
        catalog: &Catalog,
        cluster: u128,
        log: &Log,
    ) -> Result<Option<TimelineId>, ArchiveError> {
        let candidates: Vec<&Timeline> = catalog
            .timelines
            .values()
            .filter(|timeline| timeline.id.cluster == cluster && timeline.last_index().is_some())
            .collect();
        for timeline in candidates.iter().rev().take(MAX_HEADERS) {
            let is_own = match self.matches_log(timeline, log, None).await? {
                LogMatch::Equal => true,
                LogMatch::Different => false,
                // Without a sign that a copy has written here, the timeline can only be of this cluster.
                LogMatch::Unknown => {
                    let line = catalog.line(timeline.id).timelines;
                    let is_in_line = |id| line.iter().any(|(member, _)| member.id == id);
                    timeline.header.shared_at_ms.is_none()
                        || candidates.iter().all(|other| is_in_line(other.id))
                }
            };
            if is_own {
                return Ok(Some(timeline.id));
            }
        }
        Ok(None)
    }

    /// Compares the last objects of a timeline with a log, and with an entry that the log has purged.
    pub(super) async fn matches_log(
        &self,
        timeline: &Timeline,
        log: &Log,
        borrowed: Option<&LogEntry>,
    ) -> Result<LogMatch, ArchiveError> {
        let last_objects = || timeline.logs().rev().take(COMPARED_OBJECTS);
        let mut downloads = self.download(last_objects().map(|(_, object)| object.clone()));
        let mut result = LogMatch::Unknown;
        for (range, _) in last_objects() {
            let download = match downloads.next().await {
                Err(error) if error.is_damage() => None,
                download => download?,
            };
            let Some(Ok((_, frames))) = download.map(|object| object.frames(&self.keys)) else {
                return Ok(LogMatch::Unknown);
            };
            for (index, frame) in (range.first..).zip(frames) {
                if planted(PlantedBug::ObjectEndsWithBlank) && index < range.last {
                    continue;
                }
                match compare_entry(log, borrowed, index, &frame)? {
                    LogMatch::Equal => result = LogMatch::Equal,
                    LogMatch::Different => return Ok(LogMatch::Different),
                    LogMatch::Unknown => {}
                }
            }
        }
        Ok(result)
    }
}

fn compare_entry(
    log: &Log,
    borrowed: Option<&LogEntry>,
    index: u64,
    uploaded: &[u8],
) -> Result<LogMatch, ArchiveError> {
    let entries = log
        .read(index..index + 1, 0)
        .map_err(|error| ArchiveError::Unavailable(error.to_string()))?;
    let Some(own) = entries.iter().chain(borrowed).find(|entry| entry.id.index == index) else {
        let is_purged = log.state().purged.is_some_and(|purged| purged.index >= index);
        return Ok(if is_purged { LogMatch::Unknown } else { LogMatch::Different });
    };
    // An entry begins with its term.
    if planted(PlantedBug::ParentChosenByTerm) && own.payload.first() == uploaded.first() {
        return Ok(LogMatch::Equal);
    }
    Ok(if own.payload == uploaded { LogMatch::Equal } else { LogMatch::Different })
}
