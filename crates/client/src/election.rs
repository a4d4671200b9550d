//! Leader election among client processes.
//!
//! Candidates queue as they do for a lock. The first in the queue is the leader and publishes a value, which observers
//! can follow. As with a lock, a leader that was paused may not know that it has been replaced, so its actions must
//! carry the fencing token (docs/RECIPES.md).

use std::time::Duration;

use bytes::Bytes;

use super::Client;
use super::error::ClientError;
use super::keeper::LeaseLost;
use super::queue::{self, RecipeError, Waiter};
use super::watch::{Keys, Watch, Watcher};
use crate::api::item::Item;
use crate::types::{Compare, Key, Revision};

/// The prefix of all election keys. It is followed by the election's name and a slash.
pub const ELECTION_PREFIX: &str = "election/";

/// The leadership of an election. Dropping it resigns on a best-effort basis; if that fails, the lease expires.
pub struct Leadership(Waiter);

/// The leader of an election.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// The key that represents the leadership.
    pub key: Bytes,
    /// The value that the leader published.
    pub value: Bytes,
    /// The fencing token, which is greater than that of every previous leader.
    pub fencing_token: Revision,
}

/// A subscription to the leader changes of an election, returned by [`Client::observe`].
pub struct Observer {
    client: Client,
    prefix: Bytes,
    watcher: Option<Watcher>,
    /// Whether the queue has changed since it was last read. A canceled `next` must not forget that.
    is_outdated: bool,
    /// The last result of `next`, if there has been one.
    last_reported: Option<Option<Leader>>,
}

fn election_prefix(name: &[u8]) -> Bytes {
    [ELECTION_PREFIX.as_bytes(), name, b"/"].concat().into()
}

fn to_leader(item: Item) -> Leader {
    let Item { key, value, create_revision, .. } = item;
    Leader { key, value: value.unwrap_or_default(), fencing_token: create_revision }
}

impl Client {
    /// Enters the election `name` and waits until this candidate is the leader. `value` is published to observers.
    ///
    /// Candidates are elected in order of arrival. See [`Client::lock`] for `ttl`.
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
    /// # async fn run_scheduler(_fencing_token: u64) {}
    /// # async fn example(client: conure_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let leadership = client.campaign(b"scheduler", "10.0.0.7:80", Duration::from_secs(10)).await?;
    /// tokio::select! {
    ///     () = run_scheduler(leadership.fencing_token()) => {}
    ///     reason = leadership.lost() => return Err(reason.into()),
    /// }
    /// leadership.resign().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn campaign(
        &self,
        name: &[u8],
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<Leadership, RecipeError> {
        let elected = self.campaign_with_cancel(name, value, ttl, std::future::pending()).await?;
        Ok(elected.expect("a campaign without cancellation ends only with leadership"))
    }

    /// Like `campaign`, but withdraws and returns `None` if `cancel` completes first.
    ///
    /// # Errors
    ///
    /// The same as for [`Client::lock`].
    pub async fn campaign_with_cancel(
        &self,
        name: &[u8],
        value: impl Into<Bytes>,
        ttl: Duration,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<Leadership>, RecipeError> {
        let joining = Waiter::join(self, election_prefix(name), value.into(), ttl);
        Ok(Waiter::wait_for_head(joining, cancel).await?.map(Leadership))
    }

    /// Returns the current leader of the election `name`, or `None` if there is no candidate.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn leader(&self, name: &[u8]) -> Result<Option<Leader>, ClientError> {
        let (first, _) = queue::first(self, &election_prefix(name)).await?;
        Ok(first.map(to_leader))
    }

    /// Creates an observer of the election `name`. No request is sent until its `next` is called.
    pub fn observe(&self, name: &[u8]) -> Observer {
        let (client, prefix) = (self.clone(), election_prefix(name));
        Observer { client, prefix, watcher: None, is_outdated: false, last_reported: None }
    }
}

impl Leadership {
    /// Returns the key that represents this leadership.
    pub fn key(&self) -> &Key {
        self.0.key()
    }

    /// Returns the fencing token, which is greater than that of every previous leader.
    pub fn fencing_token(&self) -> Revision {
        self.0.token()
    }

    /// Returns whether the lease behind the leadership is still valid according to the local clock.
    pub fn is_held(&self) -> bool {
        self.0.keeper().is_held()
    }

    /// Waits until the leadership is or may be lost. The caller must then stop acting as leader immediately.
    pub async fn lost(&self) -> LeaseLost {
        self.0.keeper().lost().await
    }

    /// Returns a transaction comparison that is true only while this leadership is held.
    pub fn guard(&self) -> Compare {
        self.0.guard()
    }

    /// Replaces the published value without a new election.
    ///
    /// # Errors
    ///
    /// `Lost` if the leadership has been lost, `Client` if the request fails.
    pub async fn proclaim(&self, value: impl Into<Bytes>) -> Result<(), RecipeError> {
        self.0.put(value.into()).await
    }

    /// Resigns, so that the next candidate becomes the leader.
    ///
    /// # Errors
    ///
    /// `Lost` if the leadership had already been lost. `Client` if the request fails; the leadership may then be held
    /// until its lease expires.
    pub async fn resign(self) -> Result<(), RecipeError> {
        self.0.leave().await
    }
}

impl Observer {
    /// Returns the leader, or `None` if there is no candidate.
    ///
    /// The first call returns the current state. Later calls wait until the leader or its value changes. Short-lived
    /// leaders may be skipped.
    ///
    /// # Errors
    ///
    /// Fails with the [common errors](ClientError#common-errors).
    pub async fn next(&mut self) -> Result<Option<Leader>, ClientError> {
        loop {
            if let Some(watcher) = self.watcher.as_mut().filter(|_| !self.is_outdated) {
                match watcher.next().await {
                    Some(Ok(_)) => self.is_outdated = true,
                    // Read the queue again and restart the watch from that revision.
                    Some(Err(error)) if error.is_code("revision_trimmed") => self.watcher = None,
                    Some(Err(error)) => return Err(error),
                    None => self.watcher = None,
                }
            }
            let (first, revision) = queue::first(&self.client, &self.prefix).await?;
            self.is_outdated = false;
            if self.watcher.is_none() {
                let keys = Keys::Prefix(self.prefix.clone());
                let watch = Watch { from: Some(revision + 1), ..Watch::new(keys) };
                self.watcher = Some(self.client.watch(watch));
            }
            let leader = first.map(to_leader);
            if self.last_reported.as_ref() != Some(&leader) {
                self.last_reported = Some(leader.clone());
                return Ok(leader);
            }
        }
    }
}
