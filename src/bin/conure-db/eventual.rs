//! Nodes of an eventually consistent store: one of its own (`kvs`), or one beside a node of a Raft cluster, whose members
//! it follows (`eventual: true`).

use std::sync::Arc;
use std::time::Duration;

use actix::Arbiter;
use conuredb::actors::messages::GetMembers;
use conuredb::actors::messages::replica::{AddReplica, GetReplicas, Leave, Replicas};
use conuredb::actors::messages::{Gateway, Members};
use conuredb::actors::node::{Environment, Node, NodeOptions, Threads};
use conuredb::actors::peer::handshake::Secret;
use conuredb::actors::peer::net::Nowhere;
use conuredb::actors::replica::ReplicaOptions;
use conuredb::config::kvs::KvsConfig;
use conuredb::config::{Config, HttpAddr};
use conuredb::metrics::Metrics;
use conuredb::os::courier::HttpCourier;
use conuredb::os::tls::Tls;
use conuredb::os::{OsClock, OsRandom, process};
use conuredb::storage::disk::Disk;
use conuredb::storage::store::StoreOptions;
use tokio::time::sleep;

use crate::serve::{node_options, runtime_of};

/// Keys and values of one message to another node.
const PIECE_BYTES: usize = 4 << 20;

/// Memory for the pages of a store beside another one.
const CACHE_BYTES: usize = 32 << 20;

/// How often the members of the Raft cluster are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// For so many looks in a row the leader has to miss a node among its members before that has to leave.
const PATIENCE: u32 = 30;

/// A node's part among the others.
pub struct EventualPart {
    pub replica: ReplicaOptions,
    pub is_read_only: bool,
}

impl EventualPart {
    /// That of a node with this configuration file.
    pub fn of(config: KvsConfig) -> EventualPart {
        let replica = ReplicaOptions {
            address: config.address(),
            name: config.node_id,
            seeds: config.seed_nodes,
            secret: Secret::default(),
            list_pause: config.gossip_interval,
            proof_pause: config.sync_interval,
            walk_pause: config.catchup_interval,
            patience: config.bootstrap_max_age,
            piece_bytes: PIECE_BYTES,
            piece_pause: (config.throttle_delay, config.fetch_delay),
        };
        EventualPart { replica, is_read_only: config.read_only }
    }
}

/// What differs in the options of such a node.
pub fn alone(mut options: NodeOptions) -> NodeOptions {
    options.is_eventual = true;
    // Nobody else leads, or hears of it.
    options.timing.heartbeat_interval = Duration::from_secs(1);
    options.timing.election_timeout_min = Duration::from_secs(2);
    options.timing.election_timeout_max = Duration::from_secs(3);
    options
}

/// Has a node speak with the others, at this path of their addresses.
pub fn speak(
    node: &mut Node,
    options: &NodeOptions,
    replica: ReplicaOptions,
    path: &'static str,
    tls: Option<&Arc<Tls>>,
) -> Result<(), String> {
    let replica = ReplicaOptions { secret: options.secret.clone(), ..replica };
    let courier = Arc::new(HttpCourier::new(path, tls)?);
    node.start_replica(replica, courier, Arc::new(OsClock), Arc::new(OsRandom));
    Ok(())
}

/// The eventually consistent side of a node of a Raft cluster.
pub struct Beside {
    pub node: Node,
    pub metrics: Arc<Metrics>,
    consensus: Arbiter,
}

impl Beside {
    /// Starts it on a disk of its own.
    pub async fn start(
        config: &Config,
        disk: Arc<dyn Disk>,
        around: &Environment,
        cluster: Gateway,
        tls: Option<&Arc<Tls>>,
    ) -> Result<Beside, String> {
        let metrics = Arc::new(Metrics::new(env!("CARGO_PKG_VERSION")));
        metrics.sample_by(process::sampler(disk.clone()));
        let consensus = Arbiter::new();
        let around = Environment {
            disk,
            network: Arc::new(Nowhere),
            runtime: runtime_of(&consensus).await?,
            metrics: metrics.clone(),
            ..around.clone()
        };
        let options = NodeOptions {
            founds: true,
            seeds: Vec::new(),
            cluster: Vec::new(),
            store: StoreOptions { cache_bytes: CACHE_BYTES },
            threads: Threads::Dedicated { consensus: consensus.handle() },
            ..alone(node_options(config, consensus.handle()))
        };
        let mut node =
            Node::start(options.clone(), around).await.map_err(|error| error.to_string())?;
        let EventualPart { replica, .. } = EventualPart::of(KvsConfig::of(&config.node_id));
        let replica =
            ReplicaOptions { address: replica_address(&config.http_advertise()), ..replica };
        speak(&mut node, &options, replica, "/eventual/members/sync", tls)?;
        if let Some(replicas) = node.gateway().replica {
            actix::spawn(follow(cluster, replicas, config.node_id.clone()));
        }
        Ok(Beside { node, metrics, consensus })
    }

    pub async fn close(self) {
        self.node.close().await;
        self.consensus.stop();
    }
}

/// As nodes of such a store name each other: a host and a port, or a URL of HTTPS.
fn replica_address(of: &HttpAddr) -> String {
    if of.is_https { of.to_string() } else { of.at.to_string() }
}

/// Has the members of the Raft cluster, and no others, be those of the store.
async fn follow(cluster: Gateway, replicas: Replicas, own: String) {
    let mut missed = std::collections::BTreeMap::new();
    loop {
        sleep(LOOK_EVERY).await;
        let (members, known) =
            (cluster.members.send(GetMembers), replicas.members.send(GetReplicas));
        let (Ok(Members { leader, members }), Ok(known)) = tokio::join!(members, known) else {
            return;
        };
        let is_in = |name: &String| members.iter().any(|member| member.name == *name);
        if !is_in(&own) {
            continue;
        }
        for member in members.iter().filter(|it| it.name != own) {
            if !known.iter().any(|replica| replica.name == member.name && !replica.is_missing)
                && let Ok(address) = member.http_addr.parse()
            {
                // One that does not answer is asked again.
                let address = replica_address(&address);
                let _ = replicas.add.send(AddReplica { address }).await;
            }
        }
        if leader.is_none_or(|leader| leader.name != own) {
            missed.clear();
            continue;
        }
        for replica in known.iter().filter(|replica| !is_in(&replica.name)) {
            let looks: &mut u32 = missed.entry(replica.name.clone()).or_default();
            *looks += 1;
            if *looks >= PATIENCE {
                let _ = replicas.leave.send(Leave { name: Some(replica.name.clone()) }).await;
            }
        }
        missed.retain(|name, _| !is_in(name));
    }
}
