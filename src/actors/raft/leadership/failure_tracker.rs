//! Local state for fast failover: which members are connected, and which leader is considered failed.
//!
//! [`super::detector`] detects the failure. The leader counts as alive again when it reconnects or sends a message over an
//! existing connection.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;

use super::detector::FailureSignal;
use crate::actors::peer::handshake::PeerInfo;
use crate::actors::raft::types::Vote;
use crate::types::NodeId;

#[derive(Default)]
struct State {
    /// The number of incoming connections and the advertised address of each connected member.
    connected: BTreeMap<NodeId, (usize, String)>,
    /// The total number of incoming connections from members.
    accepted: u64,
    /// Members whose last connection has closed, until `next_disconnects` returns them.
    disconnected: BTreeMap<NodeId, String>,
    /// The leader that has exited, hangs or is unreachable.
    failed_leader: Option<NodeId>,
    /// The term in which this node is a takeover candidate, and the failed leader that it replaces.
    candidacy: Option<(u64, NodeId)>,
    /// The vote of a leader that has confirmed that it serves no lease reads.
    without_lease: Option<Vote>,
}

/// The tracker of member connections and leader failures.
#[derive(Default)]
pub struct FailureTracker {
    state: watch::Sender<State>,
    /// The leader whose messages are rejected while its successor is being elected; 0 for none.
    ignored_leader: AtomicU64,
    /// The number of guards that keep the leader ignored: one per vote in progress.
    ignore_guards: AtomicUsize,
}

/// A guard that makes this node reject the previous leader's messages until it is dropped.
pub struct IgnoreGuard<'a>(&'a FailureTracker);

impl Drop for IgnoreGuard<'_> {
    fn drop(&mut self) {
        if self.0.ignore_guards.fetch_sub(1, Ordering::SeqCst) == 1 {
            self.0.ignored_leader.store(0, Ordering::SeqCst);
        }
    }
}

impl FailureTracker {
    /// Records a new connection from a member.
    pub(crate) fn note_connected(&self, info: &PeerInfo) {
        self.state.send_modify(|state| {
            let (count, address) = state.connected.entry(info.node_id).or_default();
            *count += 1;
            state.accepted += 1;
            address.clone_from(&info.raft_addr);
            state.disconnected.remove(&info.node_id);
            state.failed_leader.take_if(|failed| *failed == info.node_id);
        });
    }

    /// Returns the number of connections that members have opened to this node since it started.
    pub(crate) fn connections_accepted(&self) -> u64 {
        self.state.borrow().accepted
    }

    /// Records that a connection from a member has closed.
    pub(crate) fn note_disconnected(&self, node_id: NodeId) {
        self.state.send_modify(|state| {
            let Some((count, _)) = state.connected.get_mut(&node_id) else { return };
            *count -= 1;
            if *count == 0
                && let Some((_, address)) = state.connected.remove(&node_id)
            {
                state.disconnected.insert(node_id, address);
            }
        });
    }

    /// Waits for members to lose their last connection. Returns each such member once, with its address.
    pub(crate) async fn next_disconnects(&self) -> BTreeMap<NodeId, String> {
        let mut changes = self.state.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = changes.wait_for(|state| !state.disconnected.is_empty()).await;
        let mut disconnected = BTreeMap::new();
        self.state.send_if_modified(|state| {
            disconnected = std::mem::take(&mut state.disconnected);
            false
        });
        disconnected
    }

    /// Marks `leader` as failed. A signal that its process has exited is ignored if it is still connected.
    pub(crate) fn note_failed(&self, leader: NodeId, signal: FailureSignal) {
        self.state.send_modify(|state| {
            if signal != FailureSignal::ProcessExited || !state.connected.contains_key(&leader) {
                state.failed_leader = Some(leader);
            }
        });
    }

    /// Records a message from `leader`, which clears its failure only if it is connected. Otherwise the message was
    /// merely still in flight.
    pub(crate) fn note_message(&self, leader: NodeId) {
        if self.is_known_failed(leader) {
            self.state.send_modify(|state| {
                state.failed_leader.take_if(|failed| state.connected.contains_key(failed));
            });
        }
    }

