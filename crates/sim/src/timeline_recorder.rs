//! Writes the store's history down while it is there: nodes may be set to keep little of it.
//!
//! It looks at the node that has come furthest, again and again. What a node has applied is committed, so that no later
//! state has anything else there ([`Timeline::read`](super::timeline::Timeline::read) holds it against what is
//! left at the end). A recorder that comes too late is a fault of the simulation, and is told as a finding: nodes have to
//! keep more than what happens between two looks.
//!
//! The exception is a leader whose disk is nearly full. It keeps so little that one revision can exceed it, such as the end of a
//! lease with long values. Nobody can read that revision, so such a run has no timeline.

use std::cell::{Cell, Ref, RefCell};
use std::collections::BTreeMap;

use super::operator::Operator;
use super::timeline::{Deed, deeds_from};
use conuredb::types::Revision;

/// No node is set to keep less of the past.
pub const LEAST_KEPT_BYTES: u64 = 300 << 10;

/// See the module.
#[derive(Default)]
pub struct TimelineRecorder {
    deeds: RefCell<Vec<Deed>>,
    /// All up to here is written down.
    through: Cell<Revision>,
    /// Whether a leader without room gave up changes before they were written down.
    has_gap: Cell<bool>,
    /// When this revision was the newest, in simulated time.
    seen_ms: RefCell<BTreeMap<Revision, u64>>,
}

impl TimelineRecorder {
    /// Writes down what is new.
    pub fn look(&self, operator: &Operator) {
        let world = &operator.world;
        let states = operator.names().into_iter().filter_map(|name| world.state(&name));
        let Some(state) = states.max_by_key(|state| state.revision()) else { return };
        if state.revision() <= self.through.get() {
            return;
        }
        self.seen_ms.borrow_mut().entry(state.revision()).or_insert(world.now_ms());
        match deeds_from(&state, self.through.get() + 1) {
            Ok(deeds) => {
                self.deeds.borrow_mut().extend(deeds);
                self.through.set(state.revision());
            }
            // A damaged disk, which others will meet, too.
            Err(error) if error.is_about_storage() => {}
            Err(error) => {
                let what = format!("the history behind {}: {error}", self.through.get());
                match state.retention() {
                    Ok(kept) if kept.bytes < LEAST_KEPT_BYTES => {
                        world.note(format_args!("{what}: a leader without room keeps {kept:?}"));
                        self.has_gap.set(true);
                    }
                    _ => operator.findings.violation(world, what),
                }
                self.through.set(state.revision());
            }
        }
    }

    pub fn has_gap(&self) -> bool {
        self.has_gap.get()
    }

    /// When a revision was seen first: a look later than it was made, at the most.
    pub fn seen_ms(&self, revision: Revision) -> u64 {
        let seen = self.seen_ms.borrow();
        seen.range(revision..).next().map_or(u64::MAX, |(_, ms)| *ms)
    }

    pub fn deeds(&self) -> Ref<'_, Vec<Deed>> {
        self.deeds.borrow()
    }
}
