//! One step of a compaction: the next few leaves of a tree, within the writer's transaction.
//!
//! The walk descends to the leaf that contains the key at which it resumes, and processes that leaf and some right
//! siblings under the same parent (a *window*). It propagates the result to the branches above like any other change
//! ([`crate::storage::btree::rebalance`]). Sparse leaves are merged. Other leaves are relocated if they are beyond the
//! target, the page number below which all live data should fit. So are overflow pages and the branches on the path.
//! A branch with a single child is merged with a sibling first.
//!
//! Relocating a page is just copying it, because the free map allocates low pages first. If no low page is free, the
//! walk is *blocked* and records where to retry.

use std::ops::Range;

use crate::storage::btree::node::{Cell, NODE_HEADER_BYTES, Node, NodeMut, Payload, node_bytes};
use crate::storage::btree::rebalance::{
    build_root, merge_if_underfull, replace_child, replace_children,
};
use crate::storage::btree::split::{NodeCopies, Replacement, build_ranges};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::Guard;
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::{PAGE_BYTES, PageRef};
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;

/// Target fill of merged leaves: 96%. The remaining space is less than most entries need, so a leaf splits one put
/// earlier than it would at 90% fill. That is accepted because a fill of 90% would leave a tenth of the file unused
/// until more entries are inserted.
const TARGET_FILL_BYTES: usize = PAGE_BYTES * 24 / 25;

/// Number of leaves merged at once. More would not pack better, because the last leaf of a window is the first of the
/// next.
const WINDOW_LEAVES: usize = 16;

/// Leaves are merged only if that saves at least `1 / MIN_SAVING_DIVISOR` of them, that is, if they are less than about
/// five sixths full. Rewriting fuller ones would gain little.
const MIN_SAVING_DIVISOR: usize = 8;

/// The limits of a walk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Limits {
    /// Pages beyond this page number are relocated below it.
    pub target: u64,
    /// Merged leaves may be allocated up to this page number.
    pub ceiling: u64,
    /// Approximate number of pages to read or create.
    pub budget_pages: u64,
    /// Whether to stop when no suitable page is free, rather than leave pages where they are.
    pub waits_for_space: bool,
}

/// A walk over one tree, or over several in sequence.
pub(crate) struct Walk {
    limits: Limits,
    read_pages: u64,
    /// The key at which to resume; `None` when the tree is finished.
    pub resume_key: Option<Vec<u8>>,
    /// Whether the walk stopped for lack of free pages.
    pub is_blocked: bool,
    is_stopped: bool,
}

impl Walk {
    pub(crate) fn new(limits: Limits) -> Walk {
        Walk { limits, read_pages: 0, resume_key: None, is_blocked: false, is_stopped: false }
    }

    /// Processes one window of leaves of `tree`, starting at the leaf for `from`. Returns whether the walk can continue
    /// within its budget.
    pub(crate) fn step(
        &mut self,
        draft: &mut Draft,
        tree: &mut Tree,
        from: &[u8],
        guard: &Guard,
    ) -> Result<bool, StorageError> {
        self.resume_key = None;
        if let Some(root) = tree.root {
            let level = Node::new(&draft.node(root, guard)?).level();
            let mut descent = Descent { walk: self, draft, from, guard };
            let replacement = descent.compact_subtree(root, level, None)?;
            tree.root = build_root(draft, level, replacement, guard)?;
        }
        Ok(!self.is_stopped && !self.is_over_budget(draft))
    }

    fn is_over_budget(&self, draft: &Draft) -> bool {
        self.read_pages.max(draft.created_pages()) >= self.limits.budget_pages
    }

    fn stop_at(&mut self, key: Vec<u8>) {
        self.resume_key = Some(key);
        self.is_stopped = true;
    }
}

/// Returns whether it is worth rewriting `before` leaves as `after` leaves.
fn is_worth_merging(before: usize, after: usize) -> bool {
    after < before && (before - after) * MIN_SAVING_DIVISOR >= before
}

struct Descent<'a> {
    walk: &'a mut Walk,
    draft: &'a mut Draft,
    from: &'a [u8],
    guard: &'a Guard,
}

