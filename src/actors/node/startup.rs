//! The steps that start a node. Each starts one layer of actors on top of the previous ones.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use actix::{Actor, Addr, Arbiter, Recipient};
use arc_swap::ArcSwapOption;
use tokio::sync::watch;
use tokio::time::Instant;

use super::arbiters::start_actor;
use super::gateway::{Actors, Subscriptions};
use super::open;
use super::{Environment, NodeError, NodeOptions, StartOptions, Threads};
use crate::actors::OnFatal;
use crate::actors::admission::WriteQueue;
use crate::actors::fatal_cause::FatalCause;
use crate::actors::identity_store::IdentityStore;
use crate::actors::log::{LogActor, LogEnvironment};
use crate::actors::membership::discovery::DiscoveryTargets;
use crate::actors::membership::{ForeignPeer, MembershipActor, MembershipOptions};
use crate::actors::messages::drain::Drain;
use crate::actors::peer::dial::Dialer;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::peer::listener::PeerServer;
use crate::actors::peer::net::Listener;
use crate::actors::peer::versions::Versions;
use crate::actors::peer::{Spawner, TaskOwner};
use crate::actors::raft::actor::RaftActor;
use crate::actors::raft::context::Context;
use crate::actors::raft::history::Histories;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::members::bootstrap::BootstrapCluster;
use crate::actors::raft::members::first_start::FirstStart;
use crate::actors::raft::members::root_password::RootPassword;
use crate::actors::raft::parts::{Backup, Disks, Restart};
use crate::actors::raft::read::rounds::Rounds;
use crate::actors::raft::replication::peers::Peers;
use crate::actors::raft::serve::PeerService;
use crate::actors::raft::timing::clock::LogClock;
use crate::actors::space::Space;
use crate::actors::storage::{
    BackgroundReader, CheckpointActor, LocalLog, Published, StorageActor, StorageEnvironment,
};
use crate::actors::watch::WatchActor;
use crate::storage::identity::Identity;
use crate::storage::kv::{Kv, KvReader};
use crate::storage::log::{Log, LogWriter};

/// The resources that the steps share.
pub(super) struct Startup {
    pub options: NodeOptions,
    pub env: Environment,
    pub start: StartOptions,
    identity: watch::Receiver<Identity>,
    identity_store: Arc<IdentityStore>,
    info: watch::Receiver<PeerInfo>,
    log: Arc<ArcSwapOption<Log>>,
    reader: KvReader,
    space: Arc<Space>,
    /// The environment's fatal error handler, wrapped so that it first marks the node as corrupt if corruption caused
    /// the error.
    on_fatal: OnFatal,
    fatal_cause: FatalCause,
    /// The average duration of the log's recent fsyncs.
    log_fsyncs: watch::Sender<Duration>,
    pub tasks: TaskOwner,
    pub spawner: Spawner,
    /// The threads that have been started so far.
    pub arbiters: Vec<Arbiter>,
}

/// Binds the port for peers. Returns the listener, and the `PeerInfo` that this node presents in handshakes.
pub(super) async fn listen(
    options: &NodeOptions,
    env: &Environment,
    identity: &Identity,
) -> Result<(Box<dyn Listener>, PeerInfo), NodeError> {
    let listener = env
        .network
        .listen(&options.raft_addr)
        .await
        .map_err(|source| NodeError::Listen { address: options.raft_addr.clone(), source })?;
    let info = PeerInfo {
        cluster_id: identity.cluster_id,
        node_id: identity.node_id,
        name: options.name.clone(),
        raft_addr: options.raft_advertise_addr.clone().unwrap_or(listener.local_address()),
        http_addr: options.http_advertise_addr.clone(),
    };
    let cluster = if info.cluster_id.is_some() {
        format!("cluster {}", info.cluster_id)
    } else {
        "no cluster yet".to_owned()
    };
    log::info!(
        "listening for peers at {} as node {} (incarnation {:016x}, {cluster})",
        info.raft_addr,
        info.name,
        info.node_id
    );
    Ok((listener, info))
}

