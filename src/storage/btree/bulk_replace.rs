//! Bulk replacement of consecutive values by short ones, as when a range delete leaves tombstones.
//!
//! Replacing them individually takes a descent per key, and merges the shrinking leaves again and again. Here one descent finds a
//! *run* of leaves with a common parent, and their cells are written to new leaves once.

use std::cell::OnceCell;
use std::ops::Range;

use crate::storage::btree::node::{Cell, Node, Payload};
use crate::storage::btree::overflow_page;
use crate::storage::btree::overwrite::{KeptBody, Present};
use crate::storage::btree::rebalance::{
    build_root, merge_if_underfull, replace_child, replace_children, splice,
};
use crate::storage::btree::split::{NodeCopies, Replacement, build};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;
use crate::types::KeyRange;

/// The maximum number of leaves in a run. Their copies fit in the CPU cache.
const MAX_RUN_LEAVES: usize = 32;

/// The caller's decision about an entry.
pub(crate) enum Decision {
    Keep,
    Replace,
    /// Keep the entry, and end the run.
    Stop,
}

/// Implements `WriteTxn::replace_run`.
pub(crate) fn replace_run(
    draft: &mut Draft,
    tree: &mut Tree,
    range: &KeyRange,
    decide: impl FnMut(&[u8], Present<'_>, &mut Vec<u8>) -> Result<Decision, StorageError>,
) -> Result<Vec<KeptBody>, StorageError> {
    let Some(root) = tree.root else { return Ok(Vec::new()) };
    let guard = &pin();
    let level = Node::new(&draft.node(root, guard)?).level();
    let mut run = Run { draft, range, decide, guard, kept_bodies: Vec::new() };
    let replacement = run.replace_below(root, level)?;
    tree.root = build_root(run.draft, level, replacement, guard)?;
    Ok(run.kept_bodies)
}

struct Run<'a, F> {
    draft: &'a mut Draft,
    range: &'a KeyRange,
    decide: F,
    guard: &'a Guard,
    kept_bodies: Vec<KeptBody>,
}

impl<F: FnMut(&[u8], Present<'_>, &mut Vec<u8>) -> Result<Decision, StorageError>> Run<'_, F> {
    fn replace_below(&mut self, at: PageRef, level: u8) -> Result<Replacement, StorageError> {
        if level == 0 {
            return self.replace_leaves(&[at]);
        }
        let page = self.draft.child(at, level, self.guard)?;
        let node = Node::new(&page);
        let first = node.child_slot(&self.range.start);
        let replacement = if level == 1 {
            let end = self.range.end.as_ref().map_or(node.count(), |end| node.child_slot(end) + 1);
            let slots = first..end.min(first + MAX_RUN_LEAVES);
            let leaves: Vec<PageRef> = slots.clone().map(|slot| node.child(slot)).collect();
            drop(page);
            let leaves = self.replace_leaves(&leaves)?;
            replace_children(self.draft, at, slots, leaves, self.guard)?
        } else {
            let child = node.child(first);
            drop(page);
            let child = self.replace_below(child, level - 1)?;
            replace_child(self.draft, at, first, child, false, self.guard)?
        };
        match replacement.as_single() {
            Some(at) => merge_if_underfull(self.draft, at, first, self.guard),
            None => Ok(replacement),
        }
    }

    fn replace_leaves(&mut self, leaves: &[PageRef]) -> Result<Replacement, StorageError> {
        leaves[1..].iter().for_each(|&leaf| self.draft.read_ahead(leaf));
        let copies = NodeCopies::new(self.draft, leaves, 0, self.guard)?;
        let (mut cells, mut values) = (copies.cells(), Vec::new());
        let position = |key: &[u8]| cells.partition_point(|cell| cell.key < key);
        let slots =
            position(&self.range.start)..self.range.end.as_deref().map_or(cells.len(), position);
        for (nth, value) in self.decide_all(&cells[slots.clone()], &mut values)? {
            cells[slots.start + nth].payload = Payload::Inline(&values[value]);
        }
        if let [leaf] = *leaves {
            return splice(self.draft, leaf, slots.clone(), &cells[slots], false, self.guard);
        }
        let replacement = build(self.draft, 0, &cells, false, self.guard)?;
        leaves.iter().try_for_each(|&leaf| self.draft.discard(leaf))?;
        Ok(replacement)
    }

    /// Offers `cells` to the caller. Returns the index of each replaced cell, with the position of its new value in `values`.
    fn decide_all(
        &mut self,
        cells: &[Cell<'_>],
        values: &mut Vec<u8>,
    ) -> Result<Vec<(usize, Range<usize>)>, StorageError> {
        let mut replaced = Vec::with_capacity(cells.len());
        for (nth, &Cell { key, payload }) in cells.iter().enumerate() {
            let (kept, start) = (OnceCell::new(), values.len());
            let present = Present { payload, draft: self.draft, guard: self.guard, kept: &kept };
            match (self.decide)(key, present, values)? {
                Decision::Keep => continue,
                Decision::Stop => break,
                Decision::Replace => replaced.push((nth, start..values.len())),
            }
            if let Some(kept) = kept.into_inner() {
                self.kept_bodies.push(kept.register(self.draft));
            } else if let Some(page) = overflow_page(payload) {
                self.draft.discard(page)?;
            }
        }
        Ok(replaced)
    }
}
