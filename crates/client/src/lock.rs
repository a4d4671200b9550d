//! A distributed lock.
//!
//! Waiters acquire the lock in order of arrival. It is released explicitly, or by the expiry of its lease if the holder
//! stops sending keepalives. A distributed lock cannot stop its previous holder: a paused process may resume after
//! another has acquired the lock. The protected resource must therefore check the fencing token (docs/RECIPES.md).

use std::time::Duration;

use bytes::Bytes;

use super::Client;
use super::keeper::LeaseLost;
use super::queue::{RecipeError, Waiter};
use crate::types::{Compare, Key, Revision};

/// The prefix of all lock keys. It is followed by the lock's name and a slash.
pub const LOCK_PREFIX: &str = "lock/";

/// A held lock. Dropping it releases the lock on a best-effort basis; if that fails, the lease expires.
pub struct Lock(Waiter);

impl Client {
    /// Waits until the lock `name` is acquired. Drop the future to stop waiting.
    ///
    /// `ttl` (at least one second) is the TTL of the lock's lease, which is kept alive in the background. An
    /// unresponsive holder loses the lock after `ttl` or slightly later, not counting time in which the cluster has no
    /// leader. See the section on leases in docs/API.md.
    ///
    /// # Errors
    ///
    /// `Name` if `name` is too long for a key, `Lost` if the lease is lost while waiting, `Client` if a request fails.
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn do_work(_fencing_token: u64) {}
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let lock = client.lock(b"nightly-report", Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     () = do_work(lock.fencing_token()) => {}
    ///     reason = lock.lost() => return Err(reason.into()),
    /// }
    /// lock.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lock(&self, name: &[u8], ttl: Duration) -> Result<Lock, RecipeError> {
        let held = self.lock_with_cancel(name, ttl, std::future::pending()).await?;
        Ok(held.expect("a wait without cancellation ends only with the lock"))
    }

    /// Like `lock`, but leaves the queue and returns `None` if `cancel` completes first.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::lock`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// use std::time::Duration;
    ///
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let deadline = tokio::time::sleep(Duration::from_secs(3));
    /// match client.lock_with_cancel(b"nightly-report", Duration::from_secs(10), deadline).await? {
    ///     Some(lock) => lock.release().await?,
    ///     None => println!("timed out waiting for the lock"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lock_with_cancel(
        &self,
        name: &[u8],
        ttl: Duration,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<Lock>, RecipeError> {
        let joining = Waiter::join(self, lock_prefix(name), Bytes::new(), ttl);
        Ok(Waiter::wait_for_head(joining, cancel).await?.map(Lock))
    }

    /// Acquires the lock `name` if it is free, and returns `None` otherwise.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::lock`].
    pub async fn try_lock(&self, name: &[u8], ttl: Duration) -> Result<Option<Lock>, RecipeError> {
        Ok(Waiter::try_join(self, lock_prefix(name), ttl).await?.map(Lock))
    }
}

impl Lock {
    /// Returns the key that represents this lock.
    pub fn key(&self) -> &Key {
        self.0.key()
    }

    /// Returns the fencing token, which is greater than that of every previous holder.
    ///
    /// The protected resource must remember the highest token that it has seen and reject lower ones.
    pub fn fencing_token(&self) -> Revision {
        self.0.token()
    }

    /// Returns whether the lock's lease is still valid according to the local clock.
    pub fn is_held(&self) -> bool {
        self.0.keeper().is_held()
    }

    /// Waits until the lock is or may be lost. The caller must then stop the protected work immediately.
    pub async fn lost(&self) -> LeaseLost {
        self.0.keeper().lost().await
    }

    /// Returns a comparison that is true only while the lock is held. Add it to a transaction to write only under the
    /// lock.
    pub fn guard(&self) -> Compare {
        self.0.guard()
    }

    /// Releases the lock and waits for the confirmation.
    ///
    /// # Errors
    ///
    /// `Lost` if the lock may have been lost before. `Client` if the request fails; the lock may then be held until its
    /// lease expires.
    pub async fn release(self) -> Result<(), RecipeError> {
        self.0.leave().await
    }
}

fn lock_prefix(name: &[u8]) -> Bytes {
    [LOCK_PREFIX.as_bytes(), name, b"/"].concat().into()
}
