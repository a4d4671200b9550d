//! `conure-bench cluster`: clusters of real processes on a real disk, under closed-loop or open-loop clients.
//!
//! The nodes of all systems run on this machine for the whole run. The systems alternate in each round, in rotating
//! order. The latest value of every key is known, so every read is verified, and between rounds a sample is read at
//! every node. Any mismatch aborts the run.
//!
//! ```text
//! args       the flags
//! contender  the state of one system under test across rounds
//! round      one round of clients
//! counter    increments of one contended key
//! capacity   the search for the highest rate within a latency limit
//! probes     requests for cached data beside the load
//! slow_link  a proxy that delays the traffic between nodes
//! slow_disk  a file system that delays syncs and reads
//! delay      the delay line of both
//! budget     the limits of a cloud volume
//! window     the measurement window of a round
//! keys       the choice of keys, and their expected values
//! client     a running system, and a client for any system
//! process    node processes, measured through /proc
//! conure     starts ConureDB nodes
//! security   enables TLS or authentication on ConureDB nodes
//! guessers   clients that try wrong passwords
//! etcd       starts etcd nodes
//! kvs        starts nodes of an eventually consistent store
//! floor      starts nodes that only forward and fsync, as a latency baseline
//! http       a low-overhead HTTP client
//! grpc       a low-overhead gRPC client for the etcd API of both systems
//! report     the medians and ratios, as a table or JSON
//! ```
//!
//! The clients share one thread of this process, and their CPU time is reported too. Not covered: remote clients and
//! compressible values.

pub mod args;
#[cfg_attr(not(target_os = "linux"), allow(dead_code))]
pub mod budget;
mod capacity;
pub mod client;
mod contender;
pub mod conure;
mod counter;
mod delay;
pub mod error;
pub mod etcd;
mod etcd_ops;
pub mod floor;
pub mod grpc;
mod guessers;
pub mod http;
pub mod keys;
pub mod kvs;
mod probes;
pub mod process;
pub mod report;
pub mod round;
mod samples;
pub mod security;
#[cfg_attr(not(target_os = "linux"), path = "slow_disk/unsupported.rs")]
pub mod slow_disk;
mod slow_link;
pub mod window;

use std::time::Duration;

use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;

use self::args::{ClusterArgs, Op, Peer, RunArgs, Via};
use self::contender::Contender;
use self::error::ClusterError;
use self::report::Report;
use self::slow_disk::SlowDisk;

/// Runs the rounds and prints the results.
pub fn run(args: &ClusterArgs) -> Result<(), ClusterError> {
    if args.keys < args.clients {
        let reason = "--keys must be at least --clients, because each key has a single writer";
        return Err(ClusterError::Usage { reason });
    }
    if args.via == Via::Grpc
        && args.vs.is_some_and(|peer| ![Peer::Etcd, Peer::Twin].contains(&peer))
    {
        let reason = "--via grpc supports only --vs etcd or --vs twin; the other systems are measured over HTTP";
        return Err(ClusterError::Usage { reason });
    }
    if args.op.needs_grpc() && args.via != Via::Grpc {
        return Err(ClusterError::Usage {
            reason: "--op count, watch and keep-alive require --via grpc",
        });
    }
    if args.leases > 1 && (args.arrivals.rate.is_some() || args.arrivals.max_p99_ms.is_some()) {
        let reason = "--leases sends its renewals all at once; omit --rate and --max-p99-ms";
        return Err(ClusterError::Usage { reason });
    }
    if args.twin.is_some() && args.vs != Some(Peer::Twin) {
        return Err(ClusterError::Usage { reason: "--twin requires --vs twin" });
    }
    if args.vs == Some(Peer::Floor) && (args.op, args.clients) != (Op::Put, 1) {
        let reason = "--vs floor requires --op put --clients 1, because a floor node fsyncs each put separately";
        return Err(ClusterError::Usage { reason });
    }
    let has_own_links = matches!(args.vs, Some(Peer::Kvs | Peer::Floor));
    if args.delays.rtt_ms.is_some() && has_own_links {
        return Err(ClusterError::Usage {
            reason: "--rtt-ms does not support --vs kvs or --vs floor",
        });
    }
    if args.delays.rtt_ms.or(args.delays.sync_ms).is_some()
        && args.target.iter().any(|it| it != "etcd")
    {
        let reason = "--rtt-ms and --sync-ms cannot slow down running nodes; omit --target";
        return Err(ClusterError::Usage { reason });
    }
    run_single_threaded(measure(args))
}

/// Runs `measure` on a single-threaded runtime until it completes or SIGINT or SIGTERM arrives.
pub fn run_single_threaded(
    measure: impl Future<Output = Result<(), ClusterError>>,
) -> Result<(), ClusterError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(ClusterError::io("start a runtime"))?;
    let local = LocalSet::new();
    local.block_on(&runtime, async {
        let mut terminate = signal(SignalKind::terminate())
            .map_err(ClusterError::io("install a signal handler"))?;
        // In every case the nodes are dropped, which kills them and removes their files.
        tokio::select! {
            measured = measure => measured,
            _ = tokio::signal::ctrl_c() => Err(ClusterError::Interrupted),
            _ = terminate.recv() => Err(ClusterError::Interrupted),
        }
    })
}

/// Creates the temporary directory for the nodes' files.
pub fn create_temp_dir(args: &RunArgs) -> Result<TempDir, ClusterError> {
    let mut builder = tempfile::Builder::new();
    let dir = builder.prefix("conure-bench-");
    let dir = match &args.dir {
        Some(parent) => dir.tempdir_in(parent),
        None => dir.tempdir(),
    };
    dir.map_err(ClusterError::io("create a directory for the nodes (see --dir)"))
}

async fn measure(args: &ClusterArgs) -> Result<(), ClusterError> {
    let systems = args.systems();
    // Declared before the nodes, so that it is removed after they are killed.
    let dir = create_temp_dir(&args.run)?;
    let read = Duration::from_millis(args.delays.read_ms.unwrap_or(0));
    let mount = |ms| SlowDisk::mount(dir.path(), Duration::from_millis(ms), read, None);
    let disk = args.delays.sync_ms.map(mount).transpose()?;
    let path = disk.as_ref().map_or(dir.path(), SlowDisk::path);
    let cold_disk = disk.as_ref().filter(|_| args.delays.read_ms.is_some());
    let mut contenders = Vec::new();
    for &system in &systems {
        contenders.push(Contender::start(system, args, path).await?);
    }
    let mut report = Report::new(&systems)?;
    for number in 0..args.rounds {
        for contender in &mut contenders {
            let run = async |rate| {
                cold_disk.map_or(Ok(()), SlowDisk::empty_page_cache)?;
                contender.round(args, number, rate).await
            };
            let measurement = capacity::measure(args.arrivals, run).await?;
            report.record(number, args.rounds, contender.running.system, measurement);
        }
        contenders.rotate_left(1);
    }
    println!("{}", report.table(&systems));
    if args.run.json {
        println!("{}", report.json(args.op.name(), args.clients, &systems));
    }
    Ok(())
}
