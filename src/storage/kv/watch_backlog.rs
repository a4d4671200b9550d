//! Pinned states ([`KvSnapshot`]) that keep changes readable until this node's watchers have read them.
//!
//! Log entries determine when history is trimmed, identically on all nodes and regardless of watchers. With small
//! limits, or after a large write, a commit may therefore remove changes that were committed a moment ago. Before such
//! a commit, the writer queues the previous snapshot here, and the watch actor reads the queued snapshots before the
//! newest one. This is local state: it changes nothing that is replicated.

use super::view::KvSnapshot;
use crate::sync::Mutex;
use crate::types::Revision;

/// Maximum queued snapshots. Each one pins the pages that the next commit replaced. If the watch actor falls further
/// behind, its watches are ended, and their clients must resume them.
const MAX_SNAPSHOTS: usize = 4_096;

/// The queue between the writer and the watch actor.
#[derive(Default)]
pub struct WatchBacklog(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// Changes up to this revision have been read. `None` while there are no watchers.
    read_through: Option<Revision>,
    snapshots: Vec<KvSnapshot>,
}

impl WatchBacklog {
    /// Records that changes up to `revision` have been read, and keeps later ones readable.
    pub fn keep_after(&self, revision: Revision) {
        let mut inner = self.0.lock();
        inner.read_through = Some(revision);
        inner.snapshots.retain(|state| state.revision() > revision);
    }

    /// Drops all snapshots, and keeps no more until the next [`WatchBacklog::keep_after`].
    pub fn clear(&self) {
        *self.0.lock() = Inner::default();
    }

    /// Returns the queued snapshots, oldest first.
    pub fn snapshots(&self) -> Vec<KvSnapshot> {
        self.0.lock().snapshots.clone()
    }

    /// Queues the `current` snapshot if a commit that removes the changes up to `removed` would lose unread ones.
    pub(super) fn queue_before_trim(
        &self,
        removed: Revision,
        current: impl FnOnce() -> KvSnapshot,
    ) {
        let mut inner = self.0.lock();
        let Some(read_through) = inner.read_through else { return };
        let covered = inner.snapshots.last().map_or(read_through, KvSnapshot::revision);
        if removed > covered && inner.snapshots.len() < MAX_SNAPSHOTS {
            inner.snapshots.push(current());
        }
    }
}
