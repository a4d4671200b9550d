//! Structural changes to the tree: splits, merges and changes of height.
//!
//! A change descends to the leaf and modifies it. On the way back up, each parent receives the replacement for its
//! child ([`Replacement`]): zero, one or several nodes. Inserting them may split the parent in turn.
//!
//! A node whose cells exceed a page is split ([`super::split`]). A node that a change leaves less than a third full is
//! merged with a sibling if both fit in one page. The threshold is a third rather than a half so that the next put does
//! not split the merged node again. If the two do not fit, the underfull node is left unchanged: the two siblings are
//! then more than half full on average, and a tree that loses keys from one end avoids rebalancing the leaf at that end
//! on every removal.
//!
//! A branch keeps at least two children, and borrows from a sibling if necessary. Nodes that span several pages are
//! rebuilt on each change rather than edited.

use std::ops::Range;

use crate::storage::btree::node::{Cell, NODE_HEADER_BYTES, Node, NodeMut, Payload};
use crate::storage::btree::overflow_page;
use crate::storage::btree::split::{NodeCopies, Replacement, build, build_ranges, partition};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::Guard;
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::{PAGE_BYTES, PageRef};
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;

/// A node that uses fewer bytes is merged with a sibling.
pub(crate) const UNDERFULL_BYTES: usize = PAGE_BYTES / 3;

/// Maximum average fill of two leaves after their cells were redistributed between them. Above it the full leaf is
/// split instead, because fuller leaves would soon split anyway.
const MAX_REDISTRIBUTED_BYTES: usize = PAGE_BYTES / 32 * 29;

/// The result of a change in a subtree.
struct ChangeResult {
    replacement: Replacement,
    /// Whether the key existed.
    was_present: bool,
    /// Whether the node may have become underfull.
    shrunk: bool,
}

/// Puts (`Some`) or removes (`None`) a cell, restructuring the tree as necessary. Returns whether the key existed.
pub(crate) fn put_or_remove(
    draft: &mut Draft,
    tree: &mut Tree,
    root: PageRef,
    key: &[u8],
    new: Option<Payload<'_>>,
    guard: &Guard,
) -> Result<bool, StorageError> {
    let level = Node::new(&draft.node(root, guard)?).level();
    let result = change_subtree(draft, root, level, key, new, true, guard)?;
    tree.root = build_root(draft, level, result.replacement, guard)?;
    Ok(result.was_present)
}

/// Builds a single root from the nodes that replace a root at `level`. Adds levels above multiple nodes, and removes
/// root branches with a single child.
pub(crate) fn build_root(
    draft: &mut Draft,
    mut level: u8,
    mut replacement: Replacement,
    guard: &Guard,
) -> Result<Option<PageRef>, StorageError> {
    while let Some(first) = replacement.first.filter(|_| !replacement.rest.is_empty()) {
        level += 1;
        let children: Vec<Cell<'_>> = std::iter::once((&[][..], first))
            .chain(replacement.rest.iter().map(|(key, page)| (&key[..], *page)))
            .map(|(key, page)| draft.child_cell(key, page))
            .collect();
        replacement = build(draft, level, &children, true, guard)?;
    }
    while let Some(root) = replacement.first {
        let page = draft.page(root, guard)?;
        let node = Node::new(&page);
        if node.is_leaf() || node.count() > 1 {
            break;
        }
        let only_child = node.child(0);
        drop(page);
        draft.discard(root)?;
        replacement.first = Some(only_child);
    }
    Ok(replacement.first)
}

