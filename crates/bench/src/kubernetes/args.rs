//! The flags of `conure-bench kubernetes`.

use clap::Args;

use crate::cluster::args::RunArgs;
use crate::cluster::etcd::Peer;

#[derive(Args)]
pub struct KubernetesArgs {
    /// Number of nodes per system
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Number of objects to preload
    #[arg(long, default_value_t = 30_000,
          value_parser = clap::value_parser!(u32).range(1_000..=99_999_999))]
    pub objects: u32,
    /// Size of each object in bytes
    #[arg(long, default_value_t = 16_384, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    pub object_bytes: u32,
    /// Number of object kinds, each with its own key prefix
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub kinds: u32,
    /// Number of updating clients, each with one request in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// List one page of 500 objects per this many updates; 0 disables listing
    #[arg(long, value_name = "UPDATES", default_value_t = 1_000)]
    pub page_every: u32,
    /// Number of watches per kind; each receives every update of its kind
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=100))]
    pub watches: u32,
    /// Measured duration of a round in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub seconds: u32,
    /// Make exactly this many updates in each round, without a warm-up, so that the systems keep the same history
    #[arg(long, value_name = "N", conflicts_with_all = ["seconds", "warmup"], value_parser = clap::value_parser!(u64).range(1..))]
    pub updates: Option<u64>,
    /// Unmeasured warm-up before each round, in seconds
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
    /// Number of rounds per system; the systems alternate, and medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Compare with another system
    #[arg(long, value_enum)]
    pub vs: Option<Peer>,
    #[command(flatten)]
    pub run: RunArgs,
}
