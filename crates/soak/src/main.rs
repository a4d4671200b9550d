//! `conure-soak`: fault injection against clusters of real processes, with verified clients.
//!
//! `conure-sim` checks thousands of simulated schedules. This tool checks the same guarantees for the shipped binaries,
//! with real disks, sockets, signals and clocks. docs/TESTING.md describes the faults and the checks. Suggested reading
//! order:
//!
//! ```text
//! cli           the command line
//! tools         detects the programs and privileges that faults need
//! fleet         bootstraps the cluster, finds its leader and checks its health
//! network       relays that cut and delay links between nodes
//! disks         a file system for each node
//! kinds         the kinds of faults, and their names
//! faults        injects and repairs faults
//! misrouted     the fault that routes a member's traffic to another cluster
//! rollback      the fault that restores an old copy of a data directory
//! http          sends requests without retries
//! findings      violations and totals
//! workload      the clients and their call histories
//! watchers      clients that watch all changes
//! security      the certificates and users of the production profile
//! applications  its clients with counters, TTLs and leases
//! upgrade       the rolling upgrade
//! soak          the main loop, which runs rounds of load and faults
//! verify        the checks at the end of a round
//! failover      measures write downtime on a leader change
//! cpu_load      counts spurious elections under CPU load
//! ```
//!
//! Exit status: 0 if nothing was found, 1 if a guarantee was violated or the cluster did not run, 2 for a usage error.
#![allow(clippy::disallowed_methods)] // only library code must be deterministic; a binary may use the OS directly

// Unlike the standard macros, these do not panic on a closed pipe, which would terminate this process before it has
// stopped its nodes.
#[macro_use(eprintln, println)]
extern crate anstream;

mod applications;
mod cli;
mod cpu_load;
mod disaster;
mod disks;
mod failover;
mod faults;
mod findings;
mod fleet;
mod http;
mod kinds;
mod misrouted;
mod network;
mod rollback;
mod security;
mod soak;
mod tools;
mod upgrade;
mod verify;
mod watchers;
mod workload;

use std::process::ExitCode;

use clap::Parser;
use tokio::signal::unix::{SignalKind, signal};

use cli::{Cli, Command};

/// An error that aborts a run without a verdict: the nodes cannot be run as requested.
type Failure = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error.into()),
    };
    let result = runtime.block_on(async {
        let work = async {
            match &cli.command {
                Some(Command::Failover(args)) => failover::run(&cli.common, args).await,
                Some(Command::Calm(args)) => cpu_load::run(&cli.common, args).await,
                None => soak::run(&cli.common, &cli.soak).await,
            }
        };
        tokio::select! {
            result = work => result,
            reason = interrupted() => {
                Err(format!("{reason}; stopping the nodes and removing their files").into())
            }
        }
    });
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => fail(&error),
    }
}

/// Waits for SIGINT or SIGTERM.
async fn interrupted() -> String {
    let mut terminate = match signal(SignalKind::terminate()) {
        Ok(terminate) => terminate,
        Err(error) => return format!("failed to install the signal handler: {error}"),
    };
    tokio::select! {
        _ = tokio::signal::ctrl_c() => "interrupted".to_owned(),
        _ = terminate.recv() => "terminated".to_owned(),
    }
}

fn fail(error: &Failure) -> ExitCode {
    eprintln!("conure-soak: {error}");
    ExitCode::FAILURE
}
