//! The steps that start a node. Each starts one layer of actors on top of the previous ones.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use actix::{Actor, Addr, Arbiter, Recipient};
use arc_swap::ArcSwapOption;
use tokio::sync::watch;
use tokio::time::Instant;

use super::arbiters::start_actor;
use super::gateway::{Actors, Subscriptions, gateway};
use super::open::{self, Opened};
use super::{Environment, Node, NodeError, NodeOptions, StartOptions, Threads};
use crate::actors::OnFatal;
use crate::actors::admission::WriteQueue;
use crate::actors::fatal_cause::FatalCause;
use crate::actors::identity_store::IdentityStore;
use crate::actors::log::LogActor;
use crate::actors::membership::discovery::DiscoveryTargets;
use crate::actors::membership::{ForeignPeer, MembershipActor, MembershipOptions};
use crate::actors::messages::Backups;
use crate::actors::peer::dial::Dialer;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::peer::listener::PeerServer;
use crate::actors::peer::net::Listener;
use crate::actors::peer::versions::Versions;
use crate::actors::peer::{Spawner, TaskOwner};
use crate::actors::raft::actor::RaftActor;
use crate::actors::raft::context::Context;
use crate::actors::raft::freshness::Freshness;
use crate::actors::raft::members::admin::Admin;
use crate::actors::raft::members::bootstrap::BootstrapCluster;
use crate::actors::raft::members::not_ready::NotReadyReason;
use crate::actors::raft::members::root_password::{RootPassword, create_root};
use crate::actors::raft::parts::{Backup, Disks, NodeParts, Restart};
use crate::actors::raft::read::rounds::Rounds;
use crate::actors::raft::replication::peers::Peers;
use crate::actors::raft::replication::reachability::Reachability;
use crate::actors::raft::serve::{JoinRecipients, PeerService};
use crate::actors::raft::timing::clock::LogClock;
use crate::actors::raft::{relay, replay, start_review};
use crate::actors::space::Space;
use crate::actors::storage::{
    BackgroundReader, CheckpointActor, LocalLog, Published, Replayed, StorageActor, StoreStatus,
};
use crate::actors::watch::WatchActor;
use crate::memory::MemoryPlan;
use crate::storage::identity::Identity;
use crate::storage::kv::{Kv, KvReader};
use crate::storage::log::{Log, LogWriter};
use crate::sync::Mutex;
use crate::types::OLDEST_LIVE_LEVEL;

/// The size of the full-disk reserve, in log segments: one for deletes to fill, and one for either the next segment or
/// the checkpoint that allows segments to be purged.
const RESERVE_SEGMENTS: u64 = 2;

