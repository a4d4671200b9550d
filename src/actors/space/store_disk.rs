//! The watchdog of the store's disk. A call that hangs returns no error, so other threads must see that it is overdue.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

/// The deadline of the work that the checkpoint actor is doing, if any.
#[derive(Default)]
pub(crate) struct StoreDisk(Mutex<Option<Instant>>);

impl StoreDisk {
    /// Runs blocking work that a working disk completes within `limit`.
    pub fn watch<T>(&self, limit: Duration, work: impl FnOnce() -> T) -> T {
        *self.deadline() = Some(Instant::now() + limit);
        let result = work();
        *self.deadline() = None;
        result
    }

    pub fn is_busy(&self) -> bool {
        self.deadline().is_some()
    }

    pub fn is_overdue(&self) -> bool {
        self.deadline().is_some_and(|deadline| deadline <= Instant::now())
    }

    fn deadline(&self) -> MutexGuard<'_, Option<Instant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
