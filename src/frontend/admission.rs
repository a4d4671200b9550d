//! Admission control: permits, which limit the number of concurrent requests, and the *byte budget*, which limits the
//! memory of their bodies (`byte_budget`). The permits of writes come from the node's write queue
//! ([`super::node::write`]).
//!
//! Actor mailboxes give no backpressure here (their limit is per sender, and each request is a sender), so the limits
//! are enforced before a request is sent to an actor. Other HTTP requests never wait for a permit: a saturated node responds
//! with 429 at once, and the client decides whether to retry. etcd clients open many calls at once and expect queueing,
//! so their calls wait in FIFO order (`queue_read`).
//!
//! A read holds its permit from requesting a view until the response is built. Permits are acquired after the body
//! has arrived, so that slow senders cannot exhaust them. Long scans can, so there is a reserve for the clients that have few of those.
//!
//! The responses of the etcd API have a separate budget, for which they wait ([`super::responses`]).
//!
//! Connections, streams and watches share a budget of memory (`clients`). It also takes over the memory of slow transfers
//! (`slow_clients`). One user gets only a share of the watches and the streams (`user_shares`).
//!
//! Traffic between the members of an eventually consistent store also has its own budget, so that members and clients
//! cannot starve each other.

mod arriving_body;
mod byte_budget;
mod clients;
mod slow_clients;
mod unsent;
mod user_shares;
mod waiting_room;

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::arriving_body::ArrivingBody;
use self::byte_budget::ByteBudget;
pub(crate) use self::byte_budget::{MemoryHold, STEP_BYTES, UNCOUNTED_BYTES};
pub(crate) use self::clients::{ClientMemory, Subscription};
pub(crate) use self::slow_clients::{NoRoom, Pace, SlowClients, Transfer};
pub(crate) use self::unsent::{MAX_UNMONITORED_BYTES, ResponseMemory, TooSlow, Unsent};
use self::user_shares::{Amount, UserShare, UserShares};
pub(crate) use self::waiting_room::WaitingRoom;
use super::options::Options;
use super::reads::LongScans;
use super::refusal::Refusal;
use super::responses::{Reservation, ResponseBudget};
use super::{access_control, trace};
use crate::memory::{Charge, MemoryPlan};
use crate::metrics::{Limit, Metrics, RefusalReason};

/// The reserve of the byte budget is one in this many bytes. The rest holds the JSON response with the largest value. The reserve
/// of read permits has the same proportion.
const RESERVE_DIVISOR: usize = 8;

/// The maximum number of concurrent cluster changes. They are rare and serialized by the leader. A separate limit lets
/// a broken member be removed while writes are being refused.
const MAX_INFLIGHT_ADMIN: usize = 16;

/// The maximum number of concurrent backups. Each pins an old state of the store and reads all of it from disk.
const MAX_BACKUPS: usize = 2;

/// The maximum number of concurrent linearizable reads with which this node catches up in order to verify credentials
/// that it does not know yet. A separate limit keeps unauthenticated clients from using up the read permits of users.
const MAX_AUTH_READS: usize = 256;

/// A slot for one request of a kind, released on drop.
pub(crate) type Permit = OwnedSemaphorePermit;

/// The slot and the memory of one watch, released on drop.
pub(crate) struct WatchPermit {
    _slot: Permit,
    _memory: StreamPermit,
}

/// The memory of one stream, released on drop.
pub(crate) struct StreamPermit {
    _memory: Charge,
    _share: Option<UserShare>,
}

/// The permits and the byte budget of one server, shared by its workers.
pub(crate) struct Admission {
    reads: Arc<Semaphore>,
    reserved_reads: Arc<Semaphore>,
    read_reserve: usize,
    pub(super) long_scans: Arc<LongScans>,
    admin: Arc<Semaphore>,
    watchers: Arc<Semaphore>,
    user_shares: UserShares,
    backups: Arc<Semaphore>,
    auth_reads: Arc<Semaphore>,
    pub(crate) clients: ClientMemory,
    pub(crate) waiting: WaitingRoom,
    bytes: Arc<ByteBudget>,
    member_bytes: Arc<ByteBudget>,
    responses: Arc<ResponseBudget>,
    metrics: Arc<Metrics>,
}

