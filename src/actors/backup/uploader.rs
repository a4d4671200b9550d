//! The actor that backs up while this node leads, and reports the status.
//!
//! It has its own thread, and nothing in the node waits for it. Its only influence is a bounded hold on the log.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Handler, ResponseActFuture, WrapFuture,
};
use futures_util::future::join;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::archive::{Archive, ArchiveError};
use super::audit::Damage;
use super::names::{Name, Point, SnapshotId};
use super::ownership::{Ownership, Predecessor};
use super::probe::ProbedLocation;
use super::restorer::Restorer;
use super::session::Session;
use super::upload::RunningUpload;
use super::{BackupOptions, shipping};
use crate::actors::messages::internal::Close;
use crate::actors::raft::archive::Leadership;
use crate::actors::raft::context::Context;
use crate::metrics::{BackupState, BackupStatus};
use crate::types::{NodeId, Revision};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The lag beyond `backup.interval` from which the backup is behind.
const MAX_LAG: Duration = Duration::from_secs(5);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10);
const WARNING_INTERVAL: Duration = Duration::from_mins(1);
/// The shortest time between a follower's listings.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Uploader(Rc<Shared>);

pub(super) struct Shared {
    pub context: Arc<Context>,
    pub archive: Archive,
    /// The location of `archive`.
    pub probed: ProbedLocation,
    pub options: BackupOptions,
    pub progress: RefCell<Progress>,
    pub restorer: Restorer,
    pub predecessor: Cell<Option<Predecessor>>,
    pub ownership: Cell<Ownership>,
    /// The number of the last timeline of this process. Its late uploads may reach a location that was emptied.
    pub last_number: Cell<u64>,
    /// The random number in the names of its timelines.
    pub writer: u32,
    /// The time at which the retention first listed each snapshot.
    pub snapshots_seen_at: RefCell<BTreeMap<SnapshotId, Instant>>,
    pub upload: RunningUpload,
    is_closing: watch::Sender<bool>,
}

/// The activities of a node, which fail independently.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Activity {
    Log,
    Snapshot,
    Audit,
    Verification,
    Standby,
}

/// The progress since this node last gained or lost the leadership.
#[derive(Default)]
pub(super) struct Progress {
    /// The revision of the snapshot from which the uploaded log continues, if there is one.
    pub base: Option<Revision>,
    pub log_revision: Revision,
    /// The index after the last entry that was uploaded or needs no upload.
    pub handled_end: u64,
    /// The time of the oldest write that the location lacks.
    pub pending_since: Option<Instant>,
    pub is_shared: bool,
    /// The last verified revision, and the time at which that verification began.
    pub verified: Option<Point>,
    pub damage: Option<Damage>,
    pub errors: BTreeMap<Activity, ArchiveError>,
    /// The reason why the last delete failed.
    pub delete_error: Option<String>,
    /// The consecutive failures of each member to provide purged entries.
    pub failed_reads: BTreeMap<NodeId, u32>,
    warned_at: Option<Instant>,
}

impl Uploader {
    pub(crate) fn new(
        context: Arc<Context>,
        archive: Archive,
        options: BackupOptions,
        restorer: Restorer,
    ) -> Uploader {
        let (progress, predecessor, ownership, last_number, snapshots_seen_at, is_closing) =
            Default::default();
        let writer = context.backup.writer.expect("a node with a location has a writer");
        let probed = ProbedLocation::new(context.clone(), &options);
        Uploader(Rc::new(Shared {
            context,
            archive: Archive { location: Arc::new(probed.clone()), ..archive },
            probed,
            options,
            progress,
            restorer,
            predecessor,
            ownership,
            last_number,
            writer,
            snapshots_seen_at,
            upload: RunningUpload::default(),
            is_closing,
        }))
    }
}

impl Actor for Uploader {
    type Context = actix::Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.spawn(self.0.clone().run().into_actor(self));
    }
}

impl Handler<Close> for Uploader {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: Close, _: &mut Self::Context) -> Self::Result {
        Box::pin(self.0.clone().flush().into_actor(self).map(|(), _, ctx| ctx.stop()))
    }
}

