//! The position of the fan-out: the revision up to which all events have been queued in the mailboxes. A feed whose
//! range has no events reports this revision as its progress.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};

use super::WatcherId;
use crate::sync::Mutex;
use crate::types::Revision;

/// The position of the fan-out, shared with all mailboxes.
pub(crate) struct Position {
    revision: AtomicU64,
    /// The watchers to wake when it advances.
    waiting: Mutex<BTreeMap<WatcherId, Waker>>,
}

impl Position {
    pub(crate) fn new(revision: Revision) -> Position {
        Position { revision: AtomicU64::new(revision), waiting: Mutex::default() }
    }

    /// Returns the revision up to which all events are in the mailboxes.
    pub(crate) fn get(&self) -> Revision {
        self.revision.load(Ordering::Acquire)
    }

    pub(crate) fn advance(&self, revision: Revision) {
        self.revision.store(revision, Ordering::Release);
        let waiting = std::mem::take(&mut *self.waiting.lock());
        waiting.into_values().for_each(Waker::wake);
    }

    /// Wakes the task at the next advance.
    pub(crate) fn register_waker(&self, id: WatcherId, cx: &mut Context<'_>) {
        self.waiting.lock().insert(id, cx.waker().clone());
    }

    /// Drops the waker of a watcher that is gone.
    pub(crate) fn remove_waker(&self, id: WatcherId) {
        self.waiting.lock().remove(&id);
    }
}