impl Node {
    /// Opens the data directory, and starts the actors that every node has.
    pub(super) async fn start_actors(
        options: NodeOptions,
        env: Environment,
        start: &StartOptions,
    ) -> Result<Node, NodeError> {
        if options.newest_level < OLDEST_LIVE_LEVEL {
            let reason = "newest_level is below that of release 0.8; set it to NEWEST_LEVEL";
            return Err(NodeError::Settings(reason.into()));
        }
        let (protection, memory) = (start.protection.clone(), start.memory);
        env.metrics.memory.show(&memory);
        if let Some(id) = protection.keys.current_id() {
            log::info!("data files and backups are encrypted with key {id}");
        }
        // Such a node does not bootstrap on opening its directory. The membership actor asks the restorer instead.
        let restores = !options.is_eventual
            && protection.backup.as_ref().is_some_and(|it| it.settings.restore_if_empty);
        let founds = options.founds && !restores;
        let Opened { identity, log, log_writer, mut kv } =
            open::open_releasing_reserve(&NodeOptions { founds, ..options.clone() }, &env)?;
        kv.set_compression(start.compression);
        let reserve_bytes = RESERVE_SEGMENTS * options.log.segment_bytes;
        let space = Space::open(env.disk.clone(), reserve_bytes, env.metrics.clone())
            .map_err(NodeError::Reserve)?;
        let (listener, info) = listen(&options, &env, &identity).await?;

        let mut startup = Startup::new(options, env, identity, info, log, kv.reader(), space);
        let (log_fsyncs, store_status) = (watch::Sender::default(), Arc::<StoreStatus>::default());
        let log = startup.start_log(log_writer, log_fsyncs.clone());
        let checkpoints = startup.start_checkpoint_writer();
        let (storage, subscriptions) = startup.start_storage(
            kv,
            log.clone(),
            checkpoints.clone(),
            store_status.clone(),
            memory,
        );
        let watch = startup.start_watch(&subscriptions, memory);
        let access = subscriptions.access.clone();
        let parts = Arc::new(NodeParts {
            disks: Disks::new(
                log.clone().recipient(),
                log_fsyncs,
                checkpoints.recipient(),
                store_status,
            ),
            backup: Backup::new(&protection.keys, protection.backup.as_ref(), &*startup.env.random),
            write_queue: Arc::new(
                WriteQueue::new(startup.reader.clone(), &*startup.env.random)
                    .limited_to(memory.write_bytes()),
            ),
            memory,
            protections: start.protections.clone(),
            root_password: start
                .root_password_hash
                .clone()
                .map(|hash| RootPassword { hash, access }),
            restart: Restart { check: Mutex::new(start.start_check.clone()), ..Restart::default() },
            fatal_cause: startup.fatal_cause.clone(),
            ..NodeParts::default()
        });
        let context = startup.start_raft_context(parts, &storage, &subscriptions);
        replay::run(&context).await;
        let review =
            start_review::check(&context, &start.protections, start.network_review.as_ref());
        review.await.map_err(NodeError::Settings)?;
        start_review::record_protections(&context);
        storage.do_send(Replayed);
        startup.spawner.spawn(create_root(context.clone()));
        let raft = startup.start_raft(&context, &log);
        let (uploader, restorer) =
            startup.start_backup(&protection, start.compression, &context, &raft).unzip();
        let bootstrap =
            restorer.clone().filter(|_| restores).map_or(raft.clone().recipient(), Addr::recipient);
        let membership = startup.start_membership(&context, &raft, bootstrap);
        let backups = Backups {
            keys: protection.keys,
            inventory: restorer.clone().map(Addr::recipient),
            restore: restorer.map(Addr::recipient),
        };
        let actors = Actors { log, storage, watch, raft, membership };
        startup.start_peer_server(listener, &context, &actors);
        let gateway = gateway(&context, &actors, subscriptions);

        let raft_addr = startup.info.borrow().raft_addr.clone();
        Ok(Node {
            gateway,
            relay: relay::new(&context),
            backups,
            uploader,
            context,
            raft_addr,
            actors,
            arbiters: startup.arbiters,
            tasks: startup.tasks,
            scrub: None,
            replica: None,
            threads: startup.options.threads,
        })
    }
}

/// The resources that the steps share.
pub(super) struct Startup {
    pub options: NodeOptions,
    pub env: Environment,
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
    tasks: TaskOwner,
    spawner: Spawner,
    /// The threads that have been started so far.
    pub arbiters: Vec<Arbiter>,
}

