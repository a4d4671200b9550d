//! The lineage of a cluster: the clusters from which it was recovered. Nodes of different clusters exchange it to decide
//! which of them serves (`membership::succession`).

use std::io;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::actors::messages::Member;
use crate::actors::peer::dial::{DialError, Dialer};
use crate::actors::peer::handshake::{HandshakeError, PeerInfo, Purpose};
use crate::actors::peer::link::Link;
use crate::actors::peer::versions::Versions;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::ask;
use crate::actors::raft::rpc::{Request, Response};
use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::kv::KvSnapshot;
use crate::types::{ClusterId, FIRST_LEVEL, Revision, since};

/// The timeout of the handshake, and that of the request.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The number of consecutive recoveries that a store remembers.
pub(super) const MAX_PREDECESSORS: usize = 16;

/// A cluster from which this one was recovered.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Predecessor {
    pub cluster_id: ClusterId,
    /// The last revision that both clusters have.
    pub revision: Revision,
    /// The Raft addresses of its members.
    pub addresses: Vec<String>,
}

/// What a node tells the nodes of other clusters. It travels as JSON, so that a later release can add fields.
#[derive(Serialize, Deserialize)]
pub(crate) struct Lineage {
    pub cluster_id: ClusterId,
    pub predecessors: Vec<Predecessor>,
    /// Whether this node has confirmed that the predecessors were lost.
    pub is_confirmed: bool,
    pub has_leader: bool,
    /// Empty if Raft does not run.
    pub members: Vec<Member>,
}

/// What this node has found out about the predecessors of its cluster.
#[derive(Default)]
pub(crate) struct Findings {
    /// This node's cluster, once it has confirmed that the predecessors were lost.
    pub confirmed_for: Option<ClusterId>,
    /// Whether it has found one of them with a quorum instead.
    pub is_rehearsal: bool,
    /// The names and addresses of their members that still run.
    pub running: Vec<String>,
}

/// An authenticated node, which may belong to any cluster.
pub(crate) struct FoundNode {
    /// The address at which it was found.
    pub address: String,
    pub info: PeerInfo,
    /// `None` if it belongs to this cluster, runs a release before 0.6, or did not respond.
    pub lineage: Option<Lineage>,
}

/// The reason why no node was found at an address.
#[derive(PartialEq, Eq)]
pub(crate) enum NotFound {
    Absent,
    /// Something is there, but has other credentials.
    Rejected,
}

impl FoundNode {
    /// Returns its record of `cluster_id`, if its cluster was recovered from that one.
    pub fn predecessor(&self, cluster_id: ClusterId) -> Option<&Predecessor> {
        self.lineage.as_ref()?.predecessors.iter().find(|it| it.cluster_id == cluster_id)
    }
}

/// Returns the predecessors of a store, newest first.
pub(super) fn stored_predecessors(state: &KvSnapshot) -> io::Result<Vec<Predecessor>> {
    let stored = state.predecessors().map_err(io::Error::other)?;
    stored.map_or(Ok(Vec::new()), |bytes| Ok(serde_json::from_slice(&bytes)?))
}

impl Context {
    /// Returns the predecessors of this cluster. A corrupt node knows none.
    pub(crate) fn predecessors(&self) -> Vec<Predecessor> {
        if planted(PlantedBug::RecoveredNodeYields) {
            return Vec::new();
        }
        stored_predecessors(&self.reader.snapshot()).unwrap_or_default()
    }

    pub(crate) fn lineage(&self) -> Lineage {
        let cluster_id = self.identity.borrow().cluster_id;
        let is_confirmed = self.peers.sources.recovery.borrow().confirmed_for == Some(cluster_id);
        let members = self.members();
        Lineage {
            cluster_id,
            predecessors: self.predecessors(),
            is_confirmed,
            has_leader: members.leader.is_some(),
            members: members.members,
        }
    }

    /// Returns whether a successor responds at the address of one of these members, and publishes the first that does.
    pub(crate) async fn find_successor(&self, mut members: Vec<Member>) -> bool {
        let (own_id, cluster_id) = (self.own_id(), self.identity.borrow().cluster_id);
        // A reserved address has never been that of a running member.
        members.retain(|it| it.node_id != own_id && it.reservation().is_none());
        let ask = async |Member { name, raft_addr, .. }| {
            let node = self.find_node(&raft_addr).await.ok()?;
            let (revision, successor) =
                (node.predecessor(cluster_id)?.revision, node.info.cluster_id);
            node.lineage?.is_confirmed.then(|| format!(
                "cluster {successor} was recovered from revision {revision} of cluster {cluster_id}, and runs at \
                 {raft_addr} in place of {name}"
            ))
        };
        let mut queries: FuturesUnordered<_> = members.into_iter().map(ask).collect();
        while let Some(evidence) = queries.next().await {
            if evidence.is_some() && self.takes_part() && self.own_id() == own_id {
                self.peers.sources.successor.send_replace(evidence);
                return true;
            }
        }
        false
    }

    /// Identifies the node at an address, and asks it for its lineage if it belongs to another cluster.
    pub(crate) async fn find_node(&self, address: &str) -> Result<FoundNode, NotFound> {
        // The level of this cluster does not bind the nodes of another.
        let own = self.peers.dialer();
        let versions = Versions::new(own.versions.newest(), watch::channel(FIRST_LEVEL).1);
        let dialer = Dialer { versions, ..own.clone() };
        let dialed = timeout(TIMEOUT, dialer.dial(address, Purpose::Introduction)).await;
        let dialed = dialed.unwrap_or(Err(DialError::TimedOut)).map_err(|error| match error {
            DialError::Io(error) if error.kind() == io::ErrorKind::InvalidData => {
                NotFound::Rejected
            }
            DialError::Io(_)
            | DialError::TimedOut
            | DialError::Handshake(HandshakeError::TimedOut) => NotFound::Absent,
            DialError::Handshake(_) => NotFound::Rejected,
        })?;
        let mut node = FoundNode { address: address.into(), info: dialed.info, lineage: None };
        let cluster_id = node.info.cluster_id;
        let is_foreign = cluster_id.is_some() && cluster_id != self.identity.borrow().cluster_id;
        if is_foreign && dialed.version >= since::LINEAGE {
            let link = Link::open(dialer, address, Purpose::Introduction);
            if let Ok(Response::Lineage(document)) = ask(&link, &Request::Lineage, TIMEOUT).await {
                let lineage = serde_json::from_str::<Lineage>(&document).ok();
                node.lineage = lineage.filter(|it| it.cluster_id == cluster_id);
            }
        }
        Ok(node)
    }
}
