//! Atomic read-modify-write of one key.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::Client;
use super::error::{Applied, ClientError};
use super::kv::{ReadOptions, Value};
use crate::api::write::Written;
use crate::types::Condition;

impl Client {
    /// Replaces the value of `key` with `change(old)` atomically, and returns the new value. The key keeps its expiry
    /// time or lease. A conflict calls `change` again.
    ///
    /// # Errors
    ///
    /// Refused with `condition_failed` if conflicts last for the client's timeout, which excludes the time in `change`.
    /// Other errors are the same as for [`Client::put`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: conure_client::Client) -> Result<(), conure_client::ClientError> {
    /// client.update(b"log", |old| [old.unwrap_or_default(), b"started\n"].concat()).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: &[u8],
        mut change: impl FnMut(Option<&[u8]>) -> V,
    ) -> Result<Bytes, ClientError> {
        let (mut deadline, mut conflicts) = (self.deadline(), 0);
        loop {
            let started = Instant::now();
            let old = self.until(deadline).get(key, ReadOptions::default()).await?;
            let read_at = Instant::now();
            let value: Bytes = change(old.as_ref().map(|old| &old.bytes[..])).into();
            let change_time = read_at.elapsed();
            deadline += change_time;
            let Err(error) = self.until(deadline).replace(key, value.clone(), old, read_at).await
            else {
                return Ok(value);
            };
            let is_conflict = error.is_code("condition_failed") || error.is_code("lease_not_found");
            let pause = self.shared.backoff.delay(conflicts) / 4;
            // A round that the deadline cuts off would have an unknown outcome.
            let has_time =
                Instant::now() + pause + 2 * (started.elapsed() - change_time) < deadline;
            if !(is_conflict && error.applied() == Applied::No && has_time) {
                return Err(error);
            }
            sleep(pause).await;
            conflicts += 1;
        }
    }

    async fn replace(
        &self,
        key: &[u8],
        value: Bytes,
        old: Option<Value>,
        read_at: Instant,
    ) -> Result<Written, ClientError> {
        let condition =
            old.as_ref().map_or(Condition::Absent, |old| Condition::ModRevision(old.mod_revision));
        let Some(old) = old.filter(|old| old.ttl.is_some() || old.lease.is_some()) else {
            return self.put(key, value, condition).await;
        };
        match self.put_keeping_expiry(key, value.clone(), condition).await {
            Err(error) if error.is_unsupported_keep() => {}
            result => return result,
        }
        let ttl = old.ttl.unwrap_or_default().saturating_sub(read_at.elapsed());
        match old.lease {
            Some(lease) => self.put_with_lease(key, value, lease, condition).await,
            None => {
                self.put_with_ttl(key, value, ttl.max(Duration::from_millis(1)), condition).await
            }
        }
    }
}
