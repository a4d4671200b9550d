//! `conure-sim`: runs thousands of simulated clusters under faults, or replays one.
//!
//! ```text
//! cli      command-line arguments
//! pool     distributes seeds to worker processes, and restarts those that die
//! worker   one such process
//! seeds    `--seeds N`: many seeds, with totals and failures
//! one      `--seed N`: one seed, with its trace
//! failure  the configuration of a failed seed, and its smallest set of features
//! repeat   runs each seed twice, in separate processes
//! planted  checks that every planted bug is detected
//! rules    checks the KVS replication rules on model nodes (the `replicas` subcommand uses real nodes)
//! crash    simulates a power loss at every I/O call of a recorded workload, and bit flips in stored files
//! ```
//!
//! A seed runs on one thread. Seeds run in parallel in separate processes, because a panic aborts a release build and
//! must not stop the other seeds. docs/TESTING.md describes the checks.
//!
//! Exit status: 0 if no failure was found (for `planted`: if every bug was detected), 1 otherwise, and 2 for a usage
//! error.
#![allow(clippy::disallowed_methods)] // only library code must be deterministic; a binary may use the OS directly

mod cli;
mod crash;
mod failure;
mod one;
mod planted;
mod pool;
mod repeat;
mod rules;
mod seeds;
mod worker;

use std::io;
use std::process::ExitCode;

use clap::Parser;
use env_logger::Env;

use cli::{Cli, Command, RunArgs};
use worker::Scenario;

/// A seed spends a tenth of its time in the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // Injected faults flood the log, so it is off unless `RUST_LOG` is set.
    env_logger::Builder::from_env(Env::default().default_filter_or("off")).init();
    let cli = Cli::parse();
    // Worker processes would only repeat their parent's warning.
    if !conure_simulation::IS_REPRODUCIBLE && !matches!(cli.command, Some(Command::Worker(_))) {
        eprintln!(
            "conure-sim: seeds are not reproducible because this binary was built without --cfg \
             tokio_unstable; build it in the project directory, where .cargo/config.toml sets that flag, with \
             RUSTFLAGS unset"
        );
    }
    let result = match cli.command {
        Some(Command::Planted(args)) => planted::run(&args),
        Some(Command::Repeat(args)) => repeat::run(&args),
        Some(Command::Crash(args)) => return crash::run(&args),
        Some(Command::Flips(args)) => return crash::flip(&args),
        Some(Command::Rules(args)) => rules::run(&args),
        Some(Command::Backups(mut args)) => {
            args.selection.with.push("backup".into());
            simulate(&args, Scenario::Cluster(args.selection.clone()))
        }
        Some(Command::Replicas(args)) if args.pairs || !args.selection.arguments().is_empty() => {
            Err(io::Error::other(
                "--with, --without and --pairs apply only to Raft clusters; leave them out",
            ))
        }
        Some(Command::Replicas(args)) => simulate(&args, Scenario::Replicas),
        Some(Command::Worker(args)) => Ok(worker::run(&args)),
        None => simulate(&cli.run, Scenario::Cluster(cli.run.selection.clone())),
    };
    match result {
        Ok(passed) => ExitCode::from(u8::from(!passed)),
        Err(error) => {
            eprintln!("conure-sim: {error}");
            ExitCode::from(2)
        }
    }
}

/// Runs one seed in this process or many in workers, and returns whether all passed.
fn simulate(args: &RunArgs, scenario: Scenario) -> io::Result<bool> {
    if let Scenario::Cluster(selection) = &scenario {
        selection.overrides().check().map_err(io::Error::other)?;
    }
    // Workers plant the bug themselves, but an invalid name must fail before they start.
    if let Some(name) = &args.plant {
        planted::plant_by_name(name)?;
    }
    match args.seed {
        Some(seed) => one::run(seed, args, &scenario),
        None => seeds::run(args, &scenario),
    }
}
