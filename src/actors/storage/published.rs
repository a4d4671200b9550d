//! The parts of the applied state that other actors wait for or need at any time.

use std::sync::Arc;

use tokio::sync::watch;

use crate::storage::kv::{Kv, KvSnapshot};
use crate::types::{Access, EtcdState, Level};

/// The watch channels on which the storage actor publishes its state.
#[derive(Default)]
pub struct Published {
    /// The index after the last applied entry.
    pub applied: watch::Sender<u64>,
    /// The cluster's protocol level.
    pub level: watch::Sender<Level>,
    /// Users and their permissions.
    pub access: watch::Sender<Arc<Access>>,
    /// Cluster information for clients of etcd's API.
    pub etcd: watch::Sender<Arc<EtcdState>>,
}

impl Published {
    /// Creates the channels for a newly opened store. The applied index starts at 0.
    pub fn of(kv: &Kv) -> Published {
        Published {
            applied: watch::Sender::new(0),
            level: watch::Sender::new(kv.reader().snapshot().level()),
            access: watch::Sender::new(kv.access().clone()),
            etcd: watch::Sender::new(kv.etcd().clone()),
        }
    }

    /// Makes `kv` publish changed access rules before the writes that follow them become visible, so that a watch never
    /// checks an event against older rules.
    pub(super) fn publish_access_changes(&self, kv: &mut Kv) {
        let published = self.access.clone();
        kv.on_access_change(move |access| publish_if_changed(&published, access));
    }

    /// Publishes the applied `state`. The applied index is published last, so that a read which has waited for the
    /// revocation of a permission to be applied is authorized by the new access rules.
    pub(super) fn publish(&self, kv: &Kv, state: &KvSnapshot) {
        publish_if_changed(&self.access, kv.access());
        publish_if_changed(&self.etcd, kv.etcd());
        self.level
            .send_if_modified(|current| std::mem::replace(current, state.level()) != *current);
        self.applied.send_replace(state.applied().map_or(0, |id| id.index + 1));
    }
}

/// Publishes `latest`, and notifies subscribers only if it is not the value that they already have.
fn publish_if_changed<T>(current: &watch::Sender<Arc<T>>, latest: &Arc<T>) {
    current.send_if_modified(|current| {
        let has_changed = !Arc::ptr_eq(current, latest);
        *current = latest.clone();
        has_changed
    });
}
