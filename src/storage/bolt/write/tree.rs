//! Bulk-loads sorted entries into the pages of a tree, writing each page after its children.
//!
//! Memory holds the leaf being filled and, for each level above it, the first keys of at most one page of children.

use std::mem::take;

use zerocopy::IntoBytes;

use super::PAGE_BYTES;
use crate::storage::bolt::page::{BRANCH, BranchElement, Header, LEAF, LeafElement};

/// Minimum number of children of a branch. bbolt fails when it has to merge a page that has no sibling.
const MIN_CHILDREN: usize = 2;

/// A sequence of consecutively numbered pages, which are either written or only counted.
pub(crate) struct Pages {
    /// The number of the next page.
    pub next: u64,
    /// Pages written and not yet taken. `None` if pages are only counted.
    buffer: Option<Vec<u8>>,
}

impl Pages {
    /// Starts at page number `next`. If `buffer` is `None`, pages are only counted.
    pub(crate) fn new(next: u64, buffer: Option<Vec<u8>>) -> Pages {
        Pages { next, buffer }
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.buffer.is_some()
    }

    pub(crate) fn buffered_bytes(&self) -> usize {
        self.buffer.as_ref().map_or(0, Vec::len)
    }

    /// Returns the pages written since the last call.
    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.buffer.as_mut().map(take).unwrap_or_default()
    }

    /// Adds a page that holds all of `parts`, with overflow pages as needed, and returns its number.
    pub(crate) fn add(
        &mut self,
        flags: u16,
        count: usize,
        len_bytes: usize,
        parts: &[&[u8]],
    ) -> u64 {
        let (number, span) = (self.next, (size_of::<Header>() + len_bytes).div_ceil(PAGE_BYTES));
        self.next += span as u64;
        if let Some(buffer) = &mut self.buffer {
            let end = buffer.len() + span * PAGE_BYTES;
            let header = Header {
                page: number.into(),
                flags: flags.into(),
                count: (count as u16).into(),
                overflow: (span as u32 - 1).into(),
            };
            buffer.reserve_exact(span * PAGE_BYTES);
            buffer.extend_from_slice(header.as_bytes());
            parts.iter().for_each(|part| buffer.extend_from_slice(part));
            buffer.resize(end, 0);
        }
        number
    }
}

/// A tree that is being built.
#[derive(Default)]
pub(crate) struct Tree {
    leaf: Leaf,
    /// For each level, lowest first, the children that no written branch refers to yet.
    branches: Vec<Vec<Child>>,
}

/// A leaf that is being filled. If pages are only counted, values may be missing.
#[derive(Default)]
struct Leaf {
    first_key: Vec<u8>,
    /// The elements. Until the leaf is written, their positions are offsets into `data`.
    elements: Vec<LeafElement>,
    data: Vec<u8>,
    /// The length of `data` including all values.
    data_bytes: usize,
}

struct Child {
    first_key: Vec<u8>,
    page: u64,
}

impl Leaf {
    fn len_bytes(&self) -> usize {
        size_of_val(&self.elements[..]) + self.data_bytes
    }
}

impl Tree {
    /// Adds an entry. The caller must append the value, of `value_bytes` bytes, to the returned buffer, unless pages
    /// are only counted.
    pub(crate) fn put(
        &mut self,
        pages: &mut Pages,
        flags: u32,
        key: &[u8],
        value_bytes: usize,
    ) -> &mut Vec<u8> {
        let entry_bytes = size_of::<LeafElement>() + key.len() + value_bytes;
        let is_full = size_of::<Header>() + self.leaf.len_bytes() + entry_bytes > PAGE_BYTES;
        if is_full && !self.leaf.elements.is_empty() {
            self.finish_leaf(pages);
        }
        let leaf = &mut self.leaf;
        if leaf.elements.is_empty() {
            leaf.first_key = key.to_vec();
        }
        leaf.elements.push(LeafElement {
            flags: flags.into(),
            position: (leaf.data_bytes as u32).into(),
            key_bytes: (key.len() as u32).into(),
            value_bytes: (value_bytes as u32).into(),
        });
        leaf.data_bytes += key.len() + value_bytes;
        leaf.data.extend_from_slice(key);
        &mut leaf.data
    }

    /// Writes the remaining pages, the root last, and returns the page number of the root.
    pub(crate) fn finish(mut self, pages: &mut Pages) -> u64 {
        if self.branches.is_empty() {
            return add_leaf(pages, self.leaf);
        }
        self.finish_leaf(pages);
        let mut level = 0;
        loop {
            let children = take(&mut self.branches[level]);
            let first_key = children[0].first_key.clone();
            let page = add_branch(pages, &children);
            level += 1;
            if level == self.branches.len() {
                return page;
            }
            self.add_child(pages, level, Child { first_key, page });
        }
    }

    fn finish_leaf(&mut self, pages: &mut Pages) {
        let mut leaf = take(&mut self.leaf);
        let first_key = take(&mut leaf.first_key);
        let page = add_leaf(pages, leaf);
        self.add_child(pages, 0, Child { first_key, page });
    }

    /// Adds a child to a level, and writes a branch when the children no longer fit into a page.
    fn add_child(&mut self, pages: &mut Pages, level: usize, child: Child) {
        if level == self.branches.len() {
            self.branches.push(Vec::new());
        }
        let children = &mut self.branches[level];
        children.push(child);
        if size_of::<Header>() + branch_bytes(children) > PAGE_BYTES {
            let rest = children.split_off(children.len() - MIN_CHILDREN);
            let mut full = std::mem::replace(children, rest);
            let page = add_branch(pages, &full);
            let first_key = take(&mut full[0].first_key);
            self.add_child(pages, level + 1, Child { first_key, page });
        }
    }
}

/// Returns the space that these children take in a branch.
fn branch_bytes(children: &[Child]) -> usize {
    children.iter().map(|child| size_of::<BranchElement>() + child.first_key.len()).sum()
}

fn add_leaf(pages: &mut Pages, mut leaf: Leaf) -> u64 {
    let count = leaf.elements.len();
    for (index, element) in leaf.elements.iter_mut().enumerate() {
        element.position += ((count - index) * size_of::<LeafElement>()) as u32;
    }
    pages.add(LEAF, count, leaf.len_bytes(), &[leaf.elements.as_bytes(), &leaf.data])
}

fn add_branch(pages: &mut Pages, children: &[Child]) -> u64 {
    let (mut elements, mut keys) = (Vec::with_capacity(children.len()), Vec::new());
    for (index, Child { first_key, page }) in children.iter().enumerate() {
        let keys_offset = (children.len() - index) * size_of::<BranchElement>();
        elements.push(BranchElement {
            position: ((keys_offset + keys.len()) as u32).into(),
            key_bytes: (first_key.len() as u32).into(),
            child: (*page).into(),
        });
        keys.extend_from_slice(first_key);
    }
    pages.add(BRANCH, children.len(), branch_bytes(children), &[elements.as_bytes(), &keys])
}
