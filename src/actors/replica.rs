//! The replica actor, which keeps a node of an eventually consistent store in sync with the other members.
//!
//! A node commits writes to its own log and streams them to the members. Everything that it receives goes into the same
//! log, as commands called *replication steps* ([`crate::eventual::step`]). This actor only schedules the exchanges,
//! and holds no state that must survive a crash.
//!
//! | Module | Contents |
//! |---|---|
//! | `wire` | The messages between nodes |
//! | `transport` | The trait that delivers those messages |
//! | `outgoing` | Sending requests to other nodes |
//! | `incoming` | Handling requests from other nodes |
//! | `serve` | Handling messages from this node's client APIs |
//! | `identity` | Admitting or refusing a node by its store ID |
//! | `call_back` | Checking that a node can be reached before its store is merged |
//! | `address` | Detecting this node's own address |
//! | `seeds` | Discovering members through seed nodes |
//! | `peers` | The last known state of each member |
//! | `heartbeat` | Heartbeats, and gossip of the member list |
//! | `membership` | Joining and eviction |
//! | `leave` | Leaving after a handover, and removing other members |
//! | `queries` | Health reports and relayed requests |
//! | `lifecycle` | The changes of this node's state |
//! | `first_start` | The wait of an empty node for a store or a backup |
//! | `waiting` | Publishing whom this node waits for |
//! | `sync` | The rule that ends the initial sync |
//! | `stream` | Streaming local writes to the members |
//! | `anti_entropy` | Anti-entropy scans and full resync |
//! | `outdated` | Holding back the writes of a returning node that may undo deletes |
//! | `chunk_size` | The adaptive chunk size of those scans |
//! | `full_disk` | Taking only deletes while the disk is full |
//! | `gc` | Tombstone garbage collection |
//! | `verify` | Comparing range checksums, and reissuing orphaned versions |
//! | `warnings` | Warnings that are not repeated at every message |
//! | `observe` | Metrics for replication lag and clock skew |
//!
//! All parts run on one thread, as loops that sleep until there is work.

mod address;
mod anti_entropy;
mod call_back;
mod chunk_size;
mod first_start;
mod full_disk;
mod gc;
mod heartbeat;
mod identity;
mod incoming;
mod leave;
mod lifecycle;
mod membership;
mod observe;
mod outdated;
mod outgoing;
mod peers;
mod queries;
mod seeds;
mod serve;
mod stream;
mod sync;
pub mod transport;
mod verify;
mod waiting;
mod warnings;
pub(crate) mod wire;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout_at};

use self::leave::Departure;
use self::lifecycle::Lifecycle;
use self::outdated::OutdatedWrites;
use self::peers::Peers;
use self::transport::ReplicaTransport;
use self::warnings::Warnings;
use super::messages::diagnostics::Diagnostics;
use super::messages::relay::HandlerSlot;
use super::messages::replica::LocalReplica;
use super::messages::{RequestError, Service, Write};
use super::next_tick_after;
use super::peer::handshake::Secret;
use crate::env::{Clock, Random};
use crate::eventual::step::{Conflict, Coverage, ReplicatedRecord, Step, StepResult};
use crate::eventual::{Members, Origin, SyncState};
use crate::metrics::Metrics;
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::disk::Disk;
use crate::storage::kv::replica::Replica;
use crate::storage::kv::{KvReader, KvSnapshot};
use crate::storage::migrate::derive_store_ids;
use crate::types::{LogId, Operation, Outcome};

/// The timeout for committing a step to the log. It allows for the time needed to detect a full disk.
const STEP_TIMEOUT: Duration = Duration::from_secs(10);

/// The delay before retrying a step that the local log rejected.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The interval between checks for due heartbeats and missing data, when busy and when idle.
const TICK: Duration = Duration::from_millis(250);
const IDLE_TICK: Duration = Duration::from_secs(1);

/// The number of versions scanned before yielding to other tasks on this thread: about 20 ms of work.
const VERSIONS_PER_YIELD: usize = 100_000;

/// The replication settings of a node.
#[derive(Debug, Clone)]
pub struct ReplicaOptions {
    pub name: String,
    /// The `host:port` at which other nodes reach this one. A wildcard host is replaced by the source address of this
    /// node's requests.
    pub address: String,
    /// The addresses of the seed nodes, through which the other members are discovered.
    pub seeds: Vec<String>,
    pub secret: Secret,
    /// The bounds of the random interval at which the member list is gossiped even if it is unchanged.
    pub list_pause: (Duration, Duration),
    /// The interval between range checksum comparisons with another member (`verify`).
    pub proof_pause: Duration,
    /// The maximum delay between anti-entropy scans while data are missing.
    pub walk_pause: Duration,
    /// The eviction timeout: the time for which tombstone garbage collection waits for an unreachable member.
    pub patience: Duration,
    /// The chunk size limit: the maximum bytes of keys and values in one message. The last version may exceed it.
    pub piece_bytes: usize,
    /// The throttling delays per `piece_bytes` bytes received in an anti-entropy scan. The first applies while this
    /// node serves clients, and the second during the initial sync.
    pub piece_pause: (Duration, Duration),
}

