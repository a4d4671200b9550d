//! Reasons outside Raft for which a node must not serve: no cluster has been bootstrapped for it to join, or its
//! cluster conflicts with the one its peers belong to.
//!
//! The membership actor sets the reason. All requests are then refused with it, and `/readyz` reports it.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use crate::types::ClusterId;

/// A reason, and the cluster id that it applies to.
type Slot = ArcSwapOption<(ClusterId, String)>;

/// The current reason for not serving, if any.
#[derive(Default)]
pub struct NotReadyReason {
    reason: Slot,
    /// The reason from the check for a rival cluster, which runs independently of the others.
    rival: Slot,
}

#[doc(hidden)]
pub use self::NotReadyReason as Hindrance;

impl NotReadyReason {
    /// Sets the reason that applies while the node belongs to the given cluster, which may be none. Returns whether it
    /// changed.
    pub fn set(&self, cluster_id: ClusterId, reason: String) -> bool {
        let new = Some(Arc::new((cluster_id, reason)));
        let old = self.reason.swap(new.clone());
        old != new
    }

    /// Clears the reason. Returns whether there was one.
    pub fn clear(&self) -> bool {
        self.reason.swap(None).is_some()
    }

    /// Returns the reason, unless it was set for another cluster.
    pub fn get(&self, current_cluster: ClusterId) -> Option<String> {
        reason_in(&self.reason, current_cluster).or_else(|| reason_in(&self.rival, current_cluster))
    }

    /// Returns whether a reason from [`NotReadyReason::set`] applies.
    pub(crate) fn is_set(&self, current_cluster: ClusterId) -> bool {
        reason_in(&self.reason, current_cluster).is_some()
    }

    /// Sets or clears the reason that concerns a rival cluster.
    pub(crate) fn set_rival(&self, cluster_id: ClusterId, reason: Option<String>) {
        self.rival.store(reason.map(|reason| Arc::new((cluster_id, reason))));
    }
}

fn reason_in(slot: &Slot, current_cluster: ClusterId) -> Option<String> {
    let entry = slot.load();
    entry.as_ref().filter(|entry| entry.0 == current_cluster).map(|entry| entry.1.clone())
}
