//! Nodes of an eventually consistent store: either standalone (`kvs`), or alongside a node of a Raft cluster whose
//! membership the store follows (`eventual: true`).

use std::sync::Arc;
use std::time::Duration;

use actix::Arbiter;
use conure_base::config::kvs::KvsConfig;
use conure_base::config::{Config, HttpAddr};
use conure_base::protections::Protections;
use conure_node::actors::messages::GetMembers;
use conure_node::actors::messages::replica::{
    FollowCluster, GetReplicas, RemoveFormerMember, Replicas,
};
use conure_node::actors::messages::{Gateway, Members};
use conure_node::actors::node::{Environment, Node, NodeOptions, Protection, Replication};
use conure_node::actors::peer::handshake::Secret;
use conure_node::actors::peer::net::NoNetwork;
use conure_node::actors::replica::transport::ReplicaTransport;
use conure_node::actors::replica::{DETACH_FILE, ReplicaOptions};
use conure_storage::storage::disk::Disk;
use conure_storage::storage::store::StoreOptions;
use conuredb::frontend::Frontend;
use conuredb::frontend::options::{Options, Users};
use conuredb::metrics::Metrics;
use conuredb::os::process;
use conuredb::os::replica_transport::HttpTransport;
use conuredb::os::tls::Tls;
use tokio::time::sleep;

use crate::capacity::memory_plan;
use crate::kvs::users_file::UsersFile;
use crate::options::{backup_options, node_options, peer_secret, start_options};
use crate::running::runtime_of;

/// The URL path at which a KVS node serves its peers.
pub const SYNC_PATH: &str = "/members/sync";

/// Size limit for the keys and values in one message to another node.
const MAX_CHUNK_BYTES: usize = 4 << 20;

/// Interval for polling the membership of the Raft cluster.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The same until this node is in the cluster. It then soon gets clients, and must know that it lacks keys.
const JOINING_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Number of consecutive polls in which a replica must be absent from the Raft cluster's membership before the Raft
/// leader removes it from the eventually consistent store.
const MAX_ABSENT_POLLS: u32 = 30;

/// Maximum time for which a starting node delays serving requests until replication has started. If that takes longer,
/// the node serves requests anyway, and reports that it is `syncing`.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The replication settings of an eventually consistent node.
pub struct EventualSettings {
    pub replica: ReplicaOptions,
    pub is_read_only: bool,
    pub users: Option<UsersFile>,
    /// A replacement for the usual transport.
    pub transport: Option<Arc<dyn ReplicaTransport>>,
}

impl EventualSettings {
    /// Builds the settings from a KVS configuration file.
    pub fn from_config(config: KvsConfig) -> EventualSettings {
        let replica = ReplicaOptions {
            address: config.address(),
            name: config.node_id,
            seeds: config.seed_nodes,
            secret: Secret::default(),
            list_pause: config.gossip_interval,
            proof_pause: config.sync_interval,
            walk_pause: config.catchup_interval,
            patience: config.bootstrap_max_age,
            piece_bytes: MAX_CHUNK_BYTES,
            piece_pause: (config.throttle_delay, config.fetch_delay),
        };
        EventualSettings { replica, is_read_only: config.read_only, users: None, transport: None }
    }

    /// Returns the replication of a store whose nodes serve each other at the URL path `sync_path`. With `protections`, it
    /// merges only with stores that match them.
    pub fn into_replication(
        self,
        config: &Config,
        sync_path: &'static str,
        tls: Option<&Arc<Tls>>,
        protections: Option<&Protections>,
    ) -> Result<Replication, String> {
        let advertised = config.http_advertise_addr.as_ref().map(replica_address);
        let address = advertised.unwrap_or(self.replica.address);
        let options = ReplicaOptions { address, secret: peer_secret(config), ..self.replica };
        let transport = match self.transport {
            Some(transport) => transport,
            None => Arc::new(HttpTransport::new(sync_path, tls, protections)?),
        };
        Ok(Replication {
            options,
            transport,
            start_timeout: Some(START_TIMEOUT),
            follows_cluster: false,
        })
    }
}

/// Adapts the node options for an eventually consistent node, which stores its data in a private single-node Raft
/// cluster.
pub fn single_node_options(mut options: NodeOptions) -> NodeOptions {
    options.is_eventual = true;
    // The timing can be slow: there is no other candidate and no follower.
    options.timing.heartbeat_interval = Duration::from_secs(1);
    options.timing.election_timeout_min = Duration::from_secs(2);
    options.timing.election_timeout_max = Duration::from_secs(3);
    options
}

/// The eventually consistent store that runs alongside a Raft node.
pub struct CompanionStore {
    pub node: Node,
    metrics: Arc<Metrics>,
    consensus: Arbiter,
}

