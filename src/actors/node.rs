//! The node, which wires the actors together. Startup begins with the storage layer, and shutdown begins with the
//! clients.
//!
//! ```text
//! start:  identity ▸ log ▸ store ▸ replay ▸ Raft ▸ membership ▸ peer server ▸
//!         scrub ▸ replica ▸ health checks ▸ (HTTP, by the binary)
//! close:  watches ▸ (HTTP drains) ▸ scrub ▸ replica ▸ backup ▸ membership ▸
//!         Raft transfers leadership and stops ▸ checkpoint ▸ final log flush
//! ```
//!
//! Everything that differs between a real node and a simulated one is injected through [`Environment`]: disk, network,
//! clocks, randomness and threads. A real node gives the log, storage and checkpoint actors a thread each; a simulated
//! one runs all actors on the calling thread. `start` has the entry points, `open` opens the data directory,
//! `startup` starts the actors, and `shutdown` closes or kills the node.

mod arbiters;
mod backup;
mod environment;
mod gateway;
mod maintenance;
mod open;
mod replica;
mod shutdown;
mod start;
mod startup;

use std::sync::Arc;
use std::time::Duration;

use actix::prelude::*;

pub use self::arbiters::Threads;
pub use self::environment::Environment;
pub use self::replica::Replication;
use super::backup::{BackupOptions, Uploader};
use super::messages::Gateway;
use super::peer::TaskOwner;
use super::raft::members::directory::DirectoryError;
use super::raft::members::recover::describe_gap;
use super::replica::ReplicaActor;
use super::scrub::{CurrentLog, ScrubActor};
use crate::config::{LISTEN_TIME, Timeouts};
use crate::memory::MemoryPlan;
use crate::protections::Protections;
use crate::storage::encryption::Keyring;
use crate::storage::error::StorageError;
use crate::storage::identity::{IdentityError, Standing};
use crate::storage::kv::KvReader;
use crate::storage::log::LogError;
use crate::types::{Compression, Level, LogId, Retention};

// Re-exports of the field types of `NodeOptions` and `Environment` that are defined in hidden modules.
pub use super::membership::autopilot::Rules;
pub use super::membership::seeds::Seeds;
pub use super::peer::handshake::Secret;
pub use super::raft::context::{RaftTiming, USUAL_CHECKPOINT_ENTRIES};
pub use super::raft::outlook::{NextStart, StartCheck};
pub use super::raft::start_review::{NetworkReview, StoredPeer, StoredState};
pub use crate::storage::log::LogOptions;
pub use crate::storage::store::StoreOptions;

/// The configuration of a node.
#[derive(Clone)]
pub struct NodeOptions {
    pub name: String,
    /// The listen address for peers. Port 0 lets the system choose.
    pub raft_addr: String,
    /// The address advertised to peers; `None` for the bound address.
    pub raft_advertise_addr: Option<String>,
    /// If empty, this node finds and joins its cluster over the peer port, and `seeds` are Raft addresses.
    pub http_advertise_addr: String,
    /// The advertised URL of etcd's API, if it is served.
    pub etcd_url: Option<String>,
    /// Whether this node may bootstrap a cluster if it belongs to none. With `seeds`, it does so only if no seed
    /// belongs to a cluster; with `cluster`, only if it is the first node in that list.
    pub founds: bool,
    /// The HTTP addresses of nodes to join.
    pub seeds: Vec<String>,
    /// Whether the store is eventually consistent (KVS), in which case each node is a single-member Raft cluster.
    pub is_eventual: bool,
    /// The Raft addresses of all nodes of a cluster, as an alternative to seeds. The first node bootstraps it.
    pub cluster: Vec<String>,
    pub secret: Secret,
    /// The newest protocol level that the node supports: that of this release, or an older one in a simulation.
    pub newest_level: Level,
    pub timing: RaftTiming,
    pub retention: Retention,
    pub store: StoreOptions,
    pub log: LogOptions,
    /// The membership changes that this node may make or request automatically.
    pub rules: Rules,
    pub threads: Threads,
}

/// The means by which a node protects its data outside the cluster.
#[derive(Clone, Default)]
pub struct Protection {
    /// The keys of backups. [`Environment::disk`] must use the same.
    pub keys: Keyring,
    pub backup: Option<BackupOptions>,
}