impl Admission {
    pub(crate) fn new(
        options: &Options,
        memory: &MemoryPlan,
        clients: ClientMemory,
        metrics: Arc<Metrics>,
    ) -> Admission {
        // `Semaphore::new` panics above `MAX_PERMITS`.
        let permits = |count: usize| Arc::new(Semaphore::new(count.min(Semaphore::MAX_PERMITS)));
        let budget_bytes = memory.body_bytes().min(options.max_body_bytes_in_flight as usize);
        let reserve_bytes = budget_bytes / RESERVE_DIVISOR / STEP_BYTES * STEP_BYTES;
        let reserved_reads = permits(options.limits.max_inflight_reads / RESERVE_DIVISOR);
        let waiting = WaitingRoom::new(memory, &clients);
        let byte_budget = |total_bytes, reserve_bytes| {
            let (waiting, slow) = (waiting.clone(), clients.slow.clone());
            ByteBudget::new(total_bytes, reserve_bytes, memory, waiting, slow, metrics.clone())
        };
        Admission {
            reads: permits(options.limits.max_inflight_reads),
            read_reserve: reserved_reads.available_permits(),
            reserved_reads,
            long_scans: Arc::default(),
            admin: permits(MAX_INFLIGHT_ADMIN),
            watchers: permits(options.limits.max_watchers),
            user_shares: UserShares::default(),
            backups: permits(MAX_BACKUPS),
            auth_reads: permits(MAX_AUTH_READS),
            bytes: byte_budget(budget_bytes, reserve_bytes),
            member_bytes: byte_budget(memory.replication_bytes(), 0),
            responses: ResponseBudget::new(
                memory.response_bytes().min(budget_bytes),
                memory.small_response_bytes().min(budget_bytes / 4),
                metrics.clone(),
            ),
            clients,
            waiting,
            metrics,
        }
    }

    /// Creates the limits of a server that has no node, for tests and fuzzing.
    pub(crate) fn without_node(options: &Options, metrics: Arc<Metrics>) -> Admission {
        let memory = MemoryPlan::assumed();
        Admission::new(options, &memory, ClientMemory::new(&memory), metrics)
    }

    pub(crate) fn read(&self) -> Result<Permit, Refusal> {
        self.try_read().ok_or_else(|| self.overloaded(Limit::Reads))
    }

    /// Waits in FIFO order for a read permit, at most until `deadline`. The caller must limit the number of waiters.
    pub(crate) async fn queue_read(&self, deadline: Instant) -> Result<Permit, Refusal> {
        match self.try_read() {
            Some(permit) => Ok(permit),
            None => self.queue(&self.reads, Limit::Reads, deadline).await,
        }
    }

    fn try_read(&self) -> Option<Permit> {
        self.reads.clone().try_acquire_owned().ok().or_else(|| {
            let in_use = self.read_reserve - self.reserved_reads.available_permits();
            let open = self.long_scans.reserve_for(trace::client(), self.read_reserve);
            (in_use < open).then(|| self.reserved_reads.clone().try_acquire_owned().ok())?
        })
    }

    /// Waits in FIFO order for a permit for an authentication read, at most until `deadline`.
    pub(crate) async fn queue_auth_read(&self, deadline: Instant) -> Result<Permit, Refusal> {
        self.queue(&self.auth_reads, Limit::Logins, deadline).await
    }

    pub(crate) fn admin(&self) -> Result<Permit, Refusal> {
        self.permit(&self.admin, Limit::Admin)
    }

    /// Acquires a permit for the lifetime of a watch.
    pub(crate) fn watcher(&self) -> Result<WatchPermit, Refusal> {
        self.watcher_of(0)
    }

    /// Like [`Admission::watcher`], for a watch whose range has bounds of `key_bytes` in total.
    pub(crate) fn watcher_of(&self, key_bytes: usize) -> Result<WatchPermit, Refusal> {
        let _slot = self.permit(&self.watchers, Limit::Watchers)?;
        let _memory = self.stream(Subscription::Watch { key_bytes })?;
        Ok(WatchPermit { _slot, _memory })
    }

    /// Takes the memory of a streaming call of the etcd API.
    pub(crate) fn stream(&self, kind: Subscription) -> Result<StreamPermit, Refusal> {
        let share = access_control::user_with_share().map(|user| self.share(&user, kind));
        Ok(StreamPermit {
            _share: share.transpose()?,
            _memory: self.clients.subscribe(kind, &self.metrics)?,
        })
    }

