//! A running system under test, and a client for any such system.

use std::path::Path;

use bytes::Bytes;

use super::args::{ClusterArgs, Spread, System, Via};
use super::conure::{self, Nodes};
use super::error::{ClientError, ClusterError};
use super::grpc::{self, Connection};
use super::http::HttpClient;
use super::process::Process;
use super::{etcd, floor, kvs, security};

/// A system whose nodes are serving requests.
pub struct RunningSystem {
    pub system: System,
    nodes: Nodes,
}

impl RunningSystem {
    /// Starts a system's nodes in `dir`, or attaches to those in `--target`.
    pub async fn start(
        system: System,
        args: &ClusterArgs,
        dir: &Path,
    ) -> Result<RunningSystem, ClusterError> {
        let (count, dir) = (usize::from(args.nodes), &dir.join(system.name()));
        std::fs::create_dir_all(dir).map_err(ClusterError::io("create a directory"))?;
        let round_trip = args.delays.round_trip();
        let start_program = async |program: &Path, via, setting: Option<String>| {
            let settings: Vec<&str> =
                args.settings.iter().chain(&setting).map(AsRef::as_ref).collect();
            conure::start_program(program, count, dir, via, &settings, round_trip).await
        };
        let start = async |via, setting| start_program(&conure::program()?, via, setting).await;
        let nodes = match system {
            System::Conure if !args.target.is_empty() => {
                conure::attach(&args.target, args.via).await?
            }
            System::Twin if let Some(file) = &args.twin => {
                // The nodes have another working directory, so the path must be absolute.
                let program = file.canonicalize();
                let program =
                    program.map_err(ClusterError::io("find the binary given in --twin"))?;
                start_program(&program, args.via, None).await?
            }
            System::Conure | System::Twin => start(args.via, None).await?,
            System::Backup => {
                let location = dir.join("backup");
                std::fs::create_dir_all(&location)
                    .map_err(ClusterError::io("create a directory"))?;
                start(args.via, Some(format!("backup_to={}", location.display()))).await?
            }
            System::Encrypted => {
                let key = format!("encryption_key_command=echo {}", "a".repeat(64));
                start(args.via, Some(key)).await?
            }
            System::Tls => start(Via::Https, None).await?,
            System::TokenAuth | System::AuthUnderPasswordGuessing => {
                security::enable_auth(start(Via::Http, None).await?).await?
            }
            System::Kvs => kvs::start(count, dir).await?,
            System::Etcd => etcd::start(count, dir, round_trip).await?,
            System::Floor => floor::start(count, dir).await?,
        };
        Ok(RunningSystem { system, nodes })
    }

    /// Waits until every acknowledged write is visible on every node.
    pub async fn wait_for_convergence(&self) -> Result<(), ClusterError> {
        match self.system {
            System::Kvs => kvs::wait_until_equal(&self.nodes.addresses).await,
            // Their reads are linearizable, so there is nothing to wait for.
            System::Conure
            | System::Etcd
            | System::Twin
            | System::Tls
            | System::Backup
            | System::Encrypted
            | System::TokenAuth
            | System::AuthUnderPasswordGuessing
            | System::Floor => Ok(()),
        }
    }

    /// Returns the processes that this run started.
    pub fn processes(&self) -> &[Process] {
        &self.nodes.processes
    }

    /// Returns the client addresses of the nodes, the leader's first.
    pub fn addresses(&self) -> &[String] {
        &self.nodes.addresses
    }

    /// Connects `count` clients to the nodes that `spread` selects.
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
            operation: "connecting",
            key: None,
            source,
        })
    }

    async fn connect(
        &self,
        count: usize,
        addresses: &[String],
    ) -> Result<Vec<Client>, ClientError> {
        let mut clients = Vec::with_capacity(count);
        if addresses[0].starts_with(grpc::SCHEME) {
            let connection_count =
                count.div_ceil(grpc::CLIENTS_PER_CONNECTION).max(addresses.len()).min(count);
            let mut connections = Vec::with_capacity(connection_count);
            for number in 0..connection_count {
                connections.push(Connection::open(&addresses[number % addresses.len()]).await?);
            }
            let shared = connections.iter().cycle().take(count);
            clients.extend(shared.map(|connection| Client::Grpc(connection.clone())));
            return Ok(clients);
        }
        for number in 0..count {
            let client = HttpClient::connect(&addresses[number % addresses.len()]).await?;
            clients.push(Client::Http(Box::new(client)));
        }
        Ok(clients)
    }
}

/// A key and its value.
pub type Pair = (Bytes, Bytes);

/// A client with one request in flight at a time.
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

    /// Puts all pairs in one transaction.
    pub async fn put_all(&mut self, pairs: Vec<Pair>) -> Result<(), ClientError> {
        match self {
            Client::Http(client) => client.put_all(&pairs).await,
            Client::Grpc(connection) => connection.put_all(pairs).await.map(drop),
        }
    }

    /// Gets a key. With `stale`, reads the node's local state.
    pub async fn get(&mut self, key: &str, stale: bool) -> Result<Option<Bytes>, ClientError> {
        match self {
            Client::Http(client) => client.get(key, stale).await,
            Client::Grpc(connection) => connection.get(key, stale).await,
        }
    }

    /// Returns up to `limit` pairs, beginning at `start`.
    pub async fn scan(&mut self, start: &str, limit: usize) -> Result<Vec<Pair>, ClientError> {
        match self {
            Client::Http(client) => client.scan(start, limit).await,
            Client::Grpc(connection) => connection.scan(start, limit).await,
        }
    }
}
