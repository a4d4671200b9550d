//! The results of a node's comparisons with its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::Instant;

use crate::actors::peer::handshake::PeerInfo;
use crate::sync::Mutex;
use crate::types::{LogId, NodeId};

/// The time after which a fork is forgotten unless it is seen again. The peer may have been given an empty directory.
const FORK_LIFETIME: Duration = Duration::from_secs(10);

/// The most peers that are remembered. Removed members may ask for a comparison too.
const MAX_PEERS: usize = 256;

/// A node of this cluster, which need not be a member.
#[derive(Debug, Clone)]
pub(crate) struct PeerName {
    pub node_id: NodeId,
    pub name: String,
    pub address: String,
}

impl From<&PeerInfo> for PeerName {
    fn from(info: &PeerInfo) -> PeerName {
        PeerName { node_id: info.node_id, name: info.name.clone(), address: info.raft_addr.clone() }
    }
}

/// The evidence of a fork.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Evidence {
    /// The tables of terms contradict each other.
    Terms,
    /// Different entries of one leadership. A comparison of the terms cannot refute this.
    Entries,
}

#[derive(Clone, Copy)]
enum Finding {
    Compatible { committed: Option<LogId> },
    Forked { evidence: Evidence, seen_at: Instant },
}

impl Finding {
    fn current_fork(self) -> Option<Evidence> {
        match self {
            Finding::Forked { evidence, seen_at } if seen_at.elapsed() < FORK_LIFETIME => {
                Some(evidence)
            }
            _ => None,
        }
    }
}

/// The last finding about each peer.
#[derive(Default)]
pub(crate) struct Findings {
    peers: Mutex<BTreeMap<NodeId, (PeerName, Finding)>>,
    /// The peers that have accepted a request of this process as their leader's.
    followers: Mutex<BTreeSet<NodeId>>,
    /// Notified when a fork is seen.
    pub fork_seen: Notify,
}

impl Findings {
    pub(crate) fn note_fork(&self, peer: PeerName, evidence: Evidence) {
        if self.fork_with(peer.node_id).is_none() {
            log::error!(
                "the logs of this node and of {} contradict each other, so they refuse each other's entries; members were started \
                 from older disk snapshots or from copies. See `conuresh doctor`",
                peer.name
            );
        }
        self.followers.lock().remove(&peer.node_id);
        self.insert(peer, Finding::Forked { evidence, seen_at: Instant::now() });
        self.fork_seen.notify_one();
    }

    pub(super) fn note_compatible(&self, peer: PeerName, committed: Option<LogId>) {
        if self.fork_with(peer.node_id) != Some(Evidence::Entries) {
            self.insert(peer, Finding::Compatible { committed });
        }
    }

    pub(crate) fn note_follower(&self, node_id: NodeId) {
        let mut followers = self.followers.lock();
        // The current followers return with their next heartbeat.
        if followers.len() >= MAX_PEERS && !followers.contains(&node_id) {
            followers.clear();
        }
        followers.insert(node_id);
    }

    pub(super) fn is_follower(&self, node_id: NodeId) -> bool {
        self.followers.lock().contains(&node_id)
    }

    fn insert(&self, peer: PeerName, finding: Finding) {
        let mut peers = self.peers.lock();
        if peers.len() >= MAX_PEERS {
            peers.pop_first();
        }
        peers.insert(peer.node_id, (peer, finding));
    }

    pub(crate) fn fork_with(&self, node_id: NodeId) -> Option<Evidence> {
        self.peers.lock().get(&node_id)?.1.current_fork()
    }

    /// Returns the peers that have another history.
    pub(crate) fn forked_peers(&self) -> Vec<PeerName> {
        let peers = self.peers.lock();
        let forked = peers.values().filter(|(_, finding)| finding.current_fork().is_some());
        forked.map(|(peer, _)| peer.clone()).collect()
    }

    /// Returns the name of the peer that has the most committed entries after `last`. A candidate whose log ends there can win only if a
    /// majority has lost them.
    pub(crate) fn member_ahead_of(&self, last: Option<LogId>) -> Option<String> {
        let peers = self.peers.lock();
        let ahead = peers.values().filter_map(|(peer, finding)| match finding {
            Finding::Compatible { committed } if *committed > last => Some((committed, &peer.name)),
            _ => None,
        });
        ahead.max().map(|(_, name)| name.clone())
    }

    pub(super) fn forget(&self) {
        self.peers.lock().clear();
        self.followers.lock().clear();
    }
}
