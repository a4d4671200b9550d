//! Read-only inspection of the data directory of a stopped node.
//!
//! [`survey`] checks the whole directory and lists all corruption for an operator. [`StoreFile`], [`page`] and
//! [`super::log::inspect`] show the layout described in docs/FORMAT.md. These modules only decode the files, and leave
//! printing to the `conure-db` binary. They never write, but the disk should still be opened read-only
//! ([`super::disk::FileDisk::open_read_only`]).
//!
//! There is no repair. A node that lost data recovers it from its peers, which have an authoritative copy.

pub mod page;
pub mod survey;

use std::io;
use std::sync::Arc;

use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::kv;
use crate::storage::pages::cache::Cache;
use crate::storage::pages::freemap::Freemap;
use crate::storage::pages::pager::Pager;
use crate::storage::store::open::{self, MetaPages};
use crate::storage::verify::walk::Walk;

pub use crate::storage::pages::meta::{Meta, MetaError};
pub use crate::storage::pages::page::{PAGE_BYTES, PageKind, PageRef};
pub use crate::storage::store::root::{Root, Tree, TreeId};
pub use crate::storage::verify::walk::{Corruption, KeySpan, LevelShape, TreeShape};

/// The B-tree file in its on-disk state.
pub struct StoreFile {
    pager: Arc<Pager>,
    meta_pages: MetaPages,
    len_bytes: u64,
}

impl StoreFile {
    /// Opens the file. Returns `None` if it does not exist.
    pub fn open(disk: &dyn Disk) -> Result<Option<StoreFile>, StorageError> {
        let location = disk.locate(kv::FILE);
        let io = |action: &'static str| {
            let file = location.clone();
            move |source: io::Error| StorageError::Io { file, action, offset: 0, source }
        };
        if !disk.list().map_err(io("list its directory"))?.iter().any(|name| name == kv::FILE) {
            return Ok(None);
        }
        let file = disk.open(kv::FILE).map_err(io("open the file"))?;
        let len_bytes = file.len().map_err(io("read the length"))?;
        let meta_pages = open::read_meta_pages(&*file, &location)?;
        // Reads bypass the cache, so it needs no memory.
        let (cache, _) = Cache::new(0);
        Ok(Some(StoreFile {
            pager: Arc::new(Pager::new(file, location, cache)),
            meta_pages,
            len_bytes,
        }))
    }

    /// Returns the full path of the file.
    pub fn location(&self) -> &str {
        self.pager.location()
    }

    pub fn len_bytes(&self) -> u64 {
        self.len_bytes
    }

    /// Returns the decoded meta pages 0 and 1.
    pub fn meta_pages(&self) -> &[Result<Meta, MetaError>] {
        &self.meta_pages
    }

    /// Returns the current meta page.
    pub fn meta(&self) -> Result<Meta, StorageError> {
        open::current_meta(&self.meta_pages, self.location())
    }

    /// Walks a tree of the durable root. Returns the statistics of its readable part, the corruption found, and the
    /// total number of problems.
    pub fn shape(&self, id: TreeId) -> Result<(TreeShape, Vec<Corruption>, u64), StorageError> {
        let mut walk = Walk::new(&self.pager, Default::default());
        let shape = walk.check_tree(id, self.meta()?.root.tree(id));
        let (problems, count) = walk.into_corruptions();
        Ok((shape, problems, count))
    }

    /// Returns the free map that a meta page references. Only the map root is read; the groups are loaded on demand.
    fn free_map(&self, meta: &Meta) -> Result<Freemap, StorageError> {
        open::read_map(&self.pager, meta)
    }

    /// Returns whether the durable root contains this page, or `None` if the free map is unreadable.
    fn is_live(&self, number: u64) -> Option<bool> {
        let mut map = self.free_map(&self.meta().ok()?).ok()?;
        let page = PageRef { number, birth: 0, span: 1 };
        map.ensure_loaded(page, &*self.pager).ok()?;
        Some(map.is_live(page))
    }
}