impl Shared {
    async fn run(self: Rc<Self>) {
        loop {
            let leadership = self.context.leadership();
            self.progress.take();
            let until_role_changes = async {
                while self.context.leadership() == leadership {
                    self.publish();
                    self.context.next_tick(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = until_role_changes => {}
                _ = join(self.finish_earlier_upload(), self.work(leadership)) => {}
            }
            self.upload.cancel_if_short();
        }
    }

    /// Finishes an upload whose leadership has ended. After a failure, the retention deletes its parts.
    async fn finish_earlier_upload(&self) {
        if let Some(Err(abandoned)) = self.upload.finish().await {
            self.warn(&abandoned.error);
        }
    }

    async fn work(&self, leadership: Option<Leadership>) {
        let Some(leadership) = leadership else {
            join(self.keep_following(), self.stand_by()).await;
            return;
        };
        let mut overtaken = None;
        loop {
            let begin = async || Session::begin(self, leadership, overtaken).await;
            overtaken = self.retry(Activity::Log, begin).await.run().await;
        }
    }

    async fn keep_following(&self) {
        let mut seen = None;
        loop {
            sleep(FOLLOW_INTERVAL).await;
            if let Err(error) = self.follow(&mut seen).await {
                self.warn(&error);
            }
        }
    }

    /// Lets a follower purge the entries that the location has. It needs the others if it becomes the leader. `seen`
    /// is the time of the last listing, and the newest revision in it.
    async fn follow(&self, seen: &mut Option<(Instant, Revision)>) -> Result<(), ArchiveError> {
        let (hold, applied_end) = (&self.context.backup.log_hold, *self.context.applied.borrow());
        let (kept, now) = (hold.first_kept(), Instant::now());
        // Without writes, the location advances only when the leader uploads its ticks.
        let is_idle = seen.is_some_and(|(at, revision)| {
            revision >= self.context.reader.snapshot().revision()
                && now < at + shipping::IDLE_INTERVAL
        });
        let last_command = || shipping::last_command(&*self.context.log.load_full()?, applied_end);
        if is_idle || !hold.take_blocked() || last_command() <= Some(kept) {
            return Ok(());
        }
        let cluster = self.context.identity.borrow().cluster_id.0;
        let Some(newest) =
            self.archive.timelines().await?.into_iter().rfind(|id| id.cluster == cluster)
        else {
            hold.keep_from(applied_end);
            return Ok(());
        };
        for object in self.archive.log_from(newest, kept).await? {
            if let Some(Name::Log(range)) = Name::of_path(&object.name) {
                hold.keep_from(range.last.min(applied_end).max(hold.first_kept()));
                *seen = range.end.map(|end| (now, end.revision)).max(*seen);
            }
        }
        Ok(())
    }

    /// Waits until the location has everything that is applied, unless a request fails.
    async fn flush(self: Rc<Self>) {
        let (context, errors) = (&self.context, &self.context.metrics.backup_errors);
        let (applied_end, errors_before) = (*context.applied.borrow(), errors.get());
        self.is_closing.send_replace(true);
        let is_done = || {
            let progress = self.progress.borrow();
            context.leadership().is_none()
                || progress.base.is_some() && progress.handled_end >= applied_end
        };
        let waiting = async {
            while !is_done() && errors.get() == errors_before {
                sleep(POLL_INTERVAL / 10).await;
            }
        };
        if timeout(self.options.shutdown_timeout, waiting).await.is_err() || !is_done() {
            log::warn!("stopping although {} may lack the latest writes", self.archive.location);
        }
    }

    /// Sleeps, but only briefly during a shutdown.
    pub(crate) async fn pause(&self, duration: Duration) {
        let closing = async {
            let _ = self.is_closing.subscribe().wait_for(|is_closing| *is_closing).await;
            sleep(POLL_INTERVAL / 10).await;
        };
        let _ = timeout(duration, closing).await;
    }

    /// Repeats `attempt` until it succeeds. The status shows its error meanwhile.
    pub(crate) async fn retry<T>(
        &self,
        activity: Activity,
        mut attempt: impl AsyncFnMut() -> Result<T, ArchiveError>,
    ) -> T {
        let mut delay = POLL_INTERVAL;
        loop {
            match attempt().await {
                Ok(result) => {
                    self.progress.borrow_mut().errors.remove(&activity);
                    return result;
                }
                Err(error) => self.note_failure(activity, error),
            }
            self.pause(delay).await;
            delay = MAX_RETRY_DELAY.min(delay * 2);
        }
    }

    pub(crate) fn note_failure(&self, activity: Activity, error: ArchiveError) {
        self.warn(&error);
        self.progress.borrow_mut().errors.insert(activity, error);
    }

    pub(crate) fn warn(&self, error: &ArchiveError) {
        self.context.metrics.backup_errors.inc();
        let warned_at = &mut self.progress.borrow_mut().warned_at;
        if warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
            *warned_at = Some(Instant::now());
            log::warn!("backup: {error}");
        }
    }

    pub(crate) fn publish(&self) {
        let mut progress = self.progress.borrow_mut();
        if self.context.leadership().is_none() {
            return self.context.set_backup(BackupStatus {
                error: progress.errors.get(&Activity::Standby).map(ToString::to_string),
                retention_error: progress.delete_error.clone(),
                ..BackupStatus::default()
            });
        }
        let newest = progress.log_revision.max(progress.base.unwrap_or(0));
        let since = progress.pending_since.unwrap_or_else(Instant::now);
        progress.pending_since =
            (self.context.reader.snapshot().revision() > newest).then_some(since);
        let lag = progress.pending_since.map_or(Duration::ZERO, |since| since.elapsed());
        let error = progress.errors.values().next();
        let stall = self.context.stalls.own().map(|why| format!("the leader has stalled: {why}"));
        let state = match error {
            Some(ArchiveError::Refused(_)) => BackupState::Refused,
            Some(_) => BackupState::Behind,
            None if progress.damage.is_some() || stall.is_some() => BackupState::Behind,
            None if lag > self.options.settings.interval + MAX_LAG => BackupState::Behind,
            None if progress.is_shared => BackupState::Shared,
            None if progress.base.is_none() => BackupState::Starting,
            None => BackupState::Ok,
        };
        self.context.set_backup(BackupStatus {
            state,
            revision: progress.base.map_or(0, |_| newest),
            lag_ms: lag.as_millis() as u64,
            error: error
                .map(ToString::to_string)
                .or(progress.damage.as_ref().map(|it| it.problem.clone()))
                .or(stall),
            retention_error: progress.delete_error.clone(),
            verified_revision: progress.verified.map(|it| it.revision),
            verified_at_ms: progress.verified.map(|it| it.time.ms),
        });
    }
}
