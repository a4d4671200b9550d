//! The flags of `conure-bench cluster`.

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::samples::Samples;

/// The maximum number of clients that one thread can drive. With more, the benchmark would measure the load generator.
const MAX_CLIENTS: i64 = 10_000;

#[derive(Args)]
pub struct ClusterArgs {
    /// Number of nodes per system
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub nodes: u16,
    /// Operation that the clients perform
    #[arg(long, value_enum, default_value_t = Op::Put)]
    pub op: Op,
    /// Number of clients, each with one request in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=MAX_CLIENTS))]
    pub clients: u32,
    /// Number of puts per transaction
    #[arg(long, value_name = "KEYS", default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=128))]
    pub batch: u16,
    /// Number of leases that each client of --op keep-alive renews on its stream, all at once
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=10_000))]
    pub leases: u16,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=1_048_576))]
    pub value_bytes: u32,
    /// Write the values of this export, in JSON Lines, instead of random bytes
    #[arg(long, value_name = "FILE", value_parser = Samples::read, conflicts_with = "value_bytes")]
    pub values: Option<Samples>,
    /// Measured duration of a round in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=3_600))]
    pub seconds: u32,
    /// End each round after this many operations instead of a fixed time
    #[arg(long, value_name = "N", conflicts_with_all = ["seconds", "warmup"],
          value_parser = clap::value_parser!(u64).range(1..))]
    pub ops: Option<u64>,
    /// Number of rounds per system; the systems alternate, and medians are reported
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
    /// Unmeasured warm-up before each round, in seconds
    #[arg(long, value_name = "S", default_value_t = 1, value_parser = clap::value_parser!(u32).range(0..=600))]
    pub warmup: u32,
    /// Measure the nodes' memory this many seconds after a round instead of at its end
    #[arg(long, value_name = "S", value_parser = clap::value_parser!(u64).range(1..=3_600))]
    pub rest: Option<u64>,
    /// Number of keys; must be at least --clients, because each key has a single writer
    #[arg(long, default_value_t = 100_000,
          value_parser = clap::value_parser!(u32).range(1..=100_000_000))]
    pub keys: u32,
    /// Distribution of the requested keys
    #[arg(long, value_enum, default_value_t = Dist::Uniform)]
    pub dist: Dist,
    /// Nodes that the clients connect to [default: leader, or a follower for get-stale]
    #[arg(long, value_enum)]
    pub spread: Option<Spread>,
    /// Protocol for requests to ConureDB; etcd always uses gRPC
    #[arg(long, value_enum, default_value_t = Via::Http)]
    pub via: Via,
    /// Compare with another system, in alternating rounds
    #[arg(long, value_enum)]
    pub vs: Option<Peer>,
    /// The conure-db binary for --vs twin [default: the same as for the first cluster]
    #[arg(long, value_name = "FILE", requires = "vs")]
    pub twin: Option<PathBuf>,
    /// URLs of running nodes to measure instead of starting a cluster (repeatable), or `etcd` to start and measure only
    /// etcd
    #[arg(long, value_name = "URL", num_args = 1.., conflicts_with = "nodes")]
    pub target: Vec<String>,
    /// Setting of the ConureDB nodes (repeatable)
    #[arg(long = "set", value_name = "KEY=VALUE", conflicts_with = "target")]
    pub settings: Vec<String>,
    #[command(flatten)]
    pub arrivals: Arrivals,
    #[command(flatten)]
    pub delays: Delays,
    #[command(flatten)]
    pub run: RunArgs,
}

/// The options of an open loop, in which requests arrive regardless of responses.
#[derive(Args, Clone, Copy, Default)]
#[group(multiple = false, conflicts_with = "ops")]
pub struct Arrivals {
    /// Send this many requests per second, and count latency from the intended send time
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    pub rate: Option<u32>,
    /// Find the highest --rate at which p99 stays under this many milliseconds
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub max_p99_ms: Option<u32>,
}

/// The simulated network and disk.
#[derive(Args, Clone, Copy, Default)]
pub struct Delays {
    /// Round-trip time between nodes, in milliseconds
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(..=1_000))]
    pub rtt_ms: Option<u64>,
    /// Duration of each fsync, in milliseconds; needs FUSE
    #[arg(long, value_name = "MS", value_parser = clap::value_parser!(u64).range(..=1_000))]
    pub sync_ms: Option<u64>,
    /// Duration of each disk read, in milliseconds; the page cache is emptied before each round
    #[arg(long, value_name = "MS", requires = "sync_ms",
          value_parser = clap::value_parser!(u64).range(..=1_000))]
    pub read_ms: Option<u64>,
}

impl Delays {
    pub fn round_trip(&self) -> Duration {
        Duration::from_millis(self.rtt_ms.unwrap_or(0))
    }
}

