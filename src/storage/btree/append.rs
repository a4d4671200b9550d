//! Fast path for appends: puts after the last key of a tree.
//!
//! Snapshot installation, backup restore and indexes by revision all insert keys in ascending order. The draft caches
//! the tree's right *edge* (its last leaf and that leaf's parent), so that the next such put skips the descent from the
//! root. When the leaf is full, a new leaf is added after it and the full one stays unchanged. This packs leaves as
//! densely as bottom-up bulk loading would, needs no memory besides the pages, and requires nothing of callers.
//!
//! A cached edge cannot go stale. Its pages belong to the current transaction, so they do not move until they are
//! discarded, and discarding one drops the edge. A leaf can appear to the right of the last leaf in only two ways: by a
//! split, which discards the last leaf and so drops the edge, or through this module, which updates the edge.
//!
//! Rare cases take the general path: a full parent branch, a cell larger than a page, a cell that fits in the last leaf
//! only if that leaf is rebuilt with a shorter key prefix, and the first two appends of a transaction, before the edge
//! is cached.

use crate::storage::btree::node::{
    Cell, MAX_INLINE_VALUE_BYTES, Node, NodeMut, Payload, common_prefix_len, node_bytes,
    shortest_separator,
};
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::{PAGE_BYTES, PageKind, PageRef};
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;

/// The right edge of a tree, where appends go. All pages from the root down to the leaf belong to the current
/// transaction.
#[derive(Clone, Copy)]
pub(crate) struct Edge {
    /// The root, which identifies the tree.
    pub root: PageRef,
    /// The parent of the leaf, or `None` if the leaf is the root.
    pub parent: Option<PageRef>,
    /// The last leaf. Its span is one page.
    pub leaf: PageRef,
}

/// The edges of the two trees most recently appended to. In an eventually consistent store, writes append to two trees
/// alternately.
#[derive(Default)]
pub(crate) struct Edges([Option<Edge>; 2]);

impl Edges {
    pub(crate) fn record(&mut self, edge: Edge) {
        let other = self.0.into_iter().flatten().find(|other| other.root != edge.root);
        self.0 = [Some(edge), other];
    }

    /// Drops the edges that contain the discarded page `at`.
    pub(crate) fn invalidate(&mut self, at: PageRef) {
        self.0 = self.0.map(|edge| edge.filter(|edge| !edge.contains(at)));
    }

    pub(crate) fn for_root(&self, root: PageRef) -> Option<Edge> {
        self.0.iter().flatten().find(|edge| edge.root == root).copied()
    }
}

impl Edge {
    fn contains(&self, at: PageRef) -> bool {
        self.leaf == at || self.parent == Some(at) || self.root == at
    }
}

/// Returns whether the edge of the tree under `root` is cached and `key` sorts after its last key.
pub(crate) fn is_after_last_key(
    draft: &Draft,
    root: PageRef,
    key: &[u8],
    guard: &Guard,
) -> Result<bool, StorageError> {
    match draft.edges.for_root(root) {
        Some(edge) => Ok(Node::new(&draft.page(edge.leaf, guard)?).is_all_less_than(key)),
        None => Ok(false),
    }
}

/// Appends `cell`, whose key must satisfy [`is_after_last_key`], to the tree under `root`. Returns `false` if the fast
/// path does not apply.
pub(crate) fn append(
    draft: &mut Draft,
    root: PageRef,
    cell: &Cell<'_>,
    guard: &Guard,
) -> Result<bool, StorageError> {
    let Some(edge) = draft.edges.for_root(root) else { return Ok(false) };
    let page = draft.page(edge.leaf, guard)?;
    let leaf = Node::new(&page);
    if !leaf.has_room_for(cell, 0) {
        drop(page);
        return append_new_leaf(draft, edge, cell, guard);
    }
    drop(page);
    draft.edit(edge.leaf, guard, |bytes| NodeMut::new(bytes).push(cell))?;
    Ok(true)
}

/// Appends entries with ascending keys to the last leaf for as long as they fit, if its edge is cached. Returns their number.
pub(crate) fn fill_last_leaf<'v, K: AsRef<[u8]>>(
    draft: &mut Draft,
    tree: &mut Tree,
    entries: impl Iterator<Item = (K, &'v [u8])>,
) -> Result<usize, StorageError> {
    let Some(edge) = tree.root.and_then(|root| draft.edges.for_root(root)) else { return Ok(0) };
    let mut count = 0;
    draft.edit(edge.leaf, &pin(), |bytes| {
        for (key, value) in entries {
            let (leaf, cell) =
                (Node::new(bytes), Cell { key: key.as_ref(), payload: Payload::Inline(value) });
            let is_last = count > 0 || leaf.is_all_less_than(cell.key);
            if !is_last || value.len() > MAX_INLINE_VALUE_BYTES || !leaf.has_room_for(&cell, 0) {
                break;
            }
            NodeMut::new(bytes).push(&cell);
            count += 1;
        }
    })?;
    tree.len += count as u64;
    Ok(count)
}

/// Puts `cell` into a new last leaf and returns `true`, provided that the cell would not fit in the current last leaf
/// even if that were rebuilt with another prefix, and that the parent has space.
fn append_new_leaf(
    draft: &mut Draft,
    edge: Edge,
    cell: &Cell<'_>,
    guard: &Guard,
) -> Result<bool, StorageError> {
    let Some(parent) = edge.parent.filter(|parent| parent.span == 1) else { return Ok(false) };
    let page = draft.page(edge.leaf, guard)?;
    let leaf = Node::new(&page);
    let last_key = &leaf.key(leaf.count() - 1);
    // Guess the new leaf's key prefix from its neighbour, since adjacent leaves have prefixes of similar length. A
    // leaf with a single cell would normally use that whole key as its prefix, which would force a rebuild at the next
    // put. If the guess is too short, the leaf is rebuilt once it is full, provided that this frees space.
    let prefix = &cell.key[..common_prefix_len(leaf.prefix(), cell.key)];
    let has_best_prefix = common_prefix_len(&leaf.key(0), cell.key) == leaf.prefix_len();
    let is_full = has_best_prefix || {
        let keys = leaf.keys();
        node_bytes(0, &leaf.cells(&keys).chain([*cell]).collect::<Vec<_>>()) > PAGE_BYTES
    };
    if !is_full || node_bytes(0, &[*cell]) > PAGE_BYTES {
        return Ok(false);
    }
    let separator = shortest_separator(last_key, cell.key).to_vec();
    if !Node::new(&draft.page(parent, guard)?)
        .has_room_for(&draft.child_cell(&separator, edge.leaf), 0)
    {
        return Ok(false);
    }
    let fill = |bytes: &mut [u8]| NodeMut::init(bytes, 0, prefix).push(cell);
    drop(page);
    let leaf = draft.create(PageKind::Leaf, 1, guard, fill)?;
    let child = draft.child_cell(&separator, leaf);
    draft.edit(parent, guard, |bytes| NodeMut::new(bytes).push(&child))?;
    draft.edges.record(Edge { leaf, ..edge });
    Ok(true)
}
