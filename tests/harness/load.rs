//! A load generator: concurrent clients that write unique keys and record the outcomes.
//!
//! There are two kinds of client, with different guarantees. A retrying client uses this project's client library: its
//! retries carry an idempotency key, so each write is applied exactly once. A plain client behaves like `curl`: one
//! attempt and no idempotency key. A plain write may or may not be applied if it got no response, and is not applied if
//! it was refused with `applied: no`. It is never applied twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use conuredb::client::Applied;
use conuredb::types::Condition;
use tokio::task::JoinSet;

use crate::harness::cluster::Cluster;
use crate::harness::process::until;

/// The timeout of a plain client: long enough for an election, after which it gives up on a node that hangs.
const PLAIN_TIMEOUT: Duration = Duration::from_secs(8);

/// The backoff after a failed attempt. A dead node refuses immediately, so the client would otherwise spin.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);

/// A set of running clients.
pub struct Load {
    clients: JoinSet<Vec<(String, WriteResult)>>,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    stop: AtomicBool,
    acknowledged: AtomicUsize,
}

/// The outcome of one write, as its client sees it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WriteResult {
    Acknowledged,
    /// Definitely not applied: the response states this, or the connection was never established.
    Refused,
    Unknown,
}

/// The keys of all writes, grouped by outcome.
#[derive(Default)]
pub struct Outcome {
    pub acknowledged: BTreeSet<String>,
    pub refused: BTreeSet<String>,
    pub unknown: BTreeSet<String>,
}

/// Returns the value for `key`. Values are unique, so that a mix-up is detected.
pub fn value_for(key: &str) -> String {
    format!("value of {key}")
}

impl Load {
    /// Starts `count` clients, spread over the nodes. Even-numbered clients are retrying clients, and the others are
    /// plain.
    pub fn start(cluster: &Cluster, count: usize) -> Load {
        let mut load = Load { clients: JoinSet::new(), shared: Arc::default() };
        for number in 0..count {
            let shared = load.shared.clone();
            if number % 2 == 0 {
                let client = cluster.client(number);
                load.clients.spawn(run_client(
                    shared,
                    number,
                    async move |key: String| match client
                        .put(key.as_bytes(), value_for(&key), Condition::None)
                        .await
                    {
                        Ok(_) => WriteResult::Acknowledged,
                        Err(error) if error.applied() == Applied::No => WriteResult::Refused,
                        Err(_) => WriteResult::Unknown,
                    },
                ));
            } else {
                let urls: Vec<String> = cluster.nodes.iter().map(|node| node.url()).collect();
                let http = conure_harness::http().timeout(PLAIN_TIMEOUT).build();
                let http = http.unwrap();
                let mut url_index = number;
                load.clients.spawn(run_client(shared, number, async move |key: String| {
                    let request = http.put(format!("{}/kv/{key}", urls[url_index % urls.len()]));
                    let result =
                        classify_response(request.body(value_for(&key)).send().await).await;
                    url_index += usize::from(result != WriteResult::Acknowledged);
                    result
                }));
            }
        }
        load
    }

    pub fn acknowledged(&self) -> usize {
        self.shared.acknowledged.load(Ordering::SeqCst)
    }

    /// Waits until `more` further writes have been acknowledged, or a quarter of them in a short run.
    pub async fn wait_for_writes(&self, more: usize) {
        let more = conure_harness::test_size(more / 4, more);
        let goal = self.acknowledged() + more;
        until(&format!("{more} more writes"), async || (self.acknowledged() >= goal).then_some(()))
            .await;
    }

    /// Stops the clients after their current writes, and returns the outcomes.
    pub async fn stop(mut self) -> Outcome {
        self.shared.stop.store(true, Ordering::SeqCst);
        let mut outcome = Outcome::default();
        while let Some(writes) = self.clients.join_next().await {
            for (key, result) in writes.expect("the client does not panic") {
                match result {
                    WriteResult::Acknowledged => outcome.acknowledged.insert(key),
                    WriteResult::Refused => outcome.refused.insert(key),
                    WriteResult::Unknown => outcome.unknown.insert(key),
                };
            }
        }
        outcome
    }
}

async fn run_client(
    shared: Arc<Shared>,
    client: usize,
    mut put: impl AsyncFnMut(String) -> WriteResult,
) -> Vec<(String, WriteResult)> {
    let mut writes = Vec::new();
    while !shared.stop.load(Ordering::SeqCst) {
        let key = format!("load-{client}-{}", writes.len());
        let result = put(key.clone()).await;
        writes.push((key, result));
        match result {
            WriteResult::Acknowledged => drop(shared.acknowledged.fetch_add(1, Ordering::SeqCst)),
            WriteResult::Refused | WriteResult::Unknown => tokio::time::sleep(RETRY_BACKOFF).await,
        }
    }
    writes
}

/// Classifies the result of a single attempt.
async fn classify_response(result: reqwest::Result<reqwest::Response>) -> WriteResult {
    let response = match result {
        Ok(response) if response.status() == 200 => return WriteResult::Acknowledged,
        Ok(response) => response,
        Err(error) if error.is_connect() => return WriteResult::Refused,
        Err(_) => return WriteResult::Unknown,
    };
    match response.json::<serde_json::Value>().await {
        Ok(problem) if problem["applied"] == "no" => WriteResult::Refused,
        Ok(_) | Err(_) => WriteResult::Unknown,
    }
}

impl Outcome {
    /// Reads all keys from every node and checks that no acknowledged write is lost, that no write was applied twice,
    /// that no key exists whose write was refused or never sent, and that all nodes agree.
    pub async fn verify(&self, cluster: &Cluster) {
        let mut first = None;
        for node in &cluster.nodes {
            let records = node.records("load-").await;
            for key in &self.acknowledged {
                assert!(records.contains_key(key.as_bytes()), "{} lost {key}", node.name);
            }
            for (key, stored) in &records {
                let key = String::from_utf8_lossy(key).into_owned();
                assert!(
                    !self.refused.contains(&key),
                    "{}: {key} exists although its write was refused",
                    node.name
                );
                let known = self.acknowledged.contains(&key) || self.unknown.contains(&key);
                assert!(known, "{}: {key} exists but was never written", node.name);
                assert_eq!(stored.value, value_for(&key).as_bytes(), "{}: {key}", node.name);
                assert_eq!(stored.version, 1, "{}: {key} was written twice", node.name);
            }
            let first = first.get_or_insert_with(|| records.clone());
            assert!(*first == records, "{} differs from {}", node.name, cluster.nodes[0].name);
        }
        println!(
            "{} writes acknowledged, {} refused, {} with unknown outcome",
            self.acknowledged.len(),
            self.refused.len(),
            self.unknown.len()
        );
    }
}
