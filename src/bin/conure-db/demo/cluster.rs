//! The nodes of a demo. Each has its own thread and actix system, so that it can be stopped like a process:
//! independently and at any time.

use std::io;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use actix::System;
use conure_base::config::kvs::KvsConfig;
use conure_base::config::{Config, HostPort, Secret};
use conure_base::proof;
use conure_base::protections::Protections;
use conure_node::actors::node::Protection;
use conure_node::actors::peer::net::NoNetwork;
use conure_storage::storage::disk::FileDisk;
use conure_storage::sync::Mutex;
use conuredb::client::{Client, ClientOptions, Credentials};
use conuredb::env::Clock;
use conuredb::logs::LogSwitch;
use conuredb::os::OsClock;
use conuredb::os::replica_transport::HttpTransport;
use conuredb::os::tls::{Tls, read_ca};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep};

use super::journal;
use super::links::Links;
use crate::cert;
use crate::eventual::{EventualSettings, SYNC_PATH, replica_address};
use crate::listen::{Listeners, open_tls};
use crate::running::{NodeSetup, RunningNode};

/// Timeout for the cluster to form, and for a killed node to release its directory.
const STARTUP_TIMEOUT: Duration = Duration::from_mins(1);

/// Interval for polling a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The page cache size. Like the segment size below, it is smaller than the default, because several nodes share this
/// machine.
const CACHE_BYTES: usize = 32 * 1024 * 1024;
/// The smallest segment size that holds the largest value.
const LOG_SEGMENT_BYTES: u64 = 10 * 1024 * 1024;

/// The way in which a node is stopped.
enum StopMode {
    /// Abruptly, as if its process had died.
    Kill,
    /// Gracefully.
    Graceful,
}

/// All nodes, running or not. Methods identify a node by its zero-based `number`: 0 is `node1`.
pub struct Cluster {
    nodes: Vec<Member>,
    pub links: Links,
    /// Whether the nodes form an eventually consistent store.
    pub is_kvs: bool,
    log: LogSwitch,
    secret: String,
    /// The CA certificate file, if the nodes use TLS.
    ca: Option<PathBuf>,
}

/// A node of the demo. Its settings, including its ports and its directory, are kept across restarts.
struct Member {
    config: Config,
    /// The sockets for its first start, bound in advance so that all ports are known.
    sockets: Mutex<Option<Sockets>>,
    running: tokio::sync::Mutex<Option<NodeThread>>,
}

struct Sockets {
    raft: TcpListener,
    http: TcpListener,
}

/// A thread that runs a node.
struct NodeThread {
    stop_sender: mpsc::UnboundedSender<StopMode>,
    thread: JoinHandle<()>,
}

impl Cluster {
    /// Configures nodes `node1` to `node<count>`, with directories in `base_dir` and free ports. Does not start them.
    pub fn new(count: usize, base_dir: &Path, log: LogSwitch) -> io::Result<Cluster> {
        let secret = format!("{:032x}", rand::random::<u128>());
        let mut nodes: Vec<Member> = Vec::new();
        for number in 1..=count {
            let sockets = Sockets { raft: free_port()?, http: free_port()? };
            let local = |port| HostPort { host: "127.0.0.1".to_owned(), port };
            let mut config = Config {
                node_id: format!("node{number}"),
                data_dir: base_dir.join(format!("node{number}")),
                raft_addr: local(sockets.raft.local_addr()?.port()),
                http_addr: local(sockets.http.local_addr()?.port()),
                // The first node bootstraps the cluster, and the others join through it.
                seeds: nodes
                    .first()
                    .map(|first| first.config.http_advertise())
                    .into_iter()
                    .collect(),
                cluster_secret: Some(Secret::new(secret.clone())),
                // The nodes share one process and its open file limit.
                workers: crate::workers::MIN_DEFAULT,
                ..Config::default()
            };
            config.membership.listen_time = Duration::ZERO;
            config.storage.cache_bytes = CACHE_BYTES;
            config.storage.log_segment_bytes = LOG_SEGMENT_BYTES;
            let (sockets, running) = (Mutex::new(Some(sockets)), tokio::sync::Mutex::new(None));
            nodes.push(Member { config, sockets, running });
        }
        let addresses = nodes.iter().map(|node| node.config.raft_addr.to_string());
        let links = Links::new(addresses.collect::<Vec<_>>().into_iter());
        Ok(Cluster { nodes, links, log, secret, ca: None, is_kvs: false })
    }

    /// Creates certificates in `dir` and configures the nodes to use only TLS.
    pub fn with_tls(mut self, dir: &Path) -> Result<Cluster, String> {
        let names: Vec<&str> = (0..self.count()).map(|number| self.name(number)).collect();
        cert::create_all(dir, &names).map_err(|error| error.to_string())?;
        for Member { config, .. } in &mut self.nodes {
            config.tls_dir = Some(dir.join(&config.node_id));
            config.https_addr = Some(config.http_addr.clone());
            config.seeds.iter_mut().for_each(|seed| seed.is_https = true);
        }
        Ok(Cluster { ca: Some(dir.join("ca.crt")), ..self })
    }

