//! A node: its actors, wired; started from the disk upwards, closed from the outside inwards.
//!
//! ```text
//! start:  identity ▸ log ▸ store ▸ Raft ▸ membership ▸ peers are answered ▸ (HTTP, by the binary)
//! close:  watches end ▸ (HTTP drains) ▸ scrub ▸ membership ▸ Raft hands over and stops ▸ checkpoint ▸ last flush of the log
//! ```
//!
//! Everything that differs between a real node and a simulated one comes in through
//! [`Environment`]: disk, network, clocks, randomness, threads. A real node gives each writer a thread
//! of its own; a simulated one runs all actors where it stands. How a node opens its disk is in `open`, how it
//! ends, closed or not, in `end`.

mod arbiters;
mod end;
mod open;
mod replica;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use actix::prelude::*;
use arc_swap::ArcSwapOption;
use tokio::sync::watch;
use tokio::time::Instant;

pub use self::arbiters::Threads;
use self::arbiters::place;
use self::open::Opened;
use super::OnFatal;
use super::log::LogActor;
use super::membership::autopilot::Rules;
use super::membership::founding::Others;
use super::membership::seeds::Seeds;
use super::membership::{Astray, MembershipActor, MembershipOptions};
use super::messages::{Gateway, Security};
use super::peer::dial::Dialer;
use super::peer::handshake::{PeerInfo, Secret};
use super::peer::listener::PeerServer;
use super::peer::net::Network;
use super::peer::versions::Versions;
use super::peer::{Spawner, TaskOwner};
use super::place::Place;
use super::raft::actor::RaftActor;
use super::raft::context::{self, RaftTiming};
use super::raft::freshness::Freshness;
use super::raft::members::admin::Admin;
use super::raft::members::hindrance::Hindrance;
use super::raft::read::rounds::Rounds;
use super::raft::replication::peers::Peers;
use super::raft::replication::reach::Reach;
use super::raft::serve::PeerService;
use super::raft::services;
use super::raft::timing::clock::LogClock;
use super::replica::ReplicaActor;
use super::scrub::{CurrentLog, ScrubActor};
use super::space::Space;
use super::storage::{CheckpointActor, Published, StorageActor};
use super::watch::WatchActor;
use crate::env::{Clock, Random};
use crate::metrics::Metrics;
use crate::storage::disk::Disk;
use crate::storage::error::StorageError;
use crate::storage::identity::{Identity, IdentityError, Standing};
use crate::storage::kv::KvReader;
use crate::storage::log::{LogError, LogOptions};
use crate::storage::store::StoreOptions;
use crate::types::{Level, LogId, Retention};

/// Segments of the log that are held in reserve for a full disk: one that deletes fill, and the next, or what
/// the tree needs for the checkpoint after which segments can go.
const RESERVE_SEGMENTS: u64 = 2;

/// What a node is told.
#[derive(Clone)]
pub struct NodeOptions {
    pub name: String,
    /// Where peers are answered; port 0 lets the system choose.
    pub raft_addr: String,
    /// What peers are told to connect to; `None` for the address that was bound.
    pub raft_advertise_addr: Option<String>,
    pub http_advertise_addr: String,
    /// Where clients are told that etcd's API is served, if it is.
    pub etcd_url: Option<String>,
    /// Whether a node without a cluster may found one; with seeds only if they belong to none, with `cluster` only the first.
    pub founds: bool,
    /// The HTTP addresses of nodes to join.
    pub seeds: Vec<String>,
    /// Whether the store is an eventually consistent one, in which each node is a cluster of its own.
    pub is_eventual: bool,
    /// The Raft addresses of all nodes of a cluster, of which the first founds it. In place of seeds.
    pub cluster: Vec<String>,
    pub secret: Secret,
    /// The newest protocol version that it speaks: that of this release, or an older one where a simulation wants that.
    pub newest_level: Level,
    pub timing: RaftTiming,
    pub retention: Retention,
    pub store: StoreOptions,
    pub log: LogOptions,
    /// What the leader may change by itself.
    pub rules: Rules,
    pub threads: Threads,
}

