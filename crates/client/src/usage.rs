//! The number and the size of the keys in a range, and in each of its folders.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Client;
use super::call::Call;
use super::error::ClientError;
use super::kv::{Scan, range_target};
use crate::api::usage::{PrefixUsage, Usage};

/// An iterator over the folders of a range, returned by [`Client::folders`].
pub struct Folders {
    client: Client,
    /// The request for the next page, if there is one.
    scan: Option<Scan>,
    delimiter: Bytes,
    page: VecDeque<PrefixUsage>,
}

impl Client {
    /// Returns the number of keys that `scan` describes, without reading them.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::usage`].
    pub async fn count(&self, scan: &Scan) -> Result<u64, ClientError> {
        Ok(self.usage(scan, None).await?.count)
    }

    /// Returns the number and the size of the keys that `scan` describes and, with a `delimiter`, one page of their folders.
    ///
    /// # Errors
    ///
    /// Pages and errors are the same as for [`Client::scan`].
    pub async fn usage(&self, scan: &Scan, delimiter: Option<&[u8]>) -> Result<Usage, ClientError> {
        let mut target = range_target(scan).param("usage", b"true");
        if let Some(delimiter) = delimiter {
            target = target.param("delimiter", delimiter);
        }
        self.call(&Call::get(target)).await?.json()
    }

    /// Iterates over the folders of a range, all at one revision. A folder ends with the first `delimiter` after the prefix.
    pub fn folders(&self, scan: Scan, delimiter: impl Into<Bytes>) -> Folders {
        let (client, delimiter) = (self.clone(), delimiter.into());
        Folders { client, scan: Some(scan), delimiter, page: VecDeque::new() }
    }
}

impl Folders {
    /// Returns the next folder, or `None` at the end of the range.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::usage`]. The call can be repeated.
    pub async fn next(&mut self) -> Result<Option<PrefixUsage>, ClientError> {
        while self.page.is_empty()
            && let Some(scan) = &mut self.scan
        {
            let usage = self.client.usage(scan, Some(&self.delimiter)).await?;
            // The cursor encodes the revision.
            (scan.cursor, scan.read.revision) = (usage.next, None);
            self.scan.take_if(|scan| scan.cursor.is_none());
            self.page = usage.common_prefixes.into();
        }
        Ok(self.page.pop_front())
    }
}
