//! The queue in which the writes of clients wait for a permit to be proposed or forwarded.
//!
//! The log cannot be reordered, so a write waits for all that were proposed before it. A node therefore keeps only as much work
//! in flight as the log and the store need to stay busy. The rest waits here, and is served fairly by cost: among users, and
//! within a user's share among its connections. The writes of one connection start in their order, but a large one
//! may then be overtaken on its way to the leader, unless it was abandoned (`super::order`).
//!
//! A forwarded write passes the queues of both nodes. That of the follower keeps the connection to the leader free. On either
//! node, a [`Window`] also limits the bytes to what the network and the disks have been carrying.
//!
//! Renewals have a lane of their own, with the same limits. The cluster's own commands, such as expiry, do not wait here.

mod transit;

use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

pub use self::transit::Transit;
use super::cost;
use super::fair_queue::{FairQueue, Fifo, Queue};
use super::order::AbandonedWrites;
use super::service_time::{ServiceTime, Start};
use super::shares::{ClientId, Shares};
use super::window::Window;
use super::withdrawals::Withdrawals;
use crate::env::Random;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::KvReader;
use crate::sync::Mutex;
use crate::types::Operation;

/// The cost that a leader keeps in flight if entries commit at once.
const LEADER_LIMIT: Duration = Duration::from_millis(25);

/// That limit grows by this many commit latencies, which keeps a long link full.
const COMMIT_LATENCIES: u32 = 2;

/// The cost that a follower keeps in flight. It is 50 MB of values, less than the leader reads ahead from a connection.
const FOLLOWER_LIMIT: Duration = Duration::from_millis(200);

/// The most that a follower counts for a write, beyond its bytes. An expensive write may wait long at the leader, and must not
/// keep other clients from reaching that queue.
const MAX_FORWARDED_WORK: Duration = Duration::from_millis(1);

/// The duration of a pause for a slow follower. Writes up to the leader's limit start between two pauses.
const PAUSE: Duration = Duration::from_millis(100);

/// The cost from which a write waits for the end of a pause: that of 50 keys, or of a value of about 60 KB.
const MIN_PAUSED_COST: Duration = Duration::from_micros(250);

/// The size from which a write, or the response to a forwarded one, counts against the window. The limit on the number of writes
/// bounds the smaller ones.
const MIN_WINDOWED_BYTES: u64 = 512;

#[derive(Default)]
pub struct WriteQueue {
    reader: Option<KvReader>,
    commit_latency_micros: AtomicU64,
    /// The [`Destination`] of the last write.
    destination: AtomicU8,
    pub withdrawals: Withdrawals,
    pub abandoned: Arc<AbandonedWrites>,
    writes: Mutex<Lane>,
    renewals: Mutex<Lane>,
    probe_is_due: Notify,
}

/// The next stage of the writes that leave the queue, which determines how many may be in flight.
#[derive(Clone, Copy)]
pub enum Destination {
    /// This node is the leader.
    OwnLog,
    /// Another node, which ranks forwarded writes by their connections.
    Leader,
}

/// The limit on the writes in flight.
#[derive(Clone, Copy)]
enum Limit {
    Cost(Duration),
    ForwardingCost(Duration),
}

/// The limits on the number of writes of this node's own clients.
#[derive(Clone, Copy)]
pub struct Capacity {
    pub in_flight: usize,
    /// The writes that are in flight or wait. Beyond this, only light clients are accepted ([`Shares::reserve_for`]).
    pub total: usize,
    /// The further writes that light clients may have.
    pub reserve: usize,
}

/// The error of a write that was neither proposed nor forwarded, because the queue was full or too little of its time was left.
#[derive(Debug, PartialEq, Eq)]
pub struct NoPermit;

/// A write that waits or is in flight. Dropping it makes room for others.
pub struct WritePermit {
    queue: Arc<WriteQueue>,
    load: Load,
    is_renewal: bool,
    uses_reserve: bool,
    /// The place in the queue, until the write is known to have left it.
    place: Option<(ClientId, u64)>,
    /// Set if the write has waited. Only such writes show the service time of an overload.
    start: Option<Start>,
    /// Whether it has waited for more than a tenth of its time.
    has_waited_long: bool,
}

