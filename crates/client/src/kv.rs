//! Key-value operations: put, get, delete and scan.
//!
//! Keys and values are arbitrary bytes. A key is sent in the query string, with every byte other than letters, digits
//! and `-._~` percent-encoded. A value is sent as the raw request body. In JSON responses, bytes that are not UTF-8 are
//! base64-encoded in `key_base64` and `value_base64`.

use std::time::Duration;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use reqwest::Method;
use reqwest::header::{ACCEPT, HeaderName, IF_MATCH, IF_NONE_MATCH};

use super::Client;
use super::call::{Call, Reply, Retry};
use super::error::ClientError;
use crate::api::item::{Item, Page};
use crate::api::write::{DeletedBatch, DeletedRange, Written};
use crate::types::{Condition, LeaseId, Revision};

const IDEMPOTENCY_KEY: HeaderName = HeaderName::from_static("idempotency-key");

/// All but the unreserved characters of RFC 3986.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Consistency options for a read. The default is a linearizable read of the current revision.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use conure_client::ReadOptions;
///
/// // Accept local data from a server that had contact with a leader in the last 500 ms.
/// let recent = ReadOptions { max_stale: Some(Duration::from_millis(500)), ..ReadOptions::default() };
/// // Read the store as it was at revision 42.
/// let historical = ReadOptions { revision: Some(42), ..ReadOptions::default() };
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// Read the server's local state, which may lag behind the leader.
    pub stale: bool,
    /// Fail if the server has had no contact with a leader for longer than this. Implies `stale`.
    pub max_stale: Option<Duration>,
    /// Read the state as of this revision, which must still be retained.
    pub revision: Option<Revision>,
}

/// A value that was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// The content of the value.
    pub bytes: Bytes,
    /// The revision that wrote it.
    pub mod_revision: Revision,
    /// For a stale read, the milliseconds since the server's last contact with a leader.
    pub stale_ms: Option<u64>,
    /// The remaining TTL, if the key has its own.
    pub ttl: Option<Duration>,
    /// The lease that the key is attached to.
    pub lease: Option<LeaseId>,
}

/// The result of deleting one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deleted {
    /// Whether the key existed.
    pub existed: bool,
    /// The store's revision after the delete, if the server reported it.
    pub revision: Option<Revision>,
}

/// The range and options of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The prefix of the keys to read. An empty prefix matches every key.
    pub prefix: Bytes,
    /// The inclusive lower bound within the prefix.
    pub start: Option<Bytes>,
    /// The exclusive upper bound.
    pub end: Option<Bytes>,
    /// The maximum number of items in the page. The server may return fewer.
    pub limit: Option<usize>,
    /// Whether to read in descending key order.
    pub reverse: bool,
    /// Whether to omit the values.
    pub keys_only: bool,
    /// The [`Page::next`] of the previous page.
    pub cursor: Option<String>,
    /// The consistency and revision of the read.
    pub read: ReadOptions,
}

