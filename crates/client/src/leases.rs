//! Lease operations: grant, keepalive, revoke and list.
//!
//! A keepalive is idempotent, so it is retried without an idempotency key. Grants and revocations carry one like other
//! writes, and are applied at most once.

use std::time::Duration;

use reqwest::Method;

use super::Client;
use super::call::{Call, Lane};
use super::error::ClientError;
use super::kv::{Target, write_call};
use crate::api::lease::{Granted, LeaseKeys, LeasePage};
use crate::api::write::DeletedRange;
use crate::types::LeaseId;

impl Client {
    /// Grants a lease that expires after `ttl` (at least one second) unless it is kept alive.
    ///
    /// [`Client::keep_lease`] grants a lease and also sends the keepalives. Retries never grant a second lease.
    ///
    /// # Errors
    ///
    /// Refused if `ttl` is out of range, and with `lease_limit` if a limit on leases is reached. Also fails with the
    /// [common errors](ClientError#common-errors).
    pub async fn lease_grant(&self, ttl: Duration) -> Result<LeaseId, ClientError> {
        let ttl = format!("{}ms", ttl.as_millis());
        let target = Target::at("/leases").param("ttl", ttl.as_bytes());
        let granted: Granted = self.write(write_call(Method::POST, target)).await?.json()?;
        Ok(granted.id)
    }

    /// Resets the remaining time of a lease to its full TTL.
    ///
    /// # Errors
    ///
    /// Refused with `lease_not_found` if the lease has expired or was revoked.
    pub async fn lease_keep_alive(&self, id: LeaseId) -> Result<(), ClientError> {
        self.keep_alive_with_timeout(id, None).await
    }

    /// Like `lease_keep_alive`, but fails over to the next server after `attempt_timeout`.
    pub(super) async fn keep_alive_with_timeout(
        &self,
        id: LeaseId,
        attempt_timeout: Option<Duration>,
    ) -> Result<(), ClientError> {
        let (method, lane) = (Method::POST, Lane::KeepAlive);
        let target = format!("/leases/{id}/keepalive");
        self.call(&Call { method, lane, attempt_timeout, ..Call::get(target) }).await.map(drop)
    }

    /// Revokes a lease and deletes its keys.
    ///
    /// # Errors
    ///
    /// Refused with `lease_not_found` if the lease has already expired or been revoked.
    pub async fn lease_revoke(&self, id: LeaseId) -> Result<DeletedRange, ClientError> {
        let call = write_call(Method::DELETE, format!("/leases/{id}"));
        self.write(Call { lane: Lane::Release, ..call }).await?.json()
    }

    /// Returns one page of leases, ordered by id. `cursor` is the `next` of the previous page.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn leases(&self, cursor: Option<&str>) -> Result<LeasePage, ClientError> {
        self.call(&Call::get(with_cursor(Target::at("/leases"), cursor))).await?.json()
    }

    /// Returns a lease and one page of its keys, or `None` if it does not exist. `cursor` is the `next` of the previous
    /// page.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn lease(
        &self,
        id: LeaseId,
        cursor: Option<&str>,
    ) -> Result<Option<LeaseKeys>, ClientError> {
        let target = with_cursor(Target::at(&format!("/leases/{id}")), cursor);
        match self.call(&Call::get(target)).await {
            Ok(reply) => reply.json().map(Some),
            Err(error) if error.is_code("lease_not_found") => Ok(None),
            Err(error) => Err(error),
        }
    }
}

fn with_cursor(target: Target, cursor: Option<&str>) -> Target {
    match cursor {
        Some(cursor) => target.param("cursor", cursor.as_bytes()),
        None => target,
    }
}