    fn share(&self, user: &str, kind: Subscription) -> Result<UserShare, Refusal> {
        let (len_bytes, max_bytes) = self.clients.cost_of(kind);
        let watches = matches!(kind, Subscription::Watch { .. }).into();
        let free = Amount {
            // A watch has taken its slot already.
            watches: self.watchers.available_permits() as u64 + 1,
            bytes: max_bytes.saturating_sub(self.clients.pool.used_bytes()) as u64,
        };
        let amount = Amount { watches, bytes: len_bytes as u64 };
        self.user_shares.take(user, amount, free).ok_or_else(|| {
            self.metrics.limit_reached_by(Limit::UserShare, user);
            trace::record_refusal(RefusalReason::Quota);
            Refusal::Overloaded(format!(
                "user {user} holds most of this node's watches or streams, and the rest is kept for others; close some, or use \
                 another member"
            ))
        })
    }

    /// Acquires a permit for the duration of a backup transfer.
    pub(crate) fn backup(&self) -> Result<Permit, Refusal> {
        self.permit(&self.backups, Limit::Backups)
    }

    fn permit(&self, semaphore: &Arc<Semaphore>, limit: Limit) -> Result<Permit, Refusal> {
        semaphore.clone().try_acquire_owned().map_err(|_| self.overloaded(limit))
    }

    async fn queue(
        &self,
        semaphore: &Arc<Semaphore>,
        limit: Limit,
        deadline: Instant,
    ) -> Result<Permit, Refusal> {
        // Released permits go to waiters first, so this fast path cannot jump the queue.
        if let Ok(permit) = semaphore.clone().try_acquire_owned() {
            return Ok(permit);
        }
        match Box::pin(timeout_at(deadline, semaphore.clone().acquire_owned())).await {
            Ok(Ok(permit)) => Ok(permit),
            _ => Err(self.overloaded(limit)),
        }
    }

    fn overloaded(&self, limit: Limit) -> Refusal {
        self.metrics.limit_reached(limit);
        Refusal::Overloaded(format!(
            "this node has reached its limit on concurrent requests ({}); try again later",
            limit.label()
        ))
    }

    /// Creates an empty share of the byte budget, which grows with a body.
    pub(crate) fn hold(&self) -> MemoryHold {
        self.bytes.hold()
    }

    /// Creates an empty reservation in the response budget of the etcd API ([`super::responses`]).
    pub(crate) fn reservation(&self) -> Reservation {
        self.responses.reservation()
    }

    /// Creates an empty share of the byte budget for replication requests.
    pub(crate) fn member_hold(&self) -> MemoryHold {
        self.member_bytes.hold()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_budget_is_enforced_and_released() {
        let metrics = Arc::new(Metrics::new("test"));
        let options =
            Options { max_body_bytes_in_flight: 3 * STEP_BYTES as u32, ..Default::default() };
        let admission = Admission::without_node(&options, metrics.clone());
        let mut first = admission.hold();
        assert!(first.try_grow(UNCOUNTED_BYTES) && first.held_bytes() == 0);
        assert!(first.try_grow(UNCOUNTED_BYTES + 1) && first.held_bytes() == STEP_BYTES);
        assert!(first.try_grow(2 * STEP_BYTES));
        let mut second = admission.hold();
        assert!(second.try_grow(STEP_BYTES));
        assert!(!first.try_grow(2 * STEP_BYTES + 1) && first.held_bytes() == 2 * STEP_BYTES);
        assert!(second.grow(STEP_BYTES + 1).is_err());
        assert_eq!(metrics.http_body_bytes.get(), 3 * STEP_BYTES as i64);
        drop(first);
        assert!(second.grow(3 * STEP_BYTES).is_ok());
        drop(second);
        assert_eq!(metrics.http_body_bytes.get(), 0);
    }

    #[test]
    fn members_and_clients_have_separate_budgets() {
        let options = Options { max_body_bytes_in_flight: STEP_BYTES as u32, ..Default::default() };
        let admission = Admission::without_node(&options, Arc::new(Metrics::new("test")));
        let (mut member, mut client) = (admission.member_hold(), admission.hold());
        assert!(
            member.try_grow(MemoryPlan::assumed().replication_bytes())
                && client.try_grow(STEP_BYTES)
        );
        assert!(!admission.member_hold().try_grow(STEP_BYTES));
        assert!(!admission.hold().try_grow(STEP_BYTES));
    }
}
