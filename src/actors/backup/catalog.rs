//! A listing of a location: its timelines, and their objects.

use std::collections::BTreeMap;

use futures_util::{StreamExt, TryStreamExt, stream};

use super::archive::{Archive, ArchiveError, Listed};
use super::names::{Begin, LogRange, Name, SnapshotEnd, TimelineId};
use crate::storage::encryption::KeyId;
use crate::storage::encryption::object::ObjectError;

const CONCURRENT_LISTINGS: usize = 8;

pub struct Catalog {
    pub(super) timelines: BTreeMap<TimelineId, Timeline>,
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
    pub key_id: Option<KeyId>,
    /// Set instead of the other fields if the object is missing or corrupt.
    pub problem: Option<String>,
}

/// A snapshot whose upload was finished.
#[derive(Clone)]
pub(super) struct Snapshot {
    pub timeline: TimelineId,
    pub end: SnapshotEnd,
    pub parts: Vec<Listed>,
}

impl Snapshot {
    pub fn bytes(&self) -> u64 {
        self.parts.iter().map(|part| part.bytes).sum()
    }

    /// Names the first part that no longer exists.
    pub fn missing_part(&self) -> Option<String> {
        let mut present = self.parts.iter().map(|part| &part.name);
        let mut expected =
            (0..self.end.parts).map(|number| self.timeline.path(Name::Part(self.end.id, number)));
        expected.find(|name| present.next() != Some(name)).map(|name| format!("{name} is missing"))
    }
}

impl Timeline {
    pub fn logs(&self) -> impl DoubleEndedIterator<Item = (LogRange, &Listed)> {
        self.objects.iter().filter_map(|(name, object)| match name {
            Name::Log(range) => Some((*range, object)),
            _ => None,
        })
    }

    pub fn snapshots(&self) -> impl Iterator<Item = Snapshot> {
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
    pub fn last_index(&self) -> Option<u64> {
        let index = |(name, _): &(Name, Listed)| match name {
            Name::Log(range) => Some(range.last),
            Name::End(end) => Some(end.id.index),
            Name::Begin | Name::Part(..) => None,
        };
        self.objects.iter().filter_map(index).max()
    }
}

impl Archive {
    pub async fn catalog(&self) -> Result<Catalog, ArchiveError> {
        self.catalog_of(|_| true).await
    }

    pub(super) async fn catalog_of(
        &self,
        filter: impl Fn(&TimelineId) -> bool,
    ) -> Result<Catalog, ArchiveError> {
        let ids = stream::iter(self.timelines().await?.into_iter().filter(filter));
        let timelines = ids.map(|id| self.timeline(id)).buffered(CONCURRENT_LISTINGS);
        let mut timelines: BTreeMap<_, _> =
            timelines.map_ok(|it| (it.id, it)).try_collect().await?;
        // Some servers keep empty folders.
        timelines.retain(|_, timeline| !timeline.objects.is_empty());
        Ok(Catalog { timelines })
    }

    pub(super) async fn timeline(&self, id: TimelineId) -> Result<Timeline, ArchiveError> {
        let mut listed = self.list(&id.to_string(), None).await?;
        listed.sort_by(|a, b| a.name.cmp(&b.name));
        let objects = Vec::from_iter(
            listed.into_iter().filter_map(|it| Some((Name::of_path(&it.name)?, it))),
        );
        let header = match self.header(id).await {
            Err(ArchiveError::Corrupt(problem)) => {
                Header { problem: Some(problem), ..Header::default() }
            }
            header => header?,
        };
        Ok(Timeline { id, header, objects })
    }

    async fn header(&self, id: TimelineId) -> Result<Header, ArchiveError> {
        let download = self.get(&Listed { name: id.path(Name::Begin), bytes: 0 }).await?;
        let object = download.parse()?;
        if let Err(ObjectError::Corrupt(problem)) = object.open(&self.keys) {
            return Err(download.corrupt(problem));
        }
        let Begin { parent, shared_at_ms } =
            serde_json::from_str(object.label).map_err(|error| download.corrupt(error))?;
        let parent = parent.map(|(name, fork)| {
            let parent = TimelineId::parse(&name).filter(|parent| *parent < id);
            parent.zip(Some(fork)).ok_or_else(|| download.corrupt("invalid parent"))
        });
        Ok(Header {
            parent: parent.transpose()?,
            shared_at_ms,
            key_id: object.key_id,
            problem: None,
        })
    }
}

impl Catalog {
    /// Returns the newest timeline that holds any data.
    pub(super) fn newest(&self) -> Option<&Timeline> {
        self.timelines.values().rfind(|timeline| timeline.last_index().is_some())
    }

    pub fn is_empty(&self) -> bool {
        self.newest().is_none()
    }

    /// Returns whether two clusters, or two copies of one, have recently written here.
    pub(super) fn is_shared(&self) -> bool {
        self.newest().is_some_and(|timeline| timeline.header.shared_at_ms.is_some())
    }
}
