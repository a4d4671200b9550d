//! Checks what a restore of the newest state needs: after each snapshot, on a schedule, and at a leader's start unless it can
//! take over an earlier verification.

use std::time::Duration;

use tokio::time::Instant;

use super::archive::ArchiveError;
use super::names::Point;
use super::read_back::{Purpose, Verified};
use super::session::Session;
use super::snapshots::CHECK_INTERVAL;
use super::uploader::Activity;

const RETENTION_INTERVAL: Duration = Duration::from_hours(1);

impl Session<'_> {
    /// Alternates with the retention, which thus deletes nothing that a verification is reading.
    pub(crate) async fn verify_and_expire(&self) {
        let interval = self.within_retention(self.options.settings.verify_interval);
        let (mut corrupt, mut next_retention, mut next_delete) =
            (Vec::new(), Instant::now(), Instant::now());
        let (mut verified_base, mut next_verification) = (None, Instant::now());
        let mut is_first_turn = true;
        loop {
            self.context.next_tick(CHECK_INTERVAL).await;
            let Some((timeline, end)) = self.base.get().filter(|_| !self.is_damaged()) else {
                continue;
            };
            let base = format!("{timeline}/{}", end.id);
            let mut is_retention_first = false;
            if std::mem::take(&mut is_first_turn) {
                is_retention_first = self.is_turn_of_retention(&base);
                if let Some(age) = self.adopt_verification(&base) {
                    verified_base = Some(base.clone());
                    next_verification = Instant::now() + interval.saturating_sub(age);
                }
            }
            let is_due =
                verified_base.as_ref() != Some(&base) || Instant::now() >= next_verification;
            if is_due && !is_retention_first {
                self.retry(Activity::Verification, async || self.verify().await).await;
                (verified_base, next_verification) = (Some(base), Instant::now() + interval);
            }
            if Instant::now() >= next_delete {
                if self.retry_delete().await {
                    next_retention = Instant::now();
                }
                next_delete = Instant::now() + self.within_retention(self.options.rival_interval);
            }
            if Instant::now() >= next_retention {
                if let Err(error) = self.apply_retention(&mut corrupt).await {
                    self.warn(&error);
                }
                next_retention = Instant::now() + self.within_retention(RETENTION_INTERVAL);
            }
        }
    }

    /// Returns whether a predecessor has had its turn at verifying, so that frequent changes of leader cannot starve the retention.
    fn is_turn_of_retention(&self, base: &str) -> bool {
        let position = self.position.borrow();
        position.retention.is_some()
            || position.verification.as_ref().is_some_and(|cursor| cursor.snapshot != base)
    }

    /// Reports the verification that a predecessor has completed, if it was of this snapshot. Returns its age.
    fn adopt_verification(&self, base: &str) -> Option<Duration> {
        let position = self.position.borrow();
        let verified = position.verified.as_ref().filter(|verified| verified.snapshot == base)?;
        self.progress.borrow_mut().verified =
            Some(Point::new(verified.revision, verified.started_ms));
        let age_ms = self.context.log_ms().abs_diff(verified.finished_clock_ms);
        position.verification.is_none().then(|| Duration::from_millis(age_ms))
    }

    /// Records a success or reports damage. Fails only if the location is unavailable.
    async fn verify(&self) -> Result<(), ArchiveError> {
        match self.read_newest_state().await {
            Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
            Err(error) => self.report_damage(&error),
            Ok(()) => {}
        }
        Ok(())
    }

    async fn read_newest_state(&self) -> Result<(), ArchiveError> {
        let Some(span) = self.restorable_span().await? else { return Ok(()) };
        let snapshot = span.newest_snapshot();
        let logs = span.logs_after(snapshot);
        let read = self.read_back(Purpose::Verification, snapshot, logs).await?;
        if self.is_damaged() {
            return Ok(());
        }
        let (revision, started_ms) = (span.end.revision, read.started_ms);
        self.progress.borrow_mut().verified = Some(Point::new(revision, started_ms));
        if self.progress.borrow_mut().damage.take().is_some() {
            log::info!(
                "repaired the backup in {}, and verified revision {revision}",
                self.archive.location
            );
        }
        let metrics = &self.context.metrics;
        metrics.backup_verifications.inc();
        metrics.backup_resumed_verifications.inc_by(read.is_inherited.into());
        let finished_clock_ms = self.context.log_ms();
        self.position.borrow_mut().verified =
            Some(Verified { snapshot: read.snapshot, revision, started_ms, finished_clock_ms });
        if self.is_long_read(snapshot, logs) {
            self.save_position().await;
        }
        Ok(())
    }
}