/// The load that a write adds to its lane.
#[derive(Clone, Copy)]
struct Load {
    /// The cost by which it is ranked.
    cost: Duration,
    /// The part of the cost that counts while it is in flight to a [`Destination::Leader`].
    forwarding_cost: Duration,
    windowed_bytes: u64,
    /// The same, and on a leader the records that it returns.
    memory_bytes: u64,
    /// [`Capacity::in_flight`], or `None` for a forwarded write, which counts on the node of its client.
    max_own_writes: Option<usize>,
}

#[derive(Default)]
struct Lane {
    waiting: FairQueue<FairQueue<Fifo<Waiter>>>,
    /// The cost of the waiting writes, in nanoseconds.
    shares: Shares,
    last_number: u64,
    /// Both sums are kept, because an election changes which one counts, also for the writes that have already started.
    cost_in_flight: Duration,
    forwarding_cost_in_flight: Duration,
    windowed_bytes_in_flight: u64,
    /// The part of those bytes that the leader has confirmed, and that wait in its queue and not in the connection.
    bytes_at_leader: u64,
    memory_bytes_in_flight: u64,
    max_memory_bytes: Option<u64>,
    window: Window,
    service_time: ServiceTime,
    own_in_flight: usize,
    own_total: usize,
    reserve_in_use: usize,
    is_paused: bool,
}

struct Waiter {
    client: ClientId,
    load: Load,
    since: Instant,
    start: oneshot::Sender<Start>,
}

impl WriteQueue {
    /// Creates a queue in which further writes wait while `max_bytes` are in flight.
    pub fn new(reader: KvReader, random: &dyn Random, max_bytes: usize) -> WriteQueue {
        let withdrawals = Withdrawals::starting_at(random.next_u64());
        let queue = WriteQueue { reader: Some(reader), withdrawals, ..WriteQueue::default() };
        queue.lane(false).max_memory_bytes = Some(max_bytes as u64);
        queue
    }

    /// Waits for the permit of a write that must be done by `deadline`. `capacity` is `None` for a forwarded write. Dropping the
    /// future withdraws the write.
    pub async fn enter(
        self: &Arc<Self>,
        operation: &Operation,
        client: impl FnOnce() -> ClientId,
        capacity: Option<Capacity>,
        deadline: Instant,
    ) -> Result<WritePermit, NoPermit> {
        let bytes = self.windowed_bytes(operation);
        let cost =
            cost::estimate(operation, self.reader.as_ref()) + cost::of_response(bytes.response);
        let load = Load {
            cost,
            forwarding_cost: cost.min(cost::of_bytes(operation) + MAX_FORWARDED_WORK),
            windowed_bytes: bytes.total(),
            memory_bytes: bytes.total() + self.local_response_bytes(operation),
            max_own_writes: capacity.map(|capacity| capacity.in_flight),
        };
        let (mut permit, start) = self.join(load, operation.is_renewal(), client, capacity)?;
        if let Some(start) = start {
            // Boxed, so that the future of a write that does not wait has no timer.
            Box::pin(permit.wait_for(start, deadline)).await?;
        }
        Ok(permit)
    }

    /// Records the time in which this node's entries commit if they wait for no others.
    pub(crate) fn set_commit_latency(&self, latency: Duration) {
        self.commit_latency_micros.store(latency.as_micros() as u64, Ordering::Relaxed);
    }

    /// Records where a write is being sent. Each write reports that, so the limit follows the role of the node.
    pub(crate) fn set_destination(&self, destination: Destination) {
        if self.has_destination(destination) {
            return;
        }
        self.destination.store(destination as u8, Ordering::Relaxed);
        self.lane(false).window.reset();
        for is_renewal in [true, false] {
            self.lane(is_renewal).start_waiters(self.limit());
        }
    }

