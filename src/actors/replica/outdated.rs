//! The writes of a returning node that may undo a delete.
//!
//! The members stop waiting for a node that stays away, and purge their tombstones. If it returns with a write that they never got,
//! and they have no version of that key, nothing says whether they have deleted it since. Copying the write may bring a deleted key
//! back, and dropping it may lose an acknowledged one. So the node stops its full resync there, until an operator joins it.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

use super::Core;
use crate::eventual::step::ReplicatedRecord;
use crate::eventual::{SyncState, Vector};
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::Key;

/// The time for which a join covers a full resync that makes no progress.
const CONSENT_LIFETIME: Duration = Duration::from_mins(10);

/// The number of keys that are logged.
const MAX_LOGGED_KEYS: usize = 10;

#[derive(Default)]
pub(super) struct OutdatedWrites {
    are_held: Cell<bool>,
    /// The time of the last join, or of the last step of the full resync that followed it.
    consented_at: Cell<Option<Instant>>,
}

impl OutdatedWrites {
    pub(super) fn are_held(&self) -> bool {
        self.are_held.get()
    }

    /// Notes that an operator wants the data of this node in the store, or has taken the node out of it.
    pub(super) fn release(&self) {
        self.are_held.set(false);
        self.consented_at.set(Some(Instant::now()));
    }
}

impl Core {
    /// Fails if the step of a full resync for these keys would copy such a write. `records` are the member's, in key order.
    pub(super) fn check_outdated_writes(
        &self,
        range: (&Option<Key>, &Option<Key>),
        member: &SyncState,
        records: &[ReplicatedRecord],
    ) -> Result<(), String> {
        if self.outdated.consented_at.get().is_some_and(|at| at.elapsed() < CONSENT_LIFETIME) {
            self.outdated.release();
            return Ok(());
        }
        let (state, replica) = self.state()?;
        // The deletes of another store, or from before this node's first contact, were not meant for its keys.
        let shares_history = replica
            .before
            .as_ref()
            .is_some_and(|own| own.meet(&member.vector) != Vector::default());
        if !shares_history || planted(PlantedBug::OutdatedWriteCopied) {
            return Ok(());
        }
        let mut keys =
            state.outdated_values(&replica, range, member).map_err(|error| error.to_string())?;
        keys.retain(|key| records.binary_search_by(|record| record.key.cmp(key)).is_err());
        if keys.is_empty() {
            return Ok(());
        }
        let examples = Vec::from_iter(keys.iter().take(MAX_LOGGED_KEYS).map(Key::to_string));
        log::error!(
            "this node has writes that no other member has, to keys that the others may have deleted while it was away, such as {}. \
             It serves nothing until an operator decides; see `conuresh doctor`",
            examples.join(", ")
        );
        self.outdated.are_held.set(true);
        self.publish_state(&replica);
        Err("this node has outdated writes".into())
    }
}