/// What a node stands in.
#[derive(Clone)]
pub struct Environment {
    pub disk: Arc<dyn Disk>,
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub random: Arc<dyn Random>,
    pub seeds: Arc<dyn Seeds>,
    /// The runtime for Raft and for connections.
    pub runtime: tokio::runtime::Handle,
    pub metrics: Arc<Metrics>,
    pub on_fatal: OnFatal,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("cannot hold room in reserve for a full disk: {0}")]
    Reserve(std::io::Error),
    #[error(
        "raft_addr: cannot listen on {address}: {source}; name an address of this machine that is free"
    )]
    Listen { address: String, source: std::io::Error },
    #[error(
        "the store ends at log index {applied:?}, but the log begins after {purged}: one of the two was damaged or \
         replaced; stop this node, move its data directory away and let it join its cluster again"
    )]
    Gap { applied: Option<LogId>, purged: LogId },
}

impl NodeError {
    /// Whether space on the disk would help.
    fn is_disk_full(&self) -> bool {
        match self {
            NodeError::Log(error) => error.is_disk_full(),
            NodeError::Storage(error) => error.is_disk_full(),
            _ => false,
        }
    }

    /// Whether bytes on the disk are not those that were written there.
    fn is_damage(&self) -> bool {
        match self {
            NodeError::Log(error) => error.is_corrupt(),
            NodeError::Storage(error) => error.is_corrupt(),
            NodeError::Gap { .. } => true,
            NodeError::Identity(_) | NodeError::Reserve(_) | NodeError::Listen { .. } => false,
        }
    }
}

/// A running node.
pub struct Node {
    gateway: Gateway,
    reader: KvReader,
    identity: watch::Receiver<Identity>,
    raft_addr: String,
    log: Addr<LogActor>,
    storage: Addr<StorageActor>,
    raft: Addr<RaftActor>,
    membership: Addr<MembershipActor>,
    watch: Addr<WatchActor>,
    arbiters: Vec<Arbiter>,
    tasks: TaskOwner,
    scrub: Option<Addr<ScrubActor>>,
    replica: Option<Addr<ReplicaActor>>,
    applied: watch::Receiver<u64>,
    log_in_use: CurrentLog,
    metrics: Arc<Metrics>,
    threads: Threads,
}

