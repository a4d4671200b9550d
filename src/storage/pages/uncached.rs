//! Uncached reads for scans over most or all of a store.
//!
//! Pages that a scan needs only once should neither evict hot pages nor grow the page cache to its limit. An uncached
//! read uses a cached page if there is one. Otherwise it reads the page from disk and keeps the last few in a private
//! buffer instead of the cache. Branches do enter the cache: they are one page in a hundred, and every scan returns to
//! them.

use std::sync::Arc;

use crate::storage::error::StorageError;
use crate::storage::pages::cache::{Guard, PageView};
use crate::storage::pages::page::{self, Page, PageKind, PageRef};
use crate::storage::pages::pager::Pager;
use crate::sync::Mutex;

/// Number of buffered pages. A history scan reads three trees at once, and revisits each leaf for every entry.
const BUFFERED_PAGES: usize = 4;

/// The longest extent that is buffered, in pages. Longer extents hold large values, which are read only once.
const MAX_BUFFERED_SPAN: u32 = 4;

/// The most recently read pages, oldest first.
#[derive(Default)]
pub(crate) struct UncachedReads(Mutex<Vec<Arc<Page>>>);

impl UncachedReads {
    /// Returns the page that `at` refers to.
    pub(crate) fn page<'g>(
        &self,
        pager: &'g Pager,
        at: PageRef,
        guard: &'g Guard,
    ) -> Result<PageView<'g>, StorageError> {
        if let Some(page) = pager.cached(at, guard)? {
            return Ok(page);
        }
        if let Some(page) = self.0.lock().iter().find(|page| page.reference() == at) {
            return Ok(PageView::Large(Arc::clone(page)));
        }
        let page = Arc::new(pager.read_in_bulk(at)?);
        if page::kind(page.bytes()) == PageKind::Branch {
            pager.insert_into_cache(&page, guard);
        } else if at.span <= MAX_BUFFERED_SPAN {
            let mut buffer = self.0.lock();
            if buffer.len() == BUFFERED_PAGES {
                buffer.remove(0);
            }
            buffer.push(Arc::clone(&page));
        }
        Ok(PageView::Large(page))
    }
}
