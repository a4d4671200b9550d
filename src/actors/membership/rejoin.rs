//! Automatic rejoin after removal.
//!
//! With `membership.rejoin`, a removed node requests to join again when it restarts; otherwise it stays out. The
//! request has an operator's authority, because an operator configured it.
//!
//! A node that is removed while running as a member does not rejoin until its next start. Otherwise it could never be
//! removed.

use std::sync::Arc;

use super::Shared;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The incarnation for which this process requests a rejoin if it turns out to have been removed. `None` disables
/// rejoining.
#[derive(Clone, Default)]
pub(super) struct Rejoin(Arc<Mutex<Option<NodeId>>>);

impl Rejoin {
    pub(super) fn for_incarnation(node_id: NodeId) -> Rejoin {
        Rejoin(Arc::new(Mutex::new(Some(node_id))))
    }

    fn set(&self, node_id: Option<NodeId>) {
        *self.0.lock() = node_id;
    }

    fn applies_to(&self, node_id: NodeId) -> bool {
        *self.0.lock() == Some(node_id)
    }
}

impl Shared {
    /// Returns whether this node was removed and should rejoin.
    pub(super) fn should_rejoin(&self) -> bool {
        self.admin.removed_incarnation().is_some_and(|node_id| self.rejoin.applies_to(node_id))
    }

    /// Disables rejoining once this node is a member with a known leader, so that a removal while it is running takes
    /// effect.
    pub(super) fn disable_rejoin_if_member(&self) {
        if self.own_member().is_some() && self.admin.leader().is_some() {
            self.rejoin.set(None);
        }
    }
}