    /// Makes the nodes replicas, which reach each other at their HTTP addresses.
    pub fn into_replicas(mut self) -> Cluster {
        self.nodes.iter_mut().for_each(|node| node.config.seeds.clear());
        let links = Links::new((0..self.count()).map(|number| self.replica_address(number)));
        Cluster { links, is_kvs: true, ..self }
    }

    fn replica_address(&self, number: usize) -> String {
        replica_address(&self.nodes[number].config.http_advertise())
    }

    fn replica_settings(
        &self,
        number: usize,
        tls: Option<&Arc<Tls>>,
    ) -> Result<EventualSettings, String> {
        let mut settings = EventualSettings::from_config(KvsConfig::for_host(self.name(number)));
        settings.replica.address = self.replica_address(number);
        settings.replica.seeds = vec![self.replica_address(0)];
        settings.transport =
            Some(self.links.transport_for(number, HttpTransport::new(SYNC_PATH, tls, None)?));
        Ok(settings)
    }

    pub fn ca(&self) -> Option<&Path> {
        self.ca.as_deref()
    }

    /// Returns a client for all nodes.
    pub fn client(&self, options: ClientOptions) -> Result<Client, String> {
        self.client_for(self.urls(), options)
    }

    /// Returns a client for one replica.
    pub fn client_of(&self, number: usize) -> Result<Client, String> {
        self.client_for(vec![self.url(number)], ClientOptions::new(rand::random()))
    }

    fn client_for(&self, urls: Vec<String>, mut options: ClientOptions) -> Result<Client, String> {
        options.tls.ca = self.ca().map(read_ca).transpose().map_err(|error| error.to_string())?;
        Client::new(urls, options).map_err(|error| error.to_string())
    }

    /// Returns credentials derived from the cluster secret. They grant access to a node's status for a few minutes,
    /// even after authentication has been enabled.
    pub fn credentials(&self) -> Credentials {
        Credentials::Header(proof::header(self.secret.as_bytes(), OsClock.unix_ms()))
    }

    pub fn count(&self) -> usize {
        self.nodes.len()
    }

    pub fn name(&self, number: usize) -> &str {
        &self.nodes[number].config.node_id
    }

    pub fn url(&self, number: usize) -> String {
        self.nodes[number].config.http_advertise().to_string()
    }

    pub fn http_addr(&self, number: usize) -> String {
        self.nodes[number].config.http_addr.to_string()
    }

    pub fn urls(&self) -> Vec<String> {
        (0..self.count()).map(|number| self.url(number)).collect()
    }

    pub fn data_dir(&self, number: usize) -> &Path {
        &self.nodes[number].config.data_dir
    }

    /// Returns whether the node is running.
    pub async fn is_running(&self, number: usize) -> bool {
        let running = self.nodes[number].running.lock().await;
        running.as_ref().is_some_and(|running| !running.thread.is_finished())
    }

    /// Returns the numbers of the running nodes.
    pub async fn running(&self) -> Vec<usize> {
        let mut running = Vec::new();
        for number in 0..self.count() {
            running.extend(self.is_running(number).await.then_some(number));
        }
        running
    }

    /// Starts a stopped node on its directory and its ports.
    pub async fn start(&self, number: usize) -> Result<(), String> {
        let node = &self.nodes[number];
        let mut running = node.running.lock().await;
        if running.as_ref().is_some_and(|running| !running.thread.is_finished()) {
            return Err(format!("{} is already running", node.config.node_id));
        }
        let disk = open_when_unlocked(&node.config.data_dir).await?;
        let sockets = node.sockets.lock().take();
        let (raft, http) = match sockets {
            Some(sockets) => (Some(sockets.raft), sockets.http),
            None => (
                None,
                TcpListener::bind(address(&node.config.http_addr)?).map_err(|error| {
                    format!(
                        "cannot listen on {} again; another process may be using the port: {error}",
                        node.config.http_addr
                    )
                })?,
            ),
        };
        let (stop_sender, stop_requests) = mpsc::unbounded_channel();
        let (name, fatal) = (node.config.node_id.clone(), stop_sender.clone());
        let tls = open_tls(&node.config, self.is_kvs)?;
        let setup = NodeSetup {
            disk: Arc::new(disk),
            listeners: Listeners::only(http, tls.as_ref()),
            log: self.log.clone(),
            network: if self.is_kvs {
                Arc::new(NoNetwork)
            } else {
                self.links.network_for(number, raft, tls.as_ref())
            },
            eventual: self
                .is_kvs
                .then(|| self.replica_settings(number, tls.as_ref()))
                .transpose()?,
            tls,
            protection: Protection::default(),
            protections: Protections::default(),
            start_check: None,
            listed_name: None,
            companion_disk: None,
            on_fatal: Arc::new(move |reason| {
                journal::report_error(&format!("{name} stopped after a fatal error: {reason}"));
                // The send fails if the node is already stopping.
                let _ = fatal.send(StopMode::Kill);
            }),
        };
        let (started, has_started) = oneshot::channel();
        let config = node.config.clone();
        let thread = thread::Builder::new()
            .name(config.node_id.clone())
            .spawn(move || run_node(&config, setup, started, stop_requests))
            .map_err(|error| format!("cannot start a thread: {error}"))?;
        *running = Some(NodeThread { stop_sender, thread });
        has_started.await.unwrap_or_else(|_| Err("the node's thread panicked".to_owned()))
    }

