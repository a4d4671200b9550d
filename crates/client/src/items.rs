//! Paginated iteration over a range of any size, at a single revision.

use std::collections::VecDeque;

use bytes::Bytes;
use reqwest::header::HeaderName;

use super::Client;
use super::call::Call;
use super::error::ClientError;
use super::kv::{Scan, range_target};
use crate::api::item::{Item, LAST_PAGE_HEADER, Page};
use crate::types::Revision;

/// The page size of a limited iteration whose scan sets none.
pub(super) const DEFAULT_PAGE_ITEMS: usize = 100;

/// An iterator over the items of a range, returned by [`Client::items`].
pub struct Items {
    client: Client,
    scan: Scan,
    page: VecDeque<Item>,
    revision: Option<Revision>,
    is_done: bool,
    substring: Option<Bytes>,
    /// The number of items that may still be fetched.
    remaining: Option<usize>,
}

impl Client {
    /// Iterates over a range, fetching pages on demand. All pages are read at the same revision.
    ///
    /// `scan.limit` is the page size; [`Items::limit`] sets the total.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::Scan;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut items = client.items(Scan { prefix: "user/".into(), ..Scan::default() });
    /// while let Some(item) = items.next().await? {
    ///     println!("{:?} = {:?}", item.key, item.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn items(&self, scan: Scan) -> Items {
        let (client, page) = (self.clone(), VecDeque::new());
        Items {
            client,
            scan,
            page,
            revision: None,
            is_done: false,
            substring: None,
            remaining: None,
        }
    }

    /// Works like [`Client::scan`], for the keys that contain `substring`. A page can be empty although more follow;
    /// [`Items::containing`] reads all pages.
    ///
    /// # Errors
    ///
    /// The same as for `scan`.
    pub async fn search(&self, scan: &Scan, substring: &[u8]) -> Result<Page, ClientError> {
        self.scan_page(scan, Some(substring), false).await
    }

    /// Works like [`Client::scan`] or [`Client::search`]. With `is_last`, the caller does not continue after a page of
    /// `scan.limit` items, so the server pins no revision for that.
    #[doc(hidden)]
    pub async fn scan_page(
        &self,
        scan: &Scan,
        substring: Option<&[u8]>,
        is_last: bool,
    ) -> Result<Page, ClientError> {
        let mut target = range_target(scan);
        if let Some(substring) = substring {
            target = target.param("contains", substring);
        }
        let mut call = Call::get(target);
        if is_last {
            call = call.header(HeaderName::from_static(LAST_PAGE_HEADER), "true");
        }
        self.call(&call).await?.json()
    }
}

impl Items {
    /// Restricts a new iterator to the keys that contain `substring`.
    pub fn containing(self, substring: impl Into<Bytes>) -> Items {
        Items { substring: Some(substring.into()), ..self }
    }

    /// Restricts a new iterator to the first `count` items, and fetches no more than those.
    pub fn limit(self, count: usize) -> Items {
        Items { remaining: Some(count), ..self }
    }

    /// Returns the revision at which the range is read, or `None` before the first page has arrived.
    pub fn revision(&self) -> Option<Revision> {
        self.revision
    }

    /// Returns the next item, or `None` at the end of the range and after an error.
    ///
    /// # Errors
    ///
    /// Fails if a page cannot be fetched; with `revision_trimmed` if the scan's revision is no longer retained.
    pub async fn next(&mut self) -> Result<Option<Item>, ClientError> {
        while self.page.is_empty() && !self.is_done && self.remaining != Some(0) {
            if let Some(remaining) = self.remaining {
                self.scan.limit =
                    Some(remaining.min(self.scan.limit.unwrap_or(DEFAULT_PAGE_ITEMS)));
            }
            self.is_done = true; // stays set if the request fails
            let is_last = self.remaining.is_some() && self.remaining == self.scan.limit;
            let page =
                self.client.scan_page(&self.scan, self.substring.as_deref(), is_last).await?;
            self.is_done = page.next.is_none();
            self.scan.cursor = page.next;
            self.revision = Some(page.revision);
            self.scan.read.revision = None; // the cursor encodes the revision
            self.remaining = self.remaining.map(|count| count.saturating_sub(page.items.len()));
            self.page = page.items.into();
        }
        Ok(self.page.pop_front())
    }
}
