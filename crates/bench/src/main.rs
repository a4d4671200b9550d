//! `conure-bench`: ConureDB's benchmarks, each reproducible with one command.
//!
//! `conure-bench storage` compares the storage engine with others, alternating on the same keys in one process.
//! `conure-bench cluster` compares clusters of real processes, and `conure-bench beside` measures background workloads
//! on such a cluster. crates/bench/README.md describes the flags and the method, and docs/BENCHMARKS.md has the
//! results. Suggested reading order:
//!
//! ```text
//! cli         the command line
//! data        keys and values, generated from a seed
//! engines     the storage engines, behind common traits
//! storage     benchmark of the storage engines
//! cluster     benchmark of whole clusters under load
//! beside      benchmark of how background workloads slow down clients
//! neighbors   benchmark of what a quiet user sees beside a noisy one
//! cloud       benchmark of load and recovery on volumes that limit requests and bandwidth
//! procedures  benchmark of an operator's procedures on large stores
//! kubernetes  benchmark with the workload of Kubernetes API servers
//! kvs         benchmark of the convergence of eventually consistent nodes
//! bulk        benchmark of import, export and backup
//! rights      benchmark of the authentication and authorization of a request
//! results     the measurements of `storage`, with their medians and ratios
//! table       table output
//! json        JSON output
//! stats       median and percentiles
//! files       directory sizes and bytes written
//! memory      the memory use of this process
//! error       errors that abort a run
//! ```
//!
//! Exit status: 0 if all workloads completed, 1 if an engine or cluster failed or returned wrong data, 2 for a usage
//! error or if something is not installed or not built in.
// Only library code must be deterministic; a binary may use the OS directly.
#![allow(clippy::disallowed_methods)]

// Unlike the standard macros, these do not panic on a closed pipe, which would terminate this process before it has
// stopped its nodes.
#[macro_use(eprintln, println)]
extern crate anstream;

mod beside;
mod bulk;
mod cli;
mod cloud;
mod cluster;
mod data;
mod engines;
mod error;
mod files;
mod json;
mod kubernetes;
mod kvs;
mod memory;
mod neighbors;
mod procedures;
mod results;
mod rights;
mod stats;
mod storage;
mod table;

use std::process::ExitCode;

use clap::Parser;
use conuredb::os::heap::{self, Allocator};

use cli::{Cli, Command};
use cluster::error::ClusterError;
use error::BenchError;

/// The same allocator as in `conure-db`, so that the engines are measured as they run in a node. It also makes the load
/// generator use less CPU, which leaves more for the nodes.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    heap::begin_with_small_pages(1);
    heap::keep_freed_memory();
    conure_storage::storage::disk::set_memory_bytes(
        conuredb::os::process::memory_bytes().unwrap_or(0),
    );
    let result = match Cli::parse().command {
        Command::Storage(args) => storage::run(&args),
        Command::Cluster(args) => cluster::run(&args).map_err(BenchError::Cluster),
        Command::Beside(args) => beside::run(&args).map_err(BenchError::Cluster),
        Command::Neighbors(args) => neighbors::run(&args).map_err(BenchError::Cluster),
        Command::Cloud(args) => cloud::run(&args).map_err(BenchError::Cluster),
        Command::Procedures(args) => procedures::run(&args).map_err(BenchError::Cluster),
        Command::Kubernetes(args) => kubernetes::run(&args).map_err(BenchError::Cluster),
        Command::Kvs(args) => kvs::run(&args).map_err(BenchError::Cluster),
        Command::Bulk(args) => bulk::run(&args).map_err(BenchError::Cluster),
        Command::Rights(args) => {
            rights::run(&args);
            Ok(())
        }
        Command::Fill(args) => storage::reopen::fill_until_killed(&args),
        Command::TimedOpen(args) => storage::reopen::print_open_ms(&args),
        Command::Peak(args) => storage::peak::print_peak(&args),
        Command::Floor(args) => cluster::floor::serve(&args)
            .map_err(|error| BenchError::Cluster(ClusterError::io("run a floor node")(error))),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("conure-bench: {error}");
            ExitCode::from(if error.is_usage_error() { 2 } else { 1 })
        }
    }
}
