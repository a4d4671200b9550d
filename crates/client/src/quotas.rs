//! Quotas: limits on the size and the number of the keys with a prefix.

use reqwest::Method;

use super::Client;
use super::call::{Call, Retry};
use super::error::ClientError;
use super::kv::{Target, write_call};
use crate::api::usage::{Quota, Quotas};

impl Client {
    /// Returns the quotas of the prefixes that the caller may read, with their use.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn quotas(&self) -> Result<Vec<Quota>, ClientError> {
        Ok(self.call(&Call::get("/quotas")).await?.json::<Quotas>()?.quotas)
    }

    /// Replaces both limits of a prefix. A write that would exceed one is then refused with `quota_exceeded`.
    ///
    /// # Errors
    ///
    /// Refused with `forbidden` unless the caller is an admin, and with `bad_parameter` without any limit. Also fails with the
    /// [common errors](ClientError#common-errors).
    pub async fn set_quota(
        &self,
        prefix: &[u8],
        max_bytes: Option<u64>,
        max_keys: Option<u64>,
    ) -> Result<(), ClientError> {
        let mut target = Target::at("/quotas").param("prefix", prefix);
        for (name, limit) in [("max_bytes", max_bytes), ("max_keys", max_keys)] {
            if let Some(limit) = limit {
                target = target.param(name, limit.to_string().as_bytes());
            }
        }
        self.call(&write_call(Method::PUT, target)).await.map(drop)
    }

    /// Removes the quota of a prefix. The request is not retried once its outcome is unknown.
    ///
    /// # Errors
    ///
    /// Refused with `not_found` if exactly this prefix has no quota. Other errors are those of [`Client::set_quota`].
    pub async fn remove_quota(&self, prefix: &[u8]) -> Result<(), ClientError> {
        let call = write_call(Method::DELETE, Target::at("/quotas").param("prefix", prefix));
        self.call(&Call { retry: Retry::IfNotApplied, ..call }).await.map(drop)
    }
}
