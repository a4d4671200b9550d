//! Requests to a node with which this one may share no cluster.
//!
//! They use the peer port in every mode. HTTP ([`super::seeds`]) remains for seeds that are given as HTTP addresses,
//! and for credentials that only the HTTP API knows.

use super::Shared;
use super::seeds::{Cluster, ClusterMember};
use crate::actors::messages::{Member, Members, RequestError};
use crate::actors::raft::members::probe::FoundNode;
use crate::actors::raft::rpc::Request;
use crate::types::AskedBy;

/// The address of another node.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub(super) enum Contact {
    Peer(String),
    Http(String),
}

impl Shared {
    /// Returns the configured addresses. The seeds of a node without an HTTP address are Raft addresses.
    pub(super) fn configured_contacts(&self) -> Vec<Contact> {
        let seed = if (self.info)().http_addr.is_empty() { Contact::Peer } else { Contact::Http };
        let listed = self.targets.cluster.iter().cloned().map(Contact::Peer);
        listed.chain(self.targets.seeds.iter().cloned().map(seed)).collect()
    }

    /// Asks another node to admit this one, or to record its new address.
    pub(super) async fn request_join(
        &self,
        contact: &Contact,
        voter: bool,
        asked_by: AskedBy,
    ) -> Result<(), String> {
        let own = (self.info)();
        let over_http = |address: &str| self.seeds.join(address, &own, voter, asked_by);
        let address = match contact {
            Contact::Http(address) => return over_http(address).await,
            Contact::Peer(address) => address,
        };
        let peer = self.admin.fetch_peer_info(address).await.map_err(|error| error.to_string())?;
        let rejoins_empty =
            self.rules.rejoins && asked_by == AskedBy::Node && !own.cluster_id.is_some();
        let asked_by = if rejoins_empty { AskedBy::Operator } else { asked_by };
        let request =
            Request::SelfJoin { voter, asked_by, is_initial: !self.targets.cluster.is_empty() };
        match self.admin.send_as_non_member(address, &request).await {
            Err(RequestError::Forbidden { detail }) if !peer.http_addr.is_empty() => {
                over_http(&peer.http_addr).await.map_err(|error| format!("{detail} ({error})"))
            }
            response => response.map(drop).map_err(|error| error.to_string()),
        }
    }
}

/// Returns the cluster of a node that was asked for it, or `None` if that is unknown.
pub(super) fn cluster_of(node: &FoundNode) -> Option<Cluster> {
    let Members { leader, members } = node.members.clone()?;
    let convert = |Member { name, raft_addr, voter, .. }| ClusterMember { name, raft_addr, voter };
    Some(Cluster {
        leader: leader.map(|leader| leader.raft_addr),
        members: members.into_iter().map(convert).collect(),
    })
}
