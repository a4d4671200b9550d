//! The probe: a small object that a node writes and reads back, to test its access to a location.
//!
//! A location that denies all downloads looks like one whose objects were all archived. The first is an outage, and the
//! second is damage that a new snapshot repairs. Only a new object tells them apart.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::BackupOptions;
use super::location::{Listing, Location, LocationError, Page, Pending, Request};
use crate::actors::raft::context::Context;
use crate::planted_bugs::{PlantedBug, planted};
use crate::progress::Progress;

const CONTENT: &[u8] =
    b"A ConureDB node wrote this object to test its access. It may be deleted.\n";
const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 86_400_000;

/// The time for which the failed downloads of a node share the result of one probe.
const RESULT_LIFETIME: Duration = Duration::from_secs(1);

/// A location that blames an object for a failed download only if the probe can be read.
#[derive(Clone, derive_more::Display)]
#[display("{location}")]
pub(super) struct ProbedLocation {
    location: Arc<dyn Location>,
    context: Arc<Context>,
    may_delete: bool,
    /// The time of the last probe that failed. Locked while the probe exists.
    failed_at: Arc<Mutex<Option<Instant>>>,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum ProbeError {
    #[error("{0}")]
    Write(String),
    #[error(transparent)]
    Read(LocationError),
    #[error("{0}")]
    Delete(String),
}

impl ProbedLocation {
    pub(crate) fn new(context: Arc<Context>, options: &BackupOptions) -> ProbedLocation {
        ProbedLocation {
            location: options.location.clone(),
            context,
            may_delete: !options.settings.retention.is_zero(),
            failed_at: Arc::default(),
        }
    }

    /// Writes the probe, reads it, and deletes it if there is a retention.
    pub(crate) async fn probe(&self) -> Result<(), ProbeError> {
        let _turn = self.failed_at.lock().await;
        self.probe_in_turn(DAY_MS).await
    }

    /// The name changes once per `period_ms`, because a probe that stays in a write-once bucket may be archived too.
    async fn probe_in_turn(&self, period_ms: u64) -> Result<(), ProbeError> {
        let period = self.context.clock.unix_ms() / period_ms;
        let name = format!("probe-{:016x}-{period}", self.context.own_id());
        let written = self.location.put(&name, CONTENT.into()).await;
        let read = self.location.download(&name, Progress::default()).await;
        let deleted = if self.may_delete { self.location.delete(&[name]).await } else { Ok(()) };
        match (written, read) {
            // A write-once bucket refuses the second probe of a period, but has the first.
            (_, Ok(Some(_))) => deleted.map_err(ProbeError::Delete),
            (Err(error), _) => Err(ProbeError::Write(error)),
            (Ok(()), Ok(None)) => Err(ProbeError::Write("a new object has disappeared".into())),
            (Ok(()), Err(error)) => Err(ProbeError::Read(error)),
        }
    }

    async fn serves_new_objects(&self) -> bool {
        let mut failed_at = self.failed_at.lock().await;
        if failed_at.is_none_or(|at| at.elapsed() >= RESULT_LIFETIME) {
            let was_read =
                matches!(self.probe_in_turn(MINUTE_MS).await, Ok(()) | Err(ProbeError::Delete(_)));
            *failed_at = (!was_read).then(Instant::now);
        }
        failed_at.is_none()
    }
}

impl Location for ProbedLocation {
    fn download(&self, name: &str, progress: Progress) -> Request<Option<Bytes>> {
        let (request, this, name) =
            (self.location.download(name, progress.clone()), self.clone(), name.to_owned());
        Box::pin(async move {
            let reason = match request.await {
                Err(LocationError::Permanent(reason) | LocationError::Transient(reason)) => reason,
                result => return result,
            };
            if !planted(PlantedBug::DenialTakenForDamage) && !this.serves_new_objects().await {
                return Err(LocationError::Denied(reason));
            }
            // A denial may have ended just before the probe.
            this.location.download(&name, progress).await
        })
    }

    fn put(&self, name: &str, bytes: Bytes) -> Pending<()> {
        self.location.put(name, bytes)
    }

    fn page(&self, listing: &Listing) -> Request<Page> {
        self.location.page(listing)
    }

    fn delete(&self, names: &[String]) -> Pending<()> {
        self.location.delete(names)
    }
}
