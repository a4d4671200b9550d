//! The addition of totals to a tree whose format had none (`btree::totals`).
//!
//! It follows the pending cells down from the root. It keeps no state between its steps, so after a crash it continues with whatever
//! the last checkpoint lacks.

use super::formats::has_totals;
use crate::storage::btree::node::{Cell, Node, Payload, Summary};
use crate::storage::btree::rebalance::{build_root, replace_child, splice};
use crate::storage::btree::split::Replacement;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::storage::store::Store;
use crate::storage::store::root::{RECORDS, Tree};

impl Store {
    /// Adds totals to a few of the branch cells that an older format wrote, in one commit. Returns whether there were any.
    pub(crate) fn add_totals(&mut self, max_leaves: usize) -> Result<bool, StorageError> {
        if !has_totals(self.root().format) {
            return Ok(false);
        }
        let committed = self.snapshot().uncached();
        let mut txn = self.begin();
        let has_added =
            txn.change(RECORDS, |draft, tree| add_missing(draft, tree, &committed, max_leaves))?;
        drop(committed);
        txn.commit()?;
        Ok(has_added)
    }
}

/// Adds totals to the first cells that lack them, and returns whether there were any. It must be the transaction's only change,
/// because it reads from `committed`: one path, and at most `max_leaves` leaves.
fn add_missing(
    draft: &mut Draft,
    tree: &mut Tree,
    committed: &impl Pages,
    max_leaves: usize,
) -> Result<bool, StorageError> {
    let Some(root) = tree.root else { return Ok(false) };
    let guard = &pin();
    let page = committed.node(root, guard)?;
    let node = Node::new(&page);
    if node.totals().is_some() {
        return Ok(false);
    }
    let replacement = add_below(draft, committed, (root, node), max_leaves, guard)?;
    tree.root = build_root(draft, node.level(), replacement, guard)?;
    Ok(true)
}

/// Does the work of [`add_missing`] in a branch that lacks totals. The longer cells may split it.
fn add_below(
    draft: &mut Draft,
    committed: &impl Pages,
    (at, node): (PageRef, Node<'_>),
    max_leaves: usize,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    let (_, first) = node.sum_while_known(0..node.count());
    let slots = first..node.count().min(first + if node.level() == 1 { max_leaves } else { 1 });
    slots.clone().for_each(|slot| committed.read_ahead(node.child(slot)));
    let (keys, mut cells) = (node.keys(), Vec::new());
    for slot in slots.clone() {
        let child_at = node.child(slot);
        let page = committed.child(child_at, node.level() - 1, guard)?;
        let child = Node::new(&page);
        let Some(totals) = child.totals() else {
            let replacement = add_below(draft, committed, (child_at, child), max_leaves, guard)?;
            return replace_child(draft, at, slot, replacement, false, guard);
        };
        cells.push(Cell {
            key: keys.get(slot),
            payload: Payload::Child(child_at, Summary::Known(totals)),
        });
    }
    splice(draft, at, slots, &cells, false, guard)
}
