//! A leader's timeline: where it begins, and when it must end.
//!
//! No two processes write the same name, so the location needs no lock and no conditional write. The late uploads of a
//! deposed leader are harmless: they hold committed entries, in its own folder.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use futures_util::future::join;
use tokio::sync::{Notify, mpsc};

use super::archive::ArchiveError;
use super::catalog::Timeline;
use super::log_match::{COMPARED_OBJECTS, LogMatch};
use super::names::{Begin, DataLabel, Name, SnapshotEnd, TimelineId};
use super::read_back::Position;
use super::shipping::last_command;
use super::uploader::{Activity, Shared};
use crate::actors::raft::archive::Leadership;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::KvSnapshot;
use crate::storage::log::Log;
use crate::types::since;

/// The number of timelines that are tried as the parent before a snapshot is taken instead.
const MAX_CANDIDATES: usize = 8;
/// A location counts as shared until this many checks have found no other writer.
const SHARED_CHECKS: u32 = 80;

#[derive(derive_more::Deref)]
pub(super) struct Session<'a> {
    #[deref(forward)]
    shared: &'a Shared,
    pub leadership: Leadership,
    pub id: TimelineId,
    pub begin: Begin,
    pub log: Arc<Log>,
    /// The first entry that has not been uploaded.
    pub next_index: Cell<u64>,
    /// The newest snapshot of the line, and its timeline.
    pub base: Cell<Option<(TimelineId, SnapshotEnd)>>,
    /// The log up to this entry is uploaded at once, even if it has only ticks.
    pub urgent_index: Cell<Option<u64>>,
    /// The size of the entries since that snapshot.
    pub log_bytes: Cell<u64>,
    /// The number of objects that hold them.
    pub log_objects: Cell<u64>,
    /// The number of objects that this timeline has stored.
    pub objects: Cell<u64>,
    /// The newest timeline of another cluster when this one began.
    pub other: Option<TimelineId>,
    /// The [`DataLabel`] of the state that was pinned last.
    pub label: RefCell<String>,
    /// The progress of the verification and of the retention's read.
    pub position: RefCell<Position>,
    /// The number of attempts to save it.
    pub positions: Cell<u64>,
    /// The last of them that succeeded.
    pub saved_position: Cell<Option<u64>>,
    pub audit_due: Notify,
    pub damaged: Notify,
    /// An object that could not be deleted.
    pub undeleted: Cell<Option<String>>,
}

fn deposed() -> ArchiveError {
    ArchiveError::Unavailable("no quorum confirms that this node is the leader".into())
}

