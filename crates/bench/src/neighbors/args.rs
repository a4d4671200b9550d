//! The flags of `conure-bench neighbors`.

use std::path::PathBuf;

use clap::{Args, ValueEnum};

use super::noisy::Load;
use crate::cluster::args::{RunArgs, System, Via};

#[derive(Args)]
pub struct NeighborsArgs {
    /// Loads of the noisy user [default: all that the protocol has, except delete-all]
    #[arg(long, value_delimiter = ',', value_name = "LOAD")]
    pub loads: Vec<Load>,
    /// Protocol of both users
    #[arg(long, value_enum, default_value_t = Via::Grpc)]
    pub via: Via,
    /// Connect both users to a follower instead of the leader
    #[arg(long)]
    pub follower: bool,
    /// Create no users, so that only connections tell the clients apart
    #[arg(long)]
    pub open: bool,
    /// Number of keys of the noisy user
    #[arg(long, default_value_t = 200_000,
          value_parser = clap::value_parser!(u32).range(1_000..=99_999_999))]
    pub keys: u32,
    /// Duration of a round in seconds
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub seconds: u64,
    /// Number of rounds per load and system, each on a new cluster; medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Compare with another system
    #[arg(long, value_enum)]
    pub vs: Option<Peer>,
    /// The conure-db binary of --vs twin [default: this build]
    #[arg(long, value_name = "FILE", requires = "vs")]
    pub twin: Option<PathBuf>,
    #[command(flatten)]
    pub run: RunArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Peer {
    /// etcd, run from the binary in PATH
    Etcd,
    /// A second ConureDB cluster
    Twin,
}

impl NeighborsArgs {
    /// Returns the systems to measure, ConureDB first.
    pub fn systems(&self) -> Vec<System> {
        let peer = self.vs.map(|peer| match peer {
            Peer::Etcd => System::Etcd,
            Peer::Twin => System::Twin,
        });
        std::iter::once(System::Conure).chain(peer).collect()
    }

    pub fn loads(&self) -> Vec<Load> {
        let is_default = |load: &Load| *load != Load::DeleteAll && load.works_via(self.via);
        match self.loads.is_empty() {
            true => Load::value_variants().iter().copied().filter(is_default).collect(),
            false => self.loads.clone(),
        }
    }
}
