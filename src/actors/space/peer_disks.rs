//! The refusal of puts because of the disks of other members. `raft::full_disks` decides it.

use arc_swap::ArcSwapOption;

use crate::actors::messages::RequestError;
use crate::types::Operation;

/// The names of the members whose disk is full, while every quorum that responds includes one.
#[derive(Default)]
pub struct PeerDisks(ArcSwapOption<String>);

impl PeerDisks {
    pub(crate) fn quorum_lacks_space(&self) -> bool {
        self.0.load().is_some()
    }

    pub fn set(&self, names: Option<String>) {
        self.0.store(names.map(Into::into));
    }

    /// Returns the error for a write that would use up the reserve that the followers need for deletes.
    pub(super) fn refusal(&self, operation: &Operation) -> Option<RequestError> {
        let names = self.0.load();
        let names = names.as_ref().filter(|_| operation.grows_state())?;
        let detail = format!(
            "the disk is full on {names}, so no quorum has space: reads and deletes still work; delete keys, or free space there"
        );
        Some(RequestError::StorageFull { detail })
    }
}
