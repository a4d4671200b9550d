//! Differential testing: a real etcd and a node receive the same random requests, and their replies must be equal.
//!
//! ```text
//! generator     generates the random requests
//! request       request and response types that cover every call
//! side          sends the requests to one of the two servers
//! events        collects the watch events of a server
//! differences   the differences that are accepted, each with its reason
//! report        describes a difference and the writes that led to it
//! etcd          starts an etcd process
//! http          a separate test of the JSON gateway and the plain HTTP endpoints
//! snapshot      a separate test, in which etcd restores a node's snapshot
//! ```
//!
//! | Variable | Meaning |
//! |---|---|
//! | `CONURE_COMPARE_SEED` | the seed, to repeat a run |
//! | `CONURE_COMPARE_REQUESTS` | the number of requests |
//! | `CONURE_COMPARE_PAIRS` | the number of concurrent etcd/node pairs, with consecutive seeds; a pair mostly waits for replies |
//! | `CONURE_COMPARE_CALLS` | the kinds of request to send, as names of [`Call`]: `Put,Range` |
//! | `CONURE_COMPARE_PROGRAM` | another `conure-db` binary, such as a faster release build |

mod differences;
mod etcd;
mod events;
mod generator;
mod http;
mod report;
mod request;
mod side;
mod snapshot;

use std::iter::zip;

use futures_util::future::try_join_all;

use self::etcd::{Etcd, memory_dir};
use self::generator::{Call, Generator};
use self::report::Reporter;
use self::request::Request;
use self::side::Side;
use crate::etcd::client::{Client, put};
use crate::etcd::server;

const ALL_CALLS: &[Call] = &[
    Call::Range,
    Call::Put,
    Call::DeleteRange,
    Call::Txn,
    Call::Compact,
    Call::Lease,
    Call::Watch,
];

/// The number of requests per round. After each round, the results of the two servers are compared, and the generator
/// is told the current revision.
const REQUESTS_PER_ROUND: usize = 50;

/// Returns the kinds of request that this run sends.
fn calls() -> Vec<Call> {
    let Ok(names) = std::env::var("CONURE_COMPARE_CALLS") else { return ALL_CALLS.to_vec() };
    let call = |name| ALL_CALLS.iter().copied().find(|call| format!("{call:?}") == name);
    names
        .split(',')
        .map(|name| call(name).unwrap_or_else(|| panic!("unknown call: {name}")))
        .collect()
}

fn number_from_environment(name: &str) -> Option<u64> {
    let value = std::env::var(name).ok()?;
    Some(value.parse().unwrap_or_else(|_| panic!("{name} is not a number: {value}")))
}

struct Comparison {
    generator: Generator,
    etcd: Side,
    other: Side,
    reporter: Reporter,
    /// The first request of the next round.
    next: Option<Request>,
}

impl Comparison {
    async fn new(seed: u64, calls: &[Call], etcd: &str, other: &str) -> Comparison {
        let is_watched = calls.contains(&Call::Watch);
        Comparison {
            generator: Generator::new(seed, calls),
            etcd: Side::new(etcd, is_watched).await,
            other: Side::new(other, is_watched).await,
            reporter: Reporter::default(),
            next: None,
        }
    }

    /// Sends one round of requests to both servers. The error describes the first difference and what led to it.
    async fn round(&mut self) -> Result<usize, String> {
        let requests = self.requests();
        let (expected, actual) =
            tokio::join!(self.etcd.run_round(&requests), self.other.run_round(&requests));
        let count = requests.len();
        for (request, replies) in zip(requests, zip(expected.replies, actual.replies)) {
            self.reporter.add(request, replies)?;
        }
        self.reporter.compare_watches(&expected.events, &actual.events)?;
        self.generator.current_revision = expected.revision;
        Ok(count)
    }

    /// Generates the requests of a round. A history compaction always starts a new round, because the watch has then
    /// delivered all earlier changes. In the middle of a round, the compaction could discard the previous value of a
    /// change that the watch has not delivered yet.
    fn requests(&mut self) -> Vec<Request> {
        let mut requests = Vec::from_iter(self.next.take());
        while requests.len() < REQUESTS_PER_ROUND {
            match self.generator.request() {
                compaction @ Request::Compact(_) if !requests.is_empty() => {
                    self.next = Some(compaction);
                    break;
                }
                request => requests.push(request),
            }
        }
        requests
    }

    async fn run(&mut self, requests: usize) -> Result<(), String> {
        let mut sent = 0;
        while sent < requests {
            sent += self.round().await?;
        }
        Ok(())
    }
}

/// Starts a node with its data below `home`. It runs `CONURE_COMPARE_PROGRAM` if that is set.
async fn start_node(home: &std::path::Path) -> conure_harness::node::NodeProcess {
    let mut node = server::node("node1", &[]).with_data_dir(&home.join("data"));
    if let Some(program) = std::env::var_os("CONURE_COMPARE_PROGRAM") {
        // The path must be absolute, because a node runs in its own directory.
        node.set_program(&std::path::absolute(program).unwrap());
    }
    node.start().await.unwrap_or_else(|error| panic!("{error}"));
    node
}

/// Starts an etcd and a node, and compares them on the requests generated from `seed`.
async fn compare(seed: u64, requests: usize) -> Result<(), String> {
    let (etcd, memory_home) = (Etcd::start().await, memory_dir());
    let node = start_node(memory_home.path()).await;
    let address = node.etcd_addr().unwrap();
    let mut comparison = Comparison::new(seed, &calls(), &etcd.address, &address).await;
    let result = comparison.run(requests).await;
    result.map_err(|report| format!("reproduce with CONURE_COMPARE_SEED={seed}: {report}"))
}

#[tokio::test]
#[ignore = "needs etcd"]
async fn random_requests_get_same_replies_from_etcd_and_node() {
    let seed = number_from_environment("CONURE_COMPARE_SEED").unwrap_or_else(rand::random);
    let requests = number_from_environment("CONURE_COMPARE_REQUESTS").unwrap_or(10_000) as usize;
    let pairs = number_from_environment("CONURE_COMPARE_PAIRS").unwrap_or(1);
    println!("{pairs} pairs, {requests} requests each, starting at CONURE_COMPARE_SEED={seed}");
    let comparisons = (0..pairs).map(|pair| compare(seed.wrapping_add(pair), requests));
    try_join_all(comparisons).await.unwrap_or_else(|report| panic!("{report}"));
}

/// Checks that the comparison can detect a difference. Otherwise the test above would prove nothing.
#[tokio::test]
#[ignore = "needs etcd"]
async fn two_etcds_match_until_one_gets_extra_write() {
    let [etcd, other] = [Etcd::start().await, Etcd::start().await];
    let mut comparison = Comparison::new(1, ALL_CALLS, &etcd.address, &other.address).await;
    comparison.run(2_000).await.unwrap_or_else(|report| panic!("{report}"));
    Client::connect(&other.address).await.put(put("a", "extra write")).await;
    let report = comparison.run(100).await.expect_err("a difference");
    assert!(report.contains("differ"), "{report}");
}