    /// Stops a node as SIGKILL would stop its process. Fails if the node is not running.
    pub async fn kill(&self, number: usize) -> Result<(), String> {
        match self.stop(number, StopMode::Kill).await {
            true => Ok(()),
            false => Err(format!("{} is not running", self.name(number))),
        }
    }

    /// Kills all nodes and waits for their threads, after which their directories are unused.
    pub async fn kill_all(&self) {
        for number in 0..self.count() {
            self.stop(number, StopMode::Kill).await;
        }
    }

    /// Shuts all nodes down gracefully.
    pub async fn close_all(&self) {
        for number in 0..self.count() {
            self.stop(number, StopMode::Graceful).await;
        }
    }

    /// Stops a node. Returns `false` if it was not running.
    async fn stop(&self, number: usize, stop: StopMode) -> bool {
        let Some(running) = self.nodes[number].running.lock().await.take() else { return false };
        let was_running = running.stop_sender.send(stop).is_ok();
        // The join fails if the thread panicked, in which case it has also exited.
        let _ = tokio::task::spawn_blocking(move || running.thread.join()).await;
        was_running
    }

    /// Waits until every node knows the leader and knows that all nodes are voters. From then on, any majority can make
    /// progress. Before that, a node with an older membership could need the vote of a node that the user is about to
    /// kill.
    pub async fn wait_until_formed(&self) -> Result<(), String> {
        let client = self.client(ClientOptions::new(rand::random()))?;
        let deadline = Instant::now() + STARTUP_TIMEOUT;
        for number in 0..self.count() {
            while !self.sees_all_members(&client, number).await {
                if Instant::now() > deadline {
                    let name = self.name(number);
                    return Err(format!(
                        "timed out after {STARTUP_TIMEOUT:?} waiting for {name} to see all nodes as full members; see the log"
                    ));
                }
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    async fn sees_all_members(&self, client: &Client, number: usize) -> bool {
        if self.is_kvs {
            let health = client.cluster_health_of(&self.url(number), STARTUP_TIMEOUT).await;
            let members = health.unwrap_or_default().members;
            return members.iter().filter(|it| it.in_service == Some(true)).count() == self.count();
        }
        let Ok(members) = client.members_of(&self.url(number), STARTUP_TIMEOUT).await else {
            return false;
        };
        let voters = members.servers.iter().filter(|member| member.suffrage == "voter").count();
        voters == self.count() && !members.leader.is_empty()
    }
}

/// Runs a node until it is stopped. This is the body of the node's thread.
fn run_node(
    config: &Config,
    setup: NodeSetup,
    started: oneshot::Sender<Result<(), String>>,
    mut stop_requests: mpsc::UnboundedReceiver<StopMode>,
) {
    let system = System::new();
    journal::name_system(System::current().id(), &config.node_id);
    system.block_on(async {
        let node = match RunningNode::start(config, setup).await {
            Ok(node) => node,
            Err(reason) => {
                let _ = started.send(Err(format!("{}: {reason}", config.node_id)));
                return;
            }
        };
        let _ = started.send(Ok(()));
        match stop_requests.recv().await {
            Some(StopMode::Graceful) => node.close().await,
            Some(StopMode::Kill) | None => node.kill().await,
        }
    });
    // Stop the system's remaining threads, the HTTP workers, and drop the tasks on this thread.
    System::current().stop();
    if let Err(error) = system.run() {
        log::warn!("{}: the actix system failed: {error}", config.node_id);
    }
}

fn free_port() -> io::Result<TcpListener> {
    TcpListener::bind(("127.0.0.1", 0))
}

fn address(at: &HostPort) -> Result<SocketAddr, String> {
    at.to_string().parse().map_err(|error| format!("{at}: {error}"))
}

/// Opens the directory as soon as the last thread of a killed node has released its lock.
async fn open_when_unlocked(path: &PathBuf) -> Result<FileDisk, String> {
    let deadline = Instant::now() + STARTUP_TIMEOUT;
    loop {
        match FileDisk::open(path) {
            Err(error)
                if error.kind() == io::ErrorKind::ResourceBusy && Instant::now() < deadline =>
            {
                sleep(POLL_INTERVAL).await;
            }
            opened => return opened.map_err(|error| error.to_string()),
        }
    }
}
