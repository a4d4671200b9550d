//! A leader's timeline: where it begins, and when it must end.
//!
//! No two processes write the same name, so the location needs no lock and no conditional write. The late uploads of a
//! deposed leader are harmless: they hold committed entries, in its own folder.

use std::cell::Cell;
use std::ops::Deref;
use std::sync::Arc;

use tokio::sync::mpsc;
use tokio::time::sleep;

use super::archive::ArchiveError;
use super::catalog::Timeline;
use super::names::{Begin, Name, TimelineId};
use super::shipping::last_command;
use super::uploader::{Activity, Shared};
use crate::actors::raft::archive::Leadership;
use crate::actors::storage::ClockOffset;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::KvSnapshot;
use crate::storage::log::Log;
use crate::types::ClusterId;

/// The number of timelines that are tried as the parent before a snapshot is taken instead.
const MAX_CANDIDATES: usize = 8;
const COMPARED_OBJECTS: usize = 4;
/// A location counts as shared until this many checks have found no other writer.
const SHARED_CHECKS: u32 = 60;

pub(super) struct Session<'a> {
    shared: &'a Shared,
    leadership: Leadership,
    pub id: TimelineId,
    pub begin: Begin,
    pub log: Arc<Log>,
    /// The first entry that has not been uploaded.
    pub next_index: Cell<u64>,
    /// The size of the entries since the last snapshot.
    pub log_bytes: Cell<u64>,
}

impl Deref for Session<'_> {
    type Target = Shared;

    fn deref(&self) -> &Shared {
        self.shared
    }
}

fn deposed() -> ArchiveError {
    ArchiveError::Unavailable("no quorum confirms that this node is the leader".into())
}

