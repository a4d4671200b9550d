//! `conure-bench kubernetes`: the workload of Kubernetes API servers. They update objects by compare-and-swap, watch
//! every kind of object, and list objects in pages at one revision.
//!
//! The same client drives ConureDB and etcd alternately, through the etcd API. Every read is verified, and each watch
//! must deliver every update. History is not compacted during a run, whereas API servers compact it every five minutes.
//!
//! ```text
//! args     the flags
//! objects  the keys, values and cached revisions of the objects
//! clients  the clients that update objects, and the one that lists them
//! watches  the watches, which verify and count their events
//! ```

pub mod args;
mod clients;
mod objects;
mod watches;

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;

use tokio::sync::Semaphore;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::args::KubernetesArgs;
use self::clients::Shared;
use self::objects::{CachedVersion, Objects};
use self::watches::Watches;
use crate::cluster::args::{System, Via};
use crate::cluster::conure::{self, Nodes};
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::grpc::{CLIENTS_PER_CONNECTION, Connection};
use crate::cluster::report::Report;
use crate::cluster::window::{Measurement, Window, histogram};
use crate::cluster::{self, etcd};
use crate::data::Rng;

/// History limits large enough for a whole run. ConureDB's defaults are too small, as is etcd's default quota.
const CONURE_SETTINGS: [&str; 2] =
    ["storage.history_max_changes=1000000000", "storage.history_max_bytes=1024GiB"];

/// The number of clients that load the objects before the rounds, and the limits of each transaction.
const LOADERS: usize = 8;
const MAX_LOAD_BYTES: usize = 512 * 1024;
const MAX_LOAD_OBJECTS: usize = 100;

/// Runs the rounds and prints the results.
pub fn run(args: &KubernetesArgs) -> Result<(), ClusterError> {
    cluster::run_single_threaded(measure(args))
}

/// A system with its objects.
struct SystemUnderTest {
    system: System,
    nodes: Nodes,
    objects: Rc<Objects>,
    watches: Watches,
}

async fn measure(args: &KubernetesArgs) -> Result<(), ClusterError> {
    let systems = etcd::systems(args.vs);
    // Declared before the nodes, so that it is removed after they are killed.
    let dir = cluster::create_temp_dir(&args.run)?;
    let mut targets = Vec::new();
    for &system in &systems {
        targets.push(SystemUnderTest::start(system, args, dir.path()).await?);
    }
    let mut report = Report::new(&systems)?;
    for number in 0..args.rounds {
        let first = number as usize % targets.len();
        targets.rotate_left(first);
        for target in &mut targets {
            let measurement = target.round(args, number).await?;
            report.record(number, args.rounds, target.system, measurement);
        }
        targets.rotate_right(first);
    }
    println!("{}", report.table(&systems));
    if args.run.json {
        println!("{}", report.json("kubernetes", args.clients, &systems));
    }
    Ok(())
}

impl SystemUnderTest {
    async fn start(
        system: System,
        args: &KubernetesArgs,
        dir: &Path,
    ) -> Result<SystemUnderTest, ClusterError> {
        eprintln!("{system}: starting and loading {} objects", args.objects);
        let (count, dir) = (usize::from(args.nodes), &dir.join(system.name()));
        std::fs::create_dir_all(dir).map_err(ClusterError::io("create a directory"))?;
        let nodes = match system {
            System::Etcd => etcd::start(count, dir, std::time::Duration::ZERO).await?,
            _ => conure::start(count, dir, Via::Grpc, &CONURE_SETTINGS).await?,
        };
        let (objects, address) = (Rc::new(Objects::new(args)), &nodes.addresses[0]);
        let started = Instant::now();
        load(address, &objects, args.object_bytes as usize).await.map_err(|source| {
            ClusterError::Request { system, operation: "loading the objects", key: None, source }
        })?;
        eprintln!("{system}: loaded in {:.1} s", started.elapsed().as_secs_f64());
        let watches = Watches::start(args.watches, system, address, &objects).await?;
        Ok(SystemUnderTest { system, nodes, objects, watches })
    }

    async fn round(
        &mut self,
        args: &KubernetesArgs,
        number: u32,
    ) -> Result<Measurement, ClusterError> {
        let failed = |source| ClusterError::Request {
            system: self.system,
            operation: "connecting",
            key: None,
            source,
        };
        let address = &self.nodes.addresses[0];
        let mut connections = Vec::new();
        for _ in 0..(args.clients as usize).div_ceil(CLIENTS_PER_CONNECTION) {
            connections.push(Connection::open(address).await.map_err(failed)?);
        }
        let lister = Connection::open(address).await.map_err(failed)?;
        let shared = Rc::new(Shared {
            system: self.system,
            objects: self.objects.clone(),
            window: args.updates.map_or_else(
                || Window::for_duration(args.warmup, args.seconds),
                Window::for_operations,
            )?,
            page_every: args.page_every.into(),
            page_permits: Semaphore::new(0),
            page_latencies: RefCell::new(histogram()?),
        });
        let mut tasks = JoinSet::new();
        for client in 0..args.clients as usize {
            let rng = Rng::new(args.run.seed + u64::from(number), client as u64 + 1);
            let connection = connections[client % connections.len()].clone();
            tasks.spawn_local(clients::update(shared.clone(), connection, rng));
        }
        tasks.spawn_local(clients::list(shared.clone(), lister));
        let bytes = self.objects.key(0).len() as u64 + u64::from(args.object_bytes);
        let processes = &self.nodes.processes;
        let measurement = shared.window.measure(tasks, self.system, processes, bytes).await?;
        self.watches.wait_for_events(&self.objects).await?;
        let pages = shared.page_latencies.borrow();
        let page_p50_us = (!pages.is_empty()).then(|| pages.value_at_quantile(0.5) as f64);
        Ok(Measurement { page_p50_us, ..measurement })
    }
}

/// Writes the first version of every object, several in a transaction.
async fn load(address: &str, objects: &Rc<Objects>, len_bytes: usize) -> Result<(), ClientError> {
    let batch = (MAX_LOAD_BYTES / len_bytes).clamp(1, MAX_LOAD_OBJECTS);
    let mut tasks = JoinSet::new();
    for loader in 0..LOADERS {
        let (connection, objects) = (Connection::open(address).await?, objects.clone());
        tasks.spawn_local(async move {
            for first in (loader * batch..objects.len()).step_by(LOADERS * batch) {
                let numbers = first..objects.len().min(first + batch);
                let pair = |number| (objects.key(number).into(), objects.value(number, 1));
                let result = connection.put_all(numbers.clone().map(pair).collect()).await?;
                let mod_revision = result.header.map_or(0, |header| header.revision);
                numbers.for_each(|number| {
                    objects.update_cache(number, CachedVersion { mod_revision, version: 1 })
                });
            }
            Ok(())
        });
    }
    while let Some(result) = tasks.join_next().await {
        result.unwrap_or_else(|join_error| std::panic::resume_unwind(join_error.into_panic()))?;
    }
    Ok(())
}
