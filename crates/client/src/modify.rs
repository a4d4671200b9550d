//! Writes that the server derives from the current value: add, touch, copy and rename.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use reqwest::Method;
use reqwest::header::ACCEPT;
use serde::Deserialize;

use super::Client;
use super::call::{Call, Reply};
use super::error::ClientError;
use super::kv::{Value, conditional, key_target, none_if_not_found, write_call};
use crate::api::item::Item;
use crate::api::write::Written;
use crate::types::{Condition, Increment, Revision, parse_counter};

/// The result of an add.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Added {
    /// The new value.
    pub value: i64,
    /// The revision of the write.
    pub revision: Revision,
}

/// The failure of an add, or of a transaction that has one.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AddError {
    /// The sum would cross a bound. Nothing was written.
    #[error("{error}")]
    #[non_exhaustive]
    OutOfBounds {
        /// The key of the counter.
        key: Bytes,
        /// Its value.
        current: i64,
        /// The time until it expires.
        ttl: Option<Duration>,
        /// The server's response.
        error: Box<ClientError>,
    },
    /// Any other failure.
    #[error(transparent)]
    Client(#[from] ClientError),
}

impl From<AddError> for ClientError {
    fn from(error: AddError) -> ClientError {
        match error {
            AddError::OutOfBounds { error, .. } => *error,
            AddError::Client(error) => error,
        }
    }
}

/// The conditions of a copy or rename. By default, the new key must not exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CopyOptions {
    overwrites: bool,
    condition: Condition,
}

impl CopyOptions {
    /// Sets whether an existing key is replaced.
    pub fn overwrite(self, overwrites: bool) -> CopyOptions {
        CopyOptions { overwrites, ..self }
    }

    /// Sets a condition on the original key.
    pub fn only_if(self, condition: Condition) -> CopyOptions {
        CopyOptions { condition, ..self }
    }
}

impl Client {
    /// Adds to a counter atomically. Like a put, the write is retried and applied at most once.
    ///
    /// # Errors
    ///
    /// `OutOfBounds` if the sum would cross a bound. Refused with `not_an_integer` or `overflow` if there is no sum.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use conure_client::AddError;
    /// use conure_client::types::Increment;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), AddError> {
    /// client.add(b"visits", 1).await?;
    /// match client.add(b"stock/42", Increment::by(-3).at_least(0)).await {
    ///     Err(AddError::OutOfBounds { current, .. }) => println!("only {current} in stock"),
    ///     result => println!("{} left", result?.value),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add(
        &self,
        key: &[u8],
        increment: impl Into<Increment>,
    ) -> Result<Added, AddError> {
        let target = increment_fields("add", increment.into())
            .fold(key_target(key), |target, (name, text)| target.param(name, text.as_bytes()));
        let reply = self.write_adds(write_call(Method::POST, target)).await?;
        let value = parse_counter(&reply.body)
            .ok_or_else(|| reply.invalid("the sum is not an integer".to_owned()))?;
        Ok(Added { value, revision: reply.etag()? })
    }

    /// Gives `key` a new TTL and returns its value, or `None` if the key does not exist.
    ///
    /// # Errors
    ///
    /// Refused with `key_has_lease` if the key is attached to a lease. Other errors are the same as for [`Client::put`].
    pub async fn touch(&self, key: &[u8], ttl: Duration) -> Result<Option<Value>, ClientError> {
        let target = key_target(key).param("ttl", format!("{}ms", ttl.as_millis()).as_bytes());
        none_if_not_found(self.write(write_call(Method::POST, target)).await)?
            .map(Reply::into_value)
            .transpose()
    }

    /// Copies a value and its expiry time or lease atomically.
    ///
    /// # Errors
    ///
    /// Refused with `key_not_found` if `from` does not exist, and with `condition_failed` if `options` forbid the write.
    pub async fn copy(
        &self,
        from: &[u8],
        to: &[u8],
        options: CopyOptions,
    ) -> Result<Written, ClientError> {
        self.write(copy_call("copy_to", from, to, options)).await?.json()
    }

    /// Works like [`Client::copy`], and deletes `from` in the same revision.
    ///
    /// # Errors
    ///
    /// The same as for `copy`.
    pub async fn rename(
        &self,
        from: &[u8],
        to: &[u8],
        options: CopyOptions,
    ) -> Result<Written, ClientError> {
        self.write(copy_call("rename_to", from, to, options)).await?.json()
    }

    /// Sends a write that may cross a bound.
    pub(super) async fn write_adds(&self, call: Call) -> Result<Reply, AddError> {
        let document = Arc::default();
        let result =
            self.write(Call { failed_condition: Some(Arc::clone(&document)), ..call }).await;
        result.map_err(|error| match document.get().and_then(|body| parse_crossed_bound(body)) {
            Some((key, current, ttl)) => {
                AddError::OutOfBounds { key, current, ttl, error: Box::new(error) }
            }
            None => AddError::Client(error),
        })
    }
}

/// Returns the parameters of an add, or its fields in a transaction.
pub(super) fn increment_fields(
    delta_name: &str,
    increment: Increment,
) -> impl Iterator<Item = (&str, String)> {
    let numbers =
        [(delta_name, Some(increment.delta)), ("min", increment.min), ("max", increment.max)];
    numbers
        .into_iter()
        .filter_map(|(name, number)| Some((name, number?.to_string())))
        .chain(increment.ttl_ms.map(|ms| ("ttl", format!("{ms}ms"))))
}

fn copy_call(action: &str, from: &[u8], to: &[u8], options: CopyOptions) -> Call {
    let target = key_target(from)
        .param(action, to)
        .param("overwrite", options.overwrites.to_string().as_bytes());
    conditional(write_call(Method::POST, target), options.condition)
        .header(ACCEPT, "application/json")
}

fn parse_crossed_bound(body: &[u8]) -> Option<(Bytes, i64, Option<Duration>)> {
    #[derive(Deserialize)]
    struct Members {
        current_value: String,
        ttl_ms: Option<u64>,
    }
    let Members { current_value, ttl_ms } = serde_json::from_slice(body).ok()?;
    let Item { key, .. } = serde_json::from_slice(body).ok()?;
    Some((key, current_value.parse().ok()?, ttl_ms.map(Duration::from_millis)))
}
