//! `conure-bench storage`: runs all workloads on all engines for a few rounds, and reports the medians.
//!
//! A round starts with empty directories. Its workloads run in a fixed order, because each needs the state that the
//! previous ones left: load, read, write batches, write durable batches, delete. The file growth workloads use copies
//! of the loaded files. The sorted-load and Raft-log workloads, and those that run in a child process, use separate
//! directories.
//!
//! Each workload runs on one engine at a time, and the engine that goes first rotates between workloads and rounds to
//! avoid ordering bias. Write workloads are preceded by a warm-up.
//!
//! ```text
//! workloads  the names and units of all workloads
//! round      one round: its directories and the order of the engines
//! model      the expected value of every key
//! warm       the warm-up before write workloads
//! child      starts the child processes of `reopen` and `peak`
//! load       workloads: filling an empty engine, and the resulting file size
//! reads      workloads: gets and scans
//! growth     workloads: file growth under overwrites
//! writes     workloads: batches without durability, and compaction
//! durable    workloads: durable batches and write amplification
//! snapshots  workloads: taking and streaming snapshots
//! logs       workloads: appends to the Raft log
//! reopen     workloads: opening a database after a kill
//! peak       workload: peak memory
//! ```

mod child;
mod durable;
mod growth;
mod load;
mod logs;
mod model;
pub mod peak;
mod reads;
pub mod reopen;
mod round;
mod snapshots;
mod warm;
pub mod workloads;
mod writes;

use std::io::Write;

use crate::cli::StorageArgs;
use crate::data::Data;
use crate::engines::{self, EngineKind};
use crate::error::BenchError;
use crate::results::Results;
use crate::{json, table};
use round::Round;
use workloads::Workload;

/// Runs the workloads and prints the results.
pub fn run(args: &StorageArgs) -> Result<(), BenchError> {
    args.peers.iter().try_for_each(|kind| engines::check_built(*kind))?;
    let parent = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    let workloads = selected_workloads(args);
    let mut data = Data::new(&args.data);
    data.read_whole = args.read_whole;
    let mut results = Results::new();
    for number in 0..args.rounds {
        let dir = tempfile::Builder::new()
            .prefix("conure-bench-")
            .tempdir_in(&parent)
            .map_err(BenchError::io("create a directory in", &parent))?;
        let mut round = Round {
            number,
            dir: dir.path(),
            args: &args.data,
            data: &data,
            workloads: &workloads,
            engines: selected_engines(args),
            results: &mut results,
        };
        round.run()?;
        dir.close().map_err(BenchError::io("remove the round's directory in", &parent))?;
    }
    let mut text = table::table(&results);
    if args.json {
        text += &json::line(&results);
        text.push('\n');
    }
    let out = std::io::stdout().write_all(text.as_bytes());
    out.map_err(BenchError::io("write to", "standard output".as_ref()))
}

fn selected_workloads(args: &StorageArgs) -> Vec<Workload> {
    let is_selected = |workload: &Workload| args.works.is_empty() || args.works.contains(workload);
    Workload::ALL.into_iter().filter(is_selected).collect()
}

fn selected_engines(args: &StorageArgs) -> Vec<EngineKind> {
    let is_selected = |kind: &EngineKind| *kind == EngineKind::Conure || args.peers.contains(kind);
    EngineKind::ALL.into_iter().filter(is_selected).collect()
}
