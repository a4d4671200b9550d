//! The server under test: a new node for each test, or an external etcd.

use std::path::Path;

use conure_harness::NodeProcess;

use crate::etcd::client::Client;

pub enum Server {
    Node(Box<NodeProcess>),
    Etcd(String),
}

/// Prepares a node that serves the etcd API. Unless `flags` override them, it has `STABLE_TIMEOUTS`, under which only a
/// fault changes the leader.
pub fn node(name: &str, flags: &[&str]) -> NodeProcess {
    let program = Path::new(env!("CARGO_BIN_EXE_conure-db"));
    let node = NodeProcess::new(program, name, flags).and_then(NodeProcess::with_etcd);
    node.unwrap().with_stable_timeouts()
}

impl Server {
    pub async fn start() -> Server {
        if let Ok(address) = std::env::var("CONURE_TEST_ETCD") {
            return Server::Etcd(address);
        }
        let mut node = node("node1", &[]);
        node.start().await.unwrap_or_else(|error| panic!("{error}"));
        Server::Node(Box::new(node))
    }

    pub fn address(&self) -> String {
        match self {
            Server::Node(node) => node.etcd_addr().unwrap(),
            Server::Etcd(address) => address.clone(),
        }
    }

    pub async fn client(&self) -> Client {
        Client::connect(&self.address()).await
    }
}