impl<'a> Session<'a> {
    /// Chooses the name and the parent of a new timeline. `overtaken` is this leader's previous one, if a rival ended it.
    pub(crate) async fn begin(
        shared: &'a Shared,
        leadership: Leadership,
        overtaken: Option<TimelineId>,
    ) -> Result<Session<'a>, ArchiveError> {
        let (context, ids) = (&shared.context, shared.archive.timelines().await?);
        let id = TimelineId {
            number: ids.last().map_or(0, |newest| newest.number).max(shared.last_number.get()) + 1,
            term: if planted(PlantedBug::TimelineWithoutTerm) { 0 } else { leadership.term },
            cluster: leadership.cluster_id.0,
            random: shared.writer,
        };
        let mut session = Session {
            shared,
            leadership,
            id,
            begin: Begin::default(),
            log: context.log.load_full().ok_or_else(deposed)?,
            next_index: Cell::new(0),
            base: Cell::new(None),
            urgent_index: Cell::new(None),
            log_bytes: Cell::new(0),
            log_objects: Cell::new(0),
            objects: Cell::new(0),
            other: ids.iter().copied().rfind(|other| other.cluster != id.cluster),
            label: RefCell::default(),
            position: RefCell::default(),
            positions: Cell::new(0),
            saved_position: Cell::new(None),
            audit_due: Notify::new(),
            damaged: Notify::new(),
            undeleted: Cell::new(None),
        };
        // Confirmed after the listing, so that every later leader sees those timelines too, and sorts above this one.
        session.confirm_leadership().await?;
        let (claim, newest) = join(session.claim(&ids), shared.archive.newest_of(&ids)).await;
        session.begin.claimed_at_ms = claim.inspect_err(|error| {
            if matches!(error, ArchiveError::Refused(_)) {
                context.backup.log_hold.keep_from(*context.applied.borrow());
            }
        })?;
        let newest = newest?;
        if let Some(newest) = &newest {
            let own =
                Vec::from_iter(ids.iter().copied().filter(|other| other.cluster == id.cluster));
            let has_own =
                newest.id.cluster == id.cluster || shared.archive.newest_of(&own).await?.is_some();
            let claim = Some(session.begin.claimed_at_ms);
            let has_unrelated = match session.other {
                Some(other) => shared.archive.header(other).await?.is_unrelated_to(claim),
                None => false,
            };
            session.begin.shared_at_ms = match overtaken.is_some()
                || has_unrelated
                || has_own && newest.id.cluster != id.cluster
            {
                true => Some(session.wall_ms()),
                false => newest.header.shared_at_ms.filter(|ms| has_own && session.is_recent(*ms)),
            };
        }
        let newest_own = newest.as_ref().filter(|it| it.id.cluster == id.cluster);
        // The timelines of a copy are no part of this cluster's past.
        if let Some(previous) = newest_own.filter(|_| session.begin.shared_at_ms.is_none())
            && session.lacks_entries_of(previous).await?
        {
            session.begin.abandons = Some((previous.id.to_string(), session.wall_ms()));
        }
        let candidates = overtaken.map_or(ids, |own| vec![own]);
        session.begin.parent = session.find_parent(&candidates, newest).await?;
        // The timeline repeats its last known command, so that a successor can compare it even if nothing follows.
        let applied_end = *context.applied.borrow();
        let fork = session.begin.parent.as_ref().map(|(_, fork)| *fork);
        let first = fork.or_else(|| last_command(&session.log, applied_end)).unwrap_or(applied_end);
        shared.last_number.set(id.number);
        session.next_index.set(first);
        context.backup.log_hold.keep_from(first);
        Ok(session)
    }

    /// Returns whether a timeline has committed entries that this leader lacks. Only machines that went back in time lose those.
    async fn lacks_entries_of(&self, timeline: &Timeline) -> Result<bool, ArchiveError> {
        let last_index = self.log.state().last.map(|id| id.index);
        Ok(timeline.last_index() > last_index
            || self.archive.matches_log(timeline, &self.log, None).await? == LogMatch::Different)
    }

    /// Tells the operator and the store that the cluster has gone back, if this timeline begins with that.
    async fn record_fork(&self) {
        let Some((abandoned, unix_ms)) = &self.begin.abandons else { return };
        log::error!(
            "the backup in {} has writes that this store lacks, in timeline {abandoned}: its machines were started from older \
             disk snapshots. The backup keeps both histories; see `conure-db backups`",
            self.archive.location
        );
        if self.context.level() >= since::RECORDED_FORKS {
            let record = async || self.context.record_fork(*unix_ms).await.ok_or_else(deposed);
            self.retry(Activity::Log, record).await;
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
                None => self.archive.newest_of(&[*id]).await?,
                newest => newest,
            };
            let Some(timeline) = timeline else { continue };
            has_gap |= timeline.logs().next().is_some();
            if let Some(fork) = self.find_fork(timeline).await? {
                return Ok(Some((id.to_string(), fork)));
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

    /// Returns the entry from which this node's log continues a timeline. Damaged objects at its end are left out, so
    /// that their entries are uploaded again.
    async fn find_fork(&self, mut timeline: Timeline) -> Result<Option<u64>, ArchiveError> {
        timeline.objects.retain(|(name, _)| matches!(name, Name::Log(_)));
        let mut end = None;
        for _ in 0..=COMPARED_OBJECTS {
            let applied_end = *self.context.applied.borrow();
            let Some(last) = timeline.last_index().filter(|last| *last < applied_end) else {
                break;
            };
            let borrowed = self.borrow_entries(last).await.into_iter().next();
            if borrowed.is_none() && last < self.first_kept_index() {
                break;
            }
            end.get_or_insert(last);
            match self.archive.matches_log(&timeline, &self.log, borrowed.as_ref()).await? {
                LogMatch::Equal => return Ok(Some(last)),
                LogMatch::Different => return Ok(None),
                LogMatch::Unknown if planted(PlantedBug::DenialTakenForDamage) => return Ok(None),
                LogMatch::Unknown => timeline.objects.pop(),
            };
        }
        // What a member has uploaded needs no comparison. The objects may become readable again.
        Ok(end.filter(|_| self.context.backup.knows_writer(timeline.id.random)))
    }

    /// Backs up until a new timeline is needed. Returns this one if another writer is the reason.
    pub(crate) async fn run(self) -> Option<TimelineId> {
        {
            let mut progress = self.progress.borrow_mut();
            (progress.base, progress.log_revision) = (None, 0);
            progress.is_shared = self.begin.shared_at_ms.is_some();
            progress.errors.clear();
            progress.delete_error = None;
        }
        let overtaken = tokio::select! {
            biased;
            () = self.until_repair_is_due() => None,
            has_rival = self.work() => has_rival.then_some(self.id),
        };
        self.upload.cancel_in(self.id);
        overtaken
    }

    async fn work(&self) -> bool {
        self.record_fork().await;
        self.retry(Activity::Log, async || self.put(Name::Begin, &[]).await).await;
        log::info!("backing up to {}, timeline {}", self.archive.location, self.id);
        let (small_objects, to_merge) = mpsc::channel(1);
        tokio::select! {
            biased;
            () = self.ship(small_objects) => false,
            () = self.merge(to_merge) => false,
            () = self.keep_snapshots() => false,
            () = self.verify_and_expire() => false,
            has_rival = self.audit() => has_rival,
        }
    }

    pub(crate) async fn put(&self, name: Name, body: &[u8]) -> Result<(), ArchiveError> {
        let label = match name {
            Name::Begin => serde_json::json!(self.begin).to_string(),
            Name::Log(_) | Name::End(_) => self.label.borrow().clone(),
            Name::Position(_) | Name::Part(..) => String::new(),
        };
        let stored = self.archive.put(&self.id.path(name), &label, body).await;
        let bytes = stored.inspect_err(|error| self.note_failed_upload(error))?;
        self.objects.update(|count| count + 1);
        self.context.metrics.backup_uploaded_bytes.inc_by(bytes);
        Ok(())
    }

    pub(crate) fn note_failed_upload(&self, error: &ArchiveError) {
        // A directory refuses the objects of a timeline that has disappeared.
        if error.is_damage() { self.report_damage(error) } else { self.audit_due.notify_one() }
    }

    pub(crate) async fn confirm_leadership(&self) -> Result<(), ArchiveError> {
        if planted(PlantedBug::BackupLeaderUnconfirmed) {
            return Ok(());
        }
        self.context.confirm_leadership(self.leadership).await.ok_or_else(deposed)
    }

    pub(crate) fn is_recent(&self, shared_at_ms: u64) -> bool {
        u128::from(self.wall_ms().abs_diff(shared_at_ms))
            < (self.options.rival_interval * SHARED_CHECKS).as_millis()
    }

    /// Returns the wall-clock time on which the cluster agrees.
    pub(crate) fn wall_ms(&self) -> u64 {
        let log_ms = self.context.log_ms();
        self.context.clock_offset().wall_ms(log_ms)
    }

    /// Returns the applied state and its index. Fails if the node may meanwhile belong to another cluster.
    pub(crate) fn pin(&self) -> Result<(u64, KvSnapshot), ArchiveError> {
        let state = self.context.reader.snapshot();
        let applied =
            state.applied().filter(|_| self.context.leadership() == Some(self.leadership));
        let clock_steps = state.clock_steps()?;
        if !clock_steps.is_empty() {
            self.label.replace(serde_json::json!(DataLabel { clock_steps }).to_string());
        }
        Ok((applied.ok_or_else(deposed)?.index, state))
    }
}
