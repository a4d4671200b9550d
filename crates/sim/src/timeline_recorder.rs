//! Recording of the store's history before nodes trim it.
//!
//! The recorder polls the node with the highest revision. Applied changes are committed, so no later state may
//! contradict them; [`Timeline::read`](super::timeline::Timeline::read) compares them with the history that remains at
//! the end. Nodes must retain more than is written between two polls. A missed change is a bug of the simulation, and
//! is reported as a violation.
//!
//! The exception is a leader whose disk is nearly full. It retains so little that a single revision, such as the expiry
//! of a lease with large values, can exceed the limit. That revision is trimmed before it can be recorded, so such a
//! run has no timeline.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

use super::operator::Operator;
use super::timeline::{KeyChange, read_changes};
use conuredb::types::Revision;

/// The smallest history retention that any node is configured with.
pub const MIN_RETENTION_BYTES: u64 = 300 << 10;

/// The changes recorded during a run.
#[derive(Default)]
pub struct TimelineRecorder {
    changes: RefCell<Vec<KeyChange>>,
    /// The revision up to which changes are recorded.
    recorded_through: Cell<Revision>,
    /// Whether a leader with a full disk trimmed changes before they were recorded.
    has_gap: Cell<bool>,
    /// The simulated time at which each revision was first seen as the newest.
    seen_ms: RefCell<BTreeMap<Revision, u64>>,
}

impl TimelineRecorder {
    /// Records the changes since the last call.
    pub fn poll(&self, operator: &Operator) {
        let world = &operator.world;
        let states = operator.names().into_iter().filter_map(|name| world.state(&name));
        let Some(state) = states.max_by_key(|state| state.revision()) else { return };
        if state.revision() <= self.recorded_through.get() {
            return;
        }
        self.seen_ms.borrow_mut().entry(state.revision()).or_insert(world.now_ms());
        match read_changes(&state, self.recorded_through.get() + 1) {
            Ok(changes) => {
                self.changes.borrow_mut().extend(changes);
                self.recorded_through.set(state.revision());
            }
            // A corrupted disk, which other readers will detect too.
            Err(error) if error.is_storage_error() => {}
            Err(error) => {
                let message = format!(
                    "failed to read the history after revision {}: {error}",
                    self.recorded_through.get()
                );
                match state.retention() {
                    Ok(retention) if retention.bytes < MIN_RETENTION_BYTES => {
                        world.trace(format_args!(
                            "{message}: a leader with a full disk retains only {retention:?}"
                        ));
                        self.has_gap.set(true);
                    }
                    _ => operator.findings.violation(world, message),
                }
                self.recorded_through.set(state.revision());
            }
        }
    }

    pub fn has_gap(&self) -> bool {
        self.has_gap.get()
    }

    /// Returns the time at which a revision was first seen, at most one poll after it was created.
    pub fn seen_ms(&self, revision: Revision) -> u64 {
        let seen = self.seen_ms.borrow();
        seen.range(revision..).next().map_or(u64::MAX, |(_, ms)| *ms)
    }

    pub fn changes(&self) -> Ref<'_, Vec<KeyChange>> {
        self.changes.borrow()
    }
}
