//! The FIFO wait queue behind locks and elections, following the recipe of etcd's `concurrency` package.
//!
//! Each waiter creates the key `<prefix><lease id>`, attached to its lease. The key's `create_revision` is the waiter's
//! position in the queue: the lowest is the head, and a waiter reaches the head only when all earlier keys are gone.
//! Each head thus has a greater position than the previous one, so the position also serves as the fencing token.
//!
//! A waiter watches only its immediate predecessor, which avoids a thundering herd.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::error::ClientError;
use super::keeper::{LeaseKeeper, LeaseLost};
use super::kv::{ReadOptions, Scan};
use super::watch::{EventKind, Keys, Watch};
use super::{Client, TxnDone};
use crate::api::item::Item;
use crate::types::{
    Compare, Condition, Key, KeyError, Lifetime, Operand, Relation, Revision, Txn, TxnOp,
};

/// The maximum number of hexadecimal digits of a lease id, which follows the prefix in a waiter's key.
const ID_DIGITS: usize = 16;

/// The time for which a waiter that gives up waits for the removal of its key, which then continues in the background.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(1);

/// An error from a lock or election operation.
#[derive(Debug, thiserror::Error)]
pub enum RecipeError {
    /// A request failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The lease of the lock or candidacy was lost.
    #[error(transparent)]
    Lost(#[from] LeaseLost),
    /// The name of the lock or election is too long for a key.
    #[error("invalid lock or election name: {0}")]
    Name(#[from] KeyError),
}

/// A position in a queue. Dropping it leaves the queue.
pub struct Waiter {
    client: Client,
    prefix: Bytes,
    key: Key,
    token: Revision,
    keeper: LeaseKeeper,
}

/// The immediate predecessor of a waiter.
struct Predecessor {
    key: Bytes,
    token: Revision,
    /// The revision at which the queue was read.
    revision: Revision,
}

impl Waiter {
    /// Joins the tail of the queue.
    pub async fn join(
        client: &Client,
        prefix: Bytes,
        value: Bytes,
        ttl: Duration,
    ) -> Result<Waiter, RecipeError> {
        // Validate the key length before granting a lease.
        Key::new([&prefix[..], &[b'0'; ID_DIGITS]].concat())?;
        let keeper = client.keep_lease(ttl).await?;
        let key = Key::new([&prefix[..], keeper.id().to_string().as_bytes()].concat())?;
        let put = client.put_with_lease(key.as_bytes(), value, keeper.id(), Condition::Absent);
        let token = put.await?.create_revision;
        keeper.require_key(key.clone());
        Ok(Waiter { client: client.unbounded(), prefix, key, token, keeper })
    }

    /// Becomes the head of the queue if it is empty.
    pub async fn try_join(
        client: &Client,
        prefix: Bytes,
        ttl: Duration,
    ) -> Result<Option<Waiter>, RecipeError> {
        let (client, mut is_taken) = (client.until(client.deadline()), false);
        // Without this read, the keys of callers who are about to give up could keep a free lock from all of them.
        for_each_waiter(&client, &prefix, |_| is_taken = true).await?;
        if is_taken {
            return Ok(None);
        }
        let waiter = Waiter::join(&client, prefix, Bytes::new(), ttl).await?;
        let is_head = waiter.predecessor(&client).await.map(|it| it.is_none());
        waiter.stay_if(is_head).await
    }

    /// Awaits `joining`, a call of [`Waiter::join`], and then waits to reach the head of the queue. Leaves the queue
    /// and returns `None` if `cancel` completes first.
    pub async fn wait_for_head(
        joining: impl Future<Output = Result<Waiter, RecipeError>>,
        cancel: impl Future<Output = ()>,
    ) -> Result<Option<Waiter>, RecipeError> {
        tokio::pin!(cancel, joining);
        let waiter = tokio::select! {
            waiter = &mut joining => waiter?,
            () = &mut cancel => {
                // The key may already exist. If it stayed, later waiters would block until its lease expired.
                let leaving = async { joining.await?.leave().await };
                drop(timeout(LEAVE_TIMEOUT, leaving).await);
                return Ok(None);
            }
        };
        let is_head = tokio::select! {
            reason = waiter.keeper.lost() => Err(RecipeError::from(reason)),
            is_head = waiter.wait() => is_head.map(|()| true),
            () = cancel => Ok(false),
        };
        waiter.stay_if(is_head).await
    }

    async fn stay_if(
        self,
        is_head: Result<bool, RecipeError>,
    ) -> Result<Option<Waiter>, RecipeError> {
        let result = match is_head {
            Ok(true) => match self.keeper.loss() {
                None => return Ok(Some(self)),
                Some(reason) => Err(reason.into()),
            },
            other => other.map(|_| None),
        };
        self.abandon().await;
        result
    }

    async fn abandon(self) {
        drop(timeout(LEAVE_TIMEOUT, self.keeper.revoke()).await);
    }

    async fn wait(&self) -> Result<(), RecipeError> {
        while let Some(predecessor) = self.predecessor(&self.client).await? {
            let from = Some(predecessor.revision + 1);
            let watch = Watch { from, ..Watch::new(Keys::One(predecessor.key)) };
            let mut events = self.client.watch(watch);
            while let Some(event) = events.next().await {
                match event {
                    Ok(event) if event.kind == EventKind::Put => {}
                    Ok(_) => break,
                    // The deletion event may have been trimmed from the history: read the queue again.
                    Err(error) if error.is_code("revision_trimmed") => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    /// Returns the immediate predecessor, or `None` at the head of the queue.
    async fn predecessor(&self, client: &Client) -> Result<Option<Predecessor>, RecipeError> {
        let (mut last, mut is_queued) = (None::<Predecessor>, false);
        let revision = for_each_waiter(client, &self.prefix, |item| {
            is_queued |= item.create_revision == self.token;
            let is_nearer = last.as_ref().is_none_or(|last| last.token < item.create_revision);
            if item.create_revision < self.token && is_nearer {
                last =
                    Some(Predecessor { key: item.key, token: item.create_revision, revision: 0 });
            }
        })
        .await?;
        match is_queued {
            true => Ok(last.map(|predecessor| Predecessor { revision, ..predecessor })),
            false => Err(LeaseLost::Ended.into()),
        }
    }

    pub fn key(&self) -> &Key {
        &self.key
    }

    pub fn token(&self) -> Revision {
        self.token
    }

    pub fn keeper(&self) -> &LeaseKeeper {
        &self.keeper
    }

    /// Returns a comparison that is true only while this waiter's key exists.
    pub fn guard(&self) -> Compare {
        let to = Operand::CreateRevision(self.token);
        Compare { key: self.key.clone(), is: Relation::Equal, to }
    }

    /// Replaces the value of the key, provided that the key still exists.
    pub async fn put(&self, value: Bytes) -> Result<(), RecipeError> {
        let lifetime = Lifetime::Lease(self.keeper.id());
        let put = TxnOp::Put { key: self.key.clone(), value, lifetime };
        let txn = Txn::new(vec![self.guard()], vec![put], Vec::new());
        let result = self.client.txn(&txn.expect("a single put is a valid transaction")).await;
        match result {
            Ok(TxnDone { succeeded: true, .. }) => Ok(()),
            Ok(TxnDone { succeeded: false, .. }) => Err(LeaseLost::Ended.into()),
            Err(error) if error.is_code("lease_not_found") => Err(LeaseLost::Ended.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// Leaves the queue by revoking the lease. Fails if the position may have been lost before.
    pub async fn leave(self) -> Result<(), RecipeError> {
        if let Some(reason) = self.keeper.loss() {
            self.abandon().await;
            return Err(reason.into());
        }
        let client = self.client.until(self.client.deadline());
        match self.keeper.revoke().await {
            Ok(revoked) => {
                // The count alone does not tell, because the lease may have other keys.
                let before = ReadOptions {
                    revision: revoked.revision.checked_sub(1),
                    ..ReadOptions::default()
                };
                let was_gone = revoked.deleted == 0
                    || matches!(client.get(self.key.as_bytes(), before).await, Ok(None));
                if was_gone { Err(LeaseLost::Ended.into()) } else { Ok(()) }
            }
            Err(error) if error.is_code("lease_not_found") => Err(LeaseLost::Ended.into()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns whether `key` is `prefix` followed by a lease id. This excludes the keys of other queues whose names start
/// with `prefix`. Clients of etcd's API write the id without leading zeros, and with a sign if it is negative.
fn is_waiter_key(key: &[u8], prefix: &[u8]) -> bool {
    key.strip_prefix(prefix).is_some_and(|id| {
        let digits = id.trim_prefix(b"-");
        (1..=ID_DIGITS).contains(&digits.len()) && digits.iter().all(u8::is_ascii_hexdigit)
    })
}

/// Calls `visit` for each key of a queue, without its value. Returns the revision of the scan.
async fn for_each_waiter(
    client: &Client,
    prefix: &Bytes,
    mut visit: impl FnMut(Item),
) -> Result<Revision, ClientError> {
    let mut scan = Scan { prefix: prefix.clone(), keys_only: true, ..Scan::default() };
    loop {
        let page = client.scan(&scan).await?;
        let items = page.items.into_iter();
        items.filter(|item| is_waiter_key(&item.key, prefix)).for_each(&mut visit);
        scan.cursor = page.next;
        if scan.cursor.is_none() {
            return Ok(page.revision);
        }
    }
}

/// Returns the head of a queue with its value, and the revision at which it was read.
pub async fn first(
    client: &Client,
    prefix: &Bytes,
) -> Result<(Option<Item>, Revision), ClientError> {
    loop {
        let mut first: Option<Item> = None;
        let revision = for_each_waiter(client, prefix, |item| {
            let earliest = first.as_ref();
            if earliest.is_none_or(|first| item.create_revision < first.create_revision) {
                first = Some(item);
            }
        })
        .await?;
        let Some(Item { key, .. }) = first else { return Ok((None, revision)) };
        let read = ReadOptions { revision: Some(revision), ..ReadOptions::default() };
        match client.get_item(&key, read).await {
            Ok(item) => return Ok((item, revision)),
            // The revision was trimmed after the scan: start over.
            Err(error) if error.is_code("revision_trimmed") => {}
            Err(error) => return Err(error),
        }
    }
}
