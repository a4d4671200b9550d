//! The size of single trees. The file does not record it, so a tree is measured once, and commits then track its growth.

use std::sync::OnceLock;

use super::Store;
use super::root::{TREES, TreeId};
use crate::storage::btree::node::{Node, Payload};
use crate::storage::pages::cache::pin;
use crate::storage::pages::page::{PAGE_BYTES, PageRef};
use crate::storage::pages::pager::Pages;

#[derive(Default)]
pub(super) struct TreeSizes {
    /// The size of each tree when the file was opened.
    initial_pages: [OnceLock<i64>; TREES],
    pub grown_pages: [i64; TREES],
}

impl Store {
    /// Returns the size of a tree's pages. The first call reads all its nodes, and leaves out what is below an unreadable one.
    /// The tree must not pass overflow pages to or from another, as records and changes do.
    pub(crate) fn tree_bytes(&self, id: TreeId) -> u64 {
        let grown = self.tree_sizes.grown_pages[id.index()];
        let initial = self.tree_sizes.initial_pages[id.index()].get_or_init(|| {
            let pages = self.snapshot().uncached();
            self.root().tree(id).root.map_or(0, |root| count_pages(&pages, root, u8::MAX)) - grown
        });
        u64::try_from(initial + grown).unwrap_or(0) * PAGE_BYTES as u64
    }
}

fn count_pages(pages: &impl Pages, at: PageRef, parent_level: u8) -> i64 {
    let Ok(page) = pages.node(at, &pin()).map(|page| page.to_vec()) else { return 0 };
    let node = Node::new(&page);
    if node.level() >= parent_level {
        return 0;
    }
    if !node.is_leaf() {
        (0..node.count()).for_each(|slot| pages.read_ahead(node.child(slot)));
    }
    let below = (0..node.count()).map(|slot| match node.payload(slot) {
        Payload::Child(child, _) => count_pages(pages, child, node.level()),
        Payload::Overflow { page, .. } => page.span.into(),
        Payload::Inline(_) => 0,
    });
    i64::from(at.span) + below.sum::<i64>()
}
