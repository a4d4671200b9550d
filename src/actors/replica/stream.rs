//! Own writes go to each member as they are made: at once after a pause, else a batch at a time.
//!
//! A batch says behind which of this node's revisions it begins. A member that lacks something before it takes nothing, and
//! says where it stands; so lost batches and short partitions need nothing else.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep_until};

use super::Core;
use super::talk::{Addressee, LIMIT, Manner};
use super::wire::Ask;
use crate::eventual::Origin;
use crate::storage::kv::replica::Replica;
use crate::types::Revision;

/// Between two batches to a member, so that one has the writes of many clients.
const BATCH_PAUSE: Duration = Duration::from_millis(20);

/// A batch of so many bytes is work for milliseconds, at both ends. The members get it one after the other, spread over the
/// pause: all at once they would take this node's link, and the processors of a machine that they share, from its clients.
const LARGE_BYTES: usize = 32 * 1024;

/// After a batch of which nothing was taken: the two have yet to agree on what is forgotten.
const REFUSED_PAUSE: Duration = Duration::from_millis(200);

/// When nothing is to be sent, there is this much time until somebody looks again whatever happens.
const IDLE: Duration = Duration::from_secs(1);

/// What a batch depends on: the own origin, behind which revision it begins, the list of members, and whether it is in it.
type AsFor = (Origin, Revision, u32, bool);

/// When it is to be looked again who lacks something.
struct Next {
    at: Instant,
    /// A member has everything, and gets the next write at once. Where all wait for a batch or for a pause to end, nobody is
    /// to be woken by each write of many clients.
    with_write: bool,
}

/// The last batch: members that lack the same get the same one.
pub struct Batch {
    as_for: AsFor,
    made: Instant,
    sealed: Bytes,
    /// Members that have taken it.
    taken: u32,
}

impl Batch {
    fn fits(&self, as_for: &AsFor) -> bool {
        self.as_for == *as_for && self.made.elapsed() < BATCH_PAUSE
    }

    /// Its bytes for one more of so many members, and when they are to go.
    fn take(&mut self, members: usize) -> (Bytes, Instant) {
        let turn = if self.sealed.len() >= LARGE_BYTES { self.taken } else { 0 };
        self.taken += 1;
        (self.sealed.clone(), self.made + BATCH_PAUSE * turn / (members as u32).max(self.taken))
    }
}

impl Core {
    pub async fn stream(self: Rc<Self>) {
        let mut applied = self.around.applied.clone();
        loop {
            applied.borrow_and_update();
            let Next { at, with_write } = self.send_batches();
            tokio::select! {
                changed = applied.changed(), if with_write => if changed.is_err() { return },
                () = self.news.notified() => {}
                () = sleep_until(at) => {}
            }
        }
    }

    /// Sends a batch to each member that lacks something and may have it now.
    fn send_batches(self: &Rc<Self>) -> Next {
        let now = Instant::now();
        let mut next = Next { at: now + IDLE, with_write: false };
        let Ok((_, replica)) = self.state() else { return next };
        if replica.before.is_some() {
            return next;
        }
        let through = replica.standing.vector.of(replica.origin);
        self.around.metrics.replica_unsent_changes.set(self.unsent(&replica));
        for (name, peer) in self.peers.borrow_mut().iter_mut() {
            let after = peer.standing.vector.of(replica.origin);
            let is_ready = peer.answers && !peer.is_returning && !peer.is_streaming;
            if !is_ready || !replica.lists_from(after) {
                continue;
            }
            if peer.stream_at > now {
                next.at = next.at.min(peer.stream_at);
                continue;
            }
            if after >= through {
                next.with_write = true;
                continue;
            }
            let Some(entry) = replica.members.get(name) else { continue };
            peer.is_streaming = true;
            let to = Addressee { name: Some(name.clone()), address: entry.address.clone() };
            actix::spawn(self.clone().send_batch(to, after));
        }
        next
    }

    /// Revisions of this life that the member which is furthest behind has not confirmed. One that was not heard lacks all.
    fn unsent(&self, replica: &Replica) -> Revision {
        let peers = self.peers.borrow();
        let through = replica.standing.vector.of(replica.origin);
        let lacks = |name: &String| {
            let confirmed = peers.get(name).map(|peer| peer.standing.vector.of(replica.origin));
            through.saturating_sub(confirmed.unwrap_or_default().max(replica.began))
        };
        self.other_names(replica).map(lacks).max().unwrap_or_default()
    }

    async fn send_batch(self: Rc<Self>, to: Addressee, after: Revision) {
        let begun = Instant::now();
        let sent = self.try_batch(&to, after).await;
        let name = to.name.unwrap_or_default();
        if let Some(peer) = self.peers.borrow_mut().get_mut(&name) {
            peer.is_streaming = false;
            peer.stream_at = match sent {
                Ok(origin) if peer.standing.vector.of(origin) > after => begun + BATCH_PAUSE,
                _ => Instant::now() + REFUSED_PAUSE,
            };
        }
        if let Err(reason) = sent {
            log::debug!("{name} did not get a batch: {reason}");
        }
        self.news.notify_one();
    }

    /// Returns under which origin the batch was.
    async fn try_batch(&self, to: &Addressee, after: Revision) -> Result<Origin, String> {
        let (state, replica) = self.state()?;
        let origin = replica.origin;
        if !replica.lists_from(after) {
            return Err("it lacks more than is listed".into());
        }
        let (list, has_other) = self.compare_lists(&replica, to.name.as_deref());
        let as_for = (origin, after, list, has_other);
        let mut batch = match self.batch.take().filter(|batch| batch.fits(&as_for)) {
            Some(batch) => batch,
            None => {
                let listed = state.own_writes(&replica, after, self.options.piece_bytes);
                let (records, through) = listed.map_err(|error| error.to_string())?;
                let ask = Ask::Stream { origin, after, through, records };
                let sealed = self.seal(&replica, to, ask, Manner::default())?;
                Batch { as_for, made: Instant::now(), sealed, taken: 0 }
            }
        };
        let (sealed, at) = batch.take(self.other_names(&replica).count());
        self.batch.replace(Some(batch));
        drop(state);
        if at > Instant::now() {
            sleep_until(at).await;
        }
        self.ask_sealed(to, sealed, LIMIT).await?;
        Ok(origin)
    }
}
