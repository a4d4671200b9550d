//! In-order traversal of a tree in a bbolt file.

use std::io::{Read, Seek};

use super::read::{BoltError, BoltFile, Entry, Node};

/// Exceeds the depth of any valid tree: a branch has at least two children, and there are fewer than 2^64 pages.
const MAX_DEPTH: usize = 64;

/// Yields the entries of a tree in order. Stops after the first error.
pub struct Walk<'f, F> {
    file: &'f mut BoltFile<F>,
    /// The nodes from the root down, each with the index of its next element.
    path: Vec<(Node, u16)>,
    /// Number of further pages that may be visited. In a valid tree each page has one parent.
    remaining_pages: u64,
    last_key: Option<Vec<u8>>,
}

impl<'f, F: Read + Seek> Walk<'f, F> {
    pub(super) fn new(file: &'f mut BoltFile<F>, root: Node) -> Walk<'f, F> {
        let remaining_pages = file.pages();
        Walk { file, path: vec![(root, 0)], remaining_pages, last_key: None }
    }

    /// Returns the next entry.
    #[allow(clippy::should_implement_trait)] // it is fallible, and the caller borrows the file between calls
    pub fn next(&mut self) -> Result<Option<Entry>, BoltError> {
        let found = self.find_next();
        if found.is_err() {
            self.path.clear();
        }
        found
    }

    /// Returns the file, for reading values.
    pub fn file(&mut self) -> &mut BoltFile<F> {
        self.file
    }

    fn find_next(&mut self) -> Result<Option<Entry>, BoltError> {
        while let Some((node, next)) = self.path.last_mut() {
            if *next == node.count {
                self.path.pop();
                continue;
            }
            let (node, index) = (*node, *next);
            *next += 1;
            if node.is_leaf {
                let entry = self.file.entry(&node, index)?;
                if self.last_key.as_ref().is_some_and(|last_key| *last_key >= entry.key) {
                    let (offset, what) = (entry.value.offset, "keys are not in order");
                    return Err(BoltError::Damaged { offset, what });
                }
                self.last_key = Some(entry.key.clone());
                return Ok(Some(entry));
            }
            let child = self.file.child(&node, index)?;
            let child = self.file.page(child)?;
            if self.remaining_pages == 0 || self.path.len() == MAX_DEPTH {
                let what = "a page is its own descendant, or has two parents";
                return Err(BoltError::Damaged { offset: child.start(), what });
            }
            self.remaining_pages -= 1;
            self.path.push((child, 0));
        }
        Ok(None)
    }
}