impl CompanionStore {
    /// Starts the store on its own disk, alongside the node `cluster`.
    pub async fn start(
        config: &Config,
        disk: Arc<dyn Disk>,
        env: &Environment,
        mut protection: Protection,
        cluster: &Node,
        tls: Option<&Arc<Tls>>,
    ) -> Result<CompanionStore, String> {
        protection.backup = backup_options(config, &format!("eventual/{}", config.node_id))?;
        let metrics = Arc::new(Metrics::new(env!("CARGO_PKG_VERSION")));
        metrics.sample_by(process::sampler(disk.clone()));
        let consensus = Arbiter::new();
        let env = Environment {
            disk,
            network: Arc::new(NoNetwork),
            runtime: runtime_of(&consensus).await?,
            metrics: metrics.clone(),
            ..env.clone()
        };
        let options = NodeOptions {
            founds: true,
            seeds: Vec::new(),
            cluster: Vec::new(),
            store: StoreOptions { cache_bytes: memory_plan(config).companion_cache_bytes() },
            ..single_node_options(node_options(config, consensus.handle()))
        };
        let mut settings = EventualSettings::from_config(KvsConfig::for_host(&config.node_id));
        settings.replica.address = replica_address(&config.http_advertise());
        let mut start = start_options(config, protection);
        let replication = settings.into_replication(config, "/eventual/members/sync", tls, None)?;
        start.replication = Some(Replication { follows_cluster: true, ..replication });
        let directory = env.disk.locate("");
        let node = Node::start_with(options, env, start)
            .await
            .map_err(|error| format!(
                "the eventual store cannot start: {error}. This concerns only {directory}; if you move that away, the \
                 store is copied from the other members"
            ))?;
        cluster.report_on_eventual_store(&node);
        if let Some(replicas) = node.gateway().replica {
            actix::spawn(follow_membership(cluster.gateway(), replicas, config.node_id.clone()));
        }
        Ok(CompanionStore { node, metrics, consensus })
    }

    /// Creates the store's front end, which has the users of the cluster's.
    pub fn frontend(&self, options: Options, cluster: Arc<Frontend>) -> Arc<Frontend> {
        let (users, bare_addrs) = (Users::OfCluster(cluster), Vec::new());
        let options = Options { takes_any_bytes: true, users, bare_addrs, ..options };
        Arc::new(Frontend::new(self.node.gateway(), self.metrics.clone(), options))
    }

    pub async fn close(self) {
        self.node.close().await;
        self.consensus.stop();
    }
}

/// Keeps the restored or recovered eventual store on this disk from replicating with the members of its old cluster.
pub fn detach(disk: &dyn Disk) -> std::io::Result<()> {
    disk.open(DETACH_FILE)?.sync_data()?;
    disk.sync_dir()
}

/// Formats an address as replicas refer to each other: `host:port`, or an HTTPS URL.
pub fn replica_address(address: &HttpAddr) -> String {
    if address.is_https { address.to_string() } else { address.at.to_string() }
}

/// Keeps the store's membership equal to that of the Raft cluster.
async fn follow_membership(cluster: Gateway, replicas: Replicas, own_name: String) {
    let mut absent_polls = std::collections::BTreeMap::new();
    let mut interval = JOINING_POLL_INTERVAL;
    loop {
        sleep(interval).await;
        let (members, known_replicas) =
            (cluster.members.send(GetMembers), replicas.members.send(GetReplicas));
        let (Ok(Members { leader, members }), Ok(known_replicas)) =
            tokio::join!(members, known_replicas)
        else {
            return;
        };
        let is_member = |name: &String| members.iter().any(|member| member.name == *name);
        if !is_member(&own_name) {
            continue;
        }
        interval = POLL_INTERVAL;
        let others = members.iter().filter(|member| member.name != own_name).filter_map(|member| {
            Some((member.name.clone(), replica_address(&member.http_addr.parse().ok()?)))
        });
        let cluster = (cluster.state)().cluster_id;
        let _ = replicas.follow.send(FollowCluster { cluster, members: others.collect() }).await;
        if leader.is_none_or(|leader| leader.name != own_name) {
            absent_polls.clear();
            continue;
        }
        for replica in known_replicas.iter().filter(|replica| !is_member(&replica.name)) {
            let polls: &mut u32 = absent_polls.entry(replica.name.clone()).or_default();
            *polls += 1;
            if *polls >= MAX_ABSENT_POLLS {
                let _ = replicas
                    .remove_former_member
                    .send(RemoveFormerMember(replica.name.clone()))
                    .await;
            }
        }
        absent_polls.retain(|name, _| !is_member(name));
    }
}