/// Binds the port for peers. Returns the listener, and the `PeerInfo` that this node presents in handshakes.
async fn listen(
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
    fn new(
        options: NodeOptions,
        env: Environment,
        identity: Identity,
        info: PeerInfo,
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
            identity,
            identity_store,
            info,
            log,
            reader,
            space: Arc::new(space),
            on_fatal,
            fatal_cause,
            tasks,
            spawner,
            arbiters: Vec::new(),
        }
    }

    fn start_log(&mut self, writer: LogWriter, fsyncs: watch::Sender<Duration>) -> Addr<LogActor> {
        let (disk, options) = (self.env.disk.clone(), self.options.log.clone());
        let (identity_store, space) = (self.identity_store.clone(), self.space.clone());
        let (metrics, on_fatal) = (self.env.metrics.clone(), self.on_fatal.clone());
        start_actor(&self.options.threads, &mut self.arbiters, c"log", move || {
            LogActor::new(writer, disk, options, identity_store, space, metrics, on_fatal)
                .with_fsyncs(fsyncs)
        })
    }

    fn start_checkpoint_writer(&mut self) -> Addr<CheckpointActor> {
        start_actor(&self.options.threads, &mut self.arbiters, c"checkpoint", || CheckpointActor)
    }

    fn start_storage(
        &mut self,
        kv: Kv,
        log: Addr<LogActor>,
        checkpoints: Addr<CheckpointActor>,
        status: Arc<StoreStatus>,
        memory: MemoryPlan,
    ) -> (Addr<StorageActor>, Subscriptions) {
        let published = Published::of(&kv);
        let log = LocalLog { actor: log, delays_access_change: watch::Sender::new(false) };
        let subscriptions = Subscriptions {
            applied: published.applied.subscribe(),
            level: published.level.subscribe(),
            access: published.access.subscribe(),
            is_access_delayed: log.delays_access_change.subscribe(),
            etcd: published.etcd.subscribe(),
        };
        let (space, metrics) = (self.space.clone(), self.env.metrics.clone());
        let (on_fatal, fatal_cause) = (self.on_fatal.clone(), self.fatal_cause.clone());
        let (threads, arbiters) = (&self.options.threads, &mut self.arbiters);
        let reader = start_actor(threads, arbiters, c"warm-up", || BackgroundReader);
        let storage = start_actor(threads, arbiters, c"storage", move || {
            StorageActor::new(kv, checkpoints, published, space, metrics, on_fatal)
                .in_node(log, reader, status, fatal_cause)
                .with_memory(&memory)
        });
        (storage, subscriptions)
    }

    fn start_watch(
        &mut self,
        subscriptions: &Subscriptions,
        memory: MemoryPlan,
    ) -> Addr<WatchActor> {
        let (reader, applied) = (self.reader.clone(), subscriptions.applied.clone());
        let metrics = self.env.metrics.clone();
        start_actor(&self.options.threads, &mut self.arbiters, c"watch", move || {
            WatchActor::new(reader, applied, metrics).with_memory(&memory)
        })
    }

    /// Creates the state that the Raft and membership actors share, and starts the task that serves its read queue.
    fn start_raft_context(
        &self,
        parts: Arc<NodeParts>,
        storage: &Addr<StorageActor>,
        subscriptions: &Subscriptions,
    ) -> Arc<Context> {
        let (rounds, waiting_reads) = Rounds::new();
        let context = Arc::new(Context {
            timing: self.options.timing,
            retention: self.options.retention,
            raft: ArcSwapOption::empty(),
            peers: Peers::of_node(self.dialer(subscriptions), parts),
            rounds,
            identity: self.identity.clone(),
            storage: storage.clone(),
            reader: self.reader.clone(),
            applied: subscriptions.applied.clone(),
            etcd: subscriptions.etcd.clone(),
            space: self.space.clone(),
            log: self.log.clone(),
            clock: self.env.clock.clone(),
            log_clock: LogClock::new(self.env.clock.clone(), self.options.is_eventual),
            random: self.env.random.clone(),
            metrics: self.env.metrics.clone(),
            on_fatal: self.on_fatal.clone(),
            hindrance: NotReadyReason::default(),
            started: Instant::now(),
            store_life: AtomicU64::new(0),
            freshness: Freshness::default(),
            departures: Arc::default(),
            reach: Reachability::default(),
            elected_ms: AtomicU64::new(0),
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

    fn start_raft(&self, context: &Arc<Context>, log: &Addr<LogActor>) -> Addr<RaftActor> {
        let (context, log) = (context.clone(), log.clone());
        let (identity_store, spawner) = (self.identity_store.clone(), self.spawner.clone());
        let new_actor = move |_: &mut actix::Context<RaftActor>| {
            RaftActor::new(context, identity_store, spawner, log)
        };
        match &self.options.threads {
            Threads::Here => RaftActor::create(new_actor),
            Threads::Dedicated { consensus } => RaftActor::start_in_arbiter(consensus, new_actor),
        }
    }

    fn start_membership(
        &self,
        context: &Arc<Context>,
        raft: &Addr<RaftActor>,
        bootstrap: Recipient<BootstrapCluster>,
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
        };
        MembershipActor::new(
            Admin::new(context.clone()),
            raft.clone().recipient(),
            bootstrap,
            options,
            self.env.seeds.clone(),
            self.env.random.clone(),
        )
        .with_succession(self.env.disk.clone())
        .start()
    }

    fn start_peer_server(
        &self,
        listener: Box<dyn Listener>,
        context: &Arc<Context>,
        Actors { raft, membership, .. }: &Actors,
    ) {
        let max_request_bytes = context.node().memory.peer_request_bytes();
        let service = PeerService {
            context: context.clone(),
            invitation: raft.clone().recipient(),
            removal: raft.clone().recipient(),
            way_back: raft.clone().recipient(),
            join: membership.clone().recipient(),
            remove: membership.clone().recipient(),
            transfer: membership.clone().recipient(),
        };
        let joins = JoinRecipients {
            invitation: raft.clone().recipient(),
            assign_id: raft.clone().recipient(),
            self_join: membership.clone().recipient(),
        };
        let (context, membership) = (context.clone(), membership.clone());
        let failure_tracker = context.departures.clone();
        let slow_requests = context.node().disks.store.slow_requests.clone();
        let server = PeerServer {
            spawner: self.spawner.clone(),
            secret: self.options.secret.clone(),
            versions: context.peers.dialer().versions.clone(),
            renewals: self.env.network.renewals(),
            random: self.env.random.clone(),
            info: self.info.clone(),
            serve: service.into_serve_with(Some(joins)),
            met: Arc::new(move |info| context.note_connection(info)),
            parted: Arc::new(move |node_id| failure_tracker.note_disconnected(node_id)),
            astray: Arc::new(move |caller| membership.do_send(ForeignPeer { caller })),
            metrics: self.env.metrics.clone(),
        };
        self.spawner.spawn(server.run_reporting(listener, slow_requests, max_request_bytes));
    }
}