/// The options that all cluster benchmarks share.
#[derive(Args, Clone)]
pub struct RunArgs {
    /// Parent of the nodes' temporary directory, which is removed at the end [default: the system's temporary
    /// directory]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Random seed for the values and the order of keys
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Also print the results as a final line of JSON
    #[arg(long)]
    pub json: bool,
}

/// The value of `--target` that selects etcd instead of URLs.
const ETCD: &str = "etcd";

impl ClusterArgs {
    /// Returns the systems to measure, ConureDB first.
    pub fn systems(&self) -> Vec<System> {
        if self.target == [ETCD] {
            return vec![System::Etcd];
        }
        let peer = self.vs.map(|peer| match peer {
            Peer::Etcd => System::Etcd,
            Peer::Twin => System::Twin,
            Peer::Kvs => System::Kvs,
            Peer::Tls => System::Tls,
            Peer::Backup => System::Backup,
            Peer::Encrypted => System::Encrypted,
            Peer::Users => System::TokenAuth,
            Peer::Guessed => System::AuthUnderPasswordGuessing,
            Peer::Floor => System::Floor,
        });
        std::iter::once(System::Conure).chain(peer).collect()
    }

    pub fn spread(&self) -> Spread {
        self.spread.unwrap_or(match self.op {
            Op::GetStale => Spread::Follower,
            _ => Spread::Leader,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Op {
    /// Writes, each durable on a majority before the response
    Put,
    /// Linearizable reads
    Get,
    /// Reads of a node's local state (etcd: serializable)
    GetStale,
    /// Puts and linearizable gets in equal parts
    Mixed,
    /// Linearizable reads of 100 consecutive keys
    Scan,
    /// Transactions that put --batch keys each
    Txn,
    /// Linearizable counts of all keys; needs --via grpc
    Count,
    /// Puts that end when 1,000 watchers on ten streams have the event; needs --via grpc
    Watch,
    /// Renewals of --leases leases per client; needs --via grpc
    KeepAlive,
    /// Increments of one key by all clients: adds over HTTP, and compare-and-swap over gRPC
    Add,
}

impl Op {
    pub fn name(self) -> &'static str {
        match self {
            Op::Put => "put",
            Op::Get => "get",
            Op::GetStale => "get-stale",
            Op::Mixed => "mixed",
            Op::Scan => "scan",
            Op::Txn => "txn",
            Op::Count => "count",
            Op::Watch => "watch",
            Op::KeepAlive => "keep-alive",
            Op::Add => "add",
        }
    }

    pub fn reads(self) -> bool {
        !matches!(self, Op::Put | Op::Txn | Op::Watch | Op::KeepAlive | Op::Add)
    }

    pub fn needs_grpc(self) -> bool {
        matches!(self, Op::Count | Op::Watch | Op::KeepAlive)
    }
}

#[derive(Clone, Copy, ValueEnum)]
pub enum Dist {
    /// Every key is equally likely
    Uniform,
    /// The key of rank n has a probability proportional to 1/n
    Zipf,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Spread {
    /// All clients connect to the leader
    Leader,
    /// All clients connect to one follower
    Follower,
    /// Clients are spread evenly over all nodes
    All,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Via {
    /// The native HTTP API
    Http,
    /// The etcd gRPC API
    Grpc,
    /// The native API over TLS, as used by `--vs tls`.
    #[value(skip)]
    Https,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Peer {
    /// etcd, run from the binary in PATH
    Etcd,
    /// A second ConureDB cluster, to show measurement noise or to compare with the build in --twin
    Twin,
    /// ConureDB as an eventually consistent store (KVS)
    Kvs,
    /// ConureDB with TLS for clients and between nodes
    Tls,
    /// ConureDB with a continuous backup to a directory on the same disk
    Backup,
    /// ConureDB with encryption at rest
    Encrypted,
    /// ConureDB with token authentication
    Users,
    /// ConureDB with token authentication, while 100 other clients guess passwords
    Guessed,
    /// A latency baseline: nodes that only forward and fsync one client's puts
    Floor,
}

/// A system under test.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum System {
    Conure,
    Etcd,
    Twin,
    Kvs,
    Tls,
    /// ConureDB with a continuous backup to a directory on the same disk
    Backup,
    /// ConureDB with encryption at rest
    Encrypted,
    TokenAuth,
    AuthUnderPasswordGuessing,
    Floor,
}

impl System {
    pub fn name(self) -> &'static str {
        match self {
            System::Conure => "conure",
            System::Etcd => "etcd",
            System::Twin => "twin",
            System::Kvs => "kvs",
            System::Tls => "tls",
            System::Backup => "backup",
            System::Encrypted => "encrypted",
            System::TokenAuth => "users",
            System::AuthUnderPasswordGuessing => "guessed",
            System::Floor => "floor",
        }
    }
}

impl fmt::Display for System {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}