impl Node {
    /// Starts a node. It answers peers and requests when this returns; whether it is ready to serve them
    /// is in its status.
    pub async fn start(options: NodeOptions, around: Environment) -> Result<Node, NodeError> {
        let Opened { identity, log, log_writer, kv } = open::open_with_room(&options, &around)?;
        let reader = kv.reader();
        let log = Arc::new(ArcSwapOption::from_pointee(log));
        let reserve_bytes = RESERVE_SEGMENTS * options.log.segment_bytes;
        let space = Space::open(around.disk.clone(), reserve_bytes, around.metrics.clone());
        let space = Arc::new(space.map_err(NodeError::Reserve)?);

        let listener =
            around.network.listen(&options.raft_addr).await.map_err(|source| {
                NodeError::Listen { address: options.raft_addr.clone(), source }
            })?;
        let raft_addr = options.raft_advertise_addr.clone().unwrap_or(listener.local_address());
        let info = PeerInfo {
            cluster_id: identity.cluster_id,
            node_id: identity.node_id,
            name: options.name.clone(),
            raft_addr: raft_addr.clone(),
            http_addr: options.http_advertise_addr.clone(),
        };
        let cluster = match info.cluster_id.is_some() {
            true => format!("cluster {}", info.cluster_id),
            false => "no cluster yet".to_owned(),
        };
        log::info!(
            "{} ({:016x}) of {cluster} answers peers at {raft_addr}",
            info.name,
            info.node_id
        );
        let (info_sender, info) = watch::channel(info);
        let (identity_sender, identity) = watch::channel(identity);
        let place_of_data = Arc::new(Place::new(around.disk.clone(), identity_sender, info_sender));
        let on_fatal = open::noting_damage(
            around.on_fatal.clone(),
            place_of_data.clone(),
            reader.clone(),
            log.clone(),
            &options,
        );
        let (tasks, spawner) = Spawner::new(around.runtime.clone());
        let own_info: Arc<dyn Fn() -> PeerInfo + Send + Sync> = {
            let info = info.clone();
            Arc::new(move || info.borrow().clone())
        };
        let published = Published::of(&kv);
        let versions = Versions::new(options.newest_level, published.level.subscribe());
        let dialer = Dialer {
            versions: versions.clone(),
            network: around.network.clone(),
            spawner: spawner.clone(),
            secret: options.secret.clone(),
            random: around.random.clone(),
            metrics: around.metrics.clone(),
            info: own_info.clone(),
        };

        let mut arbiters = Vec::new();
        let metrics = around.metrics.clone();
        let log_actor = {
            let (metrics, on_fatal) = (metrics.clone(), on_fatal.clone());
            let (disk, log_options) = (around.disk.clone(), options.log.clone());
            let (place_of_data, space) = (place_of_data.clone(), space.clone());
            place(&options.threads, &mut arbiters, c"log", move |_| {
                let writer = log_writer;
                LogActor::new(writer, disk, log_options, place_of_data, space, metrics, on_fatal)
            })
        };
        let checkpoints =
            place(&options.threads, &mut arbiters, c"checkpoint", |_| CheckpointActor);
        let (applied, access) = (published.applied.subscribe(), published.access.subscribe());
        let etcd = published.etcd.subscribe();
        let storage = {
            let (space, metrics, on_fatal) = (space.clone(), metrics.clone(), on_fatal.clone());
            place(&options.threads, &mut arbiters, c"storage", move |_| {
                StorageActor::new(kv, checkpoints, published, space, metrics, on_fatal)
            })
        };

        let (own_reader, own_identity, own_applied) =
            (reader.clone(), identity.clone(), applied.clone());
        let watch = {
            let (reader, applied, metrics) = (reader.clone(), applied.clone(), metrics.clone());
            place(&options.threads, &mut arbiters, c"watch", move |_| {
                WatchActor::new(reader, applied, metrics)
            })
        };

        let (rounds, waiting_reads) = Rounds::new();
        let context = Arc::new(context::Context {
            timing: options.timing,
            retention: options.retention,
            raft: ArcSwapOption::empty(),
            peers: Peers::new(dialer),
            rounds,
            identity,
            storage: storage.clone(),
            reader,
            applied,
            etcd: etcd.clone(),
            space,
            log,
            clock: around.clock.clone(),
            log_clock: LogClock::new(around.clock.clone(), options.is_eventual),
            random: around.random.clone(),
            metrics,
            on_fatal,
            hindrance: Hindrance::default(),
            started: Instant::now(),
            store_life: AtomicU64::new(0),
            freshness: Freshness::default(),
            departures: Arc::default(),
            reach: Reach::default(),
            elected_ms: AtomicU64::new(0),
        });
        spawner.spawn(waiting_reads.serve(context.clone()));
        let raft = {
            let (context, spawner) = (context.clone(), spawner.clone());
            let log_actor = log_actor.clone();
            let make = move |_: &mut Context<RaftActor>| {
                RaftActor::new(context, place_of_data, spawner, log_actor)
            };
            match &options.threads {
                Threads::Here => RaftActor::create(make),
                Threads::Dedicated { consensus } => RaftActor::start_in_arbiter(consensus, make),
            }
        };
        let membership = MembershipActor::new(
            Admin::new(context.clone()),
            raft.clone().recipient(),
            raft.clone().recipient(),
            MembershipOptions {
                others: Others {
                    cluster: options.cluster.clone(),
                    seeds: options.seeds.clone(),
                    founds: options.founds,
                },
                info: own_info,
                rules: options.rules,
                etcd_url: options.etcd_url,
            },
            around.seeds.clone(),
            around.random.clone(),
        )
        .start();

        let log_in_use: CurrentLog = {
            let context = context.clone();
            Arc::new(move || context.log.load_full())
        };
        let security = {
            let context = context.clone();
            Security {
                access,
                log_ms: Arc::new(move || context.log_ms()),
                wall: around.clock.clone(),
                random: around.random.clone(),
            }
        };
        let (met, departures) = (context.clone(), context.departures.clone());
        let here = context.clone();
        let service = PeerService {
            context,
            invitation: raft.clone().recipient(),
            removal: raft.clone().recipient(),
            way_back: raft.clone().recipient(),
            join: membership.clone().recipient(),
            remove: membership.clone().recipient(),
            transfer: membership.clone().recipient(),
        };
        let answerer = PeerServer {
            spawner: spawner.clone(),
            secret: options.secret.clone(),
            versions,
            renewals: around.network.renewals(),
            random: around.random.clone(),
            info,
            serve: service.into_serve(),
            met: Arc::new(move |info| met.meet(info)),
            parted: Arc::new(move |node_id| departures.part(node_id)),
            astray: {
                let membership = membership.clone();
                Arc::new(move |caller| membership.do_send(Astray { caller }))
            },
            metrics: around.metrics.clone(),
        };
        spawner.spawn(answerer.run(listener));

        let gateway = Gateway {
            write: services::writes(&here, &raft),
            read: services::reads(&here, &raft),
            status: raft.clone().recipient(),
            members: raft.clone().recipient(),
            join: membership.clone().recipient(),
            remove: membership.clone().recipient(),
            transfer: membership.clone().recipient(),
            watch: watch.clone().recipient(),
            backup: raft.clone().recipient(),
            etcd_file: raft.clone().recipient(),
            compact: storage.clone().recipient(),
            replica: None,
            etcd,
            security,
            state: Arc::new(move || here.node_state()),
        };
        Ok(Node {
            gateway,
            reader: own_reader,
            identity: own_identity,
            raft_addr,
            log: log_actor,
            storage,
            raft,
            membership,
            watch,
            arbiters,
            tasks,
            scrub: None,
            replica: None,
            applied: own_applied,
            log_in_use,
            metrics: around.metrics,
            threads: options.threads,
        })
    }

