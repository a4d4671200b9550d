//! Scrubbing: incremental verification of pages that might otherwise never be read.
//!
//! Bit rot in a cold page can go unnoticed until the page is needed and the last good replica is gone. The scrub
//! therefore walks all trees of the durable root in key order and reads each page from disk. It bypasses the cache,
//! because a cached copy proves nothing about the disk. [`crate::storage::log::scrub`] does the same for the log.
//!
//! Between steps a [`Scrub`] holds only a tree and a key, like a compaction. It pins nothing, and its position stays
//! valid whatever is written meanwhile. Each step descends again from the current durable root, at the cost of
//! rereading the few branches above its position.
//!
//! Corruption is reported but never repaired here, since the peers have the correct data. The walk continues past it. A
//! corrupt page is never served in any case, because every read from disk verifies the page too.
//!
//! The scrub skips the free map, whose pages are verified when they are loaded, and the meta pages, which checkpoints
//! rewrite.

use crate::storage::btree::node::{Cell, Node, Payload};
use crate::storage::error::StorageError;
use crate::storage::pages::page::{self, PageKind, PageRef};
use crate::storage::pages::pager::Pager;
use crate::storage::store::root::TreeId;
use crate::storage::store::snapshot::Snapshot;
use crate::storage::verify::walk::{Corruption, KeySpan};

/// The position of a scrub pass: a tree, and its first unverified key.
#[derive(Debug, Default)]
pub struct Scrub {
    tree: usize,
    from: Vec<u8>,
}

/// The result of a scrub step.
#[derive(Debug, Default)]
pub struct ScrubReport {
    pub read_bytes: u64,
    /// The corruption and read errors that were found.
    pub damages: Vec<Corruption>,
    /// Whether all trees were walked. The next step then begins a new pass.
    pub is_pass_done: bool,
}

impl Scrub {
    /// Continues a pass at a key of a tree.
    pub fn at(tree: u8, key: Vec<u8>) -> Scrub {
        Scrub { tree: tree.into(), from: key }
    }

    /// Returns the arguments with which [`Scrub::at`] continues this pass.
    pub fn position(&self) -> (u8, Vec<u8>) {
        (self.tree as u8, self.from.clone())
    }

    /// Verifies about `budget_bytes` of the pages of `snapshot`, all of which must be on disk.
    pub fn step(&mut self, snapshot: &Snapshot, budget_bytes: u64) -> ScrubReport {
        let mut report = ScrubReport::default();
        while let Some(id) = TreeId::all().nth(self.tree) {
            if report.read_bytes >= budget_bytes {
                return report;
            }
            let from = std::mem::take(&mut self.from);
            let mut step = TreeStep {
                pager: snapshot.pager(),
                id,
                from: &from,
                budget_bytes,
                report: &mut report,
                last_page_end: 0,
            };
            let root = snapshot.tree_root(id);
            match root.and_then(|root| step.verify_node(root, None, &KeyBounds::default())) {
                Some(key) => {
                    self.from = key;
                    return report;
                }
                None => self.tree += 1,
            }
        }
        *self = Scrub::default();
        ScrubReport { is_pass_done: true, ..report }
    }
}

/// A step in one tree.
struct TreeStep<'a> {
    pager: &'a Pager,
    id: TreeId,
    from: &'a [u8],
    budget_bytes: u64,
    report: &'a mut ScrubReport,
    last_page_end: u64,
}

/// The key range of a page: from `low` inclusive to `high` exclusive.
#[derive(Clone, Default)]
struct KeyBounds {
    low: Vec<u8>,
    high: Option<Vec<u8>>,
}