impl Startup {
    pub(crate) fn new(
        options: NodeOptions,
        env: Environment,
        start: StartOptions,
        (identity, info): (Identity, PeerInfo),
        log: Log,
        reader: KvReader,
        space: Space,
    ) -> Startup {
        let (info_sender, info) = watch::channel(info);
        let (identity_sender, identity) = watch::channel(identity);
        let identity_store =
            Arc::new(IdentityStore::new(env.disk.clone(), identity_sender, info_sender));
        let log = Arc::new(ArcSwapOption::from_pointee(log));
        let fatal_cause = FatalCause::default();
        let on_fatal = open::with_corruption_marking(
            env.on_fatal.clone(),
            fatal_cause.clone(),
            identity_store.clone(),
            reader.clone(),
            log.clone(),
            &options,
        );
        let (tasks, spawner) = Spawner::new(env.runtime.clone());
        Startup {
            options,
            env,
            start,
            identity,
            identity_store,
            info,
            log,
            reader,
            space: Arc::new(space),
            on_fatal,
            fatal_cause,
            log_fsyncs: watch::Sender::default(),
            tasks,
            spawner,
            arbiters: Vec::new(),
        }
    }

    pub(crate) fn start_log(&mut self, writer: LogWriter) -> Addr<LogActor> {
        let env = LogEnvironment {
            disk: self.env.disk.clone(),
            options: self.options.log.clone(),
            fsyncs: self.log_fsyncs.clone(),
            identity_store: self.identity_store.clone(),
            space: self.space.clone(),
            metrics: self.env.metrics.clone(),
            on_fatal: self.on_fatal.clone(),
        };
        start_actor(&self.options.threads, &mut self.arbiters, c"log", || {
            LogActor::new(writer, env)
        })
    }

    pub(crate) fn start_storage(
        &mut self,
        kv: Kv,
        log: &Addr<LogActor>,
    ) -> (Addr<StorageActor>, Subscriptions, Disks) {
        let (threads, arbiters) = (&self.options.threads, &mut self.arbiters);
        let env = StorageEnvironment {
            writer: start_actor(threads, arbiters, c"checkpoint", || CheckpointActor),
            background_reader: start_actor(threads, arbiters, c"warm-up", || BackgroundReader),
            log: LocalLog { actor: log.clone(), delays_access_change: watch::Sender::new(false) },
            published: Published::of(&kv),
            status: Arc::default(),
            memory: self.start.memory,
            space: self.space.clone(),
            metrics: self.env.metrics.clone(),
            on_fatal: self.on_fatal.clone(),
            fatal_cause: self.fatal_cause.clone(),
        };
        let subscriptions = Subscriptions {
            applied: env.published.applied.subscribe(),
            level: env.published.level.subscribe(),
            access: env.published.access.subscribe(),
            is_access_delayed: env.log.delays_access_change.subscribe(),
            etcd: env.published.etcd.subscribe(),
        };
        let (log_probes, store_probes) = (log.clone().recipient(), env.writer.clone().recipient());
        let disks =
            Disks::new(log_probes, self.log_fsyncs.clone(), store_probes, env.status.clone());
        let storage = start_actor(threads, arbiters, c"storage", || StorageActor::new(kv, env));
        (storage, subscriptions, disks)
    }

    pub(crate) fn start_watch(&mut self, subscriptions: &Subscriptions) -> Addr<WatchActor> {
        let (reader, applied) = (self.reader.clone(), subscriptions.applied.clone());
        let (memory, metrics) = (self.start.memory, self.env.metrics.clone());
        start_actor(&self.options.threads, &mut self.arbiters, c"watch", move || {
            WatchActor::new(reader, applied, &memory, metrics)
        })
    }

    /// Creates the state that the actors and tasks share, and starts the task that serves its read queue.
    pub(crate) fn start_context(
        &self,
        storage: &Addr<StorageActor>,
        subscriptions: &Subscriptions,
        disks: Disks,
    ) -> Arc<Context> {
        let (Startup { options, env, start, .. }, (rounds, waiting_reads)) = (self, Rounds::new());
        let backup =
            Backup::new(&start.protection.keys, start.protection.backup.as_ref(), &*env.random);
        let write_queue =
            WriteQueue::new(self.reader.clone(), &*env.random, start.memory.write_bytes());
        let root_password = |hash| RootPassword { hash, access: subscriptions.access.clone() };
        let context = Arc::new(Context {
            timing: options.timing,
            retention: options.retention,
            raft: ArcSwapOption::empty(),
            peers: Peers::new(self.dialer(subscriptions)),
            rounds,
            identity: self.identity.clone(),
            storage: storage.clone(),
            reader: self.reader.clone(),
            applied: subscriptions.applied.clone(),
            etcd: subscriptions.etcd.clone(),
            space: self.space.clone(),
            log: self.log.clone(),
            clock: env.clock.clone(),
            log_clock: LogClock::new(env.clock.clone(), options.is_eventual),
            random: env.random.clone(),
            metrics: env.metrics.clone(),
            on_fatal: self.on_fatal.clone(),
            not_ready: Default::default(),
            started: Instant::now(),
            store_generation: AtomicU64::new(0),
            freshness: Default::default(),
            failure_tracker: Arc::default(),
            reachability: Default::default(),
            elected_ms: AtomicU64::new(0),
            elections: Default::default(),
            disks,
            stalls: Default::default(),
            conditions: Default::default(),
            histories: Arc::new(Histories::new(self.reader.clone(), self.log.clone())),
            pauses: Default::default(),
            log_needs: Arc::default(),
            backup,
            recovery: Default::default(),
            first_start: FirstStart::new(start.listen_time),
            restart: Restart { check: start.start_check.clone(), ..Restart::default() },
            drain: Arc::new(Drain::new(start.drain_timeout)),
            write_queue: Arc::new(write_queue),
            memory: start.memory,
            protections: start.protections.clone(),
            root_password: start.root_password_hash.clone().map(root_password),
            fatal_cause: self.fatal_cause.clone(),
            relay_handler: Arc::default(),
            eventual_store: Default::default(),
            eventual_replica: Default::default(),
        });
        self.spawner.spawn(waiting_reads.serve(context.clone()));
        context
    }

