//! The version history of a key.

use super::Client;
use super::call::Call;
use super::error::ClientError;
use super::kv::{ReadOptions, key_target};
use crate::api::item::History;

impl Client {
    /// Returns at most `limit` versions of `key`, newest first.
    ///
    /// If `read.revision` is set, only versions up to that revision are returned. To get the next page, set it to this
    /// page's `next`.
    ///
    /// # Errors
    ///
    /// Refused with `revision_trimmed` or `revision_in_future` if `read.revision` is not available. Also fails with the
    /// [common errors](ClientError#common-errors).
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::ReadOptions;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// for version in client.history(b"config", ReadOptions::default(), 10).await?.items {
    ///     println!("{}: {} {:?}", version.revision, version.kind.name(), version.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn history(
        &self,
        key: &[u8],
        read: ReadOptions,
        limit: usize,
    ) -> Result<History, ClientError> {
        let target =
            key_target(key).param("history", b"true").param("limit", limit.to_string().as_bytes());
        self.call(&Call::get(target.read_params(read))).await?.json()
    }
}
