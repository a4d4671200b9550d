//! Atomic read-modify-write of one key.
//!
//! The write normally requires the revision that was read. A touch changes that revision too, so after a conflict that has
//! left the value as it was, a transaction compares the value instead.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::Client;
use super::error::{Applied, ClientError, ErrorKind};
use super::kv::ReadOptions;
use crate::types::{Compare, Condition, Key, Lifetime, Operand, Relation, Txn, TxnOp};

/// The largest sum of the old and the new value in such a transaction. Proxies commonly accept bodies of 1 MiB.
const MAX_COMPARED_BYTES: usize = 512 << 10;

/// The treatment of a missing key by [`Client::update_with`]. By default, it is created and never expires.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct UpdateOptions {
    ttl: Option<Duration>,
    must_exist: bool,
}

impl UpdateOptions {
    /// Makes a key that the update creates expire after `ttl`.
    pub fn with_ttl(self, ttl: Duration) -> UpdateOptions {
        UpdateOptions { ttl: Some(ttl), ..self }
    }

    /// Sets whether the update creates a missing key.
    pub fn create(self, creates: bool) -> UpdateOptions {
        UpdateOptions { must_exist: !creates, ..self }
    }
}

impl Client {
    /// Replaces the value of `key` with `change(old)` atomically, and returns the new value. The key keeps its expiry
    /// time or lease. `change` is called again if the value changes meanwhile.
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
        change: impl FnMut(Option<&[u8]>) -> V,
    ) -> Result<Bytes, ClientError> {
        Ok(self.update_with(key, UpdateOptions::default(), change).await?.unwrap_or_default())
    }

    /// Works like [`Client::update`], with options for a missing key. Returns `None` if they forbid creating it.
    ///
    /// # Errors
    ///
    /// The same as for `update`.
    pub async fn update_with<V: Into<Bytes>>(
        &self,
        key: &[u8],
        options: UpdateOptions,
        mut change: impl FnMut(Option<&[u8]>) -> V,
    ) -> Result<Option<Bytes>, ClientError> {
        let (mut deadline, mut conflicts) = (self.deadline(), 0);
        // The argument and the result of the last call of `change`.
        let (mut input, mut value) = (None, Bytes::new());
        loop {
            let started = Instant::now();
            let old = self.until(deadline).get(key, ReadOptions::default()).await?;
            if old.is_none() && options.must_exist {
                return Ok(None);
            }
            let read_at = Instant::now();
            let is_unchanged = old.as_ref().is_some_and(|old| input.as_ref() == Some(&old.bytes));
            if !is_unchanged {
                input = old.as_ref().map(|old| old.bytes.clone());
                value = change(input.as_deref()).into();
            }
            let change_time = read_at.elapsed();
            deadline += change_time;
            let client = self.until(deadline);
            let written = match (old, options.ttl) {
                (Some(old), _) => {
                    if is_unchanged && client.swap_value(key, &old.bytes, &value).await? {
                        return Ok(Some(value));
                    }
                    let condition = Condition::ModRevision(old.mod_revision);
                    client.put_keeping_expiry(key, value.clone(), condition).await
                }
                (None, Some(ttl)) => {
                    client.put_with_ttl(key, value.clone(), ttl, Condition::Absent).await
                }
                (None, None) => client.put(key, value.clone(), Condition::Absent).await,
            };
            let Err(error) = written else { return Ok(Some(value)) };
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

    /// Replaces the value `old` at any revision. Returns `false` if the key has another value, or if the store refuses the
    /// transaction, as a KVS node does.
    async fn swap_value(&self, key: &[u8], old: &Bytes, new: &Bytes) -> Result<bool, ClientError> {
        let fits = old.len() + new.len() <= MAX_COMPARED_BYTES;
        let Some(key) = Key::new(key.to_vec()).ok().filter(|_| fits) else { return Ok(false) };
        let compare =
            Compare { key: key.clone(), is: Relation::Equal, to: Operand::Value(old.clone()) };
        let put = TxnOp::Put { key, value: new.clone(), lifetime: Lifetime::Unbounded };
        let txn =
            Txn::new(vec![compare], vec![put], Vec::new()).expect("one put is a valid branch");
        match self.txn_keeping_expiry(&txn, &[0]).await {
            Err(error)
                if error.applied() == Applied::No && error.kind() != ErrorKind::Unavailable =>
            {
                Ok(false)
            }
            result => Ok(result?.succeeded),
        }
    }
}
