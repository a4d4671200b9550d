//! The flags of `conure-bench cloud`.

use clap::{Args, value_parser};

use crate::cluster::args::RunArgs;
use crate::cluster::etcd::Peer;

#[derive(Args)]
pub struct CloudArgs {
    /// Requests per second that each node's disk allows
    #[arg(long, value_name = "N", default_value_t = 3_000, value_parser = value_parser!(u32).range(1..))]
    pub disk_iops: u32,
    /// MiB per second that each node's disk allows
    #[arg(long, value_name = "N", default_value_t = 125, value_parser = value_parser!(u32).range(1..))]
    pub disk_mib: u32,
    /// Number of keys; the flood has twice as many puts
    #[arg(long, default_value_t = 200_000, value_parser = value_parser!(u32).range(100..=100_000_000))]
    pub keys: u32,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 1_500, value_parser = value_parser!(u32).range(1..=10_000))]
    pub value_bytes: u32,
    /// Puts per second of the steady load
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = value_parser!(u32).range(10..=1_000_000))]
    pub rate: u32,
    /// Duration of the first phase, the steady load alone, in seconds
    #[arg(long, default_value_t = 90, value_parser = value_parser!(u64).range(1..=3_600))]
    pub seconds: u64,
    /// Number of rounds per system; the systems alternate, and medians are reported
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u32).range(1..=100))]
    pub rounds: u32,
    /// Compare with another system
    #[arg(long, value_enum)]
    pub vs: Option<Peer>,
    #[command(flatten)]
    pub run: RunArgs,
}
