//! The Raft actor, which owns the running Raft instance and this node's cluster identity.
//!
//! [`super::write`] and [`super::read`] execute requests in futures that share the [`Context`]. The actor itself holds
//! only what must be changed in one place: the identity and the life cycle below.
//!
//! ```text
//! start ──▶ bootstrap node? write the first entries ──▶ serving ──▶ closing: transfer leadership, stop
//!   │                                                    │   ▲
//!   └─ removed, corrupt, outdated or diverged  ◀─ notified   └── invited: wipe, new incarnation
//!      no Raft (super::members::removal)
//! ```

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::prelude::*;
use openraft::{Config, SnapshotPolicy};
use openraft_rt::deterministic_rng::DeterministicRng;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::batching::propose::{BatchSequence, ProposalObservers, RaftHandle};
use super::check_in;
use super::context::Context;
use super::history::Openings;
use super::leadership;
use super::leadership::{apply_stall, fitness, heartbeats, log_stall};
use super::log_store::{LogObservers, LogStore};
use super::members::{level, removal};
use super::monitor;
use super::observer::{self, Event};
use super::read::quorum::stored_term;
use super::read_ahead::ReadAheadSender;
use super::replay;
use super::replication::network::NetworkFactory;
use super::replication::pipeline::Signals;
use super::state_machine::StateMachine;
use super::timing::{clock_sync, expiry, retention};
use super::tracker::ProposalTracker;
use super::types::Raft;
use super::write::probe;
use crate::actors::identity_store::IdentityStore;
use crate::actors::log::LogActor;
use crate::actors::messages::diagnostics::Backlog;
use crate::actors::messages::internal::{AbortReceive, Close, WipeLog, WipeStore};
use crate::actors::messages::{GetMembers, GetStatus, Members, RequestError};
use crate::actors::peer::Spawner;
use crate::storage::identity::Standing;
use crate::types::{ClusterId, NodeId};

/// The time that a leader waits at shutdown for another node to take over.
const SHUTDOWN_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for stopping Raft, which is longer than any fsync.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout for one snapshot chunk, including the installation of the snapshot.
const SNAPSHOT_CHUNK_TIMEOUT: Duration = Duration::from_mins(1);

/// The actor that starts, stops and resets this node's Raft instance.
#[derive(derive_more::Deref)]
pub(crate) struct RaftActor(Shared);

impl RaftActor {
    pub(crate) fn new(
        context: Arc<Context>,
        identity_store: Arc<IdentityStore>,
        log_actor: Addr<LogActor>,
    ) -> RaftActor {
        let (spawner, lifecycle_lock) = (context.peers.dialer().spawner.clone(), Arc::default());
        RaftActor(Shared { context, identity_store, spawner, log_actor, lifecycle_lock })
    }

    pub(super) fn shared(&self) -> Shared {
        self.0.clone()
    }
}

impl Actor for RaftActor {
    type Context = actix::Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let on_fatal = self.context.on_fatal.clone();
        let shared = self.shared();
        let starting = async move {
            let _guard = shared.lifecycle_lock.clone().lock_owned().await;
            shared.start().await
        };
        ctx.spawn(starting.into_actor(self).map(move |started, _, _| {
            if let Err(reason) = started {
                on_fatal(reason);
            }
        }));
    }
}

/// The actor's state, which its futures share.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(super) context: Arc<Context>,
    pub(super) identity_store: Arc<IdentityStore>,
    spawner: Spawner,
    log_actor: Addr<LogActor>,
    /// The lock held while starting, stopping or replacing the Raft instance, so that two never share a log or a store.
    pub(super) lifecycle_lock: Arc<Mutex<()>>,
}

