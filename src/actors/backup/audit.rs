//! The audit: a frequent listing that shows whether the location still has what a restore needs, and has other writers.
//!
//! All damage has one repair: a new timeline with a new snapshot. Nothing is overwritten, which a locked bucket forbids.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::archive::ArchiveError;
use super::catalog::{Catalog, Timeline};
use super::names::TimelineId;
use super::session::Session;
use super::spans::Span;
use super::uploader::Activity;

/// The shortest time between two audits, which failed uploads bring forward.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// The delay of a repair doubles up to this while repairs fail, since each uploads the whole store.
const MAX_REPAIR_DELAY: Duration = Duration::from_hours(1);

/// Damage that no verified snapshot has replaced yet.
pub(super) struct Damage {
    pub problem: String,
    /// The timeline that noticed it last.
    pub timeline: TimelineId,
    failed_repairs: u32,
}

impl Session<'_> {
    /// Runs until the other writers of the location change. Returns whether one has overtaken this timeline.
    pub(crate) async fn audit(&self) -> bool {
        while self.begin.shared_at_ms.is_none_or(|ms| self.is_recent(ms)) {
            sleep(MIN_INTERVAL).await;
            let interval = self.within_retention(self.options.rival_interval);
            let _ = timeout(interval.saturating_sub(MIN_INTERVAL), self.audit_due.notified()).await;
            if let Some(has_rival) =
                self.retry(Activity::Audit, async || self.audit_once().await).await
            {
                return has_rival;
            }
        }
        false
    }

    async fn audit_once(&self) -> Result<Option<bool>, ArchiveError> {
        let ids = self.archive.timelines().await?;
        match self.restorable_span().await {
            Err(error) if error.is_damage() => {
                self.report_damage(&error);
                return Ok(None);
            }
            span => drop(span?),
        }
        if let Some(rival) = self.rival(&ids).await? {
            // Without `begin`, it is a late upload of a former leader to a location that was emptied.
            if rival.header.problem.is_some() {
                return Ok(Some(false));
            }
            log::warn!(
                "another cluster, or a copy of this one, also backs up to {}; give each its own location",
                self.archive.location
            );
            return Ok(Some(true));
        }
        let other = ids.into_iter().rfind(|id| id.cluster != self.id.cluster && *id < self.id);
        // A cluster with an older timeline may have written beside this one, and ended before it noticed that.
        if other.is_some() && self.begin.shared_at_ms.is_none() && self.base.get().is_some() {
            let is_shared = self.archive.is_shared().await?;
            self.progress.borrow_mut().is_shared = is_shared;
            self.publish();
        }
        Ok((other > self.other).then_some(false))
    }

    /// Returns a newer timeline, if there is one although this node still leads.
    pub(crate) async fn rival(&self, ids: &[TimelineId]) -> Result<Option<Timeline>, ArchiveError> {
        let rival =
            self.archive.newest_of(&ids[ids.partition_point(|id| *id <= self.id)..]).await?;
        self.confirm_leadership().await.map(|()| rival)
    }

    /// Lists the newest snapshot and the log after it. Returns `None` before the first snapshot.
    pub(crate) async fn restorable_span(&self) -> Result<Option<Span>, ArchiveError> {
        let list = async || {
            let (base, uploaded_end) = (self.base.get(), self.next_index.get());
            let Some((timeline, base)) = base else {
                return self
                    .archive
                    .header(self.id)
                    .await?
                    .problem
                    .map_or(Ok(None), |it| Err(ArchiveError::Corrupt(it)));
            };
            let catalog = self.archive.end_of_line(self.id, 1).await?;
            let span = self.span_up_to(&catalog, uploaded_end).map_err(ArchiveError::Corrupt)?;
            let newest = span.newest_snapshot();
            if (newest.timeline, newest.end.id.index) < (timeline, base.id.index) {
                return Err(ArchiveError::Corrupt(format!(
                    "{timeline}/{} is missing or incomplete",
                    base.id
                )));
            }
            Ok(Some(span))
        };
        // A listing is not atomic, and may have overlapped a merge or the retention.
        match list().await {
            Err(error) if error.is_damage() => list().await,
            result => result,
        }
    }

    /// Returns the span that has every entry before `uploaded_end`, or what is missing.
    pub(crate) fn span_up_to(&self, catalog: &Catalog, uploaded_end: u64) -> Result<Span, String> {
        if let Some(problem) =
            catalog.timelines.get(&self.id).and_then(|own| own.header.problem.clone())
        {
            return Err(problem);
        }
        let span = catalog.line(self.id).last_span()?;
        let is_whole = span.last_index.max(span.newest_snapshot().end.id.index) + 1 >= uploaded_end;
        is_whole.then_some(span).ok_or_else(|| format!("the end of {}/log is missing", self.id))
    }

    pub(crate) fn is_damaged(&self) -> bool {
        self.progress.borrow().damage.as_ref().is_some_and(|it| it.timeline == self.id)
    }

    /// Reports that the newest state cannot be restored, and ends this timeline.
    pub(crate) fn report_damage(&self, error: &ArchiveError) {
        if self.is_damaged() {
            return;
        }
        self.note_loss(error);
        {
            let mut progress = self.progress.borrow_mut();
            let failed_repairs = progress.damage.as_ref().map_or(0, |it| it.failed_repairs + 1);
            let problem = format!("{error}; a new snapshot will repair the backup");
            progress.damage = Some(Damage { problem, timeline: self.id, failed_repairs });
            (progress.base, progress.verified) = (None, None);
        }
        self.publish();
        self.damaged.notify_one();
    }

    pub(crate) fn note_loss(&self, error: &ArchiveError) {
        self.context.metrics.backup_gaps.inc();
        log::warn!(
            "the backup in {} has lost data: {error}; check its lifecycle rules and permissions",
            self.archive.location
        );
    }

    pub(crate) async fn until_repair_is_due(&self) {
        self.damaged.notified().await;
        let failures = self.progress.borrow().damage.as_ref().map_or(0, |it| it.failed_repairs);
        sleep(MAX_REPAIR_DELAY.min(Duration::from_secs(2u64.saturating_pow(failures) - 1))).await;
    }

    /// Shortens the interval of a check, so that it runs several times within a short retention.
    pub(crate) fn within_retention(&self, interval: Duration) -> Duration {
        match self.options.settings.retention {
            Duration::ZERO => interval,
            retention => interval.min(retention / 10),
        }
    }
}
