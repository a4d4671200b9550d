//! Admission control: a call waits for a free connection, and a write also for the watches that are being opened.
//!
//! The wait counts against the call's timeout. Each [`Lane`](super::call::Lane) has connections of its own, so a burst of calls cannot delay
//! a keepalive. A stream has its own connection.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit, watch};
use tokio::time::{Instant, timeout_at};

use super::Client;
use super::call::Call;
use super::error::ClientError;

/// The calls in flight in each [`Lane`](super::call::Lane).
const MAX_CALLS: [usize; 3] = [128, 16, 16];

/// The longest time for which a watch delays writes. A server may refuse watches and still accept writes.
const MAX_OPENING_WAIT: Duration = Duration::from_secs(5);

pub struct Admission {
    lanes: [Semaphore; 3],
    openings: Mutex<Vec<Opening>>,
}

/// A watch that has no start position yet. The channel closes when it has one.
type Opening = (Instant, watch::Receiver<()>);

impl Admission {
    pub fn new() -> Admission {
        Admission { lanes: MAX_CALLS.map(Semaphore::new), openings: Mutex::default() }
    }

    fn openings(&self) -> MutexGuard<'_, Vec<Opening>> {
        let mut openings = self.openings.lock().unwrap_or_else(PoisonError::into_inner);
        openings.retain(|(_, opened)| opened.has_changed().is_ok());
        openings
    }
}

impl Client {
    /// Returns a client whose calls all end by `deadline`.
    pub(super) fn until(&self, deadline: Instant) -> Client {
        Client { deadline: Some(deadline), ..self.clone() }
    }

    /// Returns a client whose calls each have the whole timeout.
    pub(super) fn unbounded(&self) -> Client {
        Client { deadline: None, ..self.clone() }
    }

    /// Returns the deadline of a call that starts now.
    pub(super) fn deadline(&self) -> Instant {
        self.deadline.unwrap_or_else(|| Instant::now() + self.timeout())
    }

    /// Waits for a free connection.
    pub(super) async fn admit(&self, call: &Call) -> Result<SemaphorePermit<'_>, ClientError> {
        let permit = self.shared.admission.lanes[call.lane as usize].acquire();
        match timeout_at(self.deadline(), permit).await {
            Ok(Ok(permit)) if Instant::now() < self.deadline() => Ok(permit),
            _ => Err(self.timed_out()),
        }
    }

    pub(super) fn timed_out(&self) -> ClientError {
        ClientError::Silent { server: self.current_server(), after: self.timeout() }
    }

    /// Delays the writes that start from now on, until the result is dropped.
    pub(super) fn delay_writes(&self) -> watch::Sender<()> {
        let (sender, opened) = watch::channel(());
        let limit = Instant::now() + MAX_OPENING_WAIT.min(self.timeout() / 2);
        self.shared.admission.openings().push((limit, opened));
        sender
    }

    pub(super) async fn wait_for_watches(&self) {
        let openings = self.shared.admission.openings().clone();
        for (limit, mut opened) in openings {
            drop(timeout_at(limit.min(self.deadline()), opened.changed()).await);
        }
    }
}
