//! The HTTP requests that a node uses to discover and join the right cluster.

use std::net::IpAddr;

use futures_util::future::BoxFuture;

use crate::actors::peer::handshake::PeerInfo;
use crate::types::AskedBy;

/// A client for the HTTP API of other nodes. An error is a string that is meant for log messages.
pub trait Seeds: Send + Sync + 'static {
    /// Sends `POST /join` for this node to `seed`.
    fn join(
        &self,
        seed: &str,
        own: &PeerInfo,
        voter: bool,
        initiator: AskedBy,
    ) -> BoxFuture<'static, Result<(), String>>;

    /// Asks the node at `address` for its cluster.
    fn cluster(&self, address: &str) -> BoxFuture<'static, Result<SeedState, String>>;

    /// Returns the new Raft address of `seed`, if it has moved and has no leader to tell.
    fn moved_to(&self, _seed: &str) -> BoxFuture<'static, Option<String>> {
        Box::pin(std::future::ready(None))
    }

    /// Returns the current IP addresses of `seed`, each with a string that can be passed to [`Seeds::join`] and
    /// [`Seeds::cluster`] to connect to exactly that IP address. If the list is empty, callers use `seed` as it is.
    fn resolve(&self, _seed: &str) -> BoxFuture<'static, Vec<(IpAddr, String)>> {
        Box::pin(std::future::ready(Vec::new()))
    }
}

/// The response to [`Seeds::cluster`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SeedState {
    Member(Cluster),
    /// Release 0.8 does not report its Raft address.
    NoCluster {
        raft_addr: Option<String>,
    },
}

impl SeedState {
    /// Returns the seed's cluster, which is empty if it has none.
    pub(super) fn into_cluster(self) -> Cluster {
        match self {
            SeedState::Member(cluster) => cluster,
            SeedState::NoCluster { .. } => Cluster::default(),
        }
    }
}

/// A cluster as reported by one of its nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Cluster {
    /// The Raft address of its leader, if one is known.
    pub leader: Option<String>,
    pub members: Vec<ClusterMember>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterMember {
    pub name: String,
    pub raft_addr: String,
    pub voter: bool,
}
