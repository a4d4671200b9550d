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

    /// Returns the cluster of the node at `address`, or `None` if it belongs to none.
    fn cluster(&self, address: &str) -> BoxFuture<'static, Result<Option<Cluster>, String>>;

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
