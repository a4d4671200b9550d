//! Automatic rejoin after removal.
//!
//! With `membership.rejoin`, a removed node requests to join again when it restarts; otherwise it stays out. The
//! request has an operator's authority, because an operator configured it.
//!
//! A node that is removed while running as a member does not rejoin until its next start. Otherwise it could never be
//! removed.

use super::Shared;
use crate::sync::Mutex;
use crate::types::NodeId;

/// The incarnations for which this process asks to be added again.
pub(super) struct Rejoin {
    /// The one that asks if it turns out to have been removed. `None` disables that.
    after_removal: Mutex<Option<NodeId>>,
    /// The one whose admission a leader has denied (`removal_check.rs`).
    pub after_denial: Mutex<Option<NodeId>>,
}

impl Rejoin {
    pub(super) fn new(after_removal: Option<NodeId>) -> Rejoin {
        Rejoin { after_removal: Mutex::new(after_removal), after_denial: Mutex::default() }
    }
}

impl Shared {
    /// Returns whether this node was removed and should rejoin.
    pub(super) fn should_rejoin(&self) -> bool {
        self.admin
            .removed_incarnation()
            .is_some_and(|node_id| *self.rejoin.after_removal.lock() == Some(node_id))
    }

    /// Disables rejoining once this node is a member with a known leader, so that a removal while it is running takes
    /// effect.
    pub(super) fn disable_rejoin_if_member(&self) {
        if self.own_member().is_some() && self.admin.leader().is_some() {
            *self.rejoin.after_removal.lock() = None;
        }
    }
}