impl Shared {
    /// Starts Raft on the existing log and store, first completing any unfinished bootstrap.
    pub(super) async fn start(&self) -> Result<(), String> {
        let identity = self.identity_store.identity();
        if !identity.standing.takes_part() {
            observer::notify(identity.node_id, Event::StartedWithoutRaft);
            removal::log_status(&identity);
            self.context.storage.do_send(AbortReceive);
            return Ok(());
        }
        let log = self.context.log.load_full().ok_or("the log is not open")?;
        assert!(self.context.raft.load().is_none(), "two Raft instances would share one log");
        let last = log.state().last.max(self.context.reader.snapshot().applied());
        let started = Event::Started {
            term: stored_term(&self.context).unwrap_or(0),
            last_index: last.map(|id| id.index),
            has_lease_reads: self.context.timing.lease_clock_drift.is_some(),
        };
        observer::notify(identity.node_id, started);
        let config = Arc::new(self.config().validate().map_err(|error| error.to_string())?);
        let log_end = watch::Sender::new(log.state().last.map_or(0, |last| last.index + 1));
        let hurry_until = watch::Sender::new(Instant::now());
        let batch_sequence = Arc::<BatchSequence>::default();
        let signals = Signals {
            log_end: log_end.subscribe(),
            hurry_until: hurry_until.subscribe(),
            turns: batch_sequence.clone(),
        };
        let Context { storage, space, fatal_cause, .. } = &*self.context;
        let observers = LogObservers {
            read_ahead: ReadAheadSender { storage: storage.clone(), space: space.clone() },
            apply_lag: self.context.freshness.apply_lag().clone(),
            applied: self.context.applied.clone(),
            fatal_cause: fatal_cause.clone(),
        };
        let (log_actor, sequence) = (self.log_actor.clone(), batch_sequence.clone());
        let log_store = LogStore::new((*log).clone(), log_actor, sequence, log_end, observers);
        let is_new = identity.standing == Standing::Founder
            && self.write_initial_entries(&log_store).await?;
        let log_store = log_store.with_openings(Openings::new(&self.context, is_new));
        let network = NetworkFactory::new(&self.context, signals, log_store.clone());
        let store_generation = self.context.store_generation.load(Ordering::Acquire);
        let tracker = Arc::new(ProposalTracker::new(self.context.random.next_u64()));
        let state_machine = StateMachine::new(
            storage.clone(),
            store_generation,
            tracker.clone(),
            fatal_cause.clone(),
            log_store.clone(),
        );
        let creating = Raft::new(identity.node_id, config, network, log_store, state_machine);
        let seed = self.context.random.next_u64();
        let seeded = DeterministicRng::<openraft::TokioRuntime>::scope(seed, creating);
        let created = self.spawner.runtime().spawn(seeded).await;
        let raft =
            created.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?;
        // Raft has published the members in its log by the time that it handles a request.
        raft.with_raft_state(|_| ()).await.map_err(|error| error.to_string())?;
        let write_queue = self.context.write_queue.clone();
        let raft = Arc::new(RaftHandle::new(
            raft,
            &log,
            batch_sequence,
            hurry_until,
            ProposalObservers { tracker, write_queue },
            &self.spawner,
        ));
        self.context.raft.store(Some(raft.clone()));
        self.spawner.spawn(fitness::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(replay::clear_backlog(self.context.clone(), raft.clone()));
        self.spawner.spawn(check_in::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(monitor::run(self.context.clone(), raft.clone()));
        if self.context.is_eventual() {
            self.spawner.spawn(clock_sync::record_steps(self.context.clone(), raft.clone()));
        } else {
            self.spawner.spawn(replay::log_catch_up(self.context.clone(), raft.clone()));
            self.spawner.spawn(clock_sync::run(self.context.clone(), raft.clone()));
        }
        self.spawner.spawn(expiry::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(retention::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(level::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(probe::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(heartbeats::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(log_stall::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(apply_stall::run(self.context.clone(), raft.clone()));
        self.spawner.spawn(monitor::checkpoints(self.context.clone(), raft));
        Ok(())
    }

    fn config(&self) -> Config {
        let timing = self.context.timing;
        let ms = |duration: Duration| duration.as_millis() as u64;
        Config {
            cluster_name: "conuredb".into(),
            // `leadership::heartbeats` sends the heartbeats, so this sets their timeout and not their interval.
            heartbeat_interval: ms(timing.heartbeat_timeout()),
            enable_heartbeat: false,
            election_timeout_min: ms(timing.election_timeout_min),
            election_timeout_max: ms(timing.election_timeout_max),
            install_snapshot_timeout: ms(SNAPSHOT_CHUNK_TIMEOUT),
            snapshot_policy: SnapshotPolicy::LogsSinceLast(timing.checkpoint_entries),
            // Disable automatic purging: `super::purge` decides when to purge.
            max_in_snapshot_log_to_keep: u64::MAX,
            // A restarted leader would otherwise campaign at once, even if its cluster has a successor.
            enable_leader_restore: Some(false),
            enable_pre_vote: Some(true),
            // See `fitness`.
            enable_elect: false,
            // Replicate entries in parallel with the leader's own fsync.
            broadcast_submitted_on_append: Some(true),
            backoff: Some("50ms 100ms ..500ms".into()),
            ..Config::default()
        }
    }

    pub(super) async fn stop(&self) {
        let Some(raft) = self.context.raft.swap(None) else { return };
        // Raft does not process the shutdown while it waits for space on a full disk to save a vote.
        match timeout(STOP_TIMEOUT, raft.try_shutdown()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => log::warn!("Raft did not shut down cleanly: {error}"),
            Err(_) => log::warn!("Raft shutdown timed out after {STOP_TIMEOUT:?}"),
        }
    }

    /// Wipes the log and the store and joins `cluster_id` as `node_id`. After a crash, the next start repeats
    /// the steps: see [`Standing::Resetting`].
    pub(super) async fn start_incarnation(
        &self,
        cluster_id: ClusterId,
        node_id: NodeId,
    ) -> Result<NodeId, RequestError> {
        log::info!(
            "discarding the local log and store to join cluster {cluster_id} as new incarnation {node_id:016x}"
        );
        self.identity_store.change(|identity| {
            identity.node_id = node_id;
            identity.cluster_id = cluster_id;
            identity.standing = Standing::Resetting;
        })?;
        self.stop().await;
        self.context.not_ready.set_backlog(Backlog::Everything);
        self.context.peers.forget();
        let storage_error = |reason: String| RequestError::Storage { detail: reason };
        let log =
            self.log_actor.send(WipeLog).await.map_err(|error| storage_error(error.to_string()))?;
        self.context
            .log
            .store(Some(Arc::new(log.map_err(|error| storage_error(error.to_string()))?)));
        let wiped = self.context.storage.send(WipeStore).await;
        let generation = wiped.map_err(|error| storage_error(error.to_string()))?;
        let generation = generation.map_err(|error| storage_error(error.to_string()))?;
        self.context.store_generation.store(generation, Ordering::Release);
        self.context.freshness.forget();
        self.context.histories.forget();
        self.context.reachability.forget();
        self.context.fatal_cause.forget();
        self.context.log_clock.forget();
        self.context.metrics.scrub_damaged.set(0);
        self.identity_store.change(|identity| identity.standing = Standing::Invited)?;
        self.start().await.map_err(storage_error)?;
        Ok(node_id)
    }
}

impl Handler<GetStatus> for RaftActor {
    type Result = MessageResult<GetStatus>;

    fn handle(&mut self, _: GetStatus, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.context.status())
    }
}

impl Handler<GetMembers> for RaftActor {
    type Result = ResponseFuture<Members>;

    fn handle(&mut self, _: GetMembers, _: &mut Self::Context) -> Self::Result {
        let shared = self.shared();
        Box::pin(async move {
            // The list is empty while Raft starts, which a client would take for a cluster without members.
            if shared.context.raft.load().is_none() {
                drop(shared.lifecycle_lock.lock().await);
            }
            shared.context.members()
        })
    }
}

impl Handler<Close> for RaftActor {
    type Result = ResponseActFuture<Self, ()>;

    fn handle(&mut self, _: Close, _: &mut Self::Context) -> Self::Result {
        let shared = self.shared();
        let closing = async move {
            let _guard = shared.lifecycle_lock.lock().await;
            if let Ok(raft) = shared.context.raft() {
                leadership::step_aside(
                    &shared.context,
                    &raft,
                    &[],
                    Instant::now() + SHUTDOWN_TRANSFER_TIMEOUT,
                )
                .await;
            }
            shared.stop().await;
        };
        Box::pin(closing.into_actor(self).map(|(), _, ctx| ctx.stop()))
    }
}