/// Puts or removes a cell under the node `at`. `is_rightmost` is true if the node is the rightmost of its level.
fn change_subtree(
    draft: &mut Draft,
    at: PageRef,
    level: u8,
    key: &[u8],
    new: Option<Payload<'_>>,
    is_rightmost: bool,
    guard: &Guard,
) -> Result<ChangeResult, StorageError> {
    let page = draft.child(at, level, guard)?;
    let node = Node::new(&page);
    if node.is_leaf() {
        drop(page);
        return change_leaf(draft, at, key, new, is_rightmost, guard);
    }
    let slot = node.child_slot(key);
    let (child, is_rightmost) = (node.child(slot), is_rightmost && slot + 1 == node.count());
    drop(page);
    if level == 1
        && !is_rightmost
        && let Some(payload) = new
        && let Some(result) = redistribute(draft, at, slot, &Cell { key, payload }, guard)?
    {
        return Ok(result);
    }
    let result = change_subtree(draft, child, level - 1, key, new, is_rightmost, guard)?;
    let mut replacement = replace_child(draft, at, slot, result.replacement, is_rightmost, guard)?;
    if let (Some(at), true) = (replacement.as_single(), result.shrunk) {
        replacement = merge_if_underfull(draft, at, slot, guard)?;
    }
    Ok(ChangeResult { replacement, ..result })
}

fn change_leaf(
    draft: &mut Draft,
    at: PageRef,
    key: &[u8],
    new: Option<Payload<'_>>,
    is_rightmost: bool,
    guard: &Guard,
) -> Result<ChangeResult, StorageError> {
    let page = draft.page(at, guard)?;
    let node = Node::new(&page);
    let (found, old) = match node.search(key) {
        Ok(slot) => {
            (slot..slot + 1, Some((node.cell_size(slot), overflow_page(node.payload(slot)))))
        }
        Err(slot) => (slot..slot, None),
    };
    let new = new.map(|payload| Cell { key, payload });
    let was_present = old.is_some();
    let new_size = new.map_or(0, |new| new.size(node.prefix_len()));
    let shrunk = old.is_some_and(|(size, _)| size > new_size);
    drop(page);
    if let Some((_, Some(overflow))) = old {
        draft.discard(overflow)?;
    }
    let replacement = if !was_present && new.is_none() {
        Replacement::single(at)
    } else {
        splice(draft, at, found, new.as_slice(), is_rightmost, guard)?
    };
    Ok(ChangeResult { replacement, was_present, shrunk })
}

/// Replaces the child at `slot` of the branch `at` with `replacement`.
pub(crate) fn replace_child(
    draft: &mut Draft,
    at: PageRef,
    slot: usize,
    replacement: Replacement,
    is_rightmost: bool,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    let Some(first) = replacement.first else {
        return remove_child(draft, at, slot, guard);
    };
    let current = Node::new(&draft.page(at, guard)?).child(slot);
    // A fresh child keeps its reference when it changes, but its totals must become pending.
    let at = if current == first && !draft.is_fresh(first) {
        at
    } else {
        draft.edit(at, guard, |bytes| NodeMut::new(bytes).set_child(slot, first))?
    };
    if replacement.rest.is_empty() {
        return Ok(Replacement::single(at));
    }
    splice(
        draft,
        at,
        slot + 1..slot + 1,
        &child_cells(draft, &replacement.rest),
        is_rightmost,
        guard,
    )
}

