//! Bulk removal: all keys below a bound, or all keys in a range.
//!
//! Removing keys individually takes one descent per key. Here one descent removes all affected keys of a leaf.
//!
//! [`trim`] is for indexes by revision or time, which lose their oldest entries from the left end. Merging the
//! remainder of a leaf with the next leaf would be wasted work, because later trims will soon remove both. The last
//! trimmed leaf is therefore left as it is, however small, and the next trim starts there. [`remove_range`] merges
//! leaves like any other removal.
//!
//! Branches are merged as after any other change, so each keeps at least two children.

use std::ops::{Bound, Range};

use bytes::Bytes;

use crate::storage::btree::node::Node;
use crate::storage::btree::overflow_page;
use crate::storage::btree::rebalance::{build_root, merge_if_underfull, replace_child, splice};
use crate::storage::btree::split::Replacement;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;

/// Removes all keys below `bound` and returns their number.
pub(crate) fn trim(draft: &mut Draft, tree: &mut Tree, bound: &[u8]) -> Result<u64, StorageError> {
    let len_before = tree.len;
    while let Some(root) = tree.root {
        let guard = &pin();
        let level = Node::new(&draft.node(root, guard)?).level();
        let result = trim_first(draft, root, level, bound, guard)?;
        tree.root = build_root(draft, level, result.replacement, guard)?;
        tree.len -= result.removed;
        if !result.is_leaf_removed {
            break;
        }
    }
    Ok(len_before - tree.len)
}

/// The result of trimming the first leaf under a node.
struct TrimResult {
    replacement: Replacement,
    removed: u64,
    /// Whether the leaf was removed entirely.
    is_leaf_removed: bool,
}

/// Trims the first leaf under the node at `at`.
fn trim_first(
    draft: &mut Draft,
    at: PageRef,
    level: u8,
    bound: &[u8],
    guard: &Guard,
) -> Result<TrimResult, StorageError> {
    let page = draft.child(at, level, guard)?;
    let node = Node::new(&page);
    if node.is_leaf() {
        drop(page);
        return trim_leaf(draft, at, bound, guard);
    }
    let child = node.child(0);
    drop(page);
    let result = trim_first(draft, child, level - 1, bound, guard)?;
    let mut replacement = replace_child(draft, at, 0, result.replacement, false, guard)?;
    // Merge only branches, never the trimmed leaf.
    if let (Some(at), true) = (replacement.as_single(), level > 1 && result.is_leaf_removed) {
        replacement = merge_if_underfull(draft, at, 0, guard)?;
    }
    Ok(TrimResult { replacement, ..result })
}

fn trim_leaf(
    draft: &mut Draft,
    at: PageRef,
    bound: &[u8],
    guard: &Guard,
) -> Result<TrimResult, StorageError> {
    let page = draft.page(at, guard)?;
    let node = Node::new(&page);
    let (Ok(end) | Err(end)) = node.search(bound);
    let is_leaf_removed = end == node.count();
    drop(page);
    let replacement = remove_slots(draft, at, 0..end, guard)?;
    Ok(TrimResult { replacement, removed: end as u64, is_leaf_removed })
}

/// Removes the keys from `first` to `end`, but only those in the leaf that covers `first`. Returns their number.
pub(crate) fn remove_range(
    draft: &mut Draft,
    tree: &mut Tree,
    first: &[u8],
    end: &Bound<Bytes>,
) -> Result<u64, StorageError> {
    let Some(root) = tree.root else { return Ok(0) };
    let guard = &pin();
    let level = Node::new(&draft.node(root, guard)?).level();
    let (replacement, removed) = remove_range_under(draft, root, level, first, end, guard)?;
    tree.root = build_root(draft, level, replacement, guard)?;
    tree.len -= removed;
    Ok(removed)
}

/// Does the work of [`remove_range`] in the subtree `at`.
fn remove_range_under(
    draft: &mut Draft,
    at: PageRef,
    level: u8,
    first: &[u8],
    end: &Bound<Bytes>,
    guard: &Guard,
) -> Result<(Replacement, u64), StorageError> {
    let page = draft.child(at, level, guard)?;
    let node = Node::new(&page);
    if node.is_leaf() {
        let (Ok(start) | Err(start)) = node.search(first);
        let end = match end {
            Bound::Included(last) => node.search(last).map_or_else(|slot| slot, |slot| slot + 1),
            Bound::Excluded(end) => node.search(end).unwrap_or_else(|slot| slot),
            Bound::Unbounded => node.count(),
        };
        drop(page);
        let slots = start..end.max(start);
        let removed = slots.len() as u64;
        return Ok((remove_slots(draft, at, slots, guard)?, removed));
    }
    let slot = node.child_slot(first);
    let child = node.child(slot);
    drop(page);
    let (replacement, removed) = remove_range_under(draft, child, level - 1, first, end, guard)?;
    let mut replacement = replace_child(draft, at, slot, replacement, false, guard)?;
    if let (Some(at), true) = (replacement.as_single(), removed > 0) {
        replacement = merge_if_underfull(draft, at, slot, guard)?;
    }
    Ok((replacement, removed))
}

/// Removes cells from the leaf `at` and discards their overflow pages.
fn remove_slots(
    draft: &mut Draft,
    at: PageRef,
    slots: Range<usize>,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    if slots.is_empty() {
        return Ok(Replacement::single(at));
    }
    let page = draft.page(at, guard)?;
    let node = Node::new(&page);
    let overflow = slots.clone().filter_map(|slot| overflow_page(node.payload(slot)));
    let overflow_pages: Vec<PageRef> = overflow.collect();
    drop(page);
    overflow_pages.into_iter().try_for_each(|value| draft.discard(value))?;
    splice(draft, at, slots, &[], false, guard)
}
