//! The limits on client connections.
//!
//! Each API has its own limit, `limits.max_connections`, and both draw on one budget of file descriptors. An API may use
//! nearly all of that budget. It leaves the other a few, so that an operator can still reach the node.
//!
//! A connection also needs its memory, from a budget that all clients share (`admission::clients`). The first few
//! of each API are outside it, for the same reason.
//!
//! At a limit, the connections that have been idle longest make room (`activity`). Meanwhile, or if none is idle, a new connection
//! waits in the `lobby`, where probes are answered. While any waits, HTTP/1.1 clients give up their connections after each response.

mod activity;
mod lobby;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SetOnce};
use tokio::time::{sleep, timeout};

use self::activity::{Activity, Entry};
pub(crate) use self::activity::{Api, Busy, OpenConnections};
use self::lobby::Lobby;
use super::Frontend;
use super::admission::SlowClients;
use super::refusal::Refusal;
use crate::memory::{self, Charge};
use crate::metrics::{Limit, Metrics};

/// The descriptors that each API leaves to the other, but at most a quarter of the budget.
const LEFT_TO_OTHER_API: usize = 64;

/// The interval at which a waiting connection looks for an idle one again, and reports the limit if there is none.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// The lobby has one place for this many descriptors of the budget, within the bounds below. They come from those that are set aside
/// for peers, of which a cluster uses few.
const DESCRIPTORS_PER_PLACE: usize = 32;
const MIN_PLACES: usize = 4;
const MAX_PLACES: usize = 64;

/// The requests of one connection that may wait in the lobby.
const MAX_WAITING_REQUESTS: usize = 64;

/// The file descriptors that a node's client connections may use.
pub(crate) struct DescriptorBudget {
    shared: Pool,
    max_per_api: usize,
}

impl DescriptorBudget {
    pub(crate) fn new(descriptors: usize, serves_both_apis: bool) -> DescriptorBudget {
        let left = if serves_both_apis { LEFT_TO_OTHER_API.min(descriptors / 4) } else { 0 };
        DescriptorBudget {
            shared: Pool::new(descriptors, Limit::OpenFiles),
            max_per_api: descriptors - left,
        }
    }
}

/// The connection limit of one API.
pub(crate) struct ConnectionLimit {
    api: Api,
    /// A connection needs a permit of its API, and then one of the descriptors that the APIs share.
    own: Pool,
    shared: Option<Pool>,
    /// The budget for the memory of connections.
    memory: Arc<memory::Pool>,
    /// The slots of the connections that are outside that budget.
    exempt: Arc<Semaphore>,
    open: Arc<OpenConnections>,
    slow: SlowClients,
    lobby: Lobby,
    metrics: Arc<Metrics>,
}

/// The right to keep one connection open.
struct ConnectionPermit {
    _slots: [Option<OwnedSemaphorePermit>; 3],
    memory: Option<Charge>,
}

/// A connection that has been accepted, with its permit or with a place in the lobby.
pub(crate) struct Admitted {
    pub handle: ConnectionHandle,
    ticket: Ticket,
}

enum Ticket {
    Permit(ConnectionPermit),
    Place(OwnedSemaphorePermit, BoxFuture<'static, ConnectionPermit>),
}

/// The handle through which requests mark their connection as busy, and learn whether it is within the limit.
#[derive(Clone)]
pub(crate) struct ConnectionHandle {
    limit: Arc<ConnectionLimit>,
    activity: Arc<Activity>,
    /// For a connection that began in the lobby: whether it got its permit, once that is decided.
    has_permit: Option<Arc<SetOnce<bool>>>,
}

impl ConnectionLimit {
    /// Creates the limit of an API. That of the monitoring ports is outside all budgets, so that it passes when clients have used
    /// those up.
    pub(crate) fn new(api: Api, frontend: &Frontend, max_connections: usize) -> Arc<Self> {
        let DescriptorBudget { shared, max_per_api } = &frontend.descriptors;
        let (own, shared) = if api == Api::Monitoring {
            (Pool::new(max_connections, Limit::MonitoringConnections), None)
        } else if max_connections < *max_per_api {
            (Pool::new(max_connections, Limit::Connections), Some(shared.clone()))
        } else {
            (Pool::new(*max_per_api, Limit::OpenFiles), Some(shared.clone()))
        };
        let exempt = if shared.is_some() { LEFT_TO_OTHER_API } else { max_connections };
        let places = (max_per_api / DESCRIPTORS_PER_PLACE).clamp(MIN_PLACES, MAX_PLACES);
        Arc::new(ConnectionLimit {
            api,
            own,
            shared,
            memory: frontend.admission.clients.pool.clone(),
            exempt: Arc::new(Semaphore::new(exempt)),
            open: frontend.admission.clients.connections.clone(),
            slow: frontend.admission.clients.slow.clone(),
            lobby: Lobby::new(places, frontend.options.timeouts.request),
            metrics: frontend.metrics.clone(),
        })
    }

    /// Returns the most connections that can be open.
    pub(crate) fn capacity(&self) -> usize {
        self.own.capacity
    }

    /// Waits until one more connection, which takes `cost_bytes` of memory, may be read. The server must bound the number of
    /// connections that wait here, and leave further ones in the kernel's backlog.
    pub(crate) async fn admit(self: &Arc<Self>, cost_bytes: usize) -> Admitted {
        let mut acquiring = self.clone().acquire(cost_bytes).boxed();
        let ticket = tokio::select! {
            biased;
            permit = &mut acquiring => Ticket::Permit(permit),
            place = self.lobby.take_place() => Ticket::Place(place, acquiring),
        };
        let has_permit = matches!(ticket, Ticket::Place(..)).then(Arc::default);
        let (limit, activity) = (self.clone(), Activity::new());
        Admitted { handle: ConnectionHandle { limit, activity, has_permit }, ticket }
    }