impl<'a> Session<'a> {
    /// Chooses the name and the parent of a new timeline. `overtaken` is this leader's previous one, if a rival ended it.
    pub async fn begin(
        shared: &'a Shared,
        leadership: Leadership,
        overtaken: Option<TimelineId>,
    ) -> Result<Session<'a>, ArchiveError> {
        let (context, ids) = (&shared.context, shared.archive.timelines().await?);
        let id = TimelineId {
            number: ids.last().map_or(1, |newest| newest.number + 1),
            term: if planted(PlantedBug::TimelineWithoutTerm) { 0 } else { leadership.term },
            cluster: leadership.cluster_id.0,
            random: context.random.next_u64() as u32,
        };
        let (log, (begin, next_index, log_bytes)) =
            (context.log.load_full().ok_or_else(deposed)?, Default::default());
        let mut session = Session { shared, leadership, id, begin, log, next_index, log_bytes };
        // Confirmed after the listing, so that every later leader sees those timelines too, and sorts above this one.
        session.confirm_leadership().await?;
        let newest = session.newest_of(&ids).await?;
        if let Some(newest) = &newest {
            let own =
                Vec::from_iter(ids.iter().copied().filter(|other| other.cluster == id.cluster));
            let has_own =
                newest.id.cluster == id.cluster || session.newest_of(&own).await?.is_some();
            session.check_may_write(&ids, newest).inspect_err(|_| {
                context.space.log_hold.keep_from(*context.applied.borrow());
            })?;
            session.begin.shared_at_ms = match overtaken.is_some()
                || has_own && newest.id.cluster != id.cluster
            {
                true => Some(session.wall_ms()),
                false => newest.header.shared_at_ms.filter(|ms| has_own && session.is_recent(*ms)),
            };
        }
        let candidates = overtaken.map_or(ids, |own| vec![own]);
        session.begin.parent = session.find_parent(&candidates, newest).await?;
        // The timeline repeats its last known command, so that a successor can compare it even if nothing follows.
        let applied_end = *context.applied.borrow();
        let fork = session.begin.parent.as_ref().map(|(_, fork)| *fork);
        let first = fork.or_else(|| last_command(&session.log, applied_end)).unwrap_or(applied_end);
        session.next_index.set(first);
        context.space.log_hold.keep_from(first);
        Ok(session)
    }

    /// Returns the newest of these timelines that holds any data.
    async fn newest_of(&self, ids: &[TimelineId]) -> Result<Option<Timeline>, ArchiveError> {
        for id in ids.iter().rev() {
            let timeline = self.archive.timeline(*id).await?;
            if timeline.last_index().is_some() {
                return Ok(Some(timeline));
            }
        }
        Ok(None)
    }

    fn check_may_write(&self, ids: &[TimelineId], newest: &Timeline) -> Result<(), ArchiveError> {
        let (location, ancestors) = (&self.archive.location, self.pin()?.1.ancestors()?);
        let is_related = |id: &TimelineId| {
            id.cluster == self.id.cluster || ancestors.contains(&ClusterId(id.cluster))
        };
        // A KVS node that lost its disk is a new cluster of one, and gets its data back from its peers.
        let is_refilled = self.context.is_eventual() && self.context.metrics.keys.get() > 0;
        if !ids.iter().any(is_related) && !is_refilled {
            return Err(ArchiveError::Refused(format!(
                "{location} holds the backup of another cluster, {}; restore from it, or choose another location",
                ClusterId(newest.id.cluster)
            )));
        }
        match newest.header.key_id.filter(|_| !self.archive.keys.is_configured()) {
            Some(id) => Err(ArchiveError::Refused(format!(
                "{location} is encrypted with key {id}, but this node has no key; give it the key, or a key file that \
                 begins with `none`"
            ))),
            None => Ok(()),
        }
    }

    /// Finds the newest timeline of this cluster whose last entries are also in this node's log.
    async fn find_parent(
        &self,
        ids: &[TimelineId],
        mut newest: Option<Timeline>,
    ) -> Result<Option<(String, u64)>, ArchiveError> {
        let mut has_gap = false;
        for id in ids.iter().rev().filter(|id| id.cluster == self.id.cluster).take(MAX_CANDIDATES) {
            let timeline = match newest.take_if(|newest| newest.id == *id) {
                Some(newest) => newest,
                None => self.archive.timeline(*id).await?,
            };
            let Some((range, _)) = timeline.logs().next_back() else { continue };
            has_gap = true;
            let is_applied = range.last < *self.context.applied.borrow();
            let is_kept = self.log.state().purged.is_none_or(|purged| purged.index < range.last);
            if is_applied && is_kept && self.matches_log(&timeline, range.last).await? {
                return Ok(Some((id.to_string(), range.last)));
            }
        }
        if has_gap {
            self.context.metrics.backup_gaps.inc();
            log::warn!(
                "this node's log does not continue the backup in {}, which may get a gap; taking a new snapshot",
                self.archive.location
            );
        }
        Ok(None)
    }

    /// Compares the last objects of a timeline with the entries that this node still has. Terms are not enough, since
    /// copies of a cluster reach the same term and index. Nor is one entry, which may be a tick of the same millisecond.
    async fn matches_log(
        &self,
        timeline: &Timeline,
        last_index: u64,
    ) -> Result<bool, ArchiveError> {
        let last = || timeline.logs().rev().take(COMPARED_OBJECTS);
        let mut downloads = self.archive.download(last().map(|(_, object)| object.clone()));
        for (range, _) in last() {
            let Some(Ok((_, frames))) =
                downloads.next().await?.map(|it| it.frames(&self.archive.keys))
            else {
                return Ok(false);
            };
            for (index, frame) in (range.first..).zip(frames) {
                let is_equal = match self.read_log(index, index + 1)?.pop() {
                    None => index < last_index,
                    Some(_) if planted(PlantedBug::ObjectEndsWithBlank) && index < range.last => {
                        true
                    }
                    // An entry begins with its term.
                    Some(own) if planted(PlantedBug::ParentChosenByTerm) => {
                        own.payload.first() == frame.first()
                    }
                    Some(own) => own.payload == frame,
                };
                if !is_equal {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    /// Backs up until a new timeline is needed. Returns this one if another writer is the reason.
    pub async fn run(self) -> Option<TimelineId> {
        {
            let mut progress = self.progress.borrow_mut();
            (progress.base, progress.log_revision) = (None, 0);
            progress.is_shared = self.begin.shared_at_ms.is_some();
            progress.errors.clear();
        }
        let label = serde_json::json!(self.begin).to_string();
        let name = self.id.path(Name::Begin);
        self.retry(Activity::Log, async || self.archive.put(&name, &label, &[]).await).await;
        log::info!("backing up to {}, timeline {}", self.archive.location, self.id);
        let (small_objects, to_merge) = mpsc::channel(1);
        tokio::select! {
            biased;
            () = self.ship(small_objects) => None,
            () = self.merge(to_merge) => None,
            () = self.maintain() => None,
            has_rival = self.watch_for_rivals() => has_rival.then_some(self.id),
        }
    }

    async fn watch_for_rivals(&self) -> bool {
        while self.begin.shared_at_ms.is_none_or(|ms| self.is_recent(ms)) {
            sleep(self.options.rival_interval).await;
            if self.retry(Activity::RivalCheck, async || self.has_rival().await).await {
                log::warn!(
                    "another cluster, or a copy of this one, also backs up to {}; give each its own location",
                    self.archive.location
                );
                return true;
            }
        }
        false
    }

    /// Returns whether there is a newer timeline although this node still leads.
    pub async fn has_rival(&self) -> Result<bool, ArchiveError> {
        let mut newer = self.archive.timelines().await?;
        newer.retain(|id| *id > self.id);
        let rival = self.newest_of(&newer).await?;
        self.confirm_leadership().await.map(|()| rival.is_some())
    }

    async fn confirm_leadership(&self) -> Result<(), ArchiveError> {
        if planted(PlantedBug::BackupLeaderUnconfirmed) {
            return Ok(());
        }
        self.context.confirm_leadership(self.leadership).await.then_some(()).ok_or_else(deposed)
    }

    fn is_recent(&self, shared_at_ms: u64) -> bool {
        u128::from(self.wall_ms().abs_diff(shared_at_ms))
            < (self.options.rival_interval * SHARED_CHECKS).as_millis()
    }

    /// Returns the wall-clock time on which the cluster agrees.
    pub fn wall_ms(&self) -> u64 {
        let log_ms = self.context.log_ms();
        ClockOffset(self.context.log_clock.ahead_ms()).wall_ms(log_ms)
    }

    /// Returns the applied state and its index. Fails if the node may meanwhile belong to another cluster.
    pub fn pin(&self) -> Result<(u64, KvSnapshot), ArchiveError> {
        let state = self.context.reader.snapshot();
        let applied =
            state.applied().filter(|_| self.context.leadership() == Some(self.leadership));
        Ok((applied.ok_or_else(deposed)?.index, state))
    }

    pub async fn put(&self, name: Name, body: &[u8]) -> Result<(), ArchiveError> {
        let bytes = self.archive.put(&self.id.path(name), "", body).await?;
        self.context.metrics.backup_uploaded_bytes.inc_by(bytes);
        Ok(())
    }
}
