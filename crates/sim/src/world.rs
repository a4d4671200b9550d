//! The simulated machines: real nodes on in-memory disks, and the faults that can hit them.
//!
//! Each node has a `LocalSet` for its actors, a disk and a network host. A crash drops the `LocalSet`, closes the
//! connections, and fences the disk: unsynced writes are randomly lost or torn, and the node's handles to it stop
//! working. Any of the node's code that still runs in shared or client tasks thus cannot affect the disk or the
//! network. Time is paused and advances only when all tasks are idle, so a run is a function of its seed.
//!
//! Disk calls are synchronous, so a slow disk is modelled by not polling the actors that use it.

mod disks;
mod exits;
mod inspect;
pub(crate) mod servers;
mod slow_reads;

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::future::Future;
use std::pin::pin;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::watch;
use tokio::task::LocalSet;
use tokio::time::Instant;

use super::environment::{Gateways, RemoteSeeds, SeededRandom, SimClock, SimSeeds, options};
use super::features::Choose;
use super::net::SimNetwork;
use super::replicas::addresses::Addresses;
use super::replicas::transport::SimTransport;
use conure_node::actors::messages::Gateway;
use conure_node::actors::messages::relay::Relay;
use conure_node::actors::node::Replication;
use conure_node::actors::node::{
    Environment, Node, NodeError, NodeOptions, Protection, StartOptions,
};
use conure_node::actors::peer::net::NoNetwork;
use conure_node::actors::replica::ReplicaOptions;
use conure_node::actors::scrub::CurrentLog;
use conure_storage::knobs::{self, Knobs};
use conure_storage::storage::disk::{MemDisk, VolumeLimits};
use conure_storage::storage::identity::IdentityError;
use conure_storage::storage::kv::KvReader;
use conuredb::env::Random;
use conuredb::metrics::Metrics;
use conuredb::types::Compression;
use futures_util::stream::{FuturesUnordered, StreamExt};

pub(crate) use self::disks::limit_free_space;
pub use self::inspect::ResourceUsage;
use self::servers::Servers;
use self::slow_reads::SlowReads;
use crate::environment::SCRUB_BYTES_PER_SECOND;

/// A machine. Its disk and clock outlive the nodes that run on it.
struct Machine {
    disk: MemDisk,
    /// The disk of the log and the identity, if they are not on `disk`.
    log_disk: Option<MemDisk>,
    clock: Arc<SimClock>,
    /// The number of node starts on this machine.
    start_count: u64,
    running: Option<RunningNode>,
}

impl Machine {
    fn new(disk: MemDisk, started_at: Instant) -> Machine {
        Machine {
            disk,
            log_disk: None,
            clock: Arc::new(SimClock::new(started_at)),
            start_count: 0,
            running: None,
        }
    }
}

struct RunningNode {
    actors: LocalSet,
    /// `None` while it shuts down.
    node: Option<Node>,
    gateway: Gateway,
    reader: KvReader,
    log: CurrentLog,
    metrics: Arc<Metrics>,
    servers: Servers,
    /// Whether polling of its actors is suspended.
    is_paused: bool,
    log_stalled_until: Option<Instant>,
    slow_reads: Arc<SlowReads>,
    /// Dropped with the node.
    lifetime: watch::Sender<()>,
}

/// The fatal error of a node, with the machine's start count when that node was started.
struct FatalError {
    machine: String,
    start_count: u64,
    reason: String,
}

/// A callback that receives each line of the trace.
pub type TraceListener = fn(&str);

