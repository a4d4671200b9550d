//! A client of whichever system, and a system that runs.

use std::path::Path;

use bytes::Bytes;

use super::args::{ClusterArgs, Spread, System, Via};
use super::conure::{self, Nodes};
use super::error::{ClientError, ClusterError};
use super::grpc::{self, Connection};
use super::http::HttpClient;
use super::process::Process;
use super::{etcd, floor, guarded, kvs};

/// A system whose nodes answer.
pub struct Running {
    pub system: System,
    nodes: Nodes,
}

impl Running {
    /// Starts a system's nodes in `dir`, or takes those that are given.
    pub async fn start(
        system: System,
        args: &ClusterArgs,
        dir: &Path,
    ) -> Result<Running, ClusterError> {
        let (count, dir) = (usize::from(args.nodes), &dir.join(system.name()));
        std::fs::create_dir_all(dir).map_err(ClusterError::io("make a directory"))?;
        let nodes = match system {
            System::Conure if !args.target.is_empty() => {
                conure::attach(&args.target, args.via).await?
            }
            System::Conure => conure::start(count, dir, args.via, &[]).await?,
            System::Twin => {
                let program = match &args.twin {
                    // Nodes start in a directory of their own.
                    Some(file) => file.canonicalize().map_err(ClusterError::io("find --twin"))?,
                    None => conure::program()?,
                };
                conure::start_program(&program, count, dir, args.via, &[]).await?
            }
            System::Tls => conure::start(count, dir, Via::Https, &[]).await?,
            System::Users | System::Guessed => {
                guarded::sign_in(conure::start(count, dir, Via::Http, &[]).await?).await?
            }
            System::Kvs => kvs::start(count, dir).await?,
            System::Etcd => etcd::start(count, dir).await?,
            System::Floor => floor::start(count, dir).await?,
        };
        Ok(Running { system, nodes })
    }

    /// Waits until each node shows what any of them acknowledged.
    pub async fn settle(&self) -> Result<(), ClusterError> {
        match self.system {
            System::Kvs => kvs::wait_until_equal(&self.nodes.addresses).await,
            // Their reads are linearizable.
            System::Conure
            | System::Etcd
            | System::Twin
            | System::Tls
            | System::Users
            | System::Guessed
            | System::Floor => Ok(()),
        }
    }

    /// The nodes that were started here.
    pub fn processes(&self) -> &[Process] {
        &self.nodes.processes
    }

    /// Where the nodes answer, the leader first.
    pub fn addresses(&self) -> &[String] {
        &self.nodes.addresses
    }

    /// Connects `count` clients to the nodes that `spread` names.
    pub async fn clients(&self, count: usize, spread: Spread) -> Result<Vec<Client>, ClusterError> {
        let addresses = match spread {
            Spread::Leader => &self.nodes.addresses[..1],
            // A cluster of one has no follower.
            Spread::Follower => {
                self.nodes.addresses.get(1..2).unwrap_or(&self.nodes.addresses[..1])
            }
            Spread::All => &self.nodes.addresses[..],
        };
        let connected = self.connect(count, addresses).await;
        connected.map_err(|source| ClusterError::Request {
            system: self.system,
            doing: "connecting before",
            key: "(none)".into(),
            source,
        })
    }

    async fn connect(&self, count: usize, to: &[String]) -> Result<Vec<Client>, ClientError> {
        let mut clients = Vec::with_capacity(count);
        if to[0].starts_with(grpc::SCHEME) {
            let number = count.div_ceil(grpc::CLIENTS_PER_CONNECTION).max(to.len()).min(count);
            let mut connections = Vec::with_capacity(number);
            for number in 0..number {
                connections.push(Connection::open(&to[number % to.len()]).await?);
            }
            let shared = connections.iter().cycle().take(count);
            clients.extend(shared.map(|connection| Client::Grpc(connection.clone())));
            return Ok(clients);
        }
        for number in 0..count {
            let client = HttpClient::connect(&to[number % to.len()]).await?;
            clients.push(Client::Http(Box::new(client)));
        }
        Ok(clients)
    }
}

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// Asks one thing at a time.
pub enum Client {
    Http(Box<HttpClient>),
    Grpc(Connection),
}

impl Client {
    pub async fn put(&mut self, key: &str, value: Bytes) -> Result<(), ClientError> {
        match self {
            Client::Http(client) => client.put(key, &value).await,
            Client::Grpc(connection) => connection.put(key, value).await,
        }
    }

    /// Puts all of these in one transaction.
    pub async fn put_all(&mut self, pairs: Vec<Pair>) -> Result<(), ClientError> {
        match self {
            Client::Http(client) => client.put_all(&pairs).await,
            Client::Grpc(connection) => connection.put_all(pairs).await.map(drop),
        }
    }

    /// `stale`: from the node's own state.
    pub async fn get(&mut self, key: &str, stale: bool) -> Result<Option<Bytes>, ClientError> {
        match self {
            Client::Http(client) => client.get(key, stale).await,
            Client::Grpc(connection) => connection.get(key, stale).await,
        }
    }

    /// The first `limit` keys from `start` on.
    pub async fn scan(&mut self, start: &str, limit: usize) -> Result<Vec<Pair>, ClientError> {
        match self {
            Client::Http(client) => client.scan(start, limit).await,
            Client::Grpc(connection) => connection.scan(start, limit).await,
        }
    }
}
