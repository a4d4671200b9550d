//! Reasons outside Raft for which a node must not serve: no cluster has been bootstrapped for it to join, or its
//! cluster conflicts with the one its peers belong to.
//!
//! The membership actor sets the reason. All requests are then refused with it, and `/readyz` reports it. The backlog
//! (`raft::replay`) withholds only some requests.

use std::sync::Arc;

use arc_swap::{ArcSwap, ArcSwapOption};

use crate::actors::messages::diagnostics::Backlog;
#[doc(hidden)]
pub use crate::compat::names::actors_raft_members_not_ready::*;
use crate::types::ClusterId;

/// The current reason for not serving, if any.
#[derive(Default)]
pub struct NotReadyReason {
    /// The reason, and the cluster id that it applies to.
    reason: ArcSwapOption<(ClusterId, String)>,
    backlog: ArcSwap<Backlog>,
}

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
        let entry = self.reason.load();
        entry.as_ref().filter(|entry| entry.0 == current_cluster).map(|entry| entry.1.clone())
    }

    pub(crate) fn backlog(&self) -> Backlog {
        **self.backlog.load()
    }

    pub(crate) fn set_backlog(&self, backlog: Backlog) {
        self.backlog.store(Arc::new(backlog));
    }
}
