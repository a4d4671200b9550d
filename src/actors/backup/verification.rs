//! Reads back what a restore of the newest state needs: at a leader's start, after each snapshot, and on a schedule.

use std::time::Duration;

use tokio::time::Instant;

use super::archive::ArchiveError;
use super::catalog::Snapshot;
use super::log_reader::LogReader;
use super::names::Point;
use super::session::Session;
use super::snapshots::CHECK_INTERVAL;
use super::uploader::Activity;
use crate::metrics::TaskKind;
use crate::storage::backup::StreamValidator;

const RETENTION_INTERVAL: Duration = Duration::from_secs(3_600);

impl Session<'_> {
    /// Alternates with the retention, which thus follows a verification and deletes nothing that one is reading.
    pub async fn verify_and_expire(&self) {
        let (mut verified_base, mut corrupt) = (None, Vec::new());
        let (mut next_verification, mut next_retention) = (Instant::now(), Instant::now());
        let mut next_delete = Instant::now();
        loop {
            self.context.next_tick(CHECK_INTERVAL).await;
            let base = self.base.get();
            if base.is_none() || self.is_damaged() {
                continue;
            }
            if base != verified_base || Instant::now() >= next_verification {
                self.retry(Activity::Verification, async || self.verify().await).await;
                verified_base = base;
                next_verification =
                    Instant::now() + self.within_retention(self.options.settings.verify_interval);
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

    /// Records a success or reports damage. Fails only if the location is unavailable.
    async fn verify(&self) -> Result<(), ArchiveError> {
        match self.read_back().await {
            Err(error @ ArchiveError::Unavailable(_)) => return Err(error),
            Err(error) => self.report_damage(&error),
            Ok(Some(verified)) if !self.is_damaged() => {
                self.progress.borrow_mut().verified = Some(verified);
                if self.progress.borrow_mut().damage.take().is_some() {
                    log::info!(
                        "repaired the backup in {}, and verified revision {}",
                        self.archive.location,
                        verified.revision
                    );
                }
                self.context.metrics.backup_verifications.inc();
            }
            Ok(_) => {}
        }
        Ok(())
    }

    /// Returns the last revision that was read, and the time at which the reading began.
    async fn read_back(&self) -> Result<Option<Point>, ArchiveError> {
        let started_ms = self.context.clock.unix_ms();
        let Some(span) = self.restorable_span().await? else { return Ok(None) };
        let (snapshot, rate) =
            (span.newest_snapshot(), self.options.settings.verify_bytes_per_second);
        self.read_back_snapshot(snapshot).await?;
        let logs = span.logs_after(snapshot).to_vec().into();
        let mut logs = LogReader::new(&self.archive, snapshot.end.id.index, logs, Some(rate));
        while let Some(log) = logs.next().await? {
            log.decode(&log.download.frames(&self.archive.keys)?.1, |_| Ok(()))?;
        }
        Ok(Some(Point::new(span.end.revision, started_ms)))
    }

    pub async fn read_back_snapshot(&self, snapshot: &Snapshot) -> Result<(), ArchiveError> {
        let rate = self.options.settings.verify_bytes_per_second;
        let mut parts = self.archive.download(snapshot.parts.clone()).paced(Some(rate));
        let (mut validator, mut is_complete) = (StreamValidator::default(), false);
        let task = self.context.metrics.begin_task(
            TaskKind::BackupVerification,
            0,
            Instant::now().into_std(),
        );
        let mut parts_read = 0;
        while let Some(part) = parts.next().await? {
            parts_read += 1;
            task.set(parts_read, snapshot.parts.len() as u64);
            for chunk in part.frames(&self.archive.keys)?.1 {
                is_complete = validator.check(&chunk).map_err(|error| part.corrupt(error))?;
            }
        }
        let incomplete = || {
            ArchiveError::Corrupt(format!(
                "{}/{} is incomplete",
                snapshot.timeline, snapshot.end.id
            ))
        };
        is_complete.then_some(()).ok_or_else(incomplete)
    }
}
