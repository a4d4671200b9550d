//! A follower's check that it could run the backup if it became the leader.
//!
//! Its credentials, its network, its mounts and its keys may all differ from the leader's, although `backup_to` is equal.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};

use super::archive::ArchiveError;
use super::key_check::KeyScope;
use super::probe::ProbeError;
use super::uploader::{Activity, Shared};

/// The delay of the first check, and of the one after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The interval between two successful probes. Without a retention the probes stay, so there is only one.
const PROBE_INTERVAL: Duration = Duration::from_mins(10);
const PROBE_TIMEOUT: Duration = Duration::from_secs(30);

impl Shared {
    /// Checks the location as often as a leader audits it.
    pub(crate) async fn stand_by(&self) {
        let interval = self.options.rival_interval.min(self.options.settings.verify_interval);
        let (mut probed_at, mut has_failed) = (None, false);
        sleep(RETRY_DELAY.min(interval)).await;
        loop {
            let result = self.check_access(&mut probed_at).await;
            let had_failed = std::mem::replace(&mut has_failed, result.is_err());
            match result {
                Ok(()) => drop(self.progress.borrow_mut().errors.remove(&Activity::Standby)),
                // A single check may have come before the first upload of the leader.
                Err(_) if !had_failed => {}
                Err(error) => self.note_failure(Activity::Standby, error),
            }
            sleep(if has_failed { RETRY_DELAY } else { interval }).await;
        }
    }

    async fn check_access(&self, probed_at: &mut Option<Instant>) -> Result<(), ArchiveError> {
        let members = self.context.members();
        let own_id = self.context.own_id();
        let is_voter = members.members.iter().any(|it| it.node_id == own_id && it.voter);
        if !is_voter || members.leader.is_none() {
            return Ok(());
        }
        let location = &self.archive.location;
        let cluster = self.context.identity.borrow().cluster_id.0;
        let mut own = self.archive.timelines().await?;
        own.retain(|id| id.cluster == cluster);
        let term = self.context.node_state().term;
        if own.iter().all(|id| id.term < term) {
            return Err(ArchiveError::Unavailable(format!(
                "this node does not find the leader's backup in {location}; a directory must be shared by all members"
            )));
        }
        self.check_keys(&own, KeyScope::All).await?;
        let keeps_probes = self.options.settings.retention.is_zero();
        if probed_at.is_some_and(|at| keeps_probes || at.elapsed() < PROBE_INTERVAL) {
            return Ok(());
        }
        let describe = |action, error: &ProbeError| format!("cannot {action} {location}: {error}");
        let result = timeout(PROBE_TIMEOUT, self.probed.probe()).await;
        let timed_out = ProbeError::Write(format!("no response within {PROBE_TIMEOUT:?}"));
        let delete_error = match &result.unwrap_or(Err(timed_out)) {
            Ok(()) => None,
            Err(error @ ProbeError::Delete(_)) => Some(describe("delete from", error)),
            Err(error @ ProbeError::Write(_)) => {
                return Err(ArchiveError::Unavailable(describe("write to", error)));
            }
            Err(error @ ProbeError::Read(_)) => {
                return Err(ArchiveError::Unavailable(describe("read from", error)));
            }
        };
        *probed_at = delete_error.is_none().then(Instant::now);
        self.progress.borrow_mut().delete_error = delete_error;
        Ok(())
    }
}