    async fn acquire(self: Arc<Self>, cost_bytes: usize) -> ConnectionPermit {
        let own = self.acquire_slot(&self.own, |other| other.api == self.api).await;
        let shared = match &self.shared {
            Some(pool) => Some(self.acquire_slot(pool, |other| other.api != Api::Monitoring).await),
            None => None,
        };
        let exempt = self.exempt.clone().try_acquire_owned().ok();
        let memory =
            if exempt.is_some() { None } else { Some(self.acquire_memory(cost_bytes).await) };
        ConnectionPermit { _slots: [Some(own), shared, exempt], memory }
    }

    async fn acquire_slot(
        &self,
        pool: &Pool,
        frees_one: impl Fn(&Entry) -> bool,
    ) -> OwnedSemaphorePermit {
        if let Ok(permit) = pool.permits.clone().try_acquire_owned() {
            return permit;
        }
        let permit = self.make_room(pool.limit, frees_one, 0, pool.permits.clone().acquire_owned());
        permit.await.expect("the semaphore is never closed")
    }

    async fn acquire_memory(&self, len_bytes: usize) -> Charge {
        if let Some(charge) = self.memory.take_within(len_bytes, self.memory.limit_bytes()) {
            return charge;
        }
        let taking = self.memory.clone().take(len_bytes);
        self.make_room(Limit::ClientMemory, |other| other.memory_bytes > 0, len_bytes, taking).await
    }

    /// Closes `eligible` idle connections until `waiting` resolves. Reports `limit` while there is none.
    async fn make_room<T>(
        &self,
        limit: Limit,
        eligible: impl Fn(&Entry) -> bool,
        len_bytes: usize,
        waiting: impl Future<Output = T>,
    ) -> T {
        let mut waiting = pin!(waiting);
        loop {
            let has_closed = self.open.close_idle(&eligible, len_bytes);
            self.metrics.limit_reached(if has_closed { Limit::IdleConnections } else { limit });
            if !has_closed && limit == Limit::ClientMemory {
                self.slow.reclaim();
            }
            if let Ok(result) = timeout(RETRY_INTERVAL, &mut waiting).await {
                return result;
            }
        }
    }
}

impl Admitted {
    /// Runs `serving` until it ends, or until the connection is refused or must make room. It then has `grace` to close in order.
    pub(crate) async fn serve(self, serving: impl Future, grace: Duration) {
        let Admitted { handle: ConnectionHandle { limit, activity, has_permit }, ticket } = self;
        let holding = async {
            let permit = match ticket {
                Ticket::Permit(permit) => permit,
                Ticket::Place(_place, acquiring) => {
                    // Boxed, because every connection holds this future.
                    let permit = Box::pin(limit.lobby.wait_for(acquiring)).await;
                    has_permit.inspect(|decision| _ = decision.set(permit.is_some()));
                    let Some(permit) = permit else {
                        let is_busy = || activity.requests() > 0;
                        return Box::pin(limit.lobby.until_place_is_lost(is_busy)).await;
                    };
                    permit
                }
            };
            let memory_bytes = permit.memory.as_ref().map_or(0, Charge::len_bytes);
            let entry = Entry { activity: activity.clone(), api: limit.api, memory_bytes };
            let _listed = limit.open.add(entry);
            loop {
                activity.until_evicted().await;
                if !grace.is_zero() {
                    Box::pin(sleep(grace)).await;
                }
                if activity.is_evicted() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            _ = serving => {}
            () = holding => {}
        }
    }
}

impl ConnectionHandle {
    /// Keeps the connection from being closed as an idle one, until the result is dropped.
    pub(crate) fn begin_request(&self) -> Busy {
        self.activity.begin()
    }

    /// Resolves when the connection must make room.
    pub(crate) async fn until_evicted(&self) {
        self.activity.until_evicted().await;
    }

    /// Returns whether the connection is beyond the limit. Only a probe may be served then, and ends the connection.
    pub(crate) fn is_in_lobby(&self) -> bool {
        self.has_permit.as_ref().is_some_and(|decision| decision.get() != Some(&true))
    }

    /// Returns whether a connection that carries one request at a time should end after this one.
    pub(crate) fn should_give_way(&self) -> bool {
        self.is_in_lobby() || self.limit.lobby.has_waiters()
    }

    /// Waits until the connection is within the limit.
    pub(crate) async fn wait_for_permit(&self) -> Result<(), Refusal> {
        let Some(decision) = self.has_permit.as_ref().filter(|_| self.is_in_lobby()) else {
            return Ok(());
        };
        let has_permit = self.activity.requests() <= MAX_WAITING_REQUESTS && *decision.wait().await;
        has_permit.ok_or_else(|| {
            let detail = "this node has reached its limit on connections, and none of them is idle; try again later, or use \
                another member";
            Refusal::Overloaded(detail.into())
        })
    }
}

#[derive(Clone)]
struct Pool {
    permits: Arc<Semaphore>,
    capacity: usize,
    limit: Limit,
}

impl Pool {
    fn new(capacity: usize, limit: Limit) -> Pool {
        let capacity = capacity.clamp(1, Semaphore::MAX_PERMITS);
        Pool { permits: Arc::new(Semaphore::new(capacity)), capacity, limit }
    }
}
