//! Streaming of local writes to each member: immediately after an idle period, and in batches under load.
//!
//! A batch specifies the revision of this node after which it starts. A member that is missing earlier writes rejects
//! the batch and reports its version vector, and the next batch starts from there. Lost batches and short partitions
//! therefore need no other recovery.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::Core;
use super::outgoing::{DATA_TIMEOUT, Destination, SendOptions};
use super::wire::SyncRequestBody;
use crate::eventual::Origin;
use crate::storage::kv::replica::Replica;
use crate::types::Revision;

/// The minimum interval between batches to a member, so that one batch carries the writes of many clients.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);

/// The size from which a batch takes milliseconds to process on both sides. Such a batch is sent to the members one at
/// a time, staggered over `BATCH_INTERVAL`. Sending it to all at once would starve clients of this node's network link,
/// and of CPU if the nodes share a machine.
const LARGE_BATCH_BYTES: usize = 32 * 1024;

/// The delay after a batch that was not accepted, typically because the GC horizons still differ.
const REFUSED_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The maximum time that the streaming loop sleeps when there is nothing to send.
const MAX_IDLE_SLEEP: Duration = Duration::from_secs(1);

/// The cache key of a batch: the local origin, the revision after which the batch starts, the checksum of the member
/// list, and whether the list is included.
type BatchKey = (Origin, Revision, u32, bool);

/// The conditions on which the streaming loop next wakes up.
struct Wakeup {
    at: Instant,
    /// Whether to wake on the next write, because an up-to-date member should receive it immediately. While all members
    /// are waiting for a batch or a delay, this avoids a wakeup for every client write.
    on_write: bool,
}

/// The most recently encoded batch, which is reused for members that are missing the same writes.
struct Batch {
    key: BatchKey,
    created_at: Instant,
    encoded: Bytes,
    /// The number of members for which it has been scheduled.
    recipients: u32,
}

/// The streaming loop's cache, which it lends to the tasks that send.
type BatchCache = Rc<Cell<Option<Batch>>>;

impl Batch {
    fn is_reusable_for(&self, key: &BatchKey) -> bool {
        self.key == *key && self.created_at.elapsed() < BATCH_INTERVAL
    }

    /// Returns the encoded batch for the next of `members` members, and the time at which to send it.
    fn next_send(&mut self, members: usize) -> (Bytes, Instant) {
        let position = if self.encoded.len() >= LARGE_BATCH_BYTES { self.recipients } else { 0 };
        self.recipients += 1;
        (
            self.encoded.clone(),
            self.created_at + BATCH_INTERVAL * position / (members as u32).max(self.recipients),
        )
    }
}

impl Core {
    pub(crate) async fn stream(self: Rc<Self>) {
        let (mut applied, cache) = (self.env.applied.clone(), BatchCache::default());
        loop {
            applied.borrow_and_update();
            let Wakeup { at, on_write } = self.send_batches(&cache);
            tokio::select! {
                changed = applied.changed(), if on_write => if changed.is_err() { return },
                () = self.wakeups.stream.notified() => {}
                () = sleep_until(at) => {}
            }
        }
    }

    /// Sends a batch to each member that is missing writes and is ready for the next batch.
    fn send_batches(self: &Rc<Self>, cache: &BatchCache) -> Wakeup {
        let now = Instant::now();
        let mut next = Wakeup { at: now + MAX_IDLE_SLEEP, on_write: false };
        let Ok((_, replica)) = self.state() else { return next };
        if replica.before.is_some() {
            return next;
        }
        let through = replica.standing.vector.of(replica.origin);
        self.env.metrics.replica_unsent_changes.set(self.unacknowledged_revisions(&replica));
        for (name, peer) in self.peers.borrow_mut().iter_mut() {
            let after = peer.sync_state.vector.of(replica.origin);
            let is_ready = peer.is_responsive && !peer.is_resyncing && !peer.is_streaming;
            // A member whose missing writes are no longer in the index of local writes needs an anti-entropy scan.
            if !is_ready || !replica.has_local_writes_after(after) {
                continue;
            }
            if peer.next_batch_at > now {
                next.at = next.at.min(peer.next_batch_at);
                continue;
            }
            if after >= through {
                next.on_write = true;
                continue;
            }
            let Some(entry) = replica.members.get(name) else { continue };
            peer.is_streaming = true;
            let to = Destination::member(name, &entry.address);
            actix::spawn(self.clone().send_batch(to, after, cache.clone()));
        }
        next
    }

    /// Returns the number of revisions of the current origin that the slowest member has not acknowledged. A member
    /// that has sent no message is missing all of them.
    fn unacknowledged_revisions(&self, replica: &Replica) -> Revision {
        let peers = self.peers.borrow();
        let through = replica.standing.vector.of(replica.origin);
        let missing = |name: &String| {
            let confirmed = peers.get(name).map(|peer| peer.sync_state.vector.of(replica.origin));
            through.saturating_sub(confirmed.unwrap_or_default().max(replica.began))
        };
        self.other_names(replica).map(missing).max().unwrap_or_default()
    }

    async fn send_batch(self: Rc<Self>, to: Destination, after: Revision, cache: BatchCache) {
        let started = Instant::now();
        let sent = self.try_batch(&to, after, &cache).await;
        let name = to.name.unwrap_or_default();
        if let Some(peer) = self.peers.borrow_mut().get_mut(&name) {
            peer.is_streaming = false;
            peer.next_batch_at = match sent {
                Ok(origin) if peer.sync_state.vector.of(origin) > after => started + BATCH_INTERVAL,
                _ => Instant::now() + REFUSED_RETRY_DELAY,
            };
        }
        if let Err(reason) = sent {
            log::debug!("failed to send a batch to {name}: {reason}");
        }
        self.wakeups.stream.notify_one();
    }

    /// Sends the local writes after revision `after`, and returns the origin of the batch.
    async fn try_batch(
        &self,
        to: &Destination,
        after: Revision,
        cache: &BatchCache,
    ) -> Result<Origin, String> {
        let (state, replica) = self.state()?;
        let origin = replica.origin;
        if !replica.has_local_writes_after(after) {
            return Err("the peer is missing writes that can no longer be streamed".into());
        }
        let (list, list_differs) = self.compare_member_lists(&replica, to.name.as_deref());
        let key = (origin, after, list, list_differs);
        let mut batch = match cache.take().filter(|batch| batch.is_reusable_for(&key)) {
            Some(batch) => batch,
            None => {
                let writes = state.own_writes(&replica, after, self.options.piece_bytes);
                let (records, through) = writes.map_err(|error| error.to_string())?;
                assert!(
                    records.is_empty() || through <= replica.standing.vector.of(origin),
                    "a batch claims writes that this node lacks"
                );
                let body = SyncRequestBody::Stream { origin, after, through, records };
                let encoded = self.encode_request(&replica, to, body, &SendOptions::default())?;
                Batch { key, created_at: Instant::now(), encoded, recipients: 0 }
            }
        };
        let (encoded, at) = batch.next_send(self.other_names(&replica).count());
        cache.set(Some(batch));
        drop(state);
        if at > Instant::now() {
            sleep_until(at).await;
        }
        self.send_encoded(to, encoded, &SendOptions::default(), DATA_TIMEOUT).await?;
        Ok(origin)
    }
}
