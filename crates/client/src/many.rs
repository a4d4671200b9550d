//! Several keys at one revision. They are read by concurrent gets, which unlike a transaction need no write to the log and
//! have no limit on their number or size.

use futures_util::future::try_join_all;

use super::Client;
use super::call::Call;
use super::error::ClientError;
use super::kv::{ReadOptions, Scan, key_target, range_target};
use crate::api::item::{Item, Page};

/// The gets that one call has in flight.
const CONCURRENT_GETS: usize = 16;

impl Client {
    /// Returns the keys in the given order, all as of one revision, with `None` for each that does not exist.
    ///
    /// # Errors
    ///
    /// Consistency, retries and errors are the same as for [`Client::get`] with a revision.
    pub async fn get_many(
        &self,
        keys: &[impl AsRef<[u8]>],
        mut read: ReadOptions,
    ) -> Result<Vec<Option<Item>>, ClientError> {
        let client = self.until(self.deadline());
        let mut source = None;
        if let (Some(first), None) = (keys.first(), read.revision) {
            let start = first.as_ref().to_vec();
            let (end, start) = (Some([&start[..], &[0]].concat().into()), Some(start.into()));
            let scan = Scan { start, end, keys_only: true, read, ..Scan::default() };
            let mut reply = client.call(&Call::get(range_target(&scan))).await?;
            read.revision = Some(reply.json::<Page>()?.revision);
            source = reply.headers.remove("x-conure-served-by");
        }
        // The gets may reach other nodes, which must know where the revision is from.
        let target = |key: &[u8]| {
            let target = key_target(key).read_params(read);
            match &source {
                Some(node) => target.param("revision_from", node.as_bytes()),
                None => target,
            }
        };
        let mut items = Vec::with_capacity(keys.len());
        for batch in keys.chunks(CONCURRENT_GETS) {
            let gets =
                Vec::from_iter(batch.iter().map(|key| client.fetch_item(target(key.as_ref()))));
            items.extend(try_join_all(gets).await?);
        }
        Ok(items)
    }
}
