//! The order in which long scans advance.
//!
//! Scans that share a thread equally end at the same time, so in an overload they all time out. A scan therefore waits for a *turn*
//! before each batch, except for its first few. On each thread, each user gets one turn per round of the scheduler:
//!
//! * Three of four turns go to the user's oldest scan, so that it finishes. Scans that have waited for half of their time are passed
//!   over while there are others, or in a lasting overload each scan would get its turns just before its deadline.
//! * The fourth goes to the scan that has read least, so that a short scan does not wait for a long one. What it has read counts once
//!   for each waiting scan of its connection, so that a connection gains nothing from their number.
//!
//! A turn lasts for one batch, so a scan that waits for its client or for memory blocks no other.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::thread::{self, ThreadId};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::BATCH_KEYS;
use crate::sync::Mutex;
use conure_node::actors::messages::{ClientId, Shares};

/// The keys that a request reads before it needs turns. They cover a page of usual size.
const FREE_KEYS: usize = 4 * BATCH_KEYS;

/// One in this many turns goes to the scan that has read least.
const SHORTEST_SCAN_PERIOD: u64 = 4;

/// The turns of a user and thread that may be in progress. There is more than one only while scans wait for the disk.
const MAX_OPEN_TURNS: usize = 4;

/// The time after which a scan without a deadline reads a batch although it has got no turn.
const MAX_WAIT: Duration = Duration::from_secs(1);

/// The long scans of a front end.
#[derive(Default)]
pub(crate) struct LongScans(Mutex<Registry>);

#[derive(Default)]
struct Registry {
    queues: HashMap<QueueKey, Weak<Queue>>,
    /// The number of long scans of each client.
    shares: Shares,
    last_number: u64,
}

/// A user and a thread.
type QueueKey = (u64, ThreadId);

/// The progress of all scans of one request.
pub(crate) struct Scan {
    all: Arc<LongScans>,
    client: ClientId,
    progress: Mutex<Progress>,
}

#[derive(Default)]
struct Progress {
    keys: usize,
    keys_at_last_pause: usize,
    deadline: Option<Instant>,
    /// Set once the scan is long.
    place: Option<Place>,
    is_favored: bool,
}

#[derive(Clone)]
struct Place {
    queue: Arc<Queue>,
    key: QueueKey,
    /// Ascends with the time at which scans became long.
    number: u64,
    since: Instant,
}

/// The scans of one user on one thread.
struct Queue {
    open_turns: Arc<Semaphore>,
    state: Mutex<QueueState>,
}

#[derive(Default)]
struct QueueState {
    waiting: Vec<Waiter>,
    turns: u64,
    has_dispatcher: bool,
}

struct Waiter {
    number: u64,
    connection: u64,
    keys: usize,
    is_favored: bool,
    /// The time at which it has used half of the time until its deadline.
    halfway: Option<Instant>,
    turn: oneshot::Sender<Turn>,
}

/// The permission to read one batch. It ends when it is dropped.
pub(super) struct Turn {
    _permit: OwnedSemaphorePermit,
    /// Whether the scan was chosen as the oldest. It then keeps its precedence to the end.
    is_favored: bool,
}

impl LongScans {
    /// Returns the part of a reserve that is open to a client, given who has the long scans.
    pub(crate) fn reserve_for(&self, client: ClientId, reserve: usize) -> usize {
        self.0.lock().shares.reserve_for(client, 1, reserve)
    }

    fn register(&self, client: ClientId) -> Place {
        let (mut registry, key) = (self.0.lock(), (client.user(), thread::current().id()));
        let queue = registry.queues.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            let open_turns = Arc::new(Semaphore::new(MAX_OPEN_TURNS));
            Arc::new(Queue { open_turns, state: Mutex::default() })
        });
        registry.queues.insert(key, Arc::downgrade(&queue));
        registry.shares.add(client, 1);
        registry.last_number += 1;
        Place { queue, key, number: registry.last_number, since: Instant::now() }
    }

    fn unregister(&self, client: ClientId, Place { queue, key, .. }: Place) {
        let mut registry = self.0.lock();
        registry.shares.remove(client, 1);
        drop(queue);
        if registry.queues.get(&key).is_some_and(|queue| queue.strong_count() == 0) {
            registry.queues.remove(&key);
        }
    }
}

