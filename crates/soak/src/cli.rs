//! The command line.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

use crate::Failure;
use crate::kinds::Kind;

/// Runs a cluster of real nodes under faults and verifies what its clients observe. See docs/TESTING.md for the checks.
#[derive(Parser)]
#[command(version, args_conflicts_with_subcommands = true)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Option<Command>,
    #[command(flatten)]
    pub soak: SoakArgs,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[derive(Subcommand)]
pub enum Command {
    /// Measures write downtime when the leader is killed, hangs, is terminated, or transfers leadership
    Failover(FailoverArgs),
    /// Counts spurious elections under CPU load, without faults
    Calm(CalmArgs),
}

#[derive(Args)]
pub struct CommonArgs {
    /// Number of nodes in the cluster
    #[arg(long, global = true, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=5))]
    pub nodes: u16,
    /// Path of the server binary (default: `conure-db` in the directory of this binary)
    #[arg(long, global = true, value_name = "PATH")]
    pub program: Option<PathBuf>,
    /// Ends the output with one line of JSON
    #[arg(long, global = true)]
    pub json: bool,
}

impl CommonArgs {
    pub fn program(&self) -> Result<PathBuf, Failure> {
        let default_path =
            || Ok::<_, std::io::Error>(std::env::current_exe()?.with_file_name("conure-db"));
        let program = self.program.clone().map_or_else(default_path, Ok)?;
        match program.is_file() {
            true => Ok(std::path::absolute(program)?),
            false => {
                let path = program.display();
                Err(format!("{path} not found: build all binaries (`cargo build --release --workspace`), or specify the \
                    path with --program").into())
            }
        }
    }
}

#[derive(Args)]
pub struct SoakArgs {
    /// Number of faults to inject
    #[arg(long, default_value_t = 60)]
    pub faults: u64,
    /// Number of client operations to check
    #[arg(long, default_value_t = 50_000)]
    pub ops: u64,
    /// Runs for this many seconds instead of a fixed number of faults and operations
    #[arg(long, value_name = "S", conflicts_with_all = ["faults", "ops"], value_parser = clap::value_parser!(u64).range(1..))]
    pub seconds: Option<u64>,
    /// Number of concurrent clients
    #[arg(long, default_value_t = 24, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub clients: u16,
    /// Seed for the order of faults, their targets and the clients' choices (default: random)
    #[arg(long)]
    pub seed: Option<u64>,
    /// Injects only these kinds of faults
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND")]
    pub kinds: Vec<Kind>,
    /// Adds TLS, users, encryption, etcd's API, TTLs, leases and adds
    #[arg(long)]
    pub production: bool,
    /// Starts with this server binary of the previous release, and upgrades one node after another during the run
    #[arg(long, value_name = "PATH", value_parser = |path: &str| std::fs::canonicalize(path))]
    pub upgrade_from: Option<PathBuf>,
}

impl SoakArgs {
    pub fn duration(&self) -> Option<Duration> {
        self.seconds.map(Duration::from_secs)
    }
}

#[derive(Args)]
pub struct FailoverArgs {
    /// Number of leader changes of each kind: kill, hang, termination and transfer
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub kills: u32,
    /// MiB of values in the leader's memory when it is killed; the kernel frees them before it closes the connections
    #[arg(long, value_name = "MIB", default_value_t = 0, value_parser = clap::value_parser!(u32).range(0..=4_096))]
    pub resident_mib: u32,
    /// Enables lease reads, so that followers must wait for the leader's lease to expire
    #[arg(long)]
    pub lease: bool,
}

#[derive(Args)]
pub struct CalmArgs {
    /// Duration in seconds
    #[arg(long, value_name = "S", default_value_t = 3_600)]
    pub seconds: u64,
    /// Number of busy-looping threads
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u16).range(0..=1_024))]
    pub busy: u16,
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn cli_definition_is_valid() {
        Cli::command().debug_assert();
        let cli = Cli::parse_from(["conure-soak", "failover", "--kills", "3", "--json"]);
        assert!(
            cli.common.json
                && matches!(cli.command, Some(Command::Failover(args)) if args.kills == 3)
        );
        let cli =
            Cli::parse_from(["conure-soak", "--kinds", "kill_leader,power_cut", "--nodes", "5"]);
        assert_eq!((cli.soak.kinds.len(), cli.common.nodes), (2, 5));
    }
}
