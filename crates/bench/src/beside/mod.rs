//! `conure-bench beside`: an interference benchmark, which measures how much background workloads slow down writing
//! clients.
//!
//! Closed-loop clients write to the leader of a preloaded cluster, by default of three nodes. Each round of a workload
//! is a pair of measurements: the clients alone, then with the workload running. The workload is verified too: a
//! streaming scan must return all keys, a backup must be complete, every watcher must receive every event, and a new
//! node must become a voter. Any mismatch aborts the run.
//!
//! ```text
//! args       the flags
//! workloads  the background workloads
//! watch      the watchers of the `watch` workload, which count their events
//! body       a reader for chunked HTTP responses
//! report     the medians and ratios of the measurements, as a table or JSON
//! ```

pub mod args;
mod body;
mod report;
mod watch;
mod workloads;

use std::rc::Rc;

use self::args::BesideArgs;
use self::report::{Comparison, Report};
use self::workloads::BackgroundWorkload;
use crate::cluster::args::{Arrivals, ClusterArgs, Delays, Dist, Op, System, Via};
use crate::cluster::client::RunningSystem;
use crate::cluster::error::ClusterError;
use crate::cluster::keys::Keys;
use crate::cluster::{self, round};
use crate::data::Rng;

/// Runs the workloads and prints the results.
pub fn run(args: &BesideArgs) -> Result<(), ClusterError> {
    let cluster_args = args.cluster_args();
    cluster::run_single_threaded(measure(args, &cluster_args))
}

async fn measure(args: &BesideArgs, cluster_args: &ClusterArgs) -> Result<(), ClusterError> {
    let dir = cluster::create_temp_dir(&cluster_args.run)?;
    eprintln!("starting {} nodes", cluster_args.nodes);
    let running = RunningSystem::start(System::Conure, cluster_args, dir.path()).await?;
    let keys = Rc::new(Keys::new(
        cluster_args.keys,
        cluster_args.value_bytes,
        cluster_args.run.seed,
        true,
    ));
    eprintln!("loading {} keys", cluster_args.keys);
    round::load(&running, &keys).await?;
    let mut rng = Rng::new(cluster_args.run.seed, 0);
    let mut report = Report::default();
    for number in 0..cluster_args.rounds {
        for &workload in args.workloads() {
            let baseline = round::run(&running, &keys, cluster_args, number).await?;
            let background =
                BackgroundWorkload::start(workload, args, &running, &keys, dir.path()).await?;
            let loaded = round::run(&running, &keys, cluster_args, number).await?;
            let background_result = background.finish(&running, &keys).await?;
            round::verify(&running, &keys, &mut rng).await?;
            report.record(
                number,
                cluster_args.rounds,
                workload,
                Comparison { baseline, loaded, background_result },
            );
        }
    }
    println!("{}", report.table());
    if args.run.json {
        println!("{}", report.json());
    }
    Ok(())
}

impl BesideArgs {
    /// Returns the client load as arguments of `conure-bench cluster`.
    fn cluster_args(&self) -> ClusterArgs {
        ClusterArgs {
            nodes: self.nodes,
            op: Op::Put,
            batch: 1,
            leases: 1,
            clients: self.clients,
            value_bytes: self.value_bytes,
            values: None,
            seconds: self.seconds,
            rounds: self.rounds,
            keys: self.keys,
            run: self.run.clone(),
            warmup: 1,
            ops: None,
            rest: None,
            dist: Dist::Uniform,
            spread: None,
            via: Via::Http,
            vs: None,
            twin: None,
            target: Vec::new(),
            settings: Vec::new(),
            arrivals: Arrivals::default(),
            delays: Delays::default(),
        }
    }
}
