//! The disks of the other members, as they last reported them (`raft::full_disks`).

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::actors::messages::RequestError;
use crate::sync::Mutex;
use crate::types::{NodeId, Operation};

#[derive(Default)]
pub(crate) struct PeerDisks {
    full: Mutex<BTreeMap<NodeId, String>>,
    quorum_lacks_space: AtomicBool,
}

impl PeerDisks {
    /// Returns the ids and names of the other members whose disk is full.
    pub fn full(&self) -> BTreeMap<NodeId, String> {
        self.full.lock().clone()
    }

    /// Returns whether every quorum that responds includes a full disk.
    pub fn quorum_lacks_space(&self) -> bool {
        self.quorum_lacks_space.load(Ordering::Relaxed)
    }

    pub fn set(&self, full: BTreeMap<NodeId, String>, quorum_lacks_space: bool) {
        *self.full.lock() = full;
        self.quorum_lacks_space.store(quorum_lacks_space, Ordering::Relaxed);
    }

    /// Returns the error for a write that would use up the reserve that the followers need for deletes.
    pub(super) fn refusal(&self, operation: &Operation) -> Option<RequestError> {
        (self.quorum_lacks_space() && operation.grows_state()).then(|| RequestError::StorageFull {
            detail: format!(
                "the disk is full on {}, so no quorum has space: reads and deletes still work; delete keys, or free \
                 space there",
                Vec::from_iter(self.full().into_values()).join(", ")
            ),
        })
    }
}
