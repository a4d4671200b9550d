//! What Kubernetes asks of its store: API servers update objects, each only if it is as they saw it last, watch every
//! kind of them, and list them in pages of one revision.
//!
//! ConureDB and etcd are asked by the same client through etcd's API, in turns. Everything that is read is checked, and
//! every update has to be told by each watch. No past is given up in a run: API servers do that every five minutes.
//!
//! ```text
//! args      the flags                          objects   names, contents, what was seen last
//! clients   updates, and lists beside them     watches   each event counted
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
use self::objects::{Objects, Seen};
use self::watches::Watches;
use crate::cluster::args::{System, Via};
use crate::cluster::conure::{self, Nodes};
use crate::cluster::error::{ClientError, ClusterError};
use crate::cluster::grpc::{CLIENTS_PER_CONNECTION, Connection};
use crate::cluster::report::Report;
use crate::cluster::window::{Figures, Window, histogram};
use crate::cluster::{self, etcd};
use crate::data::Rng;

/// Room for the past of a run, which neither system keeps by default.
const CONURE_SETTINGS: [&str; 2] =
    ["storage.history_max_changes=1000000000", "storage.history_max_bytes=1024GiB"];

/// Clients that write the objects before the rounds, and what each puts at once.
const LOADERS: usize = 8;
const LOAD_BYTES: usize = 512 * 1024;
const MOST_LOADED: usize = 100;

/// Runs the rounds and prints what they showed.
pub fn run(args: &KubernetesArgs) -> Result<(), ClusterError> {
    cluster::on_one_thread(measure(args))
}

/// A system with its objects.
struct Store {
    system: System,
    nodes: Nodes,
    objects: Rc<Objects>,
    watches: Watches,
}

async fn measure(args: &KubernetesArgs) -> Result<(), ClusterError> {
    let systems = args.systems();
    // Declared before the nodes, so that it is removed after they are killed.
    let dir = cluster::directory(&args.run)?;
    let mut stores = Vec::new();
    for &system in &systems {
        stores.push(Store::start(system, args, dir.path()).await?);
    }
    let mut report = Report::default();
    for number in 0..args.rounds {
        let first = number as usize % stores.len();
        stores.rotate_left(first);
        for store in &mut stores {
            let figures = store.round(args, number).await?;
            report.record(number, args.rounds, store.system, figures);
        }
        stores.rotate_right(first);
    }
    println!("{}", report.table(&systems));
    if args.run.json {
        println!("{}", report.json("kubernetes", args.clients, &systems));
    }
    Ok(())
}

impl Store {
    async fn start(
        system: System,
        args: &KubernetesArgs,
        dir: &Path,
    ) -> Result<Store, ClusterError> {
        eprintln!("{system}: starting, and loading {} objects", args.objects);
        let (count, dir) = (usize::from(args.nodes), &dir.join(system.name()));
        std::fs::create_dir_all(dir).map_err(ClusterError::io("make a directory"))?;
        let nodes = match system {
            System::Etcd => etcd::start(count, dir).await?,
            _ => conure::start(count, dir, Via::Grpc, &CONURE_SETTINGS).await?,
        };
        let (objects, address) = (Rc::new(Objects::new(args)), &nodes.addresses[0]);
        let begun = Instant::now();
        load(address, &objects, args.object_bytes as usize).await.map_err(|source| {
            ClusterError::Request { system, doing: "loading", key: "(several)".into(), source }
        })?;
        eprintln!("{system}: loaded in {:.1} s", begun.elapsed().as_secs_f64());
        let watches = Watches::begin(args.watches, system, address, &objects).await?;
        Ok(Store { system, nodes, objects, watches })
    }

    async fn round(&mut self, args: &KubernetesArgs, number: u32) -> Result<Figures, ClusterError> {
        let failed = |source| ClusterError::Request {
            system: self.system,
            doing: "connecting before",
            key: "(none)".into(),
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
            window: Window::of_time(args.warmup, args.seconds)?,
            page_every: args.page_every.into(),
            pages: Semaphore::new(0),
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
        let figures = shared.window.measure(tasks, self.system, processes, bytes).await?;
        self.watches.settle(&self.objects).await?;
        let pages = shared.page_latencies.borrow();
        let page_p50_us = (!pages.is_empty()).then(|| pages.value_at_quantile(0.5) as f64);
        Ok(Figures { page_p50_us, ..figures })
    }
}

/// Writes the first version of every object, several in a transaction.
async fn load(address: &str, objects: &Rc<Objects>, len_bytes: usize) -> Result<(), ClientError> {
    let batch = (LOAD_BYTES / len_bytes).clamp(1, MOST_LOADED);
    let mut tasks = JoinSet::new();
    for loader in 0..LOADERS {
        let (connection, objects) = (Connection::open(address).await?, objects.clone());
        tasks.spawn_local(async move {
            for first in (loader * batch..objects.len()).step_by(LOADERS * batch) {
                let numbers = first..objects.len().min(first + batch);
                let pair = |number| (objects.key(number).into(), objects.value(number, 1));
                let done = connection.put_all(numbers.clone().map(pair).collect()).await?;
                let mod_revision = done.header.map_or(0, |header| header.revision);
                numbers.for_each(|number| objects.see(number, Seen { mod_revision, version: 1 }));
            }
            Ok(())
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap_or_else(|died| std::panic::resume_unwind(died.into_panic()))?;
    }
    Ok(())
}
