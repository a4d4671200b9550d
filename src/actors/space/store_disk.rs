//! The watchdog of the store's disk. A call that hangs returns no error, so other threads must see that it is overdue.

use std::time::Duration;

use tokio::time::Instant;

use crate::sync::Mutex;

/// The deadline of the work that the checkpoint actor is doing, if any.
#[derive(Default)]
pub(crate) struct StoreDisk(Mutex<Option<Instant>>);

impl StoreDisk {
    /// Runs blocking work that a working disk completes within `limit`.
    pub fn watch<T>(&self, limit: Duration, work: impl FnOnce() -> T) -> T {
        *self.0.lock() = Some(Instant::now() + limit);
        let result = work();
        *self.0.lock() = None;
        result
    }

    pub fn is_busy(&self) -> bool {
        self.0.lock().is_some()
    }

    pub fn is_overdue(&self) -> bool {
        self.0.lock().is_some_and(|deadline| deadline <= Instant::now())
    }
}