    fn dialer(&self, subscriptions: &Subscriptions) -> Dialer {
        let info = self.info.clone();
        Dialer {
            versions: Versions::new(self.options.newest_level, subscriptions.level.clone()),
            network: self.env.network.clone(),
            spawner: self.spawner.clone(),
            secret: self.options.secret.clone(),
            random: self.env.random.clone(),
            metrics: self.env.metrics.clone(),
            info: Arc::new(move || info.borrow().clone()),
        }
    }

    pub(crate) fn start_raft(
        &self,
        context: &Arc<Context>,
        log: &Addr<LogActor>,
    ) -> Addr<RaftActor> {
        let actor = RaftActor::new(context.clone(), self.identity_store.clone(), log.clone());
        match &self.options.threads {
            Threads::Here => actor.start(),
            Threads::Dedicated { consensus } => RaftActor::start_in_arbiter(consensus, |_| actor),
        }
    }

    pub(crate) fn start_membership(
        &self,
        context: &Arc<Context>,
        raft: &Addr<RaftActor>,
        bootstrap: Recipient<BootstrapCluster>,
        subscriptions: &Subscriptions,
    ) -> Addr<MembershipActor> {
        let options = MembershipOptions {
            others: DiscoveryTargets {
                cluster: self.options.cluster.clone(),
                seeds: self.options.seeds.clone(),
                founds: self.options.founds,
            },
            info: context.peers.dialer().info.clone(),
            rules: self.options.rules,
            etcd_url: self.options.etcd_url.clone(),
            listed_name: self.start.listed_name.clone(),
            access: self.start.admits_nodes_without_secret.then(|| subscriptions.access.clone()),
        };
        MembershipActor::new(
            Admin::new(context.clone()),
            raft.clone().recipient(),
            bootstrap,
            options,
            self.env.seeds.clone(),
            self.env.random.clone(),
        )
        .start()
    }

    pub(crate) fn start_peer_server(
        &self,
        listener: Box<dyn Listener>,
        context: &Arc<Context>,
        Actors { raft, membership, .. }: &Actors,
    ) {
        let service = PeerService {
            context: context.clone(),
            invitation: raft.clone().recipient(),
            exclusion: raft.clone().recipient(),
            join: membership.clone().recipient(),
            remove: membership.clone().recipient(),
            transfer: membership.clone().recipient(),
            assign_id: raft.clone().recipient(),
            self_join: membership.clone().recipient(),
        };
        let (context, membership) = (context.clone(), membership.clone());
        let failure_tracker = context.failure_tracker.clone();
        let server = PeerServer {
            spawner: self.spawner.clone(),
            secret: self.options.secret.clone(),
            versions: context.peers.dialer().versions.clone(),
            renewals: self.env.network.renewals(),
            random: self.env.random.clone(),
            info: self.info.clone(),
            serve: service.into_serve(),
            slow_requests: context.disks.store.slow_requests.clone(),
            max_request_bytes: context.memory.peer_request_bytes(),
            on_connected: Arc::new(move |info| context.note_connection(info)),
            on_disconnected: Arc::new(move |node_id| failure_tracker.note_disconnected(node_id)),
            on_misdirected: Arc::new(move |caller| membership.do_send(ForeignPeer { caller })),
            metrics: self.env.metrics.clone(),
        };
        self.spawner.spawn(server.run(listener));
    }
}
