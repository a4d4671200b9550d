//! Warnings whose cause recurs with every message.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use tokio::time::Instant;

/// The interval at which a warning about the same node is repeated.
const WARNING_INTERVAL: Duration = Duration::from_mins(10);
/// The maximum number of distinct warnings in one interval.
const MAX_WARNINGS: usize = 256;

/// The number of times that this node must correct its own entry in the member list before it warns of a duplicate
/// name. It exceeds 1 because a node that has lost its directory also corrects its entry, but only once.
const DUPLICATE_NAME_THRESHOLD: u64 = 4;

#[derive(Default)]
pub(super) struct Warnings {
    /// Recent warnings, and when they were logged.
    recent: RefCell<BTreeMap<String, Instant>>,
    /// The number of signs that another node has this node's name, seen directly or in member lists.
    duplicate_name_signs: Cell<u64>,
}

impl Warnings {
    /// Logs a warning, unless the same one was logged recently.
    pub(crate) fn log(&self, message: String) {
        let mut recent = self.recent.borrow_mut();
        recent.retain(|_, logged_at| logged_at.elapsed() < WARNING_INTERVAL);
        if recent.len() < MAX_WARNINGS && !recent.contains_key(&message) {
            log::warn!("{message}");
            recent.insert(message, Instant::now());
        }
    }

    /// Counts evidence that the node at `address` has this node's name.
    pub(crate) fn note_duplicate_name(&self, name: &str, address: impl Display) {
        self.duplicate_name_signs.update(|signs| signs + 1);
        let signs = self.duplicate_name_signs.get();
        if signs >= DUPLICATE_NAME_THRESHOLD && signs.is_power_of_two() {
            log::warn!(
                "duplicate node name: the node at {address} is named {name} as well; give each node a unique node_id"
            );
        }
    }
}