/// Further settings of a node. The default has no quota, no scrub and no health checks, and plans for 8 GiB of memory.
#[derive(Clone)]
pub struct StartOptions {
    pub compression: Compression,
    /// See [`Node::set_quota`].
    pub quota_bytes: u64,
    /// Whether [`Retention::changes`] is a hard limit even at its default, which recent history may otherwise exceed.
    pub has_fixed_history_changes: bool,
    /// The same for [`Retention::bytes`].
    pub has_fixed_history_bytes: bool,
    /// The rate at which data on disk is verified in the background; 0 turns that off.
    pub scrub_bytes_per_second: u64,
    /// Whether the node keeps the metric `conuredb_cluster_health` current.
    pub checks_health: bool,
    /// The time for which an empty node listens for the call of an existing store before it creates one. Requests wait meanwhile.
    pub listen_time: Duration,
    /// The longest time for which the node drains before it stops or is removed.
    pub drain_timeout: Duration,
    /// The budgets of the process. The sizes in [`NodeOptions`] are not taken from it.
    pub memory: MemoryPlan,
    pub protection: Protection,
    /// The protections of the node's settings. It does not start without those that it had before.
    pub protections: Protections,
    pub network_review: Option<NetworkReview>,
    /// The password hash of the admin `root`, whom the node creates if its store has no users.
    pub root_password_hash: Option<String>,
    /// The check with which the health of the cluster predicts whether this node could start again.
    pub start_check: Option<StartCheck>,
    /// Whether the node's settings demand no credentials of clients. While the cluster has no users either, anyone may add
    /// a node, so one may then join over the peer port without a cluster secret.
    pub admits_nodes_without_secret: bool,
    /// The node's name in etcd's member list. Only a node without an HTTP address publishes it.
    pub listed_name: Option<String>,
    /// The replication of an eventually consistent store.
    pub replication: Option<Replication>,
}

impl StartOptions {
    /// Returns the default settings of a node that has these budgets.
    pub fn new(memory: MemoryPlan) -> StartOptions {
        StartOptions {
            compression: Compression::default(),
            quota_bytes: 0,
            has_fixed_history_changes: false,
            has_fixed_history_bytes: false,
            scrub_bytes_per_second: 0,
            checks_health: false,
            listen_time: LISTEN_TIME,
            drain_timeout: Timeouts::default().drain,
            memory,
            protection: Protection::default(),
            protections: Protections::default(),
            network_review: None,
            root_password_hash: None,
            start_check: None,
            admits_nodes_without_secret: false,
            listed_name: None,
            replication: None,
        }
    }
}

impl Default for StartOptions {
    fn default() -> StartOptions {
        StartOptions::new(MemoryPlan::assumed())
    }
}

/// The reason why a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error("failed to allocate the full-disk reserve: {0}")]
    Reserve(std::io::Error),
    #[error(
        "raft_addr: cannot listen on {address}: {source}; choose a free port on an address of this machine"
    )]
    Listen { address: String, source: std::io::Error },
    #[error(
        "{}. One of them is damaged or was replaced; stop this node, move its data directory away and let it rejoin \
         its cluster",
        describe_gap(.applied, .purged)
    )]
    Gap { applied: Option<LogId>, purged: LogId },
    /// The settings do not suit the data directory.
    #[error("refusing to start: {0}")]
    Settings(String),
}

impl NodeError {
    /// Returns whether the cause is a full disk.
    fn is_disk_full(&self) -> bool {
        match self {
            NodeError::Log(error) => error.is_disk_full(),
            NodeError::Storage(error) => error.is_disk_full(),
            _ => false,
        }
    }
}

impl From<DirectoryError> for NodeError {
    fn from(error: DirectoryError) -> NodeError {
        match error {
            DirectoryError::Identity(error) => error.into(),
            DirectoryError::Log(error) => error.into(),
            DirectoryError::Storage(error) => error.into(),
            DirectoryError::Gap { applied, purged } => NodeError::Gap { applied, purged },
        }
    }
}

/// A running node.
pub struct Node {
    gateway: Gateway,
    uploader: Option<Addr<Uploader>>,
    context: Arc<super::raft::context::Context>,
    raft_addr: String,
    actors: gateway::Actors,
    arbiters: Vec<Arbiter>,
    tasks: TaskOwner,
    scrub: Option<Addr<ScrubActor>>,
    replica: Option<Addr<ReplicaActor>>,
}

impl Node {
    /// Returns the entry point for requests.
    pub fn gateway(&self) -> Gateway {
        self.gateway.clone()
    }

    /// Returns a reader of all trees of this node's store, for comparing the data of different nodes.
    pub fn reader(&self) -> KvReader {
        self.context.reader.clone()
    }

    /// Returns a handle to the current log, for observing its backlog.
    pub fn log_in_use(&self) -> CurrentLog {
        maintenance::current_log(&self.context)
    }

    /// Resolves when this node has learnt that it was removed from its cluster.
    pub async fn until_removed(&self) {
        let mut identity = self.identity();
        let removed = identity.wait_for(|identity| identity.standing == Standing::Removed).await;
        if removed.is_err() {
            std::future::pending().await
        }
    }

    /// Returns the address advertised to peers.
    pub fn raft_addr(&self) -> &str {
        &self.raft_addr
    }
}