/// The dependencies of the replica actor.
#[derive(Clone)]
pub struct ReplicaEnvironment {
    pub reader: KvReader,
    /// The applied log index, which wakes tasks that wait for a newer state.
    pub applied: watch::Receiver<u64>,
    pub write: Service<Write>,
    pub transport: Arc<dyn ReplicaTransport>,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub metrics: Arc<Metrics>,
    pub local: Arc<LocalReplica>,
    pub diagnostics: Arc<dyn Diagnostics>,
    pub relay_handler: HandlerSlot,
    /// The disk on which the periodic checks keep their position.
    pub disk: Arc<dyn Disk>,
    /// The time for which an empty node listens for the call of a store.
    pub listen_time: Duration,
    /// Whether the node is empty and has a backup location that is not known to be empty too.
    pub may_have_backup: watch::Receiver<bool>,
    pub follows_cluster: bool,
}

/// The empty file with which a restore or a recovery marks the eventual store of a new Raft cluster. The store would otherwise go on
/// replicating with the members of the old one.
pub const DETACH_FILE: &str = "detach";

/// The actor that replicates an eventually consistent store between its members.
pub struct ReplicaActor {
    core: Rc<Core>,
}

/// The state shared by the actor's loops and handlers. State that concerns one module is in a type of that module.
struct Core {
    options: ReplicaOptions,
    env: ReplicaEnvironment,
    peers: RefCell<Peers>,
    /// The cached replication state, with the last applied log ID of the pinned state that it was read from.
    cached_state: RefCell<Option<(Option<LogId>, Rc<Replica>)>>,
    wakeups: Wakeups,
    lifecycle: Lifecycle,
    departure: Departure,
    outdated: OutdatedWrites,
    warnings: Warnings,
    /// The creation time of this node's data directory.
    joined_ms: Cell<u64>,
    /// The ID of the Raft cluster whose members are added to this store automatically, if any.
    raft_cluster_id: Cell<Option<u128>>,
    /// Whether this node follows a Raft cluster, and has not called its members yet.
    awaits_cluster: Cell<bool>,
    started: Instant,
    started_ms: u64,
}

/// The signals with which the handlers and the loops wake each other.
#[derive(Default)]
struct Wakeups {
    /// A member's message has arrived, or a batch request has finished.
    stream: Notify,
    /// A member has been replaced by a node that does not know its store.
    seeds: Notify,
    /// A member is new, has become unreachable, or differs from this node.
    peers_changed: watch::Sender<()>,
    /// This node's address, with the source IP address that another node last saw on a request from it.
    observed_address: watch::Sender<Option<SocketAddr>>,
}

impl ReplicaActor {
    pub fn new(options: ReplicaOptions, env: ReplicaEnvironment) -> ReplicaActor {
        let started_ms = env.clock.unix_ms();
        let core = Core {
            awaits_cluster: Cell::new(env.follows_cluster),
            options,
            env,
            peers: RefCell::default(),
            cached_state: RefCell::default(),
            wakeups: Wakeups::default(),
            lifecycle: Lifecycle::default(),
            departure: Departure::default(),
            outdated: OutdatedWrites::default(),
            warnings: Warnings::default(),
            joined_ms: Cell::new(started_ms),
            raft_cluster_id: Cell::new(None),
            started: Instant::now(),
            started_ms,
        };
        ReplicaActor { core: Rc::new(core) }
    }
}

impl Actor for ReplicaActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let core = self.core.clone();
        ctx.spawn(core.run().into_actor(self));
    }
}

impl Core {
    async fn run(self: Rc<Self>) {
        self.start_origin().await;
        let core = || self.clone();
        tokio::join!(
            core().run_heartbeats(),
            core().run_seed_discovery(),
            core().run_lifecycle(),
            core().run_first_start(),
            core().run_address_updates(),
            core().stream(),
            core().run_anti_entropy(),
            core().run_gc(),
            core().run_verification()
        );
    }

    /// Starts a new origin. The node accepts no writes before that: a directory restored from an older copy would
    /// otherwise reuse dots that other nodes have seen.
    async fn start_origin(&self) {
        // After a crash, the state is that of the last checkpoint. This no-op step completes once the log has been
        // replayed.
        self.commit_with_retry(|| Step::Members(Members::default())).await;
        self.detach_if_marked().await;
        let (stored, node_state) = loop {
            let state = self.env.reader.snapshot();
            match state.replica().and_then(|replica| Ok((replica, state.node_state()?))) {
                Ok(stored) => break stored,
                Err(error) => {
                    log::error!("failed to read the replication state: {error}")
                }
            }
            sleep(STEP_TIMEOUT).await;
        };
        if let Some(own) = stored.as_ref().and_then(|stored| stored.members.get(&self.options.name))
        {
            self.joined_ms.set(own.joined_ms);
        }
        let keeps_origin = stored.is_some() && planted(PlantedBug::OriginKept);
        self.lifecycle
            .set_started_empty(stored.as_ref().is_none_or(|it| it.standing == Default::default()));
        if !keeps_origin {
            self.commit_with_retry(|| Step::Begin { origin: self.new_origin() }).await;
        }
        let mut members = stored.map(|stored| stored.members).unwrap_or_default();
        if matches!(self.env.reader.snapshot().store_ids(), Ok(None)) {
            let step = || Step::MergeStoreIds(derive_store_ids(&members));
            if members == Members::default() {
                // Store the empty set of IDs, or the next start would derive IDs from the members.
                self.commit_with_retry(step).await;
            } else {
                self.try_commit_step(step()).await;
            }
        }
        if self.register_self(&mut members) {
            self.try_commit_step(Step::Members(members)).await;
        }
        self.resume_state(node_state).await;
    }