/// All machines, the network between them, and the trace of what happened.
#[derive(Clone)]
pub struct World {
    machines: Rc<RefCell<BTreeMap<String, Machine>>>,
    gateways: Gateways,
    start_options: Rc<RefCell<BTreeMap<String, StartOptions>>>,
    /// The simulated volume under the disks of nodes that start from now on.
    volume: Rc<RefCell<Option<VolumeLimits>>>,
    /// Whether responses to join requests are delivered. If not, the joining nodes retry.
    pub delivers_join_responses: Arc<AtomicBool>,
    pub network: SimNetwork,
    /// The IP addresses of KVS nodes.
    pub addresses: Addresses,
    pub random: Arc<dyn Random>,
    trace: Rc<RefCell<String>>,
    /// Receives each trace line immediately, so that the trace survives a panic.
    listener: TraceListener,
    fatal_errors: Arc<Mutex<Vec<FatalError>>>,
    overdue_calls: Rc<RefCell<Vec<String>>>,
    started_at: Instant,
}

impl World {
    fn new(seed: u64, listener: TraceListener) -> World {
        let random: Arc<dyn Random> = SeededRandom::new(seed);
        World {
            machines: Rc::default(),
            gateways: Arc::default(),
            start_options: Rc::default(),
            volume: Rc::default(),
            delivers_join_responses: Arc::new(AtomicBool::new(true)),
            network: SimNetwork::new(random.clone()),
            addresses: Addresses::default(),
            random,
            trace: Rc::default(),
            listener,
            fatal_errors: Arc::default(),
            overdue_calls: Rc::default(),
            started_at: Instant::now(),
        }
    }

    /// Runs `script` in a world created from `seed`, and returns its result and the trace.
    pub fn run<T, F: Future<Output = T>>(
        seed: u64,
        script: impl FnOnce(World) -> F,
    ) -> (T, String) {
        World::run_with_listener(|_| {}, seed, script)
    }

    /// Like [`World::run`], but also passes each line of the trace to `listener` as it is written.
    pub fn run_with_listener<T, F: Future<Output = T>>(
        listener: TraceListener,
        seed: u64,
        script: impl FnOnce(World) -> F,
    ) -> (T, String) {
        knobs::set(Knobs::default());
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_time().start_paused(true);
        #[cfg(tokio_unstable)]
        runtime.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
        let runtime = runtime.build().expect("failed to build the runtime");
        runtime.block_on(async {
            let world = World::new(seed, listener);
            let result = world.clone().drive(script(world.clone())).await;
            let trace = world.trace.borrow().clone();
            (result, trace)
        })
    }

    /// Polls the script and every node's actors until the script is done.
    async fn drive<T>(self, script: impl Future<Output = T>) -> T {
        let mut script = pin!(script);
        std::future::poll_fn(|cx| {
            let done = script.as_mut().poll(cx);
            let mut machines = self.machines.borrow_mut();
            for (name, machine) in machines.iter_mut() {
                let Some(running) = &mut machine.running else { continue };
                if !running.is_paused {
                    let _ = pin!(&mut running.actors).poll(cx);
                }
                if self.network.is_paused(name) {
                    running.servers.hung_at = Some(Instant::now());
                } else {
                    let _ = pin!(&mut running.servers.tasks).poll(cx);
                }
            }
            done
        })
        .await
    }

    /// Appends an event to the trace, with its simulated time.
    pub fn trace(&self, event: impl std::fmt::Display) {
        let at = self.started_at.elapsed().as_millis();
        let mut trace = self.trace.borrow_mut();
        let begin = trace.len();
        let _ = writeln!(trace, "{at:>7} {event}");
        (self.listener)(&trace[begin..]);
    }

    /// Returns the simulated time since the start of the run.
    pub fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    /// Creates a machine with this disk and no node. Returns its clock.
    pub fn set_up(&self, name: &str, disk: MemDisk) -> Arc<SimClock> {
        let machine = Machine::new(disk, self.started_at);
        let clock = machine.clock.clone();
        self.machines.borrow_mut().insert(name.into(), machine);
        clock
    }

    /// Returns the simulated time since the start of the run, in milliseconds. Clock faults do not affect it.
    pub fn now_ms(&self) -> u64 {
        self.elapsed().as_millis() as u64
    }

    /// Starts a node named after its machine, and creates the machine on first use. Panics if the node does not start,
    /// so the disk must be intact.
    pub async fn start(&self, name: &str, seeds: &[&str]) {
        self.start_as(name, name, seeds).await;
    }

