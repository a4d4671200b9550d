//! B-tree operations: find, put and remove. Changes go through a `Draft`, which holds the uncommitted pages of a write
//! transaction and implements copy-on-write.
//!
//! This is a B+tree: leaves hold the values, branches hold separators and child references, and all leaves are at the
//! same depth. There are no sibling links, because copying one leaf would then force a copy of every leaf that links to
//! it.
//!
//! Most changes preserve the shape of the tree: the leaf is edited, which copies it unless the transaction already has,
//! and the reference to the copy is propagated upward until it reaches a branch that the transaction has already
//! copied. All other changes restructure the tree ([`rebalance`]).
//!
//! An error in the middle of an operation leaves the tree partly modified. The enclosing transaction then refuses
//! further operations and rolls back.

pub(crate) mod append;
pub(crate) mod bulk_remove;
pub(crate) mod bulk_replace;
pub(crate) mod node;
pub(crate) mod overwrite;
mod prefetch;
pub(crate) mod rebalance;
pub(crate) mod split;
pub(crate) mod totals;

use std::cell::OnceCell;

pub use self::prefetch::PREFETCH_KEYS;
pub(crate) use self::prefetch::{prefetch, read_ahead};
use crate::storage::btree::append::{Edge, append, is_after_last_key};
use crate::storage::btree::node::{
    Cell, MAX_INLINE_VALUE_BYTES, MAX_TREE_KEY_BYTES, MAX_VALUE_HEAD_BYTES, Node, NodeMut, Payload,
    Summary, Totals,
};
use crate::storage::btree::overwrite::{Body, KeptBody, Present, PutResult};
use crate::storage::btree::rebalance::UNDERFULL_BYTES;
use crate::storage::btree::split::build;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, pin};
use crate::storage::pages::draft::Draft;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::{Pages, StoredValue};
use crate::storage::store::root::Tree;

/// One step of a descent: a branch, and the slot of the child that was followed.
#[derive(Clone, Copy)]
pub(crate) struct PathStep {
    at: PageRef,
    slot: usize,
    child: PageRef,
    summary: Summary,
}

