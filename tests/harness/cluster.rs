//! A cluster of node processes, and queries of its state.

use std::collections::BTreeMap;
use std::time::Instant;

use conuredb::client::{Client, ClientOptions, Members, Page, Status};
use serde::de::DeserializeOwned;

use crate::harness::process::{DEFAULT_TIMEOUT, Node, POLL_INTERVAL, until};

pub use conure_harness::RELAXED_TIMEOUTS;

/// Nodes `node1`, `node2` …, all voters.
pub struct Cluster {
    pub nodes: Vec<Node>,
}

/// The parts of a record that these tests compare between nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredRecord {
    pub value: Vec<u8>,
    pub version: u64,
}

impl Cluster {
    /// Starts a cluster. The first node bootstraps and leads it, and the others use that node as their seed. A test that
    /// waits for an election passes [`RELAXED_TIMEOUTS`].
    pub async fn start(count: usize, flags: &[&str]) -> Cluster {
        let first = Node::start("node1", flags).await;
        let seeds = format!("--seeds={}", first.url());
        let mut nodes = vec![first];
        for number in 2..=count {
            let flags = [flags, &["--bootstrap=false", &seeds]].concat();
            nodes.push(Node::start(&format!("node{number}"), &flags).await);
        }
        let cluster = Cluster { nodes };
        for node in &cluster.nodes {
            node.wait_for_voters(count).await;
            node.wait_until_ready().await;
        }
        cluster
    }

    /// Waits until a running node reports that it is the leader, and returns its index.
    pub async fn leader(&self) -> usize {
        until("a leader", async || {
            for (number, node) in self.nodes.iter().enumerate() {
                if node.is_running() && node.status().await.is_some_and(|status| status.is_leader) {
                    return Some(number);
                }
            }
            None
        })
        .await
    }

    /// Returns the index of a follower.
    pub async fn follower(&self) -> usize {
        (self.leader().await + 1) % self.nodes.len()
    }

    /// Returns a client that knows all nodes and tries node `first` first.
    pub fn client(&self, first: usize) -> Client {
        let count = self.nodes.len();
        let servers = (0..count).map(|n| self.nodes[(first + n) % count].url()).collect();
        client(servers)
    }

    pub async fn wait_until_ready(&self) {
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            node.wait_until_ready().await;
        }
    }
}

/// Returns a client whose timeouts are long enough to outlast restarts.
pub fn client(servers: Vec<String>) -> Client {
    let options = ClientOptions {
        timeout: DEFAULT_TIMEOUT,
        // The time to keep retrying while no server accepts a connection.
        patience: DEFAULT_TIMEOUT,
        ..ClientOptions::new(rand::random())
    };
    Client::new(servers, options).expect("valid addresses")
}

impl Node {
    /// Fetches a JSON document from this node, or returns `None` if it is unavailable.
    async fn fetch_json<T: DeserializeOwned>(&self, target: &str) -> Option<T> {
        let reply = self.try_get(target).await.ok().filter(|reply| reply.status == 200)?;
        serde_json::from_slice(&reply.body).ok()
    }

    pub async fn status(&self) -> Option<Status> {
        self.fetch_json("/status").await
    }

    pub async fn members(&self) -> Option<Members> {
        self.fetch_json("/raft/config").await
    }

    /// Waits until this node reports exactly `count` members, all voters, and a leader.
    pub async fn wait_for_voters(&self, count: usize) -> Members {
        until(&format!("{} to report {count} voters", self.name), async || {
            let members = self.members().await?;
            let voters = members.servers.iter().filter(|member| member.suffrage == "voter").count();
            (voters == count && members.servers.len() == count && !members.leader.is_empty())
                .then_some(members)
        })
        .await
    }

    /// Waits for `/readyz` to succeed. A failure reports the last response and the Raft statistics.
    pub async fn wait_until_ready(&self) {
        let deadline = Instant::now() + DEFAULT_TIMEOUT;
        loop {
            let last_response = match self.try_get("/readyz").await {
                Ok(reply) if reply.status == 200 => return,
                Ok(reply) => reply.text(),
                Err(error) => error.to_string(),
            };
            if Instant::now() > deadline {
                let stats = self.try_get("/raft/stats").await.map(|reply| reply.text());
                panic!(
                    "{} is not ready after {DEFAULT_TIMEOUT:?}: {last_response}\n{stats:?}",
                    self.name
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns all records under `prefix`, read linearizably from this node. `prefix` is inserted into the query string
    /// verbatim, so it must be percent-encoded and may be followed by further parameters.
    pub async fn records(&self, prefix: &str) -> BTreeMap<Vec<u8>, StoredRecord> {
        let mut records = BTreeMap::new();
        let mut cursor = String::new();
        loop {
            let target = format!("/kv?prefix={prefix}&limit=2000{cursor}");
            let reply = until("a page of a scan", async || {
                self.try_get(&target).await.ok().filter(|reply| reply.status == 200)
            })
            .await;
            assert_eq!(reply.header("x-conure-served-by"), self.name);
            let page: Page = serde_json::from_slice(&reply.body).unwrap();
            for item in page.items {
                let value = item.value.unwrap().into();
                let stored = StoredRecord { value, version: item.version };
                let duplicate = records.insert(item.key.to_vec(), stored);
                assert_eq!(duplicate, None, "the scan returned a key twice");
            }
            match page.next {
                Some(next) => cursor = format!("&cursor={next}"),
                None => return records,
            }
        }
    }
}
