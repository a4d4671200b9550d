//! Which members are connected, and which leader is gone, as far as this node can tell.
//!
//! [`super::signs`] finds that a leader is gone. It is back when it connects again, or speaks over a connection that it has.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::signs::Sign;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::types::Vote;
use crate::types::NodeId;

#[derive(Default)]
struct Known {
    /// Members that are connected, by how many connections, and where they say they are.
    connected: BTreeMap<NodeId, (usize, String)>,
    /// Members whose last connection ended, until somebody looks at them.
    parted: BTreeMap<NodeId, String>,
    /// The leader whose process has ended, or whose machine is silent.
    gone: Option<NodeId>,
    /// In place of which leader this node stands for election, and in which term.
    stands: Option<(u64, NodeId)>,
    /// The leadership that answers no reads by its lease.
    without_lease: Option<Vote>,
}

/// See the module.
#[derive(Default)]
pub struct Departures {
    known: watch::Sender<Known>,
    /// The leader that is not listened to, since its successor is being voted for; 0 for none.
    ignored: AtomicU64,
    /// For how many votes that is so.
    votes: AtomicUsize,
}

/// While it lives, the former leader is not listened to.
pub struct Ignoring<'a>(&'a Departures);

impl Drop for Ignoring<'_> {
    fn drop(&mut self) {
        if self.0.votes.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.ignored.store(0, Ordering::SeqCst);
        }
    }
}

impl Departures {
    /// A member has connected.
    pub fn meet(&self, info: &PeerInfo) {
        self.known.send_modify(|known| {
            let (count, address) = known.connected.entry(info.node_id).or_default();
            *count += 1;
            address.clone_from(&info.raft_addr);
            known.parted.remove(&info.node_id);
            known.gone.take_if(|gone| *gone == info.node_id);
        });
    }

    /// A connection of a member has ended.
    pub fn part(&self, node_id: NodeId) {
        self.known.send_modify(|known| {
            let Some((count, _)) = known.connected.get_mut(&node_id) else { return };
            *count -= 1;
            if *count == 0
                && let Some((_, address)) = known.connected.remove(&node_id)
            {
                known.parted.insert(node_id, address);
            }
        });
    }

    /// Waits for members that have no connection any more; each is told of once, with where it was.
    pub async fn next(&self) -> BTreeMap<NodeId, String> {
        let mut changes = self.known.subscribe();
        // The sender lives as long as this does.
        let _ = changes.wait_for(|known| !known.parted.is_empty()).await;
        let mut parted = BTreeMap::new();
        self.known.send_if_modified(|known| {
            parted = std::mem::take(&mut known.parted);
            false
        });
        parted
    }

    /// A leader is gone by this sign. One that is connected has not ended.
    pub fn note_gone(&self, leader: NodeId, sign: Sign) {
        self.known.send_modify(|known| {
            if sign == Sign::Silent || !known.connected.contains_key(&leader) {
                known.gone = Some(leader);
            }
        });
    }

    /// A leader speaks. Without a connection these are its last words, which were still on their way.
    pub fn hear(&self, leader: NodeId) {
        if self.is_gone(leader) {
            self.known.send_modify(|known| {
                known.gone.take_if(|gone| known.connected.contains_key(gone));
            });
        }
    }

    pub fn is_gone(&self, leader: NodeId) -> bool {
        self.known.borrow().gone == Some(leader)
    }

    /// Waits for so long at most until this node knows that a leader is gone.
    pub async fn wait_until_gone(&self, leader: NodeId, limit: Duration) -> bool {
        let mut changes = self.known.subscribe();
        let gone = changes.wait_for(|known| known.gone == Some(leader));
        timeout(limit, gone).await.is_ok_and(|known| known.is_ok())
    }

    /// This node stands in the place of a leader that is gone.
    pub fn stand(&self, term: u64, leader: NodeId) {
        self.known.send_modify(|known| known.stands = Some((term, leader)));
    }

    /// In whose place this node stands in a term, if that leader did not want it itself.
    pub fn stood_for(&self, term: u64) -> Option<NodeId> {
        self.known.borrow().stands.filter(|(stood, _)| *stood == term).map(|(_, leader)| leader)
    }

    /// This leadership answers no reads by its lease.
    pub fn note_without_lease(&self, vote: Vote) {
        self.known.send_modify(|known| known.without_lease = Some(vote));
    }

    pub fn is_without_lease(&self, vote: &Vote) -> bool {
        self.known.borrow().without_lease.as_ref() == Some(vote)
    }

    /// Has the former leader not be listened to for as long as the answer lives.
    pub fn ignore(&self, leader: NodeId) -> Ignoring<'_> {
        self.votes.fetch_add(1, Ordering::SeqCst);
        self.ignored.store(leader, Ordering::SeqCst);
        Ignoring(self)
    }

    pub fn is_ignored(&self, leader: NodeId) -> bool {
        self.ignored.load(Ordering::SeqCst) == leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ClusterId;

    fn info(node_id: NodeId) -> PeerInfo {
        PeerInfo {
            cluster_id: ClusterId::default(),
            node_id,
            name: format!("node{node_id}"),
            raft_addr: format!("host{node_id}:1"),
            http_addr: String::new(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_is_gone_when_its_last_connection_is_and_never_while_it_has_one() {
        let (departures, limit) = (Departures::default(), Duration::from_millis(50));
        for id in [1, 1, 2] {
            departures.meet(&info(id));
        }
        departures.part(1);
        assert!(timeout(limit, departures.next()).await.is_err(), "it has another connection");
        departures.part(1);
        assert_eq!(departures.next().await, BTreeMap::from([(1, "host1:1".into())]));
        assert!(timeout(limit, departures.next()).await.is_err(), "that was told");

        departures.note_gone(1, Sign::Ended);
        assert!(departures.is_gone(1) && departures.wait_until_gone(1, limit).await);
        departures.meet(&info(1));
        assert!(!departures.is_gone(1) && !departures.wait_until_gone(1, limit).await);
        departures.note_gone(1, Sign::Ended);
        assert!(!departures.is_gone(1), "it is connected");
    }

    #[test]
    fn a_silent_leader_is_back_when_it_speaks_and_one_that_has_ended_is_not() {
        let departures = Departures::default();
        departures.meet(&info(1));
        departures.note_gone(1, Sign::Silent);
        departures.hear(2);
        assert!(departures.is_gone(1));
        departures.hear(1);
        assert!(!departures.is_gone(1));

        departures.part(1);
        departures.note_gone(1, Sign::Ended);
        departures.hear(1);
        assert!(departures.is_gone(1));
    }

    #[test]
    fn a_leader_is_heard_again_when_the_vote_is_decided() {
        let departures = Departures::default();
        let votes = [departures.ignore(7), departures.ignore(7)];
        for vote in votes {
            assert!(departures.is_ignored(7) && !departures.is_ignored(8));
            drop(vote);
        }
        assert!(!departures.is_ignored(7));
    }
}
