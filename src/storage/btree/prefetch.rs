//! Early loading of the nodes that a batch of writes will need: from disk into the kernel's page cache, and from memory
//! into the CPU cache.
//!
//! Both descend level by level, so that the waits for all keys overlap.

use crate::storage::btree::node::Node;
use crate::storage::error::StorageError;
use crate::storage::pages::cache::pin;
use crate::storage::pages::page::PageRef;
use crate::storage::pages::pager::Pages;
use crate::storage::store::root::Tree;

/// Maximum number of keys for one call of `prefetch`: roughly the number of cache lines that a CPU core fetches in
/// parallel.
pub const PREFETCH_KEYS: usize = 16;

/// Prefetches the path to each of `keys` into the CPU cache. For a leaf, it prefetches only the part that a search
/// reads: prefetching the rest would not speed up the copy that the write makes.
pub(crate) fn prefetch(pages: &impl Pages, tree: Tree, keys: &[&[u8]]) -> Result<(), StorageError> {
    let Some(root) = tree.root else { return Ok(()) };
    let nodes = &mut [root; PREFETCH_KEYS][..keys.len().min(PREFETCH_KEYS)];
    descend(pages, nodes, keys, |at| pages.prefetch(at, false))
}

/// Starts the disk reads of the nodes on the paths to `keys`. Waits for the branches, but not for the leaves.
pub(crate) fn read_ahead(
    pages: &impl Pages,
    tree: Tree,
    keys: &[&[u8]],
) -> Result<(), StorageError> {
    let Some(root) = tree.root else { return Ok(()) };
    descend(pages, &mut vec![root; keys.len()], keys, |at| pages.read_ahead(at))
}

/// Moves each of `nodes` from the root to the leaf of its key. Calls `announce` for the nodes of a level before it reads
/// any of them.
fn descend(
    pages: &impl Pages,
    nodes: &mut [PageRef],
    keys: &[&[u8]],
    announce: impl Fn(PageRef),
) -> Result<(), StorageError> {
    let guard = &pin();
    let Some(&root) = nodes.first() else { return Ok(()) };
    for level in (1..=Node::new(&pages.node(root, guard)?).level()).rev() {
        for (at, key) in nodes.iter_mut().zip(keys) {
            let page = pages.child(*at, level, guard)?;
            let node = Node::new(&page);
            *at = node.child(node.child_slot(key));
        }
        nodes.chunk_by(PageRef::eq).for_each(|same| announce(same[0]));
    }
    Ok(())
}