    /// Changes the options for later starts on a machine.
    pub fn change_start_options(&self, name: &str, change: impl FnOnce(&mut StartOptions)) {
        change(self.start_options.borrow_mut().entry(name.into()).or_default());
    }

    /// Sets the keys and the backup location for later starts on a machine.
    pub fn protect(&self, name: &str, protection: Protection) {
        self.change_start_options(name, |start| start.protection = protection);
    }

    /// Sets how a machine stores values from its next start on.
    pub fn set_compression(&self, name: &str, compression: Compression) {
        self.change_start_options(name, |start| start.compression = compression);
    }

    /// Starts a node named `node_name` on a machine.
    pub async fn start_as(&self, name: &str, node_name: &str, seeds: &[&str]) {
        let options = NodeOptions { name: node_name.into(), ..options(name, seeds) };
        let started = self.try_start(name, options).await;
        started.unwrap_or_else(|error| panic!("{name} failed to start: {error}"));
    }

    /// Starts an eventually consistent (KVS) node. All such nodes use the same node name for their local Raft log, so
    /// that a disk can be moved to any machine.
    pub async fn start_replica(&self, name: &str, replica: ReplicaOptions) {
        let options = NodeOptions { is_eventual: true, ..options("replica", &[]) };
        self.set_compression(name, self.random.pick(Compression::ALL));
        self.change_start_options(name, |start| {
            start.scrub_bytes_per_second = SCRUB_BYTES_PER_SECOND;
            start.checks_health = true;
        });
        let started = self.try_start_node(name, options, Some(replica)).await;
        started.unwrap_or_else(|error| panic!("{name} failed to start: {error}"));
    }

    /// Starts a node on a machine, or returns its startup error.
    pub async fn try_start(&self, name: &str, options: NodeOptions) -> Result<(), NodeError> {
        self.try_start_node(name, options, None).await
    }

    async fn try_start_node(
        &self,
        name: &str,
        mut options: NodeOptions,
        replica: Option<ReplicaOptions>,
    ) -> Result<(), NodeError> {
        let (clock, start_count) = {
            let mut machines = self.machines.borrow_mut();
            let machine = machines
                .entry(name.into())
                .or_insert_with(|| Machine::new(MemDisk::new(), self.started_at));
            machine.start_count += 1;
            (machine.clock.clone(), machine.start_count)
        };
        options.log.nonce = self.random.next_u64();
        self.trace(format_args!("start {name}"));
        let fatal_errors = self.fatal_errors.clone();
        let machine = name.to_string();
        let metrics = Arc::new(Metrics::new("sim"));
        let mut start = self.start_options.borrow().get(name).cloned().unwrap_or_default();
        let disk = self
            .open_files(name)
            .map_err(|source| IdentityError::Io { file: name.into(), source })?;
        let env = Environment {
            disk,
            network: match &replica {
                Some(_) => Arc::new(NoNetwork),
                None => self.network.host(name),
            },
            clock,
            random: self.random.clone(),
            seeds: Arc::new(RemoteSeeds {
                network: self.network.clone(),
                host: name.into(),
                seeds: SimSeeds {
                    gateways: self.gateways.clone(),
                    delivers_responses: self.delivers_join_responses.clone(),
                },
            }),
            runtime: tokio::runtime::Handle::current(),
            metrics: metrics.clone(),
            on_fatal: Arc::new(move |reason| {
                let machine = machine.clone();
                let error = FatalError { machine, start_count, reason };
                fatal_errors.lock().expect("mutex poisoned").push(error);
            }),
        };
        start.replication = replica.map(|options| {
            let transport = Arc::new(SimTransport::new(name, self, self.gateways.clone()));
            Replication { options, transport, start_timeout: None, follows_cluster: false }
        });
        let actors = LocalSet::new();
        let node = actors.run_until(Node::start_with(options, env, start)).await?;
        let (gateway, reader, log) = (node.gateway(), node.reader(), node.log_in_use());
        self.gateways.lock().expect("mutex poisoned").insert(name.into(), gateway.clone());
        let mut machines = self.machines.borrow_mut();
        let machine = machines.get_mut(name).expect("the machine was created above");
        machine.running = Some(RunningNode {
            actors,
            servers: Servers::default(),
            node: Some(node),
            gateway,
            reader,
            log,
            metrics,
            is_paused: false,
            log_stalled_until: None,
            slow_reads: Arc::default(),
            lifetime: watch::Sender::default(),
        });
        Ok(())
    }