    pub(crate) fn is_known_failed(&self, leader: NodeId) -> bool {
        self.state.borrow().failed_leader == Some(leader)
    }

    /// Waits up to `limit` for `leader` to be marked as failed. Returns whether it was.
    pub(crate) async fn wait_until_failed(&self, leader: NodeId, limit: Duration) -> bool {
        let mut changes = self.state.subscribe();
        let failed = changes.wait_for(|state| state.failed_leader == Some(leader));
        timeout(limit, failed).await.is_ok_and(|state| state.is_ok())
    }

    /// Records that this node is a candidate in `term` to replace the failed `leader`.
    pub(crate) fn note_candidacy(&self, term: u64, leader: NodeId) {
        self.state.send_modify(|state| state.candidacy = Some((term, leader)));
    }

    /// Returns the failed leader that this node is a candidate to replace in `term`. `None` for a voluntary transfer.
    pub(crate) fn replaced_leader(&self, term: u64) -> Option<NodeId> {
        self.state
            .borrow()
            .candidacy
            .filter(|(candidate_term, _)| *candidate_term == term)
            .map(|(_, leader)| leader)
    }

    /// Records that the leader with this vote serves no lease reads.
    pub(crate) fn note_without_lease(&self, vote: Vote) {
        self.state.send_modify(|state| state.without_lease = Some(vote));
    }

    pub(crate) fn is_without_lease(&self, vote: &Vote) -> bool {
        self.state.borrow().without_lease.as_ref() == Some(vote)
    }

    /// Rejects the messages of `leader` until the returned guard is dropped.
    pub fn ignore(&self, leader: NodeId) -> IgnoreGuard<'_> {
        self.ignore_guards.fetch_add(1, Ordering::SeqCst);
        self.ignored_leader.store(leader, Ordering::SeqCst);
        IgnoreGuard(self)
    }

    pub(crate) fn is_ignored(&self, leader: NodeId) -> bool {
        self.ignored_leader.load(Ordering::SeqCst) == leader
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
    async fn member_counts_as_exited_only_without_connections() {
        let (tracker, limit) = (FailureTracker::default(), Duration::from_millis(50));
        for id in [1, 1, 2] {
            tracker.note_connected(&info(id));
        }
        tracker.note_disconnected(1);
        assert!(
            timeout(limit, tracker.next_disconnects()).await.is_err(),
            "the member has another connection"
        );
        tracker.note_disconnected(1);
        assert_eq!(tracker.next_disconnects().await, BTreeMap::from([(1, "host1:1".into())]));
        assert!(
            timeout(limit, tracker.next_disconnects()).await.is_err(),
            "the disconnect was already reported"
        );

        tracker.note_failed(1, FailureSignal::ProcessExited);
        assert!(tracker.is_known_failed(1) && tracker.wait_until_failed(1, limit).await);
        tracker.note_connected(&info(1));
        assert!(!tracker.is_known_failed(1) && !tracker.wait_until_failed(1, limit).await);
        tracker.note_failed(1, FailureSignal::ProcessExited);
        assert!(!tracker.is_known_failed(1), "the member is connected");
    }

    #[test]
    fn message_clears_an_unreachable_leader_but_not_an_exited_one() {
        let tracker = FailureTracker::default();
        tracker.note_connected(&info(1));
        tracker.note_failed(1, FailureSignal::Unreachable);
        tracker.note_message(2);
        assert!(tracker.is_known_failed(1));
        tracker.note_message(1);
        assert!(!tracker.is_known_failed(1));

        tracker.note_disconnected(1);
        tracker.note_failed(1, FailureSignal::ProcessExited);
        tracker.note_message(1);
        assert!(tracker.is_known_failed(1));
    }

    #[test]
    fn leader_is_ignored_only_until_the_vote_is_decided() {
        let tracker = FailureTracker::default();
        let votes = [tracker.ignore(7), tracker.ignore(7)];
        for vote in votes {
            assert!(tracker.is_ignored(7) && !tracker.is_ignored(8));
            drop(vote);
        }
        assert!(!tracker.is_ignored(7));
    }
}