/// Finds `key` and passes the payload of its cell to `read`.
pub(crate) fn find<T>(
    pages: &impl Pages,
    tree: Tree,
    key: &[u8],
    guard: &Guard,
    read: impl FnOnce(Payload<'_>) -> Result<T, StorageError>,
) -> Result<Option<T>, StorageError> {
    let Some(root) = tree.root else { return Ok(None) };
    let mut page = pages.node(root, guard)?;
    loop {
        let node = Node::new(&page);
        if node.is_leaf() {
            return match node.search(key) {
                Ok(slot) => read(node.payload(slot)).map(Some),
                Err(_) => Ok(None),
            };
        }
        let (child, level) = (node.child(node.child_slot(key)), node.level() - 1);
        page = pages.child(child, level, guard)?;
    }
}

/// Returns the leaf under `root` that `key` belongs in.
pub(crate) fn find_leaf(
    pages: &impl Pages,
    root: PageRef,
    key: &[u8],
) -> Result<PageRef, StorageError> {
    let guard = &pin();
    let (mut at, mut page) = (root, pages.node(root, guard)?);
    while let node = Node::new(&page)
        && !node.is_leaf()
    {
        at = node.child(node.child_slot(key));
        page = pages.child(at, node.level() - 1, guard)?;
    }
    Ok(at)
}

/// Returns the value of `key`.
pub(crate) fn get(
    pages: &impl Pages,
    tree: Tree,
    key: &[u8],
) -> Result<Option<StoredValue>, StorageError> {
    let guard = &pin();
    find(pages, tree, key, guard, |payload| pages.value(payload, guard))
}

/// Calls `read` with the part of the value of `key` that is stored in its leaf.
pub(crate) fn read_head<T>(
    pages: &impl Pages,
    tree: Tree,
    key: &[u8],
    read: impl FnOnce(&[u8]) -> T,
) -> Result<Option<T>, StorageError> {
    find(pages, tree, key, &pin(), |payload| Ok(read(payload.head())))
}

/// Calls `read` with the value of `key`. An inline value is borrowed; one with an overflow page is assembled first.
pub(crate) fn read<T>(
    pages: &impl Pages,
    tree: Tree,
    key: &[u8],
    read: impl FnOnce(&[u8]) -> T,
) -> Result<Option<T>, StorageError> {
    let guard = &pin();
    find(pages, tree, key, guard, |payload| match payload {
        Payload::Inline(value) => Ok(read(value)),
        payload => Ok(read(&pages.value(payload, guard)?.into_bytes())),
    })
}

/// Rejects an entry that is too large for a tree. Called before anything is modified.
pub(crate) fn check_size(key: &[u8], head: &[u8], body_bytes: usize) -> Result<(), StorageError> {
    if key.len() > MAX_TREE_KEY_BYTES {
        return Err(StorageError::KeyTooLong { len_bytes: key.len() });
    }
    if u32::try_from(head.len() + body_bytes).is_err() {
        return Err(StorageError::ValueTooLong { len_bytes: head.len() + body_bytes });
    }
    assert!(head.len() <= MAX_VALUE_HEAD_BYTES, "value head exceeds MAX_VALUE_HEAD_BYTES");
    Ok(())
}

/// Sets `key` to a value that consists of a head followed by `body`. `decide` receives the current value and an empty
/// vector, to which it appends the new head. If `decide` returns `false`, nothing changes and the result is `None`.
///
/// The head has at most [`MAX_VALUE_HEAD_BYTES`] and stays in the leaf even if the value is too large to be inline.
pub(crate) fn replace(
    draft: &mut Draft,
    tree: &mut Tree,
    key: &[u8],
    body: Body<'_>,
    decide: impl FnOnce(Option<Present<'_>>, &mut Vec<u8>) -> Result<bool, StorageError>,
) -> Result<Option<PutResult>, StorageError> {
    let guard = &pin();
    let position = match tree.root {
        Some(root) if !is_after_last_key(draft, root, key, guard)? => {
            Some(find_position(draft, root, key, guard)?)
        }
        _ => None,
    };
    let mut value = std::mem::take(&mut draft.value_buffer);
    value.clear();
    let kept = OnceCell::new();
    let should_set = match position {
        None => decide(None, &mut value),
        Some(KeyPosition { leaf, found, .. }) => {
            let page = draft.page(leaf, guard)?;
            let current = found.ok().map(|slot| Node::new(&page).payload(slot));
            decide(
                current.map(|payload| Present { payload, draft, guard, kept: &kept }),
                &mut value,
            )
        }
    }?;
    let result = match should_set {
        true => {
            let kept_body = kept.into_inner().map(|kept| kept.register(draft));
            draft.kept_page = kept_body.map(|kept_body| kept_body.page);
            let was_present = put_at(draft, tree, position, key, &mut value, body, guard);
            draft.kept_page = None;
            Some(PutResult { was_present: was_present?, kept_body })
        }
        false => None,
    };
    draft.value_buffer = value;
    Ok(result)
}

/// Stores `head` and `body` under `key` at `position`, or after the last key if `position` is `None`. Returns whether the key
/// existed.
fn put_at(
    draft: &mut Draft,
    tree: &mut Tree,
    position: Option<KeyPosition>,
    key: &[u8],
    head: &mut Vec<u8>,
    body: Body<'_>,
    guard: &Guard,
) -> Result<bool, StorageError> {
    debug_assert!(check_size(key, head, body.len_bytes()).is_ok());
    let len = head.len() + body.len_bytes();
    let kept_remainder;
    let payload = match body {
        Body::Bytes(body) if len <= MAX_INLINE_VALUE_BYTES => {
            head.extend_from_slice(body);
            Payload::Inline(head)
        }
        Body::Bytes(body) => {
            let remainder_bytes = node::remainder_len(body.len(), draft.format);
            let (body, remainder) = body.split_at(body.len() - remainder_bytes);
            let page = draft.create_value(body, guard)?;
            Payload::Overflow { head, len_bytes: len as u32, page, remainder }
        }
        Body::Kept(KeptBody { page, .. }) => {
            debug_assert!(len > MAX_INLINE_VALUE_BYTES);
            draft.note_page_of_tree(page);
            kept_remainder = draft.kept_remainders.remove(&page).unwrap_or_default();
            Payload::Overflow { head, len_bytes: len as u32, page, remainder: &kept_remainder }
        }
    };
    let was_present = match (tree.root, position) {
        (Some(root), None) if append(draft, root, &Cell { key, payload }, guard)? => false,
        (Some(root), position) => {
            let position = match position {
                Some(position) => position,
                None => find_position(draft, root, key, guard)?,
            };
            put_or_remove(draft, tree, root, position, key, Some(payload), guard)?
        }
        (None, _) => {
            let replacement = build(draft, 0, &[Cell { key, payload }], false, guard)?;
            tree.root = replacement.first;
            false
        }
    };
    tree.len += u64::from(!was_present);
    Ok(was_present)
}

/// Removes `key` and returns whether it existed.
pub(crate) fn remove(draft: &mut Draft, tree: &mut Tree, key: &[u8]) -> Result<bool, StorageError> {
    let Some(root) = tree.root else { return Ok(false) };
    let guard = &pin();
    let position = find_position(draft, root, key, guard)?;
    let was_present = put_or_remove(draft, tree, root, position, key, None, guard)?;
    tree.len -= u64::from(was_present);
    Ok(was_present)
}

/// Discards all pages of the tree.
pub(crate) fn clear(draft: &mut Draft, tree: &mut Tree) -> Result<(), StorageError> {
    let mut nodes: Vec<(PageRef, Option<u8>)> =
        tree.root.map(|root| (root, None)).into_iter().collect();
    while let Some((at, level)) = nodes.pop() {
        let guard = &pin();
        let page = match level {
            Some(level) => draft.child(at, level, guard)?,
            None => draft.node(at, guard)?,
        };
        let node = Node::new(&page);
        let mut overflow_pages = Vec::new();
        for slot in 0..node.count() {
            match node.payload(slot) {
                Payload::Child(child, _) => nodes.push((child, Some(node.level() - 1))),
                Payload::Overflow { page, .. } => overflow_pages.push(page),
                Payload::Inline(_) => {}
            }
        }
        drop(page);
        overflow_pages.into_iter().try_for_each(|overflow| draft.discard(overflow))?;
        draft.discard(at)?;
    }
    *tree = Tree::default();
    Ok(())
}

/// The position of a key in a tree. The branches above the leaf are in the draft's `path`.
#[derive(Clone, Copy)]
struct KeyPosition {
    leaf: PageRef,
    /// Whether the leaf is the tree's last.
    is_last: bool,
    /// The key's slot in the leaf (`Ok`), or its insertion point (`Err`).
    found: Result<usize, usize>,
}

/// Puts (`Some`) or removes (`None`) a cell, in place if possible. Returns whether the key existed.
fn put_or_remove(
    draft: &mut Draft,
    tree: &mut Tree,
    root: PageRef,
    position: KeyPosition,
    key: &[u8],
    new: Option<Payload<'_>>,
    guard: &Guard,
) -> Result<bool, StorageError> {
    match try_in_place(draft, tree, root, position, key, new, guard)? {
        Some(was_present) => Ok(was_present),
        None => rebalance::put_or_remove(draft, tree, root, key, new, guard),
    }
}

/// Puts (`Some`) or removes (`None`) a cell without adding or removing cells in any other node. Returns whether the key
/// existed, or `None`, with nothing modified, if the tree must be restructured.
fn try_in_place(
    draft: &mut Draft,
    tree: &mut Tree,
    root: PageRef,
    KeyPosition { leaf, is_last, found }: KeyPosition,
    key: &[u8],
    new: Option<Payload<'_>>,
    guard: &Guard,
) -> Result<Option<bool>, StorageError> {
    // Appends bypass the branches, so the totals of the last leaf are left to the commit.
    let change = if !is_last && draft.path.last().is_some_and(|step| step.summary.known().is_some())
    {
        let page = draft.page(leaf, guard)?;
        let old = found.ok().map(|slot| Node::new(&page).payload(slot));
        Some([old, new].map(|it| it.map(|it| Totals::of_record(key.len(), it)).unwrap_or_default()))
    } else {
        None
    };
    let result = try_edit_leaf(draft, leaf, found, key, new, guard)?;
    let Some((was_present, new_leaf)) = result else { return Ok(None) };
    if new.is_none() && !was_present {
        return Ok(Some(false));
    }
    let path = std::mem::take(&mut draft.path);
    // A key was inserted into the last leaf, so cache the right edge for further appends. The leaf did not move, so
    // the transaction had already copied it, and with it all branches above it.
    if is_last && new.is_some() && (was_present, new_leaf) == (false, leaf) {
        draft.edges.record(Edge { root, parent: path.last().map(|step| step.at), leaf });
    }
    if let Some(root) = relink(draft, &path, new_leaf, change, guard)? {
        tree.root = Some(root);
    }
    draft.path = path;
    Ok(Some(was_present))
}

/// Finds the leaf for `key` and records the branches above it in the draft's `path`.
fn find_position(
    draft: &mut Draft,
    root: PageRef,
    key: &[u8],
    guard: &Guard,
) -> Result<KeyPosition, StorageError> {
    let mut path = std::mem::take(&mut draft.path);
    path.clear();
    let position = descend(draft, root, key, &mut path, guard)?;
    draft.path = path;
    Ok(position)
}

fn descend(
    draft: &Draft,
    root: PageRef,
    key: &[u8],
    path: &mut Vec<PathStep>,
    guard: &Guard,
) -> Result<KeyPosition, StorageError> {
    let mut at = root;
    let mut is_last = true;
    let mut page = draft.node(at, guard)?;
    loop {
        let node = Node::new(&page);
        if node.is_leaf() {
            return Ok(KeyPosition { leaf: at, is_last, found: node.search(key) });
        }
        let slot = node.child_slot(key);
        is_last &= slot + 1 == node.count();
        let (child, level) = (node.child(slot), node.level() - 1);
        path.push(PathStep { at, slot, child, summary: node.summary(slot) });
        at = child;
        page = draft.child(at, level, guard)?;
    }
}

/// Edits the leaf `at` in place, provided that it remains a single page and is not underfull. `found` is the result of
/// searching it for `key`. Returns whether the key existed, and the leaf's new reference.
fn try_edit_leaf(
    draft: &mut Draft,
    at: PageRef,
    found: Result<usize, usize>,
    key: &[u8],
    new: Option<Payload<'_>>,
    guard: &Guard,
) -> Result<Option<(bool, PageRef)>, StorageError> {
    let page = draft.page(at, guard)?;
    let node = Node::new(&page);
    let (slot, was_present, removed_bytes) = match found {
        Ok(slot) => (slot, true, node.cell_size(slot)),
        Err(slot) => (slot, false, 0),
    };
    let Some(payload) = new else {
        if !was_present {
            return Ok(Some((false, at)));
        }
        if at.span > 1 || node.count() == 1 || node.used_bytes() - removed_bytes < UNDERFULL_BYTES {
            return Ok(None);
        }
        let overflow = overflow_page(node.payload(slot));
        drop(page);
        overflow.map_or(Ok(()), |overflow| draft.discard(overflow))?;
        let at = draft.edit(at, guard, |bytes| NodeMut::new(bytes).remove(slot))?;
        return Ok(Some((true, at)));
    };
    let cell = Cell { key, payload };
    let becomes_underfull = removed_bytes > cell.size(node.prefix_len())
        && node.used_bytes() - removed_bytes < UNDERFULL_BYTES;
    if at.span > 1 || becomes_underfull || !node.has_room_for(&cell, removed_bytes) {
        return Ok(None);
    }
    let overflow = if was_present { overflow_page(node.payload(slot)) } else { None };
    drop(page);
    overflow.map_or(Ok(()), |overflow| draft.discard(overflow))?;
    let at = draft.edit(at, guard, |bytes| {
        let mut node = NodeMut::new(bytes);
        if was_present { node.set_value(slot, &cell) } else { node.insert(slot, &cell) }
    })?;
    Ok(Some((was_present, at)))
}

/// Returns the overflow page of a cell's value, if it has one.
pub(crate) fn overflow_page(payload: Payload<'_>) -> Option<PageRef> {
    match payload {
        Payload::Overflow { page, .. } => Some(page),
        Payload::Inline(_) | Payload::Child(..) => None,
    }
}

/// Points the last branch of `path` to `child` and propagates the change upward. Returns the root if the change
/// propagated through the whole path. `change` has the totals of the old and the new record; without it, totals become pending.
fn relink(
    draft: &mut Draft,
    path: &[PathStep],
    mut child: PageRef,
    mut change: Option<[Totals; 2]>,
    guard: &Guard,
) -> Result<Option<PageRef>, StorageError> {
    for step in path.iter().rev() {
        let summary = step.summary.after(change);
        change = change.filter(|_| summary.known().is_some());
        if (step.child, step.summary) == (child, summary) {
            return Ok(None);
        }
        let set_child =
            |bytes: &mut [u8]| NodeMut::new(bytes).set_child_with(step.slot, child, summary);
        child = draft.edit(step.at, guard, set_child)?;
    }
    Ok(Some(child))
}