    /// Begins to verify what nobody reads, at most so many bytes a second; 0 means not at all.
    pub fn start_scrub(&mut self, bytes_per_second: u64) {
        if bytes_per_second > 0 && self.scrub.is_none() {
            let (storage, log) = (self.storage.clone(), self.log_in_use.clone());
            let metrics = self.metrics.clone();
            self.scrub = Some(place(&self.threads, &mut self.arbiters, c"scrub", move |_| {
                ScrubActor::new(bytes_per_second, storage, log, metrics)
            }));
        }
    }

    /// Where requests enter.
    pub fn gateway(&self) -> Gateway {
        self.gateway.clone()
    }

    /// The states of this node's store, all trees of them: for whoever compares nodes.
    pub fn reader(&self) -> KvReader {
        self.reader.clone()
    }

    /// The log that is in use, whichever it is: for whoever looks how much waits for it.
    pub fn log_in_use(&self) -> CurrentLog {
        self.log_in_use.clone()
    }

    /// Resolves when this node has learnt that it was removed from its cluster.
    pub async fn until_removed(&self) {
        let mut identity = self.identity.clone();
        let removed = identity.wait_for(|identity| identity.standing == Standing::Removed).await;
        if removed.is_err() {
            std::future::pending().await
        }
    }

    /// Where peers are told to connect.
    pub fn raft_addr(&self) -> &str {
        &self.raft_addr
    }
}
