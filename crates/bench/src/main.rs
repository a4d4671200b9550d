//! `conure-bench`: the project's own measurements, each repeatable with one command.
//!
//! `conure-bench storage` compares the storage engine with others on the same keys, in the same process,
//! in turns; `conure-bench cluster` does so with clusters of real processes, and `conure-bench beside` with what
//! such a cluster does besides. docs/BENCHMARKS.md says what each
//! figure means. In the order to read:
//!
//! ```text
//! cli         the command line                  data      keys and values, from a seed
//! engines     what is measured, behind traits   storage   the works, and the rounds they run in
//! cluster     whole clusters under clients      beside    what else they do meanwhile
//! kubernetes  what API servers ask of a store   kvs       nodes that take writes alone
//! bulk        import, export and backup         rights    judging a request
//! results     figures, medians and ratios       table     for people
//! json        for programs                      stats     median, percentile
//! files       directory sizes, bytes written    memory    of a process
//! error       what ends a run
//! ```
//!
//! Exit status: 0 when all works were done, 1 when an engine or a cluster failed or gave a
//! wrong byte, 2 when wrongly used or when something is not installed or not built in.
#![allow(clippy::disallowed_methods)] // a binary is the outermost layer

// A closed pipe must not end this program before it has stopped its nodes.
#[macro_use(eprintln, println)]
extern crate anstream;

mod beside;
mod bulk;
mod cli;
mod cluster;
mod data;
mod engines;
mod error;
mod files;
mod json;
mod kubernetes;
mod kvs;
mod memory;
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

/// That of `conure-db`: engines are measured with what a node has, and clients take less of the nodes' processors.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

fn main() -> ExitCode {
    heap::begin_with_small_pages(1);
    heap::keep_freed_memory();
    let done = match Cli::parse().command {
        Command::Storage(args) => storage::run(&args),
        Command::Cluster(args) => cluster::run(&args).map_err(BenchError::Cluster),
        Command::Beside(args) => beside::run(&args).map_err(BenchError::Cluster),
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
            .map_err(|error| BenchError::Cluster(ClusterError::io("serve as a floor")(error))),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("conure-bench: {error}");
            ExitCode::from(if error.is_misuse() { 2 } else { 1 })
        }
    }
}
