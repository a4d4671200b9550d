//! The node under test and its cluster.

use std::net::SocketAddr;

use rustix::process::Signal;

use crate::harness::cluster::Cluster;
use crate::harness::process::{Node, until};
use crate::harness::raw_http::{Client, Reply, request};

/// The flags of every node. The limits are low, so that the cases reach them quickly. The election timeouts are too
/// long for a busy machine to trigger, because the cases rely on a stable leader.
const FLAGS: &[&str] = &[
    "--set=limits.max_value_bytes=64KiB",
    "--set=limits.max_watchers=4",
    "--set=limits.max_scan_results=50",
    "--set=limits.max_txn_ops=1024",
    "--set=timeouts.request=3s",
    "--set=timeouts.write=10s",
    "--set=raft.heartbeat_interval=400ms",
    "--set=raft.election_timeout_min=2s",
    "--set=raft.election_timeout_max=4s",
    "--set=storage.history_max_changes=1000",
    "--log-level=info,conuredb::http::access=debug,conuredb::actors::raft::write=debug",
];

/// The limits that [`FLAGS`] sets.
pub const MAX_VALUE_BYTES: usize = 64 * 1024;
pub const MAX_WATCHERS: usize = 4;
pub const MAX_SCAN_RESULTS: usize = 50;
pub const MAX_TXN_OPS: usize = 1024;

pub struct Fixture {
    cluster: Cluster,
    tested_index: usize,
    address: SocketAddr,
}

impl Fixture {
    /// Starts a single-node cluster.
    pub async fn single_node() -> Fixture {
        Fixture::start(1, 0).await
    }

    /// Starts three nodes. The first leads, and the last is the node under test.
    pub async fn follower() -> Fixture {
        let fixture = Fixture::start(3, 2).await;
        assert_eq!(fixture.cluster.leader().await, 0, "the bootstrap node should be the leader");
        fixture
    }

    async fn start(count: usize, tested_index: usize) -> Fixture {
        let cluster = Cluster::start(count, FLAGS).await;
        let address = cluster.nodes[tested_index].http_addr().parse().unwrap();
        Fixture { cluster, tested_index, address }
    }

    pub fn is_single_node(&self) -> bool {
        self.cluster.nodes.len() == 1
    }

    /// Returns the node under test.
    pub fn node(&self) -> &Node {
        &self.cluster.nodes[self.tested_index]
    }

    pub fn name(&self) -> &str {
        &self.node().name
    }

    /// Returns the leader.
    pub fn leader(&self) -> &Node {
        &self.cluster.nodes[0]
    }

    /// Starts a node that belongs to no cluster.
    pub async fn start_unjoined_node(&self, name: &str) -> Node {
        Node::start(name, &[FLAGS, &["--bootstrap=false"]].concat()).await
    }

    /// Kills the other follower and suspends the leader with SIGSTOP.
    pub async fn lose_quorum(&mut self) {
        self.cluster.nodes[1].kill();
        self.leader().signal(Signal::STOP);
    }

    pub async fn connect(&self) -> Client {
        Client::connect(self.address).await
    }

    /// Sends a request and reads the whole response, including a finite stream.
    pub async fn send(
        &self,
        method: &str,
        target: &str,
        headers: &[&str],
        body: Option<&[u8]>,
    ) -> Reply {
        let mut client = self.connect().await;
        client.send(&request(method, target, headers, body)).await;
        let reply = client.full_reply(method).await;
        let served_by = reply.header("x-conure-served-by");
        assert_eq!(
            served_by,
            Some(self.name()),
            "{method} {target}: the node that received the request should serve it"
        );
        reply
    }

    pub async fn get(&self, target: &str) -> Reply {
        self.send("GET", target, &[], None).await
    }

    /// Sends a GET with `Accept: application/json` and parses the response.
    pub async fn get_json(&self, target: &str) -> serde_json::Value {
        let reply = self.send("GET", target, &["Accept: application/json"], None).await;
        assert_eq!(reply.status, 200, "{target}: {reply:?}");
        reply.json()
    }

    pub async fn put(&self, target: &str, body: &str) -> Reply {
        self.send("PUT", target, &[], Some(body.as_bytes())).await
    }

    pub async fn delete(&self, target: &str) -> Reply {
        self.send("DELETE", target, &[], None).await
    }

    pub async fn post(&self, target: &str, body: &str) -> Reply {
        self.send("POST", target, &[], Some(body.as_bytes())).await
    }

    /// Stores a value and returns the revision of the write.
    pub async fn store(&self, key: &str, value: &str) -> u64 {
        let reply = self.put(&format!("/kv/{key}"), value).await;
        assert_eq!((reply.status, reply.text()), (200, "OK\n"));
        revision(&reply)
    }

    /// Polls until the response has `status`. A follower may not yet have applied a write that it forwarded.
    pub async fn get_until(&self, status: u16, target: &str) -> Reply {
        until(&format!("{status} for {target}"), async || {
            Some(self.get(target).await).filter(|reply| reply.status == status)
        })
        .await
    }
}

/// Returns the value of `X-Conure-Revision`.
pub fn revision(reply: &Reply) -> u64 {
    let header =
        reply.header("x-conure-revision").unwrap_or_else(|| panic!("no revision: {reply:?}"));
    header.parse().unwrap()
}

/// Removes the `time_ms` of a version, which must have one.
pub fn without_time(mut version: serde_json::Value) -> serde_json::Value {
    let time = version.as_object_mut().unwrap().remove("time_ms");
    assert!(time.is_some_and(|time| time.is_u64()), "{version}");
    version
}
