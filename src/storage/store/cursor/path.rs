//! The position of one end of a range, and its movement from leaf to leaf.

use std::ops::Bound;

use bytes::Bytes;

use super::{End, SHORT_SCAN_PAGES};
use crate::storage::btree::node::Node;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, PageView, pin};
use crate::storage::pages::nonblocking::without_blocking;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::types::Revision;

/// A position between two entries, as the path from the root to a leaf. In a branch, `slot` is the child on the path;
/// in the leaf, it is the entry just after the position.
pub(super) struct Path {
    steps: Vec<PathStep>,
    /// The number of leaves that the path has left behind.
    passed_leaves: usize,
    /// Subtrees with only tombstones from before this revision are skipped.
    deleted_before: Revision,
}

#[derive(Clone, Copy)]
pub(super) struct PathStep {
    at: PageRef,
    pub(super) slot: usize,
    /// Number of cells in the node.
    count: usize,
    level: u8,
    /// In a parent of leaves, the number of children after `slot` that were preloaded.
    ahead: usize,
}

impl Path {
    /// Returns the position at the bound `from`, for iteration from `end`.
    pub(super) fn seek(
        pages: &impl Pages,
        root: PageRef,
        from: &Bound<Bytes>,
        end: End,
        deleted_before: Revision,
    ) -> Result<Path, StorageError> {
        let guard = &pin();
        let mut path = Path { steps: Vec::with_capacity(4), passed_leaves: 0, deleted_before };
        let key = match from {
            Bound::Included(key) | Bound::Excluded(key) => Some(&key[..]),
            Bound::Unbounded => None,
        };
        // An entry equal to an included bound must be ahead of the position in the direction of iteration.
        let is_after_match = matches!(from, Bound::Included(_)) == (end == End::Back);
        let mut at = root;
        let mut page = pages.node(root, guard)?;
        loop {
            let node = Node::new(&page);
            let slot = match key {
                Some(key) if !node.is_leaf() => node.child_slot(key),
                Some(key) => node
                    .search(key)
                    .map_or_else(|slot| slot, |slot| slot + usize::from(is_after_match)),
                None => edge_slot(&node, end),
            };
            path.push(at, &node, slot);
            if node.is_leaf() {
                return Ok(path);
            }
            let level = node.level() - 1;
            at = node.child(slot);
            page = pages.child(at, level, guard)?;
        }
    }

    fn push(&mut self, at: PageRef, node: &Node<'_>, slot: usize) {
        self.steps.push(PathStep { at, slot, count: node.count(), level: node.level(), ahead: 0 });
    }

    /// Returns the leaf with the next entry, moving on if the current leaf is exhausted. Returns `None` at the end of
    /// the tree.
    pub(super) fn seek_leaf(
        &mut self,
        pages: &impl Pages,
        end: End,
        guard: &Guard,
    ) -> Result<Option<PageRef>, StorageError> {
        loop {
            let Some(step) = self.steps.last() else { return Ok(None) };
            let has_more = match (end, step.level == 0) {
                (End::Front, true) => step.slot < step.count,
                (End::Front, false) => step.slot + 1 < step.count,
                (End::Back, _) => step.slot > 0,
            };
            if !has_more {
                self.steps.pop();
                continue;
            }
            if step.level == 0 {
                return Ok(Some(step.at));
            }
            self.descend(pages, end, guard)?;
        }
    }

    /// Moves to the next child of the lowest branch on the path, and descends to its nearest leaf. Stops at a child
    /// that is skipped.
    fn descend(&mut self, pages: &impl Pages, end: End, guard: &Guard) -> Result<(), StorageError> {
        let branch = self.last_step();
        match end {
            End::Front => branch.slot += 1,
            End::Back => branch.slot -= 1,
        }
        loop {
            let PathStep { at, slot, level, .. } = *self.last_step();
            if level == 0 {
                return Ok(());
            }
            let parent = pages.page(at, guard)?;
            let parent = Node::new(&parent);
            if parent.summary(slot).is_deleted_before(self.deleted_before) {
                self.last_step().ahead = 0;
                return Ok(());
            }
            let child = parent.child(slot);
            let page = match level {
                1 => self.enter_leaf(pages, &parent, end, guard)?,
                _ => pages.child(child, level - 1, guard)?,
            };
            let node = Node::new(&page);
            self.push(child, &node, edge_slot(&node, end));
        }
    }

    /// Reads the leaf that the path is about to enter. If that needs the disk, its next siblings are loaded with it. Their number
    /// grows with the leaves passed so far, so that a short scan reads little in vain.
    fn enter_leaf<'g>(
        &mut self,
        pages: &'g impl Pages,
        parent: &Node<'_>,
        end: End,
        guard: &'g Guard,
    ) -> Result<PageView<'g>, StorageError> {
        self.passed_leaves += 1;
        let is_long = self.passed_leaves > SHORT_SCAN_PAGES;
        let window = if is_long { 2 * self.passed_leaves } else { self.passed_leaves };
        let PathStep { slot, count, ahead, .. } = self.last_step();
        let leaf = |distance: usize| match end {
            End::Front => parent.child(*slot + distance),
            End::Back => parent.child(*slot - distance),
        };
        let at = leaf(0);
        if is_long {
            pages.preload_around(at);
        }
        if *ahead > 0 {
            *ahead -= 1;
        } else if let Some(result) = without_blocking(|| pages.child(at, 0, guard)) {
            return result;
        } else {
            *ahead = window.min(match end {
                End::Front => *count - 1 - *slot,
                End::Back => *slot,
            });
            if is_long {
                pages.preload((0..=*ahead).map(leaf).collect());
            } else {
                // Adjacent leaves are detected as a sequence, and get larger requests.
                let scattered = (1..=*ahead).filter(|&it| leaf(it).number != leaf(it - 1).end());
                scattered.for_each(|distance| pages.read_ahead(leaf(distance)));
            }
        }
        pages.child(at, 0, guard)
    }

    /// Prefetches the next leaf into the CPU cache while the current one is read.
    pub(super) fn prefetch_next(
        &self,
        pages: &impl Pages,
        end: End,
        guard: &Guard,
    ) -> Result<(), StorageError> {
        let [.., branch, _] = &self.steps[..] else { return Ok(()) };
        let next = match end {
            End::Front => Some(branch.slot + 1).filter(|&slot| slot < branch.count),
            End::Back => branch.slot.checked_sub(1),
        };
        if let Some(slot) = next {
            let page = pages.page(branch.at, guard)?;
            pages.prefetch(Node::new(&page).child(slot), true);
        }
        Ok(())
    }

    /// Returns the last step of the path, which is the lowest in the tree.
    pub(super) fn last_step(&mut self) -> &mut PathStep {
        self.steps.last_mut().expect("the path is empty only after iteration has finished")
    }
}

/// Returns the first slot of a path that enters `node` from `end`.
fn edge_slot(node: &Node<'_>, end: End) -> usize {
    match (end, node.is_leaf()) {
        (End::Front, _) => 0,
        (End::Back, true) => node.count(),
        (End::Back, false) => node.count() - 1,
    }
}
