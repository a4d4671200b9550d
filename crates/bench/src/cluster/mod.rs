//! Whole clusters under closed-loop clients: real processes with their files on a real disk.
//!
//! The nodes of each system run on this machine throughout; the rounds alternate between the systems, and
//! which one is first moves on. All keys are known by their last value, so every read is compared with it, and between
//! rounds a sample is read at every node: one wrong byte ends the run.
//!
//! ```text
//! args      the flags                      client   a system that runs, and its clients
//! process   nodes as processes, /proc      conure · http   our nodes and a lean client for them
//! keys      which keys, what is in them    guarded         with TLS, with users
//!                                          guessers        clients with wrong passwords
//!                                          etcd · grpc     etcd's, and a lean client for both systems
//!                                          kvs             nodes of an eventually consistent store
//!                                          floor           nodes that only pass on and flush
//! round     the closed loops               window          what of a round is measured
//! rival     a system from round to round   report          medians, ratios, table, JSON
//! ```
//!
//! The clients share one thread of this process; their processor time is among the figures. What is left out: clients
//! on other machines, values that compress.

pub mod args;
pub mod client;
pub mod conure;
pub mod error;
pub mod etcd;
pub mod floor;
pub mod grpc;
pub mod guarded;
mod guessers;
pub mod http;
pub mod keys;
pub mod kvs;
pub mod process;
pub mod report;
mod rival;
pub mod round;
pub mod window;

use tempfile::TempDir;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::LocalSet;

use self::args::{ClusterArgs, Op, Peer, RunArgs, Via};
use self::error::ClusterError;
use self::report::Report;
use self::rival::Rival;

/// Runs the rounds and prints what they showed.
pub fn run(args: &ClusterArgs) -> Result<(), ClusterError> {
    if args.keys < args.clients {
        let what = "--keys is below --clients: each key belongs to one client";
        return Err(ClusterError::Misuse { what });
    }
    if args.via == Via::Grpc
        && args.vs.is_some_and(|peer| ![Peer::Etcd, Peer::Twin].contains(&peer))
    {
        let what = "--via grpc goes with --vs etcd or twin: the other systems are asked by HTTP";
        return Err(ClusterError::Misuse { what });
    }
    if args.twin.is_some() && args.vs != Some(Peer::Twin) {
        return Err(ClusterError::Misuse { what: "--twin goes with --vs twin" });
    }
    if args.vs == Some(Peer::Floor) && (args.op, args.clients) != (Op::Put, 1) {
        let what = "--vs floor goes with --op put --clients 1: it flushes for each put";
        return Err(ClusterError::Misuse { what });
    }
    on_one_thread(measure(args))
}

/// Runs to its end, or to a signal that ends the program.
pub fn on_one_thread(
    measure: impl Future<Output = Result<(), ClusterError>>,
) -> Result<(), ClusterError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(ClusterError::io("start a runtime"))?;
    let local = LocalSet::new();
    local.block_on(&runtime, async {
        let mut terminate =
            signal(SignalKind::terminate()).map_err(ClusterError::io("wait for signals"))?;
        // Whichever ends first, the nodes are dropped: killed, and their files removed.
        tokio::select! {
            measured = measure => measured,
            _ = tokio::signal::ctrl_c() => Err(ClusterError::Interrupted),
            _ = terminate.recv() => Err(ClusterError::Interrupted),
        }
    })
}

/// Where the nodes' files go; removed when it is dropped.
pub fn directory(args: &RunArgs) -> Result<TempDir, ClusterError> {
    let mut builder = tempfile::Builder::new();
    let dir = builder.prefix("conure-bench-");
    let dir = match &args.dir {
        Some(parent) => dir.tempdir_in(parent),
        None => dir.tempdir(),
    };
    dir.map_err(ClusterError::io("make a directory for the nodes (see --dir)"))
}

async fn measure(args: &ClusterArgs) -> Result<(), ClusterError> {
    let systems = args.systems();
    // Declared before the nodes, so that it is removed after they are killed.
    let dir = directory(&args.run)?;
    let mut rivals = Vec::new();
    for &system in &systems {
        rivals.push(Rival::start(system, args, dir.path()).await?);
    }
    let mut report = Report::default();
    for number in 0..args.rounds {
        for rival in &mut rivals {
            let figures = rival.round(args, number).await?;
            report.record(number, args.rounds, rival.running.system, figures);
        }
        rivals.rotate_left(1);
    }
    println!("{}", report.table(&systems));
    if args.run.json {
        println!("{}", report.json(args.op.name(), args.clients, &systems));
    }
    Ok(())
}
