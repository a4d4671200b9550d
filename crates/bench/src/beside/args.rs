//! The flags of `conure-bench beside`.

use clap::{Args, ValueEnum};

use crate::cluster::args::RunArgs;

#[derive(Args)]
pub struct BesideArgs {
    /// Workloads to run [default: all]
    #[arg(long, value_delimiter = ',', value_name = "WORKLOAD")]
    works: Vec<Workload>,
    /// Number of nodes in the cluster
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of keys to preload
    #[arg(long, default_value_t = 200_000,
          value_parser = clap::value_parser!(u32).range(1_000..=100_000_000))]
    pub keys: u32,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    pub value_bytes: u32,
    /// Number of writing clients, each with one request in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub clients: u32,
    /// Number of watchers in the `watch` workload
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub watchers: u32,
    /// Duration in seconds of each measurement, with and without the workload
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub seconds: u32,
    /// Number of rounds per workload; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

impl BesideArgs {
    pub fn workloads(&self) -> &[Workload] {
        if self.works.is_empty() { Workload::value_variants() } else { &self.works }
    }
}

/// A background workload that runs concurrently with the clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Workload {
    /// The leader repeatedly streams all keys as NDJSON
    Stream,
    /// The leader sends backups back to back
    Backup,
    /// Watchers of overlapping prefixes on all nodes; every write reaches about ten of them
    Watch,
    /// The leader compacts its file after most of its keys were deleted
    Compact,
    /// An empty node joins, receives a snapshot and becomes a voter
    Join,
}

impl Workload {
    pub fn name(self) -> &'static str {
        match self {
            Workload::Stream => "stream",
            Workload::Backup => "backup",
            Workload::Watch => "watch",
            Workload::Compact => "compact",
            Workload::Join => "join",
        }
    }

    /// Returns the unit of the workload's rate.
    pub fn unit(self) -> &'static str {
        match self {
            Workload::Stream => "keys/s",
            Workload::Backup => "MB/s",
            Workload::Watch => "events/s",
            Workload::Compact => "MB/s reclaimed",
            Workload::Join => "joins/s",
        }
    }
}
