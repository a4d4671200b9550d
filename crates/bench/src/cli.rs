//! The command line.

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand, ValueEnum};

use crate::beside::args::BesideArgs;
use crate::bulk::BulkArgs;
use crate::cloud::args::CloudArgs;
use crate::cluster::args::ClusterArgs;
use crate::cluster::floor::FloorArgs;
use crate::engines::EngineKind;
use crate::kubernetes::args::KubernetesArgs;
use crate::kvs::KvsArgs;
use crate::neighbors::args::NeighborsArgs;
use crate::procedures::ProceduresArgs;
use crate::rights::RightsArgs;
use crate::storage::workloads::Workload;

/// Benchmarks for ConureDB. crates/bench/README.md describes the flags and the method.
#[derive(Parser)]
#[command(version)]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
pub enum Command {
    /// Compare the storage engine with other engines on the same keys
    Storage(StorageArgs),
    /// Measure a cluster under load, optionally against another system
    Cluster(ClusterArgs),
    /// Measure background workloads and their effect on writing clients
    Beside(BesideArgs),
    /// Measure the latency of a quiet user while a noisy one overloads the cluster
    Neighbors(NeighborsArgs),
    /// Measure load, a restart, a snapshot and a replacement on disks that limit requests and bandwidth
    Cloud(CloudArgs),
    /// Count what an operator's procedures cost per gigabyte, in stores of several sizes
    Procedures(ProceduresArgs),
    /// Run a Kubernetes workload through the etcd API: conditional updates, watches and lists
    Kubernetes(KubernetesArgs),
    /// Measure the convergence time and overhead of an eventually consistent store
    Kvs(KvsArgs),
    /// Measure the time that conuresh takes to import, export and back up all keys
    Bulk(BulkArgs),
    /// Measure the time to authenticate and authorize a request
    Rights(RightsArgs),
    /// Load an engine, report completion, and wait to be killed (used by `storage`)
    #[command(hide = true)]
    Fill(FillArgs),
    /// Open an engine and print the elapsed time (used by `storage`)
    #[command(hide = true)]
    TimedOpen(OpenArgs),
    /// Exercise an engine and print its peak memory divided by its cache size (used by `storage`)
    #[command(hide = true)]
    Peak(EngineArgs),
    /// Run a node that only forwards and fsyncs puts (used by `cluster`)
    #[command(hide = true)]
    Floor(FloorArgs),
}

#[derive(Args)]
pub struct StorageArgs {
    #[command(flatten)]
    pub data: DataArgs,
    /// Engines to compare with; all except btreemap require the cargo feature bench-peers
    #[arg(long, value_delimiter = ',', value_name = "ENGINE")]
    pub peers: Vec<EngineKind>,
    /// Workloads to run [default: all]
    #[arg(long, value_delimiter = ',', value_name = "WORKLOAD")]
    pub works: Vec<Workload>,
    /// Number of runs of each workload on each engine; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub rounds: u32,
    /// Read every byte of each value instead of only one
    #[arg(long)]
    pub read_whole: bool,
    /// Parent of the run's temporary directory, which is removed at the end [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Also print the results as a final line of JSON
    #[arg(long)]
    pub json: bool,
}

/// The options for the generated data and the cache size, shared by all processes of a run.
#[derive(Args, Clone)]
pub struct DataArgs {
    /// Number of keys to load
    #[arg(long, default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u32).range(1_000..=100_000_000))]
    pub keys: u32,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 150, value_parser = clap::value_parser!(u32).range(1..=8_388_608))]
    pub value_bytes: u32,
    /// Format of the generated keys
    #[arg(long, value_enum, default_value_t = KeyShape::Random)]
    pub key_shape: KeyShape,
    /// Cache size of each engine in MiB; LMDB maps its file instead
    #[arg(long, default_value_t = 1024, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    pub cache_mib: u32,
    /// Random seed for the keys, the values and the order of operations
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
}

#[derive(Clone, Copy, ValueEnum)]
pub enum KeyShape {
    /// 24 random bytes
    Random,
    /// Paths of 60 to 100 bytes with long common prefixes
    Path,
}

/// The engine and directory that a child process operates on.
#[derive(Args)]
pub struct EngineArgs {
    #[command(flatten)]
    pub data: DataArgs,
    #[arg(long)]
    pub engine: EngineKind,
    #[arg(long)]
    pub dir: PathBuf,
}

#[derive(Args)]
pub struct FillArgs {
    #[command(flatten)]
    pub on: EngineArgs,
    /// Bytes of keys and values to commit durably after the load
    #[arg(long)]
    pub commit_bytes: u64,
}

#[derive(Args)]
pub struct OpenArgs {
    #[command(flatten)]
    pub on: EngineArgs,
    /// Also replay the log, if the engine has a separate one
    #[arg(long)]
    pub replay: bool,
}

impl DataArgs {
    /// Formats these options as arguments for a child process.
    pub fn to_arguments(&self) -> Vec<String> {
        let shape = match self.key_shape {
            KeyShape::Random => "random",
            KeyShape::Path => "path",
        };
        [
            ("keys", self.keys.to_string()),
            ("value-bytes", self.value_bytes.to_string()),
            ("key-shape", shape.to_owned()),
            ("cache-mib", self.cache_mib.to_string()),
            ("seed", self.seed.to_string()),
        ]
        .map(|(name, value)| format!("--{name}={value}"))
        .into()
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn child_process_gets_the_same_data_options() {
        let data_flags = ["--keys=2000", "--value-bytes=16", "--key-shape=path", "--cache-mib=9"];
        let command = ["conure-bench", "storage", "--seed=7"];
        let Command::Storage(args) = Cli::parse_from(command.iter().chain(&data_flags)).command
        else {
            panic!("expected the storage subcommand");
        };
        assert_eq!(args.data.to_arguments(), [&data_flags[..], &["--seed=7"]].concat());
    }

    #[test]
    fn command_line_is_consistent() {
        Cli::command().debug_assert();
    }
}
