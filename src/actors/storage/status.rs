//! The condition of the store, which other threads read without asking its actors.

use std::time::Duration;

use tokio::time::Instant;

use crate::api::cluster::CompressionStatus;
use crate::progress::Progress;
use crate::sync::Mutex;

/// The status of the compression, and the watchdog of the store's disk. A call that hangs returns no error, so other threads
/// must see that it is overdue.
#[derive(Default)]
pub struct StoreStatus {
    pub compression: Mutex<CompressionStatus>,
    /// Noted while a large request of a peer arrives. It may be the next chunk of a snapshot.
    pub slow_requests: Progress,
    /// The deadline of the work that the checkpoint actor is doing, if any.
    deadline: Mutex<Option<Instant>>,
}

impl StoreStatus {
    /// Runs blocking work that a working disk completes within `limit`.
    pub(crate) fn watch_disk<T>(&self, limit: Duration, work: impl FnOnce() -> T) -> T {
        *self.deadline.lock() = Some(Instant::now() + limit);
        let result = work();
        *self.deadline.lock() = None;
        result
    }

    pub(crate) fn is_disk_busy(&self) -> bool {
        self.deadline.lock().is_some()
    }

    pub(crate) fn is_disk_overdue(&self) -> bool {
        self.deadline.lock().is_some_and(|deadline| deadline <= Instant::now())
    }
}