/// Puts `cell` into the full leaf at `slot` of the branch `at` by redistributing the cells of that leaf and a sibling.
/// Does nothing if no sibling has enough space.
///
/// This is the technique of B*-trees (Knuth, vol. 3, section 6.2.4). With random inserts it keeps leaves about four
/// fifths full, compared with two thirds for splitting alone.
fn redistribute(
    draft: &mut Draft,
    at: PageRef,
    slot: usize,
    cell: &Cell<'_>,
    guard: &Guard,
) -> Result<Option<ChangeResult>, StorageError> {
    let parent = draft.page(at, guard)?;
    let node = Node::new(&parent);
    let leaf_at = node.child(slot);
    let page = draft.child(leaf_at, 0, guard)?;
    let leaf = Node::new(&page);
    let found = leaf.search(cell.key);
    let (removed_bytes, overflow) = match found {
        Ok(slot) => (leaf.cell_size(slot), overflow_page(leaf.payload(slot))),
        Err(_) => (0, None),
    };
    let bytes = leaf.used_bytes() - removed_bytes + cell.size(leaf.prefix_len());
    if leaf_at.span > 1 || bytes <= PAGE_BYTES {
        return Ok(None);
    }
    let left = slot.checked_sub(1);
    let right = Some(slot + 1).filter(|&right| right < node.count());
    let mut sibling: Option<(usize, usize)> = None;
    for slot in left.into_iter().chain(right) {
        let used = Node::new(&draft.child(node.child(slot), 0, guard)?).used_bytes();
        sibling = Some(sibling.map_or((used, slot), |other| other.min((used, slot))));
    }
    let Some((sibling_bytes, sibling)) = sibling else { return Ok(None) };
    if sibling_bytes + bytes + NODE_HEADER_BYTES > 2 * MAX_REDISTRIBUTED_BYTES {
        return Ok(None);
    }
    let left = slot.min(sibling);
    let leaves = [node.child(left), node.child(left + 1)];
    // The index of the leaf's first cell among the cells of both leaves.
    let first_cell_index =
        if sibling < slot { Node::new(&draft.child(leaves[0], 0, guard)?).count() } else { 0 };
    drop((parent, page));
    if let Some(overflow) = overflow {
        draft.discard(overflow)?;
    }
    let copies = NodeCopies::new(draft, &leaves, 0, guard)?;
    let mut cells = copies.cells();
    match found {
        Ok(slot) => cells[first_cell_index + slot] = *cell,
        Err(slot) => cells.insert(first_cell_index + slot, *cell),
    }
    let replacement = build(draft, 0, &cells, false, guard)?;
    leaves.into_iter().try_for_each(|leaf| draft.discard(leaf))?;
    // With a longer prefix, all cells may fit in one leaf. The branch then loses a child.
    let shrunk = replacement.as_single().is_some();
    let replacement = replace_children(draft, at, left..left + 2, replacement, guard)?;
    Ok(Some(ChangeResult { replacement, was_present: found.is_ok(), shrunk }))
}

/// Replaces the children in `slots` of the branch `at` with `replacement`.
pub(crate) fn replace_children(
    draft: &mut Draft,
    at: PageRef,
    slots: Range<usize>,
    replacement: Replacement,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    let first = replacement.first.expect("rebuilding nodes yields at least one");
    let at = draft.edit(at, guard, |bytes| NodeMut::new(bytes).set_child(slots.start, first))?;
    splice(
        draft,
        at,
        slots.start + 1..slots.end,
        &child_cells(draft, &replacement.rest),
        false,
        guard,
    )
}

/// Removes the child at `slot`, which has become empty, from the branch `at`.
fn remove_child(
    draft: &mut Draft,
    at: PageRef,
    slot: usize,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    let page = draft.page(at, guard)?;
    let node = Node::new(&page);
    if slot > 0 || node.count() == 1 {
        drop(page);
        return splice(draft, at, slot..slot + 1, &[], false, guard);
    }
    // The next child becomes the first and loses its lower bound.
    let new_first = Cell { key: &[], payload: Payload::Child(node.child(1), node.summary(1)) };
    drop(page);
    splice(draft, at, 0..2, &[new_first], false, guard)
}