    /// Returns the metrics of a running node.
    pub fn metrics(&self, name: &str) -> Option<Arc<Metrics>> {
        Some(self.machines.borrow().get(name)?.running.as_ref()?.metrics.clone())
    }

    /// Returns the relay of a running node.
    pub fn relay(&self, name: &str) -> Option<Relay> {
        Some(self.machines.borrow().get(name)?.running.as_ref()?.gateway.relay.clone())
    }

    /// Calls `action` on a running node, as its program would.
    pub(crate) fn with_node(&self, name: &str, action: impl FnOnce(&mut Node)) {
        self.with_running(name, |running| {
            let _context = running.actors.enter();
            running.node.as_mut().map(action)
        });
    }

    fn with_running<T>(&self, name: &str, action: impl FnOnce(&mut RunningNode) -> T) -> Option<T> {
        self.machines.borrow_mut().get_mut(name)?.running.as_mut().map(action)
    }

    /// Suspends or resumes the actors of a machine, which simulates a slow disk.
    pub fn set_paused(&self, name: &str, is_paused: bool) {
        let mut machines = self.machines.borrow_mut();
        let running = machines.get_mut(name).and_then(|machine| machine.running.as_mut());
        if let Some(running) = running {
            running.is_paused = is_paused;
        }
    }

    pub fn is_paused(&self, name: &str) -> bool {
        let machines = self.machines.borrow();
        let running = machines.get(name).and_then(|machine| machine.running.as_ref());
        running.is_some_and(|running| running.is_paused)
    }

    /// Returns the wall clock of a machine.
    pub fn clock(&self, name: &str) -> Option<Arc<SimClock>> {
        self.machines.borrow().get(name).map(|machine| machine.clock.clone())
    }

    /// Returns the gateway of a node, if it is running.
    pub fn gateway(&self, name: &str) -> Option<Gateway> {
        let machines = self.machines.borrow();
        machines.get(name)?.running.as_ref().map(|running| running.gateway.clone())
    }

    pub fn is_running(&self, name: &str) -> bool {
        self.gateway(name).is_some()
    }

    /// Returns the number of node starts on a machine.
    pub fn start_count(&self, name: &str) -> u64 {
        self.machines.borrow().get(name).map_or(0, |machine| machine.start_count)
    }

    /// Returns the fatal error of the node running on a machine, if any. Errors from previous starts, such as those of
    /// a crashed node whose disk was fenced, are ignored.
    pub fn fatal_error(&self, name: &str) -> Option<String> {
        if !self.is_running(name) {
            return None;
        }
        let start_count = self.start_count(name);
        let fatal_errors = self.fatal_errors.lock().expect("mutex poisoned");
        let error = fatal_errors
            .iter()
            .find(|error| error.machine == name && error.start_count == start_count);
        error.map(|error| error.reason.clone())
    }

    /// Returns the fatal errors of all running nodes.
    pub fn all_fatal_errors(&self) -> Vec<String> {
        let names: Vec<String> = self.machines.borrow().keys().cloned().collect();
        let describe = |name: String| Some(format!("{name}: {}", self.fatal_error(&name)?));
        names.into_iter().filter_map(describe).collect()
    }
}

/// Runs futures concurrently. Unlike `join_all`, it polls only those that were woken, which saves much of a run's time.
pub(crate) async fn join_tasks(tasks: impl IntoIterator<Item = impl Future<Output = ()>>) {
    FuturesUnordered::from_iter(tasks).collect().await
}