    /// Commits a step, retrying indefinitely.
    async fn commit_with_retry(&self, step: impl Fn() -> Step) {
        let mut last_logged = None;
        while let Err(reason) = self.commit_step(step()).await {
            if last_logged.as_ref() != Some(&reason) {
                log::info!("not accepting writes yet: {reason}");
                last_logged = Some(reason);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    fn new_origin(&self) -> Origin {
        Origin::new(self.joined_ms.get(), self.env.random.next_u64())
    }

    /// Builds the step that merges records from a member whose sync state is `peer_state`. `coverage` specifies how far
    /// the merge may advance this node's version vector.
    fn merge_step(
        &self,
        peer_state: SyncState,
        records: Vec<ReplicatedRecord>,
        coverage: Coverage,
    ) -> Step {
        Step::Take { there: peer_state, records, knows: coverage, anew: self.new_origin() }
    }

    /// Pins the newest state of the store, and returns it with its replication state.
    fn state(&self) -> Result<(KvSnapshot, Rc<Replica>), String> {
        let state = self.env.reader.snapshot();
        let applied = state.applied();
        if let Some((cached_at, replica)) = &*self.cached_state.borrow()
            && *cached_at == applied
        {
            return Ok((state, replica.clone()));
        }
        match state.replica() {
            Ok(Some(replica)) => {
                if let Some((_, before)) = &*self.cached_state.borrow() {
                    replica.assert_follows(before);
                }
                self.publish_state(&replica);
                let replica = Rc::new(replica);
                *self.cached_state.borrow_mut() = Some((applied, replica.clone()));
                Ok((state, replica))
            }
            Ok(None) => Err("this node is starting".into()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Commits a step to the local log and returns its result.
    async fn commit_step(&self, step: Step) -> Result<StepResult, String> {
        let operation = Operation::Replica(Arc::new(step));
        let write = Write::internal(operation, STEP_TIMEOUT, false);
        match self.env.write.send(write).await {
            Ok(Ok(Outcome::Stepped(step_result))) => {
                self.record_step(&step_result);
                Ok(step_result)
            }
            Ok(Ok(outcome)) => {
                Err(format!("unexpected outcome of a replication step: {outcome:?}"))
            }
            Ok(Err(error)) => Err(error.to_string()),
            Err(_) => Err("this node is shutting down".into()),
        }
    }

    /// Commits a step on a best-effort basis, and returns whether it took effect. A failed step is proposed again when
    /// its cause recurs.
    async fn try_commit_step(&self, step: Step) -> bool {
        match self.commit_step(step).await {
            Ok(step_result) => step_result.is_done,
            Err(reason) => {
                log::debug!("failed to commit a replication step: {reason}");
                false
            }
        }
    }

    fn record_step(&self, step_result: &StepResult) {
        let metrics = &self.env.metrics;
        metrics.replica_taken.inc_by(step_result.taken.into());
        metrics.replica_conflicts.inc_by(step_result.conflicts.into());
        for Conflict { key, won, lost } in &step_result.examples {
            log::info!("conflict key={key} won={won} lost={lost}");
        }
    }

    fn now_ms(&self) -> u64 {
        self.env.clock.unix_ms()
    }

    /// Sleeps until the first tick after `at`, but no longer than `IDLE_TICK`. If `peers_changed` fires in the
    /// meantime, the sleep ends at the next tick instead.
    async fn next_tick(&self, at: Instant, peers_changed: &mut watch::Receiver<()>) {
        let tick_after = |time| next_tick_after(time, self.started, TICK);
        let at = at.min(Instant::now() + IDLE_TICK - TICK);
        if let Ok(Ok(())) = timeout_at(tick_after(at), peers_changed.changed()).await {
            sleep_until(tick_after(Instant::now())).await;
        }
    }

    fn random_duration(&self, range: (Duration, Duration)) -> Duration {
        let (min, max) = range;
        let spread_ms = max.saturating_sub(min).as_millis() as u64;
        min + Duration::from_millis(self.env.random.below(spread_ms + 1))
    }
}

fn not_ready(reason: String) -> RequestError {
    RequestError::NotReady { reason }
}