    /// Holds back expensive writes for a moment, so that a follower can catch up. A pause is never extended, and begins only
    /// in an overload, when writes are already waiting.
    pub(crate) fn pause_expensive_writes(self: &Arc<Self>) {
        let mut lane = self.lane(false);
        if lane.is_paused || lane.shares.total() == 0 {
            return;
        }
        lane.is_paused = true;
        let queue = self.clone();
        tokio::spawn(async move {
            sleep(PAUSE).await;
            let mut lane = queue.lane(false);
            lane.is_paused = false;
            lane.start_waiters(queue.limit());
        });
    }

    /// Returns the longest time for which a renewal has been waiting.
    pub(crate) fn renewal_delay(&self) -> Duration {
        let lane = self.lane(true);
        let connections = lane.waiting.flows().flat_map(FairQueue::flows);
        let oldest = connections.filter_map(|fifo| Some(fifo.peek()?.1.since)).min();
        oldest.map_or(Duration::ZERO, |since| since.elapsed())
    }

    /// Starts a write, or queues it and returns the signal of its start.
    fn join(
        self: &Arc<Self>,
        load: Load,
        is_renewal: bool,
        client: impl FnOnce() -> ClientId,
        capacity: Option<Capacity>,
    ) -> Result<(WritePermit, Option<oneshot::Receiver<Start>>), NoPermit> {
        let permit = |uses_reserve, place| WritePermit {
            queue: self.clone(),
            load,
            is_renewal,
            uses_reserve,
            place,
            start: None,
            has_waited_long: false,
        };
        let (mut lane, limit) = (self.lane(is_renewal), self.limit());
        if lane.shares.total() == 0 && lane.has_room_for(load, limit) {
            lane.own_total += load.own_writes();
            lane.start(load);
            return Ok((permit(false, None), None));
        }
        let client =
            if planted(PlantedBug::WritesWaitInOrder) { ClientId::default() } else { client() };
        let exceeded = capacity.filter(|capacity| lane.own_total >= capacity.total);
        if exceeded.is_some_and(|capacity| {
            lane.reserve_in_use >= lane.shares.reserve_for(client, load.nanos(), capacity.reserve)
        }) {
            return Err(NoPermit);
        }
        lane.own_total += load.own_writes();
        lane.reserve_in_use += usize::from(exceeded.is_some());
        let (start, started) = oneshot::channel();
        let number = lane.push(Waiter { client, load, since: Instant::now(), start });
        lane.start_waiters(limit);
        Ok((permit(exceeded.is_some(), Some((client, number))), Some(started)))
    }

    fn limit(&self) -> Limit {
        if self.has_destination(Destination::OwnLog) {
            Limit::Cost(LEADER_LIMIT + COMMIT_LATENCIES * self.commit_latency())
        } else {
            Limit::ForwardingCost(FOLLOWER_LIMIT)
        }
    }

    pub(crate) fn commit_latency(&self) -> Duration {
        Duration::from_micros(self.commit_latency_micros.load(Ordering::Relaxed))
    }

    fn has_destination(&self, destination: Destination) -> bool {
        self.destination.load(Ordering::Relaxed) == destination as u8
    }

    fn lane(&self, is_renewal: bool) -> MutexGuard<'_, Lane> {
        let lane = if is_renewal { &self.renewals } else { &self.writes };
        lane.lock()
    }
}

impl WritePermit {
    /// Waits until the write may start. Fails if it would then miss its deadline, and so end with an unknown outcome.
    async fn wait_for(
        &mut self,
        start: oneshot::Receiver<Start>,
        deadline: Instant,
    ) -> Result<(), NoPermit> {
        let queued_at = Instant::now();
        let tenth = deadline.saturating_duration_since(queued_at) / 10;
        let started = timeout_at(deadline - tenth, start).await;
        let start = started.ok().and_then(Result::ok).ok_or(NoPermit)?;
        self.place = None;
        // A write that has hardly waited is always tried. It has the best chance, and it corrects an outdated estimate.
        // A renewal is of use even if its response is late.
        let waited = start.at - queued_at;
        self.has_waited_long = waited > tenth;
        if self.has_waited_long && !self.is_renewal {
            let required = self.queue.lane(false).service_time.required(start, waited);
            if start.at + required > deadline {
                return Err(NoPermit);
            }
        }
        self.start = Some(start);
        Ok(())
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        let mut lane = self.queue.lane(self.is_renewal);
        let was_waiting = self.place.is_some_and(|(client, number)| lane.withdraw(client, number));
        if !was_waiting {
            lane.finish(self.load);
        }
        if let Some(start) = self.start.filter(|start| !lane.window.was_in_slow_start(start.at)) {
            lane.service_time.record(start, self.has_waited_long);
        }
        lane.own_total -= self.load.own_writes();
        lane.reserve_in_use -= usize::from(self.uses_reserve);
        lane.start_waiters(self.queue.limit());
    }
}

