//! Requests from a node to its seeds, the existing members through which it joins a cluster. They are sent over HTTP
//! with the project's own client.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};

use super::tls::Tls;
use super::{OsClock, net};
use crate::client::{self, Client, ClientError, ClientOptions, Credentials, Join};
use crate::env::Clock;
use crate::proof;
use crate::types::AskedBy;
use conure_base::config::HttpAddr;
use conure_node::actors::membership::seeds::{Cluster, ClusterMember, SeedState, Seeds};
use conure_node::actors::peer::handshake::PeerInfo;

/// The timeout of a request to one seed. If a join takes longer, the cluster still completes it, and this node finds
/// out when it receives the new membership.
const SEED_TIMEOUT: Duration = Duration::from_secs(5);

/// The separator in a target of the form `SEED via SOCKET_ADDRESS`. Such a target selects one of several addresses to
/// which a seed's host name resolves.
const VIA: &str = " via ";

/// The HTTP implementation of `Seeds`.
pub struct HttpSeeds {
    /// This node's TLS configuration, if any.
    pub tls: Option<Arc<Tls>>,
    /// The cluster secret, which authenticates this node to clusters that have users.
    pub secret: Vec<u8>,
}

impl HttpSeeds {
    /// Returns whether a KVS node is ready at any address of a seed.
    pub async fn is_ready(&self, seed: &str) -> bool {
        let needs_scheme = self.tls.as_ref().is_some_and(|tls| tls.must_present_certificate())
            && !HttpAddr::is_https(seed);
        let seed = if needs_scheme { format!("https://{seed}") } else { seed.to_owned() };
        let targets = self.resolve(&seed).await.into_iter().map(|(_, target)| target).chain([seed]);
        let clients = targets.filter_map(|target| self.client_for(&target).ok());
        join_all(clients.map(async |client| client.ready().await.is_ok_and(|it| it.ready)))
            .await
            .contains(&true)
    }

    /// Creates a client for one node. A fresh client is used each time, so that it knows no other node to fail over to.
    fn client_for(&self, target: &str) -> Result<Client, String> {
        let (node, via) = target.split_once(VIA).unwrap_or((target, ""));
        let host = node.parse::<HttpAddr>().ok().map(|node| node.at.host);
        let resolved_host = host.as_deref().zip(via.parse::<SocketAddr>().ok());
        let ca = self.tls.as_ref().map(|tls| tls.ca());
        let identity = self.tls.as_ref().and_then(|tls| tls.seed_identity());
        let options = ClientOptions {
            timeout: SEED_TIMEOUT,
            attempt_timeout: SEED_TIMEOUT,
            tls: client::Tls { ca, identity },
            ..ClientOptions::new(rand::random())
        };
        let client =
            Client::with_resolved_hosts(vec![node.to_string()], options, resolved_host.as_slice());
        let proof = proof::header(&self.secret, OsClock.unix_ms());
        client
            .map(|client| client.with_credentials(&Credentials::Header(proof)))
            .map_err(|error| error.to_string())
    }
}

/// Returns the seed in a target.
fn node_of(target: &str) -> &str {
    target.split_once(VIA).map_or(target, |(node, _)| node)
}

impl Seeds for HttpSeeds {
    fn join(
        &self,
        seed: &str,
        own: &PeerInfo,
        voter: bool,
        asked_by: AskedBy,
    ) -> BoxFuture<'static, Result<(), String>> {
        let client = self.client_for(seed);
        // A seed that has this node's name may be this node itself, which is allowed once it is a member. But if this
        // node has no cluster yet and the seed has one, the seed is a different node and the names conflict.
        let is_new = !own.cluster_id.is_some();
        // A DNS name that covers all nodes also resolves to this node. That address must be skipped, because a node
        // cannot announce its new address to the cluster through itself.
        let may_be_this_node = seed.contains(VIA);
        let join = Join {
            id: own.name.clone(),
            raft_addr: own.raft_addr.clone(),
            http_addr: Some(own.http_addr.clone()),
            nonvoter: !voter,
            asked_by,
        };
        let lookup = net::prepare(node_of(seed));
        Box::pin(async move {
            let client = client?;
            lookup.await;
            // A failed status request is ignored: a listener that serves only the bare-key API has no status.
            if (is_new || may_be_this_node)
                && let Ok(status) = client.status().await
                && status.node_id == join.id
                && status.cluster_id.is_some_and(|id| !id.is_empty())
            {
                if !is_new {
                    return Err("the address belongs to this node itself".into());
                }
                return Err(format!(
                    "the node at this address is also named {}; set a unique node_id on this node, and set \
                     raft_advertise_addr to an address that the other nodes can reach",
                    join.id
                ));
            }
            client.join(&join).await.map_err(|error| match error {
                ClientError::Lost { .. } => {
                    "the join has not completed yet; this node may still be receiving data".into()
                }
                error => error.to_string(),
            })
        })
    }

    fn moved_to(&self, seed: &str) -> BoxFuture<'static, Option<String>> {
        let client = self.client_for(seed);
        Box::pin(async move { client.ok()?.moved_to().await })
    }

    fn resolve(&self, seed: &str) -> BoxFuture<'static, Vec<(IpAddr, String)>> {
        let seed = seed.to_owned();
        Box::pin(async move {
            let found = net::resolve(seed.clone()).await;
            let target = |via: &SocketAddr| (via.ip(), format!("{seed}{VIA}{via}"));
            if found.len() > 1 { found.iter().map(target).collect() } else { Vec::new() }
        })
    }

    fn cluster(&self, address: &str) -> BoxFuture<'static, Result<SeedState, String>> {
        let (client, lookup) = (self.client_for(address), net::prepare(node_of(address)));
        Box::pin(async move {
            let client = client?;
            lookup.await;
            let (status, raft_addr) =
                client.seed_status().await.map_err(|error| error.to_string())?;
            if status.cluster_id.is_none_or(|id| id.is_empty()) {
                return Ok(SeedState::NoCluster { raft_addr });
            }
            let membership = client.members().await.map_err(|error| error.to_string())?;
            let member = |member: client::Member| ClusterMember {
                name: member.id,
                raft_addr: member.address,
                voter: member.suffrage == "voter",
            };
            let leader = Some(membership.leader).filter(|leader| !leader.is_empty());
            Ok(SeedState::Member(Cluster {
                leader,
                members: membership.servers.into_iter().map(member).collect(),
            }))
        })
    }
}
