//! The counted B-tree: each branch cell of the records tree has the totals of the live records below it.
//!
//! A write that changes only one leaf adds its difference to the cells on its path. All other changes just mark those cells as
//! pending, and the commit computes them bottom-up ([`update`]). Totals that are known are therefore exact at all times, within a
//! transaction too.
//!
//! Cells of older formats have no totals, and the cells above them stay pending. [`add_missing`] follows such cells down from the
//! root. It keeps no state between its steps, so after a crash it continues with whatever the last checkpoint lacks.

use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::btree::node::{Cell, Node, NodeMut, Payload, Summary, Totals};
use crate::storage::btree::rebalance::{build_root, replace_child, splice};
use crate::storage::btree::split::Replacement;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;
use crate::types::KeyRange;

/// Returns the totals of `range`, from one descent to each of its ends. Returns `None` if a cell between them has no totals.
pub fn of_range(
    pages: &impl Pages,
    tree: Tree,
    range: &KeyRange,
) -> Result<Option<Totals>, StorageError> {
    let Some(root) = tree.root.filter(|_| !range.is_empty()) else {
        return Ok(Some(Totals::default()));
    };
    let guard = &pin();
    sum_between(
        pages,
        Node::new(&pages.node(root, guard)?),
        Some(&range.start[..]).filter(|start| !start.is_empty()),
        range.end.as_deref(),
        guard,
    )
}

fn sum_between(
    pages: &impl Pages,
    node: Node<'_>,
    start: Option<&[u8]>,
    end: Option<&[u8]>,
    guard: &Guard,
) -> Result<Option<Totals>, StorageError> {
    if node.is_leaf() {
        let position = |key: &[u8]| node.search(key).unwrap_or_else(|slot| slot);
        return Ok(node.totals_of(start.map_or(0, position)..end.map_or(node.count(), position)));
    }
    let sum_child = |slot: Option<usize>, start: Option<&[u8]>, end: Option<&[u8]>| {
        let Some(slot) = slot else { return Ok(Some(Totals::default())) };
        let child = pages.child(node.child(slot), node.level() - 1, guard)?;
        sum_between(pages, Node::new(&child), start, end, guard)
    };
    let [first, last] = [start, end].map(|key| key.map(|key| node.child_slot(key)));
    if first.is_some() && first == last {
        return sum_child(first, start, end);
    }
    let inner = first.map_or(0, |slot| slot + 1)..last.unwrap_or(node.count());
    let Some(inner) = node.totals_of(inner) else { return Ok(None) };
    let edges = sum_child(first, start, None)?.zip(sum_child(last, None, end)?);
    Ok(edges.map(|(left, right)| left + inner + right))
}

/// Computes the totals of the nodes that the transaction has modified. Reads no other pages.
pub fn update(draft: &mut Draft, tree: Tree) -> Result<(), StorageError> {
    match tree.root {
        Some(root) if draft.is_fresh(root) && draft.new_summary == Summary::Pending => {
            update_node(draft, root, &pin()).map(drop)
        }
        _ => Ok(()),
    }
}

/// Completes the cells of the fresh node `at`, and returns its totals if all of them are then known.
fn update_node(
    draft: &mut Draft,
    at: PageRef,
    guard: &Guard,
) -> Result<Option<Totals>, StorageError> {
    let (mut sum, mut is_complete, mut next) = (Totals::default(), true, 0);
    loop {
        let page = draft.page(at, guard)?;
        let node = Node::new(&page);
        let (known, slot) = node.sum_while_known(next..node.count());
        sum = sum + known;
        if planted(PlantedBug::TombstonesCounted) && node.is_leaf() {
            sum.keys = node.count() as u64;
        }
        if slot == node.count() {
            return Ok(is_complete.then_some(sum));
        }
        let child = node.child(slot);
        drop(page);
        if draft.is_fresh(child)
            && let Some(totals) = update_node(draft, child, guard)?
        {
            sum = sum + totals;
            draft.edit(at, guard, |bytes| {
                is_complete &= NodeMut::new(bytes).set_summary(slot, Summary::Known(totals))
            })?;
        } else {
            is_complete = false;
        }
        next = slot + 1;
    }
}

/// Adds totals to the first cells that lack them, and returns whether there were any. It must be the transaction's only change,
/// because it reads from `committed`: one path, and at most `max_leaves` leaves.
pub fn add_missing(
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
