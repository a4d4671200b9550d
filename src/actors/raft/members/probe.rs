//! The query of a node that may belong to any cluster. Discovery, the rendezvous, split detection and succession all use it.

use std::io::ErrorKind;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::first_start::Intent;
use super::lineage::{Lineage, Predecessor};
use crate::actors::messages::Members;
use crate::actors::peer::dial::{DialError, Dialed, Dialer};
use crate::actors::peer::handshake::{HandshakeError, PeerInfo, Purpose};
use crate::actors::peer::link::Link;
use crate::actors::peer::versions::Versions;
use crate::actors::raft::context::Context;
use crate::actors::raft::replication::peers::ask;
use crate::actors::raft::rpc::{Request, Response};
use crate::planted_bugs::{PlantedBug, planted};
use crate::types::{ClusterId, NodeId, OLDEST_LIVE_LEVEL, since};

/// The timeout of the handshake, and that of the requests.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The result of asking an address.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Probe<T = Box<FoundNode>> {
    Answered(T),
    /// The machine refuses the connection, so no node listens there.
    Nobody,
    /// A node may or may not be there.
    Unknown(Doubt),
}

/// The reason why a probe has no result, with its error message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Doubt {
    /// Nothing came back: the machine is gone, hangs or cannot be reached, or the connection closed without a byte.
    Silent(String),
    /// A program runs there, but the handshake failed, as with another secret or certificate.
    Rejected(String),
}

/// An authenticated node.
pub(crate) struct FoundNode {
    /// The address at which it was found.
    pub address: String,
    pub info: PeerInfo,
    /// Its cluster. Both are `None` if it was not asked or did not respond.
    pub members: Option<Members>,
    pub lineage: Option<Lineage>,
    /// `None` unless it has no cluster, and was asked. Release 0.8 cannot be.
    pub intent: Option<Intent>,
}

/// Identifies the node at an address, and asks about its cluster, or its lack of one, if `is_of_interest` holds for that.
pub(crate) async fn probe(
    dialer: &Dialer,
    address: &str,
    is_of_interest: impl FnOnce(ClusterId) -> bool,
) -> Probe {
    // The level of this cluster does not bind the nodes of another.
    let versions = Versions::new(dialer.versions.newest(), watch::channel(OLDEST_LIVE_LEVEL).1);
    let dialer = Dialer { versions, ..dialer.clone() };
    dialer.network.resolve(address).await;
    let (info, version) = match timeout(TIMEOUT, dialer.dial(address, Purpose::Introduction)).await
    {
        Ok(Ok(Dialed { info, version, .. })) => (info, version),
        Ok(Err(error)) => return Probe::from_error(&error),
        Err(_) => return Probe::Unknown(Doubt::Silent(format!("timed out after {TIMEOUT:?}"))),
    };
    let cluster_id = info.cluster_id;
    let mut node =
        FoundNode { address: address.into(), info, members: None, lineage: None, intent: None };
    if !is_of_interest(cluster_id) {
        return Probe::Answered(Box::new(node));
    }
    let link = Link::open(dialer, address, Purpose::Introduction);
    if !cluster_id.is_some() && version >= since::FOUNDING_INTENT {
        let Ok(Response::Intent(document)) = ask(&link, &Request::Intent, TIMEOUT).await else {
            return Probe::Unknown(Doubt::Silent("it did not say what it is about to do".into()));
        };
        node.intent = serde_json::from_str(&document).ok();
    } else if cluster_id.is_some() {
        let lineage = async {
            if let Ok(Response::Lineage(document)) = ask(&link, &Request::Lineage, TIMEOUT).await {
                let lineage = serde_json::from_str::<Lineage>(&document).ok();
                node.lineage = lineage.filter(|it| it.cluster_id == cluster_id);
            }
        };
        if let (Ok(Response::Members(members)), ()) =
            tokio::join!(biased; ask(&link, &Request::Members, TIMEOUT), lineage)
        {
            node.members = members;
        }
    }
    Probe::Answered(Box::new(node))
}

impl<T> Probe<T> {
    /// Returns the answer, or why there is none.
    pub(crate) fn answer(&self) -> Result<&T, &str> {
        match self {
            Probe::Answered(answer) => Ok(answer),
            Probe::Nobody => Err("connection refused"),
            Probe::Unknown(Doubt::Silent(reason) | Doubt::Rejected(reason)) => Err(reason),
        }
    }

    pub(crate) fn map<U>(&self, convert: impl FnOnce(&T) -> U) -> Probe<U> {
        match self {
            Probe::Answered(answer) => Probe::Answered(convert(answer)),
            Probe::Nobody => Probe::Nobody,
            Probe::Unknown(doubt) => Probe::Unknown(doubt.clone()),
        }
    }

    fn from_error(error: &DialError) -> Probe<T> {
        let doubt = match error {
            DialError::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
                return Probe::Nobody;
            }
            DialError::Io(error) if error.kind() == ErrorKind::InvalidData => Doubt::Rejected,
            // A proxy accepts a connection for a node that is gone, and closes it. A node that rejects one says why.
            DialError::Handshake(HandshakeError::Frame(error))
                if error.is_hangup() && !planted(PlantedBug::ClosedTakenForRejected) =>
            {
                Doubt::Silent
            }
            DialError::Io(_)
            | DialError::TimedOut
            | DialError::Handshake(HandshakeError::TimedOut) => Doubt::Silent,
            DialError::Handshake(_) => Doubt::Rejected,
        };
        Probe::Unknown(doubt(error.to_string()))
    }
}

impl FoundNode {
    /// Returns its record of `cluster_id`, if its cluster was recovered from that one.
    pub(crate) fn predecessor(&self, cluster_id: ClusterId) -> Option<&Predecessor> {
        self.lineage.as_ref()?.predecessors.iter().find(|it| it.cluster_id == cluster_id)
    }
}

impl Context {
    /// Returns whether the incarnation `node_id` takes part in its cluster from `address`. One that is merely reachable there too
    /// advertises another address.
    pub(crate) async fn is_running_at(&self, node_id: NodeId, address: &str) -> bool {
        let found = probe(self.peers.dialer(), address, |id| id.is_some()).await;
        found.answer().is_ok_and(|node| {
            (node.info.node_id, &*node.info.raft_addr) == (node_id, address)
                && node.lineage.as_ref().is_none_or(|it| !it.members.is_empty())
        })
    }
}