/// Merges the child at `slot` of the branch `at` with a sibling, if it is underfull and both fit in one page. If they
/// do not fit, a branch with a single child is rebalanced with its sibling instead.
pub(crate) fn merge_if_underfull(
    draft: &mut Draft,
    at: PageRef,
    slot: usize,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    let unchanged = Replacement::single(at);
    let parent = draft.page(at, guard)?;
    let node = Node::new(&parent);
    // If the child was removed, `slot` now refers to the next child or is past the end.
    let slot = slot.min(node.count() - 1);
    let level = node.level() - 1;
    let child = draft.child(node.child(slot), level, guard)?;
    if node.count() == 1 || !is_underfull(&Node::new(&child)) {
        return Ok(unchanged);
    }
    let left_slot = slot.saturating_sub(1);
    let (left_at, right_at) = (node.child(left_slot), node.child(left_slot + 1));
    let (left, right) = (draft.child(left_at, level, guard)?, draft.child(right_at, level, guard)?);
    let (left, right) = (Node::new(&left), Node::new(&right));
    let left_count = left.count();
    let has_single_child = left.has_single_child() || right.has_single_child();
    if !has_single_child && left.used_bytes() + right.used_bytes() > PAGE_BYTES + NODE_HEADER_BYTES
    {
        return Ok(unchanged);
    }
    let separator = node.key(left_slot + 1);
    drop((parent, child));

    let copies = NodeCopies::new(draft, &[left_at, right_at], level, guard)?;
    let mut cells = copies.cells();
    if level > 0 {
        cells[left_count].key = &separator; // only the parent stored this key
    }
    let ranges = partition(&cells, level, false);
    if let [first, last] = &ranges[..]
        && (first.end, last.start) == (left_count, left_count)
    {
        return Ok(unchanged); // already as balanced as possible
    }
    let replacement = build_ranges(draft, level, &cells, ranges, guard)?;
    draft.discard(left_at)?;
    draft.discard(right_at)?;
    replace_children(draft, at, left_slot..left_slot + 2, replacement, guard)
}

fn is_underfull(node: &Node<'_>) -> bool {
    node.used_bytes() < UNDERFULL_BYTES || node.has_single_child()
}

fn child_cells<'k>(draft: &Draft, nodes: &'k [(Vec<u8>, PageRef)]) -> Vec<Cell<'k>> {
    nodes.iter().map(|(key, page)| draft.child_cell(key, *page)).collect()
}

/// Replaces the cells in `slots` of the node `at` with `new`. Edits in place if the result fits in a page, and
/// otherwise rebuilds the node as one or more nodes.
pub(crate) fn splice(
    draft: &mut Draft,
    at: PageRef,
    slots: Range<usize>,
    new: &[Cell<'_>],
    is_rightmost: bool,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    let page = draft.page(at, guard)?;
    let node = Node::new(&page);
    let count = node.count() - slots.len() + new.len();
    if count == 0 {
        drop(page);
        draft.discard(at)?;
        return Ok(Replacement { first: None, rest: Vec::new() });
    }
    let removed_bytes: usize = slots.clone().map(|slot| node.cell_size(slot)).sum();
    let is_unbounded = |nth: usize| !node.is_leaf() && slots.start + nth == 0;
    let prefix = node.prefix();
    let fits =
        new.iter().enumerate().all(|(nth, cell)| is_unbounded(nth) || cell.key.starts_with(prefix))
            && node.used_bytes() - removed_bytes
                + new.iter().map(|cell| cell.size(prefix.len())).sum::<usize>()
                <= PAGE_BYTES;
    if at.span == 1 && fits {
        drop(page);
        let at = draft.edit(at, guard, |bytes| {
            let mut node = NodeMut::new(bytes);
            slots.clone().for_each(|_| node.remove(slots.start));
            new.iter().enumerate().for_each(|(nth, cell)| node.insert(slots.start + nth, cell));
        })?;
        return Ok(Replacement::single(at));
    }
    let is_append = is_rightmost && slots.end == node.count() && new.len() > slots.len();
    let page = page.to_vec();
    let node = Node::new(&page);
    let keys = node.keys();
    let mut cells: Vec<Cell<'_>> = node.cells(&keys).collect();
    cells.splice(slots, new.iter().copied());
    let replacement = build(draft, node.level(), &cells, is_append, guard)?;
    draft.discard(at)?;
    Ok(replacement)
}
