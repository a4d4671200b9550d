//! The counted B-tree: each branch cell of the records tree has the totals of the live records below it.
//!
//! A write that changes only one leaf adds its difference to the cells on its path. All other changes just mark those cells as
//! pending, and the commit computes them bottom-up ([`update`]). Totals that are known are therefore exact at all times, within a
//! transaction too.
//!
//! Cells of older formats have no totals, and the cells above them stay pending until `migrate::totals` adds them.

use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::btree::node::{Node, NodeMut, Summary, Totals};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;
use crate::types::KeyRange;

/// Returns the totals of `range`, from one descent to each of its ends. Returns `None` if a cell between them has no totals.
pub(crate) fn of_range(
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
pub(crate) fn update(draft: &mut Draft, tree: Tree) -> Result<(), StorageError> {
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
