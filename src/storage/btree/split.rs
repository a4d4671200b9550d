//! Node splitting: distributes sorted cells over as many nodes as they need.
//!
//! The split point is chosen by bytes, not by cell count, to minimize the larger part. On the right edge of the tree
//! only the new cell moves to the new node, so that loads in key order leave full pages instead of half-empty ones.
//!
//! Keys can be up to 4 KiB, and a branch needs at least two children for a descent to make progress. With such long
//! keys it may be impossible to split a branch into one-page branches of at least two children each. The cells then
//! stay in one node that spans several pages. A leaf cell larger than a page also gets such a node.
//!
//! The separator between two leaves is the shortest string that distinguishes them (suffix truncation), which increases
//! the fan-out and flattens the tree. The separator between two branches is the first key of the right one. It moves up
//! to the parent and is replaced by an empty key.

use std::ops::Range;

use crate::storage::btree::node::{Cell, Keys, Node, NodeMut, node_bytes, shortest_separator};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::Guard;
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::{PAGE_BYTES, PageKind, PageRef};
use crate::storage::pages::pager::Pages;

/// The nodes that replace one node, in key order. Each but the first comes with the separator that precedes it. `first`
/// is `None` if the node became empty.
pub(crate) struct Replacement {
    pub first: Option<PageRef>,
    pub rest: Vec<(Vec<u8>, PageRef)>,
}

impl Replacement {
    /// Creates a replacement that consists of a single node.
    pub(crate) fn single(at: PageRef) -> Replacement {
        Replacement { first: Some(at), rest: Vec::new() }
    }

    /// Returns the node if there is exactly one.
    pub(crate) fn as_single(&self) -> Option<PageRef> {
        self.first.filter(|_| self.rest.is_empty())
    }
}

/// Copies of adjacent nodes of one level. Building new nodes from their cells borrows the draft mutably, so the cells
/// cannot be borrowed from the originals, which the draft owns.
pub(crate) struct NodeCopies {
    pages: Vec<Vec<u8>>,
    keys: Vec<Keys>,
}

impl NodeCopies {
    pub(crate) fn new(
        draft: &Draft,
        nodes: &[PageRef],
        level: u8,
        guard: &Guard,
    ) -> Result<NodeCopies, StorageError> {
        let copy = |&node: &PageRef| Ok(draft.child(node, level, guard)?.to_vec());
        let pages = nodes.iter().map(copy).collect::<Result<Vec<_>, StorageError>>()?;
        let keys = pages.iter().map(|page| Node::new(page).keys()).collect();
        Ok(NodeCopies { pages, keys })
    }

    /// Returns the cells of all the nodes, in order.
    pub(crate) fn cells(&self) -> Vec<Cell<'_>> {
        let nodes = self.pages.iter().map(|page| Node::new(page));
        let count: usize = nodes.clone().map(|node| node.count()).sum();
        let mut cells = Vec::with_capacity(count + 1); // callers usually add one
        nodes.zip(&self.keys).for_each(|(node, keys)| cells.extend(node.cells(keys)));
        cells
    }
}

/// Builds new nodes from `cells`. `is_append` means that the last cell is new and more are likely to follow it.
pub(crate) fn build(
    draft: &mut Draft,
    level: u8,
    cells: &[Cell<'_>],
    is_append: bool,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    build_ranges(draft, level, cells, partition(cells, level, is_append), guard)
}

/// Builds one new node from each range of `cells` in `ranges`.
pub(crate) fn build_ranges(
    draft: &mut Draft,
    level: u8,
    cells: &[Cell<'_>],
    ranges: Vec<Range<usize>>,
    guard: &Guard,
) -> Result<Replacement, StorageError> {
    let mut replacement = Replacement { first: None, rest: Vec::new() };
    for range in ranges {
        let node_cells = &cells[range.clone()];
        let separator = match (range.start.checked_sub(1), level) {
            (None, _) => &[],
            (Some(before), 0) => shortest_separator(cells[before].key, node_cells[0].key),
            (Some(_), _) => node_cells[0].key,
        };
        let kind = if level == 0 { PageKind::Leaf } else { PageKind::Branch };
        let span = node_bytes(level, node_cells).div_ceil(PAGE_BYTES) as u32;
        let at =
            draft.create(kind, span, guard, |bytes| NodeMut::fill(bytes, level, node_cells))?;
        match replacement.first {
            None => replacement.first = Some(at),
            Some(_) => replacement.rest.push((separator.to_vec(), at)),
        }
    }
    Ok(replacement)
}

/// Partitions `cells` into ranges that each fit in one page. A range stays larger if splitting it would leave a node
/// with too few cells: a leaf needs one, a branch two.
pub(crate) fn partition(cells: &[Cell<'_>], level: u8, is_append: bool) -> Vec<Range<usize>> {
    let min_cells = if level == 0 { 1 } else { 2 };
    let mut ranges = Vec::new();
    let mut pending = vec![(0..cells.len(), is_append)];
    while let Some((range, is_append)) = pending.pop() {
        let cells = &cells[range.clone()];
        if cells.len() < 2 * min_cells || node_bytes(level, cells) <= PAGE_BYTES {
            ranges.push(range);
            continue;
        }
        let split = if is_append { cells.len() - min_cells } else { split_point(cells, min_cells) };
        let split = range.start + split;
        pending.push((split..range.end, false));
        pending.push((range.start..split, false)); // popped first, to keep key order
    }
    ranges
}

/// Returns the split point that minimizes the larger part.
fn split_point(cells: &[Cell<'_>], min_cells: usize) -> usize {
    // Ignore prefix compression: both sides save about the same per cell.
    let total: usize = cells.iter().map(|cell| cell.size(0)).sum();
    let mut left = cells[..min_cells].iter().map(|cell| cell.size(0)).sum::<usize>();
    let mut best = (left.max(total - left), min_cells);
    for (split, cell) in (min_cells + 1..=cells.len() - min_cells).zip(&cells[min_cells..]) {
        left += cell.size(0);
        best = best.min((left.max(total - left), split));
    }
    best.1
}