impl Client {
    /// Stores `value` under `key` if `condition` is met.
    ///
    /// The write carries an idempotency key. Transient failures are retried until the client's timeout, and the write
    /// is applied at most once.
    ///
    /// # Errors
    ///
    /// Refused with `condition_failed` if `condition` is not met. After any error, `ClientError::applied` reports
    /// whether the write may have taken effect.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::types::Condition;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// // Create the key, then update it only if no other client has written it since.
    /// let created = client.put(b"counter", "1", Condition::Absent).await?;
    /// client.put(b"counter", "2", Condition::ModRevision(created.revision)).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn put(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        self.send_put(key_target(key), value.into(), condition).await
    }

    /// Stores `value` under `key` if `condition` is met. The key expires after `ttl`.
    ///
    /// # Errors
    ///
    /// Retries and errors are the same as for [`Client::put`].
    pub async fn put_with_ttl(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        ttl: Duration,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        let ttl = format!("{}ms", ttl.as_millis());
        self.send_put(key_target(key).param("ttl", ttl.as_bytes()), value.into(), condition).await
    }

    /// Stores `value` under `key` if `condition` is met. The key is deleted when `lease` expires or is revoked.
    ///
    /// # Errors
    ///
    /// Refused with `lease_not_found` if the lease does not exist. Retries and other errors are the same as for `put`.
    pub async fn put_with_lease(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        lease: LeaseId,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        let target = key_target(key).param("lease", lease.to_string().as_bytes());
        self.send_put(target, value.into(), condition).await
    }

    /// Stores `value` under `key` if `condition` is met. The key keeps its expiry time or lease; a new key never expires.
    ///
    /// # Errors
    ///
    /// Retries and errors are the same as for `put`.
    pub async fn put_keeping_expiry(
        &self,
        key: &[u8],
        value: impl Into<Bytes>,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        self.send_put(key_target(key).param("ttl", b"keep"), value.into(), condition).await
    }

    async fn send_put(
        &self,
        target: Target,
        body: Bytes,
        condition: Condition,
    ) -> Result<Written, ClientError> {
        let call = conditional(Call { body, ..write_call(Method::PUT, target) }, condition);
        self.write(call.header(ACCEPT, "application/json")).await?.json()
    }

    /// Returns the value of `key`, or `None` if the key does not exist.
    ///
    /// The read is linearizable unless `read` specifies otherwise. Transient failures are retried until the client's
    /// timeout.
    ///
    /// # Errors
    ///
    /// Refused with `revision_trimmed` or `revision_in_future` if `read.revision` is not available, and with
    /// `too_stale` if no server satisfies `read.max_stale`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::ReadOptions;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// match client.get(b"greeting", ReadOptions::default()).await? {
    ///     Some(value) => println!("{:?}, written at revision {}", value.bytes, value.mod_revision),
    ///     None => println!("not found"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn get(&self, key: &[u8], read: ReadOptions) -> Result<Option<Value>, ClientError> {
        let Some(reply) =
            none_if_not_found(self.call(&Call::get(key_target(key).read_params(read))).await)?
        else {
            return Ok(None);
        };
        reply.into_value().map(Some)
    }

    /// Returns the value and all metadata of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Consistency, retries and errors are the same as for [`Client::get`].
    pub async fn get_item(
        &self,
        key: &[u8],
        read: ReadOptions,
    ) -> Result<Option<Item>, ClientError> {
        self.fetch_item(key_target(key).read_params(read)).await
    }

    pub(super) async fn fetch_item(&self, target: Target) -> Result<Option<Item>, ClientError> {
        let call = Call::get(target).header(ACCEPT, "application/json");
        let Some(reply) = none_if_not_found(self.call(&call).await)? else { return Ok(None) };
        reply.json().map(Some)
    }

    /// Deletes `key` if `condition` is met. An unconditional delete of an absent key succeeds.
    ///
    /// # Errors
    ///
    /// Retries and errors are the same as for [`Client::put`].
    pub async fn delete(&self, key: &[u8], condition: Condition) -> Result<Deleted, ClientError> {
        let reply =
            self.write(conditional(write_call(Method::DELETE, key_target(key)), condition)).await?;
        Ok(Deleted {
            existed: reply.number("x-conure-deleted")? == Some(1),
            revision: reply.number("x-conure-revision")?,
        })
    }

    /// Atomically deletes all keys that start with `prefix`. An empty prefix matches every key.
    ///
    /// Like `put`, the write is retried and applied at most once.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors). [`ClientError::applied`] reports whether the keys may
    /// have been deleted.
    pub async fn delete_prefix(&self, prefix: &[u8]) -> Result<DeletedRange, ClientError> {
        let target = Target::new().param("prefix", prefix);
        self.write(write_call(Method::DELETE, target)).await?.json()
    }

    /// Deletes the first `limit` keys that start with `prefix`. Repeat it while the result has `more`: unlike one large delete,
    /// that lets other requests run in between.
    ///
    /// # Errors
    ///
    /// Retries and errors are the same as for `delete_prefix`.
    pub async fn delete_batch(
        &self,
        prefix: &[u8],
        limit: usize,
    ) -> Result<DeletedBatch, ClientError> {
        let target =
            Target::new().param("prefix", prefix).param("limit", limit.to_string().as_bytes());
        self.write(write_call(Method::DELETE, target)).await?.json()
    }

    /// Returns one page of the range that `scan` describes.
    ///
    /// To get the next page, set `scan.cursor` to this page's `next`. All pages are read at the revision of the first.
    /// `items` and `stream` iterate over a whole range.
    ///
    /// # Errors
    ///
    /// Refused with `revision_trimmed` if the scan's revision is no longer retained. `ReplyTooLong` if the page exceeds
    /// `max_reply_bytes`.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::Scan;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut scan = Scan { prefix: "user/".into(), limit: Some(100), ..Scan::default() };
    /// loop {
    ///     let page = client.scan(&scan).await?;
    ///     println!("{} keys at revision {}", page.items.len(), page.revision);
    ///     scan.cursor = page.next;
    ///     if scan.cursor.is_none() {
    ///         break;
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn scan(&self, scan: &Scan) -> Result<Page, ClientError> {
        self.call(&Call::get(range_target(scan))).await?.json()
    }

    /// Sends a write with a new idempotency key.
    pub(super) async fn write(&self, call: Call) -> Result<Reply, ClientError> {
        let client = self.until(self.deadline());
        client.wait_for_watches().await;
        let _connection = client.admit(&call).await?;
        let session = self.shared.sessions.acquire();
        client.call_admitted(&call.header(IDEMPOTENCY_KEY, session.idempotency_key())).await
    }
}

