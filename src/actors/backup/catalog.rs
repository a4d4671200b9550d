//! A listing of a location: its timelines, and their objects.

use std::collections::BTreeMap;

use super::location::Listed;
use super::names::{LogRange, Name, SnapshotEnd, TimelineId};
use crate::storage::encryption::KeyId;
use crate::storage::kv::clock_steps::{ClockStep, MIN_STEP_MS};

/// Two clusters that write for longer than this notice each other, and record that.
const MAX_UNNOTICED_MS: u64 = 120_000;

#[derive(Default)]
pub struct Catalog {
    pub(super) timelines: BTreeMap<TimelineId, Timeline>,
    pub(super) clock_steps: Vec<ClockStep>,
    /// Whether it has only the end of one line.
    pub(super) is_partial: bool,
}

pub(super) struct Timeline {
    pub id: TimelineId,
    pub header: Header,
    /// The objects with known names, in their order.
    pub objects: Vec<(Name, Listed)>,
}

/// The content of `begin`.
#[derive(Default)]
pub(super) struct Header {
    pub parent: Option<(TimelineId, u64)>,
    pub shared_at_ms: Option<u64>,
    pub claimed_at_ms: Option<u64>,
    pub fork: Option<Fork>,
    pub key_id: Option<KeyId>,
    /// Set instead of the other fields if the object is missing, corrupt or unreadable.
    pub problem: Option<String>,
}

/// The record that a cluster has gone back to an older state, as when its machines are reverted.
#[derive(Clone, Copy)]
pub(super) struct Fork {
    /// The last timeline before that. Clients have seen its writes, but the cluster no longer has them.
    pub abandoned: TimelineId,
    /// The time at which the cluster noticed. It went back between the last of those writes and this time.
    pub found_at_ms: u64,
}

/// A snapshot whose upload was finished.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub timeline: TimelineId,
    pub end: SnapshotEnd,
    pub parts: Vec<Listed>,
}

impl Snapshot {
    pub(crate) fn folder(&self) -> String {
        format!("{}/{}", self.timeline, self.end.id)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Names the first part that no longer exists.
    pub(crate) fn missing_part(&self) -> Option<String> {
        let mut present = self.parts.iter().map(|part| &part.name);
        let mut expected =
            (0..self.end.parts).map(|number| self.timeline.path(Name::Part(self.end.id, number)));
        expected.find(|name| present.next() != Some(name)).map(|name| format!("{name} is missing"))
    }
}

impl Timeline {
    pub(crate) fn logs(&self) -> impl DoubleEndedIterator<Item = (LogRange, &Listed)> {
        self.objects.iter().filter_map(|(name, object)| match name {
            Name::Log(range) => Some((*range, object)),
            _ => None,
        })
    }

    pub(crate) fn snapshots(&self) -> impl Iterator<Item = Snapshot> {
        self.objects.iter().enumerate().filter_map(|(position, (name, _))| {
            let Name::End(end) = *name else { return None };
            let is_other =
                |(name, _): &(Name, Listed)| !matches!(name, Name::Part(id, _) if *id == end.id);
            let parts = self.objects[..position].rsplit(is_other).next()?;
            Some(Snapshot {
                timeline: self.id,
                end,
                parts: parts.iter().map(|(_, part)| part.clone()).collect(),
            })
        })
    }

    /// Returns the last index in the log or in a snapshot. A timeline without one has no effect on a restore.
    pub(crate) fn last_index(&self) -> Option<u64> {
        self.objects.iter().filter_map(|(name, _)| name.index()).max()
    }

    /// Returns whether `other` went on writing after this timeline began, and ended before its leader noticed that.
    fn overlaps(&self, other: &Timeline) -> bool {
        let last_ms =
            |it: &Timeline| it.logs().rev().find_map(|(range, _)| Some(range.end?.time.ms));
        let Some((Snapshot { end: first, .. }, other_ms)) =
            self.snapshots().next().zip(last_ms(other))
        else {
            return false;
        };
        // The log clock does not go back, even if the restored node's wall clock is behind.
        let start_ms = first.point.time.ms.max(first.clock_ms);
        other_ms > start_ms + MIN_STEP_MS
            && other_ms.abs_diff(last_ms(self).unwrap_or(start_ms)) < MAX_UNNOTICED_MS
    }

    /// Adds those of the objects whose names are known.
    pub(crate) fn add(&mut self, listed: Vec<Listed>) {
        self.objects
            .extend(listed.into_iter().filter_map(|it| Some((Name::of_path(&it.name)?, it))));
        self.objects.sort_by(|(_, a), (_, b)| a.name.cmp(&b.name));
    }
}

impl Header {
    /// Returns whether this timeline is known to be of another store than the one with this claim.
    pub(crate) fn is_unrelated_to(&self, claimed_at_ms: Option<u64>) -> bool {
        self.claimed_at_ms.zip(claimed_at_ms).is_some_and(|(own, other)| own != other)
    }
}

impl Catalog {
    /// Returns the newest timeline that holds any data.
    pub(super) fn newest(&self) -> Option<&Timeline> {
        self.timelines.values().rfind(|timeline| timeline.last_index().is_some())
    }

    /// Returns the timelines that begin with a fork, oldest first.
    pub(super) fn forks(&self) -> impl DoubleEndedIterator<Item = (TimelineId, Fork)> {
        self.timelines.values().filter_map(|it| Some((it.id, it.header.fork?)))
    }

    pub fn is_empty(&self) -> bool {
        self.newest().is_none()
    }

    /// Returns whether two clusters, or two copies of one, have recently written here, or the last two are unrelated.
    pub(super) fn is_shared(&self) -> bool {
        let Some(newest) = self.newest() else { return false };
        let is_other =
            |it: &&Timeline| it.id.cluster != newest.id.cluster && it.last_index().is_some();
        let other = self.timelines.values().rfind(is_other);
        // A store claims a location again if it finds it emptied, and its descendant may have inherited either claim.
        let is_unrelated = |other: &Timeline| {
            let mut own = self.timelines.values().filter(|it| it.id.cluster == other.id.cluster);
            newest.header.is_unrelated_to(other.header.claimed_at_ms)
                && own.all(|it| it.header.claimed_at_ms != newest.header.claimed_at_ms)
        };
        newest.header.shared_at_ms.is_some()
            || other.is_some_and(|other| is_unrelated(other) || newest.overlaps(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timeline(number: u64, cluster: u128, claimed_at_ms: u64, name: Name) -> Timeline {
        let id = TimelineId { number, term: 1, cluster, random: 0 };
        let header = Header { claimed_at_ms: Some(claimed_at_ms), ..Header::default() };
        Timeline { id, header, objects: vec![(name, Listed { name: id.path(name), bytes: 1 })] }
    }

    #[test]
    fn descendant_may_have_the_claim_of_a_timeline_without_data() {
        let log = Name::Log(LogRange { first: 1, last: 1, end: None });
        for (claimed_at_ms, is_shared) in [(10, false), (20, false), (30, true)] {
            let timelines = [
                timeline(1, 1, 20, log),
                timeline(2, 1, 10, Name::Begin),
                timeline(3, 2, claimed_at_ms, log),
            ];
            let timelines = timelines.into_iter().map(|it| (it.id, it)).collect();
            assert_eq!(Catalog { timelines, ..Catalog::default() }.is_shared(), is_shared);
        }
    }
}