impl Scan {
    pub(super) fn new(all: Arc<LongScans>, client: ClientId) -> Scan {
        Scan { all, client, progress: Mutex::default() }
    }

    pub(crate) fn set_deadline(&self, deadline: Instant) {
        self.progress.lock().deadline = Some(deadline);
    }

    pub(super) fn add_keys(&self, keys: usize) {
        self.progress.lock().keys += keys;
    }

    /// Lets other tasks run if the request has read a full batch since it last did. A long scan also waits for its turn then.
    pub(super) async fn pause_if_due(&self) -> Option<Turn> {
        let keys = {
            let mut progress = self.progress.lock();
            if progress.keys < progress.keys_at_last_pause + BATCH_KEYS {
                return None;
            }
            progress.keys_at_last_pause = progress.keys;
            progress.keys
        };
        if keys < FREE_KEYS {
            yield_now().await;
            return None;
        }
        let (turn, until) = self.ask_for_turn();
        let turn = timeout_at(until, turn).await.ok()?.ok()?;
        self.progress.lock().is_favored |= turn.is_favored;
        Some(turn)
    }

    /// Joins the queue. Returns the turn to come, and the time until which to wait for it.
    fn ask_for_turn(&self) -> (oneshot::Receiver<Turn>, Instant) {
        let Progress { keys, deadline, place, is_favored, .. } = &mut *self.progress.lock();
        let Place { queue, number, since, .. } =
            place.get_or_insert_with(|| self.all.register(self.client));
        let halfway = deadline.map(|at| *since + at.saturating_duration_since(*since) / 2);
        let (turn, granted) = oneshot::channel();
        let mut state = queue.state.lock();
        state.waiting.push(Waiter {
            number: *number,
            connection: self.client.connection(),
            keys: *keys,
            is_favored: *is_favored,
            halfway,
            turn,
        });
        if !std::mem::replace(&mut state.has_dispatcher, true) {
            tokio::spawn(dispatch(Arc::downgrade(queue), queue.open_turns.clone()));
        }
        (granted, deadline.unwrap_or_else(|| Instant::now() + MAX_WAIT))
    }
}

impl Drop for Scan {
    fn drop(&mut self) {
        if let Some(place) = self.progress.lock().place.take() {
            self.all.unregister(self.client, place);
        }
    }
}

/// Grants one turn in each round of the scheduler, until no scan waits. The scan that had the last turn is back in time for the next.
async fn dispatch(queue: Weak<Queue>, open_turns: Arc<Semaphore>) {
    loop {
        let permit = open_turns.clone().acquire_owned().await;
        let _permit = permit.expect("the semaphore is never closed");
        yield_now().await;
        let Some(queue) = queue.upgrade() else { return };
        let mut state = queue.state.lock();
        let Some((waiter, is_favored)) = state.take_next() else {
            state.has_dispatcher = false;
            return;
        };
        drop(waiter.turn.send(Turn { _permit, is_favored }));
    }
}

impl QueueState {
    /// Removes the scan whose turn it is. Also returns whether it was chosen as the oldest.
    fn take_next(&mut self) -> Option<(Waiter, bool)> {
        self.turns += 1;
        let is_for_oldest = !self.turns.is_multiple_of(SHORTEST_SCAN_PERIOD);
        if !is_for_oldest {
            self.waiting.retain(|waiter| !waiter.turn.is_closed());
        }
        let (waiting, now) = (self.waiting.iter().enumerate(), Instant::now());
        let (position, _) = if is_for_oldest {
            waiting.min_by_key(|(_, waiter)| (waiter.standing(now), waiter.number))?
        } else {
            let mut scans = HashMap::<u64, usize>::new();
            self.waiting
                .iter()
                .for_each(|waiter| *scans.entry(waiter.connection).or_default() += 1);
            waiting.min_by_key(|(_, waiter)| {
                (waiter.keys * scans[&waiter.connection], waiter.number)
            })?
        };
        Some((self.waiting.swap_remove(position), is_for_oldest))
    }
}

/// The classes of scans, in the order in which their oldest is chosen.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Standing {
    Favored,
    InTime,
    Late,
}

impl Waiter {
    fn standing(&self, now: Instant) -> Standing {
        if self.is_favored {
            Standing::Favored
        } else if self.halfway.is_none_or(|halfway| now < halfway) {
            Standing::InTime
        } else {
            Standing::Late
        }
    }
}

#[cfg(test)]
mod tests;
