//! Consistency check of an open store: a full traversal of its newest root (`walk.rs`).
//!
//! Tests run it after every commit. It reads the whole file, and no commit can run meanwhile. For the data directory of
//! a stopped node, [`crate::storage::inspect`] also checks the log and the other files, and reports every problem.

use crate::storage::error::StorageError;
use crate::storage::store::Store;
use crate::storage::store::root::TreeId;
use crate::storage::verify::walk::Walk;

/// Statistics of a store that passed the check.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CheckReport {
    pub entries: u64,
    pub leaves: u64,
    pub branches: u64,
    /// Number of values with an overflow page.
    pub values: u64,
    /// Bytes in use in leaves and branches, and the total size of those nodes.
    pub node_used_bytes: u64,
    pub node_bytes: u64,
}

impl Store {
    /// Checks the newest root and returns the first problem as an error. Unlike the offline check, it also reports a
    /// branch with a single child, so that tests notice a change that creates one.
    pub fn check(&mut self) -> Result<CheckReport, StorageError> {
        self.draft.freemap.load_all(&*self.pager)?;
        let in_flight = self.in_flight.iter().flat_map(|checkpoint| checkpoint.pages.iter());
        let mut walk = Walk::new(&self.pager, self.dirty.iter().chain(in_flight).collect());
        let mut report = CheckReport::default();
        for id in TreeId::all() {
            let shape = walk.check_tree(id, self.root().tree(id));
            let nodes = shape.total();
            report.entries += shape.entries;
            report.leaves += shape.leaves();
            report.branches += shape.branches();
            report.values += shape.values;
            report.node_used_bytes += nodes.used_bytes;
            report.node_bytes += nodes.node_bytes;
        }
        walk.check_page_accounting(self.freemap());
        match (walk.single_child_branch, walk.into_corruptions().0.into_iter().next()) {
            (_, Some(corruption)) => Err(corruption.error),
            (Some(at), None) => {
                Err(self.pager.corruption_error(at, "two children".into(), "a single child".into()))
            }
            (None, None) => Ok(report),
        }
    }
}
