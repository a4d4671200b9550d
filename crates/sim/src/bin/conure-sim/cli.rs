//! Command-line arguments.

use std::num::NonZero;
use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, RangedU64ValueParser};
use clap::{Args, Parser, Subcommand};
use conure_simulation::features::Overrides;

use crate::crash::{CrashArgs, FlipsArgs};
use crate::rules::RulesArgs;

/// Runs simulated ConureDB clusters under faults. Each run is determined by its seed.
///
/// See docs/TESTING.md for the faults and the checks.
#[derive(Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub run: RunArgs,
}

#[derive(Subcommand)]
pub enum Command {
    /// Enables each planted bug in turn and checks that the simulator detects it
    Planted(PlantedArgs),
    /// Runs each seed twice, in separate processes, and compares the traces
    Repeat(RepeatArgs),
    /// Simulates a power cut at every write and fsync of recorded workloads, and checks recovery
    Crash(CrashArgs),
    /// Flips single bits in a stopped node's files, and checks that corrupt data is never served
    Flips(FlipsArgs),
    /// Runs nodes of an eventually consistent store under faults
    Replicas(RunArgs),
    /// The same as --with backup
    Backups(RunArgs),
    /// Checks the replication rules of the eventually consistent store on map-based model nodes
    Rules(RulesArgs),
    /// Runs a seed and prints its report as JSON (used internally by the other commands)
    #[command(hide = true)]
    Worker(WorkerArgs),
}

#[derive(Args)]
pub struct RunArgs {
    /// Number of seeds to run
    #[arg(long, default_value_t = 100, value_name = "N", value_parser = at_least_one())]
    pub seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0, value_name = "S")]
    pub from: u64,
    /// Runs only this seed
    #[arg(long, value_name = "N", conflicts_with_all = ["seeds", "from", "json", "jobs"])]
    pub seed: Option<u64>,
    /// Prints the trace of the seed
    #[arg(long, requires = "seed", conflicts_with_all = ["seeds", "from", "json", "jobs"])]
    pub trace: bool,
    /// Ends the output with one line of JSON
    #[arg(long)]
    pub json: bool,
    /// Enables this planted bug (requires a build with the planted-bugs feature)
    #[arg(long, value_name = "NAME")]
    pub plant: Option<String>,
    /// Counts the pairs of a feature and a condition, and fails if one never occurred (default from 2000 seeds on)
    #[arg(long, conflicts_with = "seed")]
    pub pairs: bool,
    /// Number of failed seeds whose smallest set of features is searched
    #[arg(long, default_value_t = 3, value_name = "N")]
    pub shrink: usize,
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub jobs: Jobs,
}

#[derive(Args, Clone, Default)]
pub struct Selection {
    /// Gives every seed these features or kinds of faults, as docs/TESTING.md names them, and what they need
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = names(), hide_possible_values = true)]
    pub with: Vec<String>,
    /// Gives no seed these features or kinds of faults
    #[arg(long, value_name = "NAME,...", value_delimiter = ',', value_parser = names(), hide_possible_values = true)]
    pub without: Vec<String>,
}

impl Selection {
    pub fn overrides(&self) -> Overrides {
        let mut overrides = Overrides::default();
        (overrides.with, overrides.without) = (self.with.clone(), self.without.clone());
        overrides
    }

    /// Returns the arguments that make this selection.
    pub fn arguments(&self) -> Vec<String> {
        let lists = [("with", &self.with), ("without", &self.without)];
        let given = lists.iter().filter(|(_, names)| !names.is_empty());
        given.map(|(flag, names)| format!("--{flag}={}", names.join(","))).collect()
    }
}

fn at_least_one() -> RangedU64ValueParser {
    RangedU64ValueParser::new().range(1..)
}

fn names() -> PossibleValuesParser {
    PossibleValuesParser::new(Overrides::names())
}

#[derive(Args)]
pub struct PlantedArgs {
    /// Number of seeds within which each bug must be detected
    #[arg(long, default_value_t = 2000, value_name = "N", value_parser = at_least_one())]
    pub seeds: u64,
    /// Tests only this bug
    #[arg(long, value_name = "NAME")]
    pub only: Option<String>,
    /// Tries first the seed that last detected each bug, and keeps those seeds in this file
    #[arg(long, value_name = "FILE")]
    pub known_seeds: Option<PathBuf>,
    /// Ends the output with one line of JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub jobs: Jobs,
}

#[derive(Args)]
pub struct RepeatArgs {
    /// Number of seeds to run twice
    #[arg(long, default_value_t = 50, value_name = "N", value_parser = at_least_one())]
    pub seeds: u64,
    /// First seed to run
    #[arg(long, default_value_t = 0, value_name = "S")]
    pub from: u64,
    /// Ends the output with one line of JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub jobs: Jobs,
}

#[derive(Args, Clone, Copy)]
pub struct Jobs {
    /// Number of parallel workers (default: one per CPU)
    #[arg(long, value_name = "N")]
    jobs: Option<NonZero<u64>>,
}

impl Jobs {
    pub fn count(self) -> u64 {
        let cpus = || std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
        self.jobs.map_or_else(cpus, NonZero::get)
    }
}

#[derive(Args)]
pub struct WorkerArgs {
    #[arg(long)]
    pub seed: u64,
    /// Enables this planted bug
    #[arg(long)]
    pub plant: Option<String>,
    /// Runs nodes of an eventually consistent store
    #[arg(long)]
    pub replicas: bool,
    #[command(flatten)]
    pub selection: Selection,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
    }
}
