//! Reads catalogs: of a whole location, or of the end of one line, whose cost does not depend on the age of the location.

use std::collections::BTreeSet;

use futures_util::future::try_join;
use futures_util::{StreamExt, TryStreamExt, stream};

use super::archive::{Archive, ArchiveError};
use super::catalog::{Catalog, Fork, Header, Timeline};
use super::location::Listed;
use super::names::{Begin, LogRange, Name, SnapshotId, TimelineId};
use crate::actors::messages::archive::Target;
use crate::types::{ClusterId, Revision};

const CONCURRENT_LISTINGS: usize = 8;
/// The entries before a snapshot that are listed with it, because a new leader compares the end of the log with its own.
const OVERLAP_ENTRIES: u64 = 64;

impl Archive {
    pub async fn catalog(&self) -> Result<Catalog, ArchiveError> {
        self.with_clock_steps(self.catalog_of(|_| true).await?, None).await
    }

    /// Lists as much as [`Catalog::plan`] needs for these arguments.
    pub async fn catalog_for(
        &self,
        target: Target,
        timeline: Option<&str>,
    ) -> Result<Catalog, ArchiveError> {
        let chosen = timeline.and_then(TimelineId::parse);
        if !matches!(target, Target::Time(_)) {
            let recent = match chosen {
                Some(id) => self.end_of_line(id, 1).await?,
                None => self.end_of_newest_line().await?,
            };
            if recent.plan(target, timeline).is_ok() {
                return Ok(recent);
            }
        }
        self.with_clock_steps(self.catalog_of(|_| true).await?, chosen).await
    }

    /// Returns whether a restore of the newest state would ask for a timeline.
    pub(super) async fn is_shared(&self) -> Result<bool, ArchiveError> {
        Ok(self.catalog_for(Target::Newest, None).await?.is_shared())
    }

    pub(super) async fn catalog_of(
        &self,
        filter: impl Fn(&TimelineId) -> bool,
    ) -> Result<Catalog, ArchiveError> {
        let ids = stream::iter(self.timelines().await?.into_iter().filter(filter));
        let timelines = ids.map(|id| self.whole_timeline(id)).buffered(CONCURRENT_LISTINGS);
        let mut catalog = Catalog {
            timelines: timelines.map_ok(|it| (it.id, it)).try_collect().await?,
            ..Catalog::default()
        };
        // Some servers keep empty folders.
        catalog.timelines.retain(|_, timeline| !timeline.objects.is_empty());
        Ok(catalog)
    }

    async fn whole_timeline(&self, id: TimelineId) -> Result<Timeline, ArchiveError> {
        let listed = self.list(&id.to_string(), None).await?;
        let mut timeline = Timeline { id, header: self.header(id).await?, objects: Vec::new() };
        timeline.add(listed);
        Ok(timeline)
    }

    async fn end_of_newest_line(&self) -> Result<Catalog, ArchiveError> {
        let ids = self.timelines().await?;
        let Some(newest) = self.newest_of(&ids).await? else { return Ok(Catalog::default()) };
        let mut catalog = self.end_of_line(newest.id, 1).await?;
        // The previous cluster shows whether the location is shared.
        let others = Vec::from_iter(ids.into_iter().filter(|id| id.cluster != newest.id.cluster));
        catalog.timelines.extend(self.newest_of(&others).await?.map(|it| (it.id, it)));
        Ok(catalog)
    }

    /// Lists the last `snapshots` complete snapshots of a line, and the log after them.
    pub(super) async fn end_of_line(
        &self,
        id: TimelineId,
        snapshots: usize,
    ) -> Result<Catalog, ArchiveError> {
        self.line_up_to(id, u64::MAX, snapshots).await
    }

    /// Like [`Archive::end_of_line`], for a line that ends at the index `limit`.
    pub(super) async fn line_up_to(
        &self,
        id: TimelineId,
        limit: u64,
        mut snapshots: usize,
    ) -> Result<Catalog, ArchiveError> {
        let (mut catalog, mut next) =
            (Catalog { is_partial: true, ..Catalog::default() }, Some((id, limit)));
        while let Some((id, limit)) = next.filter(|_| snapshots > 0) {
            let timeline = self.end_of_timeline(id, limit, &mut snapshots).await?;
            next = timeline.header.parent.map(|(parent, fork)| (parent, fork.min(limit)));
            catalog.timelines.insert(id, timeline);
        }
        Ok(catalog)
    }

