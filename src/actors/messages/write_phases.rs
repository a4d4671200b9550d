//! Where the time of a slow write went, for the line of a slow request.
//!
//! A write runs in the task of its caller, so the node reports through a task-local variable.

use std::cell::Cell;
use std::time::Duration;

use serde::{Deserialize, Serialize};

tokio::task_local! {
    static CURRENT: Cell<Option<WritePhases>>;
}

/// The times for which a write has waited at the leader. They include the waits for the entries before its own.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WritePhases {
    /// The wait of a forwarded write for a permit.
    pub admission: Duration,
    /// The wait for the leader's own fsync. The followers work at the same time.
    pub sync: Duration,
    /// The further wait for a majority.
    pub followers: Duration,
    pub apply: Duration,
}

impl WritePhases {
    /// The time below which a write has no phases, so that most writes cost nothing.
    pub(crate) const MIN_TIME: Duration = Duration::from_millis(5);

    /// Runs a write, and returns the phases of its last attempt if they are known.
    pub async fn collect<F: Future>(write: F) -> (F::Output, Option<WritePhases>) {
        CURRENT.scope(Cell::new(None), async { (write.await, CURRENT.with(Cell::take)) }).await
    }

    pub(crate) fn report(self) {
        let _ = CURRENT.try_with(|current| current.set(Some(self)));
    }
}