impl TreeStep<'_> {
    /// Verifies the subtree `at`. Returns the key at which to resume if the byte budget ran out.
    fn verify_node(
        &mut self,
        at: PageRef,
        level: Option<u8>,
        bounds: &KeyBounds,
    ) -> Option<Vec<u8>> {
        let bytes = self.read(at, bounds)?;
        if !matches!(page::kind(&bytes), PageKind::Leaf | PageKind::Branch) {
            let found = format!("a {:?}", page::kind(&bytes));
            return self.record_mismatch(at, "a node", found, bounds);
        }
        let node = Node::new(&bytes);
        if let Some(level) = level.filter(|&level| level != node.level()) {
            let found = format!("level {}", node.level());
            return self.record_mismatch(at, &format!("a node of level {level}"), found, bounds);
        }
        match node.is_leaf() {
            true => self.verify_values(&node),
            false => self.verify_children(&node, bounds),
        }
    }

    fn verify_children(&mut self, node: &Node<'_>, bounds: &KeyBounds) -> Option<Vec<u8>> {
        let keys = node.keys();
        for slot in 0..node.count() {
            let is_last = slot + 1 == node.count();
            let child_bounds = KeyBounds {
                low: if slot == 0 { bounds.low.clone() } else { keys.get(slot).to_vec() },
                high: if is_last { bounds.high.clone() } else { Some(keys.get(slot + 1).to_vec()) },
            };
            if child_bounds.high.as_ref().is_some_and(|high| high[..] <= *self.from) {
                continue;
            }
            if self.should_stop_at(&child_bounds.low) {
                return Some(child_bounds.low);
            }
            let resume_key =
                self.verify_node(node.child(slot), Some(node.level() - 1), &child_bounds);
            if resume_key.is_some() {
                return resume_key;
            }
        }
        None
    }

    fn verify_values(&mut self, leaf: &Node<'_>) -> Option<Vec<u8>> {
        let keys = leaf.keys();
        let cells = leaf.cells(&keys).filter(|cell| cell.key >= self.from);
        for Cell { key, payload } in cells.collect::<Vec<_>>() {
            let Payload::Overflow { head, len_bytes, page: value, remainder } = payload else {
                continue;
            };
            if self.should_stop_at(key) {
                return Some(key.to_vec());
            }
            let key_bounds = KeyBounds { low: key.to_vec(), high: Some([key, &[0]].concat()) };
            let Some(bytes) = self.read(value, &key_bounds) else { continue };
            let (kind, len) =
                (page::kind(&bytes), len_bytes as usize - head.len() - remainder.len());
            if kind != PageKind::Value || page::payload_range(&bytes).len() != len {
                self.record_mismatch(
                    value,
                    &format!("a value of {len} bytes"),
                    format!("a {kind:?}"),
                    &key_bounds,
                );
            }
        }
        None
    }

    /// Returns whether to stop and resume later at `key`. Never true at the step's first key, so that every step makes
    /// progress.
    fn should_stop_at(&self, key: &[u8]) -> bool {
        self.report.read_bytes >= self.budget_bytes && key > self.from
    }

    /// Reads a page from disk. On failure, records the error and returns `None`.
    fn read(&mut self, at: PageRef, bounds: &KeyBounds) -> Option<Vec<u8>> {
        self.report.read_bytes += at.len_bytes() as u64;
        // The scrub is too slow to use the rest of a region before the kernel evicts it, unless its pages are consecutive.
        if std::mem::replace(&mut self.last_page_end, at.end()) == at.number {
            self.pager.preloader().load_region(at.offset());
        }
        match self.pager.read_paced(at) {
            Ok(page) => Some(page.bytes().to_vec()),
            Err(error) => self.record_error(at, error, bounds),
        }
    }

    fn record_mismatch(
        &mut self,
        at: PageRef,
        expected: &str,
        found: String,
        bounds: &KeyBounds,
    ) -> Option<Vec<u8>> {
        self.record_error(at, self.pager.corruption_error(at, expected.to_owned(), found), bounds)
    }

    fn record_error(
        &mut self,
        at: PageRef,
        error: StorageError,
        bounds: &KeyBounds,
    ) -> Option<Vec<u8>> {
        let KeyBounds { low, high } = bounds.clone();
        let tree = Some((self.id, KeySpan { low, high }));
        self.report.damages.push(Corruption { error, page: at.number, tree });
        None
    }
}
