//! A live copy of a prefix. A task applies whole revisions to it, and readers take copy-on-write snapshots.

mod feed;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::{Client, ClientError, ErrorKind, Item};
use crate::types::Revision;

const DEFAULT_MAX_BYTES: usize = 64 << 20;

/// The silence after which a mirror is no longer current. The server sends a heartbeat every second.
const MAX_SILENCE: Duration = Duration::from_secs(5);

/// A local copy of the keys with a prefix, returned by [`Client::mirror`]. It is updated until its last clone is dropped.
#[derive(Clone)]
#[non_exhaustive]
pub struct Mirror {
    state: watch::Receiver<State>,
    /// The last state that `changed` has reported.
    seen_generation: u64,
    client: Client,
}

/// The keys of a mirror at one revision. It never changes.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Snapshot {
    items: Arc<BTreeMap<Bytes, Item>>,
    revision: Revision,
}

/// The reason why a mirror is not current.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum MirrorError {
    /// The keys exceed the mirror's limit, which is this many bytes.
    #[error(
        "the mirror exceeds its limit of {0} bytes; mirror a longer prefix, or raise the limit"
    )]
    TooLarge(usize),
    /// The mirror did not reach a revision within the client's timeout.
    #[error("the mirror has not reached revision {0} in time")]
    Behind(Revision),
    /// The runtime on which the mirror was created has shut down.
    #[error("the mirror has stopped with its runtime")]
    Stopped,
    /// A request failed.
    #[error(transparent)]
    Client(Arc<ClientError>),
}

#[derive(Default)]
struct State {
    snapshot: Snapshot,
    /// The number of states that the mirror has had.
    generation: u64,
    /// The time of the last message, while the stream is in sync.
    confirmed_at: Option<Instant>,
    error: Option<MirrorError>,
}

impl Client {
    /// Loads the keys with a prefix, up to 64 MiB, and keeps them current. During an outage the mirror keeps its last state.
    ///
    /// # Errors
    ///
    /// Fails if the first load does. Later failures are retried indefinitely: see [`Mirror::is_current`].
    ///
    /// # Examples
    ///
    /// ```no_run
    /// # async fn example(client: conure_client::Client) -> Result<(), conure_client::MirrorError> {
    /// let mut config = client.mirror(b"config/").await?;
    /// println!("{:?}", config.get(b"config/timeout"));
    /// loop {
    ///     let snapshot = config.changed().await?;
    ///     println!("{} keys at revision {}", snapshot.items().len(), snapshot.revision());
    /// }
    /// # }
    /// ```
    pub async fn mirror(&self, prefix: &[u8]) -> Result<Mirror, MirrorError> {
        self.mirror_with_limit(prefix, DEFAULT_MAX_BYTES).await
    }

    /// Works like [`Client::mirror`]. `max_bytes` limits the keys and values, plus 256 bytes per key.
    ///
    /// # Errors
    ///
    /// The same as for `mirror`.
    pub async fn mirror_with_limit(
        &self,
        prefix: &[u8],
        max_bytes: usize,
    ) -> Result<Mirror, MirrorError> {
        let (sender, state) = watch::channel(State::default());
        tokio::spawn(feed::run(self.clone(), Bytes::copy_from_slice(prefix), max_bytes, sender));
        let mirror = Mirror { state, seen_generation: 0, client: self.clone() };
        mirror.wait(|state| state.generation > 0).await?;
        Ok(mirror)
    }
}

impl Mirror {
    /// Reads a key locally. Use a [`snapshot`](Self::snapshot) to read several at one revision.
    pub fn get(&self, key: &[u8]) -> Option<Item> {
        self.state.borrow().snapshot.get(key).cloned()
    }

    /// Returns all keys at one revision.
    pub fn snapshot(&self) -> Snapshot {
        self.state.borrow().snapshot.clone()
    }

    /// Returns the revision of the store that the mirror shows.
    pub fn revision(&self) -> Revision {
        self.state.borrow().snapshot.revision
    }

    /// Returns whether the mirror has caught up, and has heard from its server in the last 5 s.
    pub fn is_current(&self) -> bool {
        self.state.borrow().confirmed_at.is_some_and(|at| at.elapsed() < MAX_SILENCE)
    }

    /// Returns the last failure since the mirror was current.
    pub fn error(&self) -> Option<MirrorError> {
        self.state.borrow().error.clone()
    }

    /// Waits for a state that this handle has not returned yet; the first call returns at once. A slow caller skips states.
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails while the mirror is too large, or access is denied.
    pub async fn changed(&mut self) -> Result<Snapshot, MirrorError> {
        self.wait(|state| state.generation > self.seen_generation).await?;
        let state = self.state.borrow();
        self.seen_generation = state.generation;
        Ok(state.snapshot.clone())
    }

    /// Waits until the mirror includes `revision`, such as that of a write.
    ///
    /// # Errors
    ///
    /// `Behind` after the client's timeout. Other errors are the same as for [`Mirror::changed`].
    pub async fn wait_for(&self, revision: Revision) -> Result<(), MirrorError> {
        let reached = self.wait(|state| state.snapshot.revision >= revision);
        timeout(self.client.timeout(), reached).await.unwrap_or(Err(MirrorError::Behind(revision)))
    }

    async fn wait(&self, is_reached: impl Fn(&State) -> bool) -> Result<(), MirrorError> {
        let failure = |state: &State| {
            state
                .error
                .clone()
                .filter(|error| !is_reached(state) && (state.generation == 0 || error.is_lasting()))
        };
        let mut receiver = self.state.clone();
        let state = receiver
            .wait_for(|state| is_reached(state) || failure(state).is_some())
            .await
            .map_err(|_| MirrorError::Stopped)?;
        failure(&state).map_or(Ok(()), Err)
    }
}

impl Snapshot {
    /// Returns the record of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&Item> {
        self.items.get(key)
    }

    /// Returns the records in key order.
    pub fn items(&self) -> impl ExactSizeIterator<Item = &Item> {
        self.items.values()
    }

    /// Returns the revision of the store.
    pub fn revision(&self) -> Revision {
        self.revision
    }

    /// Returns the keys that were written or deleted since an earlier snapshot, in order.
    pub fn changed_since(&self, earlier: &Snapshot) -> Vec<Bytes> {
        let written = self
            .items()
            .filter(|item| earlier.get(&item.key).is_none_or(|old| !is_same(old, item)));
        let deleted = earlier.items().filter(|item| self.get(&item.key).is_none());
        let mut keys: Vec<Bytes> = written.chain(deleted).map(|item| item.key.clone()).collect();
        keys.sort_unstable();
        keys
    }
}

impl MirrorError {
    /// Returns whether the cause needs an operator.
    fn is_lasting(&self) -> bool {
        !matches!(self, MirrorError::Client(error) if error.kind() != ErrorKind::AccessDenied)
    }
}

/// Compares values too, because a recreated store reuses revisions.
fn is_same(one: &Item, other: &Item) -> bool {
    (one.mod_revision, &one.value) == (other.mod_revision, &other.value)
}
