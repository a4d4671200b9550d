//! Pages for an application's own pagination. Their token is their last key, so it needs no state on a server.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;

use super::Client;
use super::error::{Applied, ClientError, Problem};
use super::items::DEFAULT_PAGE_ITEMS;
use super::kv::Scan;
use crate::api::item::Item;

/// Consecutive keys of a range, returned by [`Client::page`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyPage {
    /// The keys, in the order of the scan.
    pub items: Vec<Item>,
    /// The token of the following page, or `None` on the last one.
    pub next: Option<String>,
}

impl Client {
    /// Returns the first `scan.limit` keys (by default 100), or with the `next` of a page as `token`, those that follow that page.
    ///
    /// Unlike the cursor of [`Client::scan`], a token does not expire, and cannot select keys outside of `scan`, so it may
    /// come from a URL. Each page shows the keys as they are when it is read.
    ///
    /// # Errors
    ///
    /// Refused with `bad_parameter` if the token is not of this prefix, if the limit is 0, or if `scan` has a cursor. Other
    /// errors are the same as for `scan`.
    pub async fn page(&self, mut scan: Scan, token: Option<&str>) -> Result<KeyPage, ClientError> {
        let limit = scan.limit.unwrap_or(DEFAULT_PAGE_ITEMS);
        if limit == 0 || scan.cursor.is_some() {
            return Err(bad_parameter("a page needs a limit of at least 1, and takes no cursor"));
        }
        if let Some(token) = token.filter(|token| !token.is_empty()) {
            skip_to(&mut scan, token)?;
        }
        // One more key tells whether a page follows.
        let count = limit.saturating_add(1);
        let mut found =
            self.until(self.deadline()).items(Scan { limit: Some(count), ..scan }).limit(count);
        let mut items: Vec<Item> = Vec::new();
        while let Some(item) = found.next().await? {
            if items.len() == limit {
                let next = items.last().map(|last| URL_SAFE_NO_PAD.encode(&last.key));
                return Ok(KeyPage { items, next });
            }
            items.push(item);
        }
        Ok(KeyPage { items, next: None })
    }
}

/// Narrows `scan` to the keys after the one in `token`.
fn skip_to(scan: &mut Scan, token: &str) -> Result<(), ClientError> {
    let last = URL_SAFE_NO_PAD.decode(token).ok().filter(|key| key.starts_with(&scan.prefix));
    let mut last = last.ok_or_else(|| {
        bad_parameter("invalid token; pass the `next` of a page with the same prefix")
    })?;
    if scan.reverse {
        scan.end = scan.end.take().into_iter().chain([Bytes::from(last)]).min();
    } else {
        last.push(0);
        scan.start = scan.start.take().max(Some(last.into()));
    }
    Ok(())
}

fn bad_parameter(detail: &str) -> ClientError {
    let (code, detail, server) = ("bad_parameter".into(), detail.into(), "the client".into());
    let problem = Box::new(Problem { status: 400, code, detail, server, ..Problem::default() });
    ClientError::Refused { problem, applied: Applied::No }
}