impl Load {
    fn own_writes(self) -> usize {
        usize::from(self.max_own_writes.is_some())
    }

    fn nanos(self) -> u64 {
        self.cost.as_nanos() as u64
    }
}

impl Lane {
    /// Returns whether a write may start. It may then exceed the limit, or an expensive one would never start.
    fn has_room_for(&self, load: Load, limit: Limit) -> bool {
        let is_below_limit = match limit {
            Limit::Cost(max) => self.cost_in_flight < max,
            Limit::ForwardingCost(max) => self.forwarding_cost_in_flight < max,
        };
        let has_memory = self.max_memory_bytes.is_none_or(|max| self.memory_bytes_in_flight < max);
        is_below_limit
            && (load.memory_bytes == 0 || has_memory)
            && (load.windowed_bytes == 0 || self.window.has_room_after(self.transit_bytes()))
            && !(self.is_paused && load.cost >= MIN_PAUSED_COST)
            && load.max_own_writes.is_none_or(|max_writes| self.own_in_flight < max_writes)
    }

    /// Returns the bytes in the connection to the leader, or on a leader those in its log.
    fn transit_bytes(&self) -> u64 {
        // An embedding application may forward writes that have no permit.
        self.windowed_bytes_in_flight.saturating_sub(self.bytes_at_leader)
    }

    fn start(&mut self, load: Load) {
        self.windowed_bytes_in_flight += load.windowed_bytes;
        self.memory_bytes_in_flight += load.memory_bytes;
        self.cost_in_flight += load.cost;
        self.forwarding_cost_in_flight += load.forwarding_cost;
        self.own_in_flight += load.own_writes();
    }

    fn finish(&mut self, load: Load) {
        self.windowed_bytes_in_flight -= load.windowed_bytes;
        self.memory_bytes_in_flight -= load.memory_bytes;
        self.cost_in_flight -= load.cost;
        self.forwarding_cost_in_flight -= load.forwarding_cost;
        self.own_in_flight -= load.own_writes();
    }

    fn start_waiters(&mut self, limit: Limit) {
        while self.waiting.peek().is_some_and(|(_, next)| self.has_room_for(next.load, limit))
            && let Some(waiter) = self.waiting.pop()
        {
            self.shares.remove(waiter.client, waiter.load.nanos());
            self.start(waiter.load);
            // If the caller has just gone, its `WritePermit` is about to be dropped.
            let start = Start { at: Instant::now(), cost_in_flight: self.cost_in_flight };
            let _ = waiter.start.send(start);
        }
    }

    /// Queues a write, and returns the number by which it can be withdrawn.
    fn push(&mut self, waiter: Waiter) -> u64 {
        self.last_number += 1;
        let (client, number) = (waiter.client, self.last_number);
        self.shares.add(client, waiter.load.nanos());
        let entry = (waiter.load.cost, waiter);
        self.update(client, |fifo| fifo.insert(number, entry));
        number
    }

    /// Removes a write from the queue. Returns `false` if it has already started.
    fn withdraw(&mut self, client: ClientId, number: u64) -> bool {
        let withdrawn = self.update(client, |fifo| fifo.remove(&number));
        withdrawn.map(|(_, waiter)| self.shares.remove(client, waiter.load.nanos())).is_some()
    }

    fn update<T>(&mut self, client: ClientId, change: impl FnOnce(&mut Fifo<Waiter>) -> T) -> T {
        self.waiting.update(client.user, |user| user.update(client.connection, change))
    }
}

#[cfg(test)]
mod tests;