pub(super) fn write_call(method: Method, target: impl Into<String>) -> Call {
    Call { method, retry: Retry::Always, ..Call::get(target) }
}

pub(super) fn conditional(call: Call, condition: Condition) -> Call {
    match condition {
        Condition::None => call,
        Condition::Absent => call.header(IF_NONE_MATCH, "*"),
        Condition::Present => call.header(IF_MATCH, "*"),
        Condition::ModRevision(revision) => call.header(IF_MATCH, format!("\"{revision}\"")),
    }
}

/// Maps `key_not_found` to `None`.
pub(super) fn none_if_not_found(
    result: Result<Reply, ClientError>,
) -> Result<Option<Reply>, ClientError> {
    match result {
        Ok(reply) => Ok(Some(reply)),
        Err(error) if error.is_code("key_not_found") => Ok(None),
        Err(error) => Err(error),
    }
}

/// A builder for a request's path and query string.
pub(super) struct Target(String);

impl Target {
    fn new() -> Target {
        Target::at("/kv")
    }

    /// Starts with `path` and no parameters.
    pub(super) fn at(path: &str) -> Target {
        Target(path.to_owned())
    }

    pub(super) fn param(mut self, name: &str, value: &[u8]) -> Target {
        let separator = if self.0.contains('?') { '&' } else { '?' };
        self.0.extend([separator.to_string().as_str(), name, "="]);
        self.0.extend(percent_encode(value, ENCODED));
        self
    }

    pub(super) fn read_params(self, read: ReadOptions) -> Target {
        let target = match (read.max_stale, read.stale) {
            (Some(max_stale_time), _) => {
                let max_stale_text = format!("{}ms", max_stale_time.as_millis());
                self.param("stale", b"true").param("max_stale", max_stale_text.as_bytes())
            }
            (None, true) => self.param("stale", b"true"),
            (None, false) => self,
        };
        match read.revision {
            Some(revision) => target.param("revision", revision.to_string().as_bytes()),
            None => target,
        }
    }
}

impl From<Target> for String {
    fn from(target: Target) -> String {
        target.0
    }
}

/// Builds the request target of a scan.
pub(super) fn range_target(scan: &Scan) -> Target {
    let mut target = Target::new().param("prefix", &scan.prefix);
    for (name, bytes) in [("start", &scan.start), ("end", &scan.end)] {
        if let Some(bytes) = bytes {
            target = target.param(name, bytes);
        }
    }
    if let Some(limit) = scan.limit {
        target = target.param("limit", limit.to_string().as_bytes());
    }
    for (name, is_set) in [("reverse", scan.reverse), ("keys_only", scan.keys_only)] {
        if is_set {
            target = target.param(name, b"true");
        }
    }
    if let Some(cursor) = &scan.cursor {
        target = target.param("cursor", cursor.as_bytes());
    }
    target.read_params(scan.read)
}

pub(super) fn key_target(key: &[u8]) -> Target {
    Target::new().param("key", key)
}