    /// Returns the end of the newest of these timelines that holds any data.
    pub(super) async fn newest_of(
        &self,
        ids: &[TimelineId],
    ) -> Result<Option<Timeline>, ArchiveError> {
        for id in ids.iter().rev() {
            let timeline = self.end_of_timeline(*id, u64::MAX, &mut 1).await?;
            if timeline.last_index().is_some() {
                return Ok(Some(timeline));
            }
        }
        Ok(None)
    }

    /// Returns the last revision that another cluster than `own` has backed up here, if any has.
    pub(crate) async fn revision_of_other_cluster(
        &self,
        own: ClusterId,
    ) -> Result<Option<Revision>, ArchiveError> {
        let mut ids = self.timelines().await?;
        ids.retain(|id| id.cluster != own.0);
        let last_revision = |timeline: Timeline| {
            let logged = timeline.logs().filter_map(|(range, _)| range.end);
            let points = logged.chain(timeline.snapshots().map(|it| it.end.point));
            points.map(|point| point.revision).max().unwrap_or(0)
        };
        Ok(self.newest_of(&ids).await?.map(last_revision))
    }

    /// Lists a timeline backwards from the index `limit`, and counts `snapshots` down to 0.
    async fn end_of_timeline(
        &self,
        id: TimelineId,
        limit: u64,
        snapshots: &mut usize,
    ) -> Result<Timeline, ArchiveError> {
        let (folders, header) =
            try_join(self.folders(&format!("{id}/snapshot")), self.header(id)).await?;
        let found = BTreeSet::from_iter(folders.iter().filter_map(|name| SnapshotId::parse(name)));
        let (mut timeline, mut first) = (Timeline { id, header, objects: Vec::new() }, 0);
        for snapshot in found.into_iter().rev().filter(|it| it.index <= limit) {
            timeline.add(self.list(&format!("{id}/{snapshot}"), None).await?);
            if timeline.snapshots().any(|it| it.end.id == snapshot && it.missing_part().is_none()) {
                *snapshots -= 1;
            }
            if *snapshots == 0 {
                first = snapshot.index;
                break;
            }
        }
        // A snapshot may be ahead of the uploaded log.
        let mut overlap = OVERLAP_ENTRIES;
        loop {
            timeline.add(self.log_from(id, first.saturating_sub(overlap)).await?);
            if overlap >= first || timeline.logs().next().is_some() {
                break;
            }
            overlap = overlap.saturating_mul(OVERLAP_ENTRIES);
        }
        // `begin` is written first, so it should exist by now if any object was listed.
        if timeline.header.problem.is_some() && !timeline.objects.is_empty() {
            timeline.header = self.header(id).await?;
        }
        Ok(timeline)
    }

    /// Lists the log objects of a timeline that end at or after an index.
    pub(super) async fn log_from(
        &self,
        id: TimelineId,
        index: u64,
    ) -> Result<Vec<Listed>, ArchiveError> {
        let before = |last| id.path(Name::Log(LogRange { first: last, last, end: None }));
        self.list(&format!("{id}/log"), index.checked_sub(1).map(before).as_deref()).await
    }

    pub(super) async fn header(&self, id: TimelineId) -> Result<Header, ArchiveError> {
        match self.read_header(id).await {
            Err(error) if error.is_damage() => {
                Ok(Header { problem: Some(error.to_string()), ..Header::default() })
            }
            header => header,
        }
    }

    async fn read_header(&self, id: TimelineId) -> Result<Header, ArchiveError> {
        let download = self.get(&Listed { name: id.path(Name::Begin), bytes: 0 }).await?;
        let (key_id, Begin { parent, shared_at_ms, claimed_at_ms, abandons }) =
            download.label(&self.keys)?;
        let parent = parent.map(|(name, fork)| {
            let parent = TimelineId::parse(&name).filter(|parent| *parent < id);
            parent.zip(Some(fork)).ok_or_else(|| download.corrupt("invalid parent"))
        });
        Ok(Header {
            parent: parent.transpose()?,
            shared_at_ms,
            claimed_at_ms: Some(claimed_at_ms),
            fork: abandons.and_then(|(name, found_at_ms)| {
                let abandoned = TimelineId::parse(&name).filter(|abandoned| *abandoned < id)?;
                Some(Fork { abandoned, found_at_ms })
            }),
            key_id,
            problem: None,
        })
    }
}