impl Descent<'_> {
    /// Descends from `at` to the level-1 branch for `self.from`, and processes its leaves from that key on. `upper_bound` is
    /// the exclusive upper bound of the keys under `at`.
    fn compact_subtree(
        &mut self,
        at: PageRef,
        level: u8,
        upper_bound: Option<Vec<u8>>,
    ) -> Result<Replacement, StorageError> {
        if level == 0 {
            self.walk.read_pages += 1;
            let at = self.move_leaf(at)?;
            if !self.walk.is_stopped {
                self.walk.resume_key = upper_bound;
            }
            return Ok(Replacement::single(at));
        }
        let at = self.move_page(at, |walk, from| walk.stop_at(from.to_vec()))?;
        if self.walk.is_stopped {
            return Ok(Replacement::single(at));
        }
        let page = self.draft.child(at, level, self.guard)?;
        let node = Node::new(&page);
        let slot = node.child_slot(self.from);
        if level == 1 {
            drop(page);
            return self.compact_leaves(at, slot, upper_bound);
        }
        let (child, is_last) = (node.child(slot), slot + 1 == node.count());
        let upper_bound = if is_last { upper_bound } else { Some(node.key(slot + 1)) };
        let needs_repair = node.count() > 1
            && Node::new(&self.draft.child(child, level - 1, self.guard)?).has_single_child();
        drop(page);
        if needs_repair {
            // The next descent continues below the merged branch.
            self.walk.resume_key = Some(self.from.to_vec());
            return merge_if_underfull(self.draft, at, slot, self.guard);
        }
        let child_replacement = self.compact_subtree(child, level - 1, upper_bound)?;
        // A fresh child keeps its reference when it changes, and may be left with a single cell.
        let is_unchanged =
            child_replacement.as_single() == Some(child) && !self.draft.is_fresh(child);
        let replacement =
            replace_child(self.draft, at, slot, child_replacement, false, self.guard)?;
        match replacement.as_single() {
            Some(at) if !is_unchanged => merge_if_underfull(self.draft, at, slot, self.guard),
            _ => Ok(replacement),
        }
    }

    /// Merges or relocates leaves under the branch `at`, starting at slot `first`.
    fn compact_leaves(
        &mut self,
        at: PageRef,
        first: usize,
        upper_bound: Option<Vec<u8>>,
    ) -> Result<Replacement, StorageError> {
        let (leaves, used_bytes) = self.window(at, first)?;
        let slots = first..first + leaves.len();
        let page = self.draft.page(at, self.guard)?;
        let node = Node::new(&page);
        let upper_bound =
            if slots.end == node.count() { upper_bound } else { Some(node.key(slots.end)) };
        drop(page);
        let min_leaves = used_bytes.div_ceil(TARGET_FILL_BYTES - NODE_HEADER_BYTES);
        if is_worth_merging(leaves.len(), min_leaves) {
            if self.draft.can_allocate_below(1, self.walk.limits.ceiling)? {
                if let Some(merged) =
                    self.merge(at, slots.clone(), &leaves, upper_bound.as_deref())?
                {
                    return Ok(merged);
                }
            } else if self.walk.limits.waits_for_space {
                self.walk.is_blocked = true;
                self.walk.stop_at(self.from.to_vec());
                return Ok(Replacement::single(at));
            }
        }
        let mut at = at;
        for (slot, leaf) in slots.zip(leaves) {
            let moved = self.move_leaf(leaf)?;
            if moved != leaf {
                let set_child = |bytes: &mut [u8]| NodeMut::new(bytes).set_child(slot, moved);
                at = self.draft.edit(at, self.guard, set_child)?;
            }
            if self.walk.is_stopped {
                return Ok(Replacement::single(at));
            }
        }
        self.walk.resume_key = upper_bound;
        Ok(Replacement::single(at))
    }

    /// Returns the leaves to consider together, and the total size of their cells. A leaf that spans several pages is
    /// considered alone.
    fn window(&mut self, at: PageRef, first: usize) -> Result<(Vec<PageRef>, usize), StorageError> {
        let spent = self.walk.read_pages.max(self.draft.created_pages());
        let remaining = self.walk.limits.budget_pages.saturating_sub(spent);
        let max_leaves = remaining.clamp(1, WINDOW_LEAVES as u64) as usize;
        let page = self.draft.page(at, self.guard)?;
        let node = Node::new(&page);
        let (mut leaves, mut used_bytes) = (Vec::new(), 0);
        let slots = first..node.count().min(first + max_leaves);
        self.draft.preload(slots.clone().map(|slot| node.child(slot)).collect());
        for slot in slots {
            let at = node.child(slot);
            if at.span > 1 && slot > first {
                break;
            }
            let leaf = self.draft.child(at, 0, self.guard)?;
            used_bytes += Node::new(&leaf).used_bytes() - NODE_HEADER_BYTES;
            leaves.push(at);
            self.walk.read_pages += 1;
            if at.span > 1 {
                break;
            }
        }
        Ok((leaves, used_bytes))
    }

    /// Packs the cells of adjacent leaves into fewer leaves. Returns `None` if that would save too few.
    fn merge(
        &mut self,
        at: PageRef,
        slots: Range<usize>,
        leaves: &[PageRef],
        upper_bound: Option<&[u8]>,
    ) -> Result<Option<Replacement>, StorageError> {
        let page = self.draft.page(at, self.guard)?;
        let is_last = slots.end == Node::new(&page).count();
        drop(page);
        let copies = NodeCopies::new(self.draft, leaves, 0, self.guard)?;
        let cells = copies.cells();
        let ranges = partition_densely(&cells);
        if !is_worth_merging(leaves.len(), ranges.len()) {
            return Ok(None);
        }
        let replacement = build_ranges(self.draft, 0, &cells, ranges, self.guard)?;
        leaves.iter().try_for_each(|&leaf| self.draft.discard(leaf))?;
        // Resume at the last new leaf, which may have space for the cells that follow.
        self.walk.resume_key = match replacement.rest.last() {
            _ if is_last => upper_bound.map(<[u8]>::to_vec),
            Some((key, _)) => Some(key.clone()),
            None => Some(self.from.to_vec()),
        };
        replace_children(self.draft, at, slots, replacement, self.guard).map(Some)
    }

    /// Relocates the overflow pages of a leaf that are beyond the target, then the leaf itself if it is.
    fn move_leaf(&mut self, at: PageRef) -> Result<PageRef, StorageError> {
        let page = self.draft.page(at, self.guard)?;
        let node = Node::new(&page);
        let start = node.search(self.from).unwrap_or_else(|slot| slot);
        let overflow_pages: Vec<(usize, PageRef)> = (start..node.count())
            .filter_map(|slot| match node.payload(slot) {
                Payload::Overflow { page, .. } => Some((slot, page)),
                Payload::Inline(_) | Payload::Child(..) => None,
            })
            .filter(|&(_, value)| self.is_beyond_target(value))
            .collect();
        drop(page);
        let mut at = at;
        for (slot, value) in overflow_pages {
            let key = Node::new(&self.draft.page(at, self.guard)?).key(slot);
            // Check only the created pages against the budget. If the pages read counted too, a step could use up its
            // budget before relocating anything, and every later step would stop at this same key.
            if self.draft.created_pages() >= self.walk.limits.budget_pages {
                self.walk.stop_at(key);
                return Ok(at);
            }
            let moved = self.move_page(value, |walk, _| walk.stop_at(key))?;
            if moved != value {
                let set_page = |bytes: &mut [u8]| NodeMut::new(bytes).set_value_page(slot, moved);
                at = self.draft.edit(at, self.guard, set_page)?;
            }
            if self.walk.is_stopped {
                return Ok(at);
            }
        }
        self.move_page(at, |walk, from| walk.stop_at(from.to_vec()))
    }

    /// Relocates a page that is beyond the target. If there is no space below the target and `waits_for_space` is set,
    /// calls `stop` instead.
    ///
    /// Once waiting has proved useless and `waits_for_space` is cleared, the page moves to the lowest free run that
    /// fits. Concurrent inserts may have used up the space below the target, or a value may fit in no run there. Left at
    /// the end of the file, one such page would prevent truncating all free pages before it.
    fn move_page(
        &mut self,
        at: PageRef,
        stop: impl FnOnce(&mut Walk, &[u8]),
    ) -> Result<PageRef, StorageError> {
        if !self.is_beyond_target(at) {
            return Ok(at);
        }
        if self.draft.can_allocate_below(at.span, self.walk.limits.target)? {
            return self.draft.edit(at, self.guard, |_| {});
        }
        if self.walk.limits.waits_for_space {
            self.walk.is_blocked = true;
            stop(self.walk, self.from);
        } else if self.draft.can_allocate_below(at.span, at.number)? {
            return self.draft.edit(at, self.guard, |_| {});
        }
        Ok(at)
    }

    fn is_beyond_target(&self, at: PageRef) -> bool {
        at.end() > self.walk.limits.target && !self.draft.is_fresh(at)
    }
}

/// Partitions leaf cells into nodes from left to right, filling each up to `TARGET_FILL_BYTES`.
fn partition_densely(cells: &[Cell<'_>]) -> Vec<Range<usize>> {
    let mut ranges = Vec::new();
    let mut start = 0;
    while start < cells.len() {
        let ends: Vec<usize> = (start + 1..=cells.len()).collect();
        let fits =
            ends.partition_point(|&end| node_bytes(0, &cells[start..end]) <= TARGET_FILL_BYTES);
        let end = start + fits.max(1);
        ranges.push(start..end);
        start = end;
    }
    ranges
}
