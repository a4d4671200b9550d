//! Initial sync. A new node takes the version vector of a member that responds as its *target*, and accepts
//! writes once it has all the writes in that vector.
//!
//! A new node without seeds, or whose seeds do not respond, accepts writes earlier. It pursues a target all the same, and
//! is *fetching* until then, so that no export or backup of it passes for complete.

use std::time::Duration;

use super::Core;
use super::peers::{Peer, Peers};
use super::wire::MessageHeader;
use crate::actors::messages::replica::JoinFailure;
use crate::eventual::{Origin, Vector};
use crate::storage::kv::replica::Replica;

/// The time to wait for the target's member, if it is unreachable, before choosing another target. The wait is needed
/// because another member may be as new as this node, and have no data yet.
const TARGET_TIMEOUT: Duration = Duration::from_secs(30);

/// The version vector that the initial sync must reach, and the member that reported it.
pub struct Target {
    name: String,
    vector: Vector,
}

impl Target {
    fn choose(peers: &Peers) -> Option<Target> {
        let (name, peer) =
            peers.ready().max_by_key(|(_, peer)| peer.sync_state.vector.origins())?;
        Some(Target { name: name.clone(), vector: peer.sync_state.vector.clone() })
    }

    /// Returns whether the target is still attainable. If its member has lost its disk or is gone, its last writes may
    /// exist nowhere else.
    fn is_attainable(&self, peers: &Peers) -> bool {
        let covers_target = |peer: &Peer| peer.sync_state.vector.covers_all(&self.vector);
        peers
            .get(&self.name)
            .is_some_and(|peer| covers_target(peer) && peer.last_seen_at.elapsed() < TARGET_TIMEOUT)
    }
}

impl Core {
    /// Notes whether the first message of a member shows that this node is new to a store with data.
    pub fn note_missing_keys(&self, replica: &Replica, header: &MessageHeader) {
        let vector = &replica.standing.vector;
        if self.peers.borrow().get(&header.from).is_none()
            && (self.is_new.get() || has_only_own_writes(replica))
            && !vector.covers_all(&header.standing.vector)
        {
            self.is_new.set(true);
            self.env.mode.set_fetching(true);
        }
    }

    /// Returns whether streamed writes must be ignored. The version vector of a new node covers no other node until a scan
    /// is complete, so that the node is still new if it restarts before that.
    pub fn awaits_first_scan(&self) -> bool {
        self.env.mode.is_fetching()
            && self.state().is_ok_and(|(_, replica)| has_only_own_writes(&replica))
    }

    /// Publishes the nodes that this one should share a store with, but does not.
    pub fn publish_join_failures(&self, failures: Vec<JoinFailure>) {
        let Ok((_, replica)) = self.state() else { return };
        // Two empty nodes complete each other's sync, although a third may have the data.
        let is_new = self.is_new.get() || replica.standing == Default::default();
        self.env.mode.set_join_failures(failures, is_new && !replica.is_apart);
    }

    /// Completes the initial sync and enables writes if the target has been reached.
    pub fn finish_sync_if_done(&self, replica: &Replica, target: &mut Option<Target>) {
        if !self.is_new.get() {
            return;
        }
        if self.other_names(replica).next().is_none() {
            self.env.mode.set_fetching(false);
        }
        {
            let peers = self.peers.borrow();
            *target = target
                .take()
                .filter(|it| it.is_attainable(&peers))
                .or_else(|| Target::choose(&peers));
        }
        let vector = &replica.standing.vector;
        let has_reached_target = target.as_ref().is_some_and(|it| vector.covers_all(&it.vector));
        if has_reached_target && replica.before.is_none() {
            log::info!("initial sync finished; accepting writes");
            *target = None;
            self.is_new.set(false);
            self.env.mode.set_fetching(false);
            self.env.mode.set_normal();
        }
    }
}

/// Returns whether all writes of the node come from its own directory, whose creation time is part of their origins.
fn has_only_own_writes(replica: &Replica) -> bool {
    let is_own = |origin: Origin| origin.joined_ms() == replica.origin.joined_ms();
    replica.before.is_none() && replica.standing.vector.beyond(&Vector::default()).all(is_own)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::eventual::SyncState;

    /// Records a member that has one origin's writes up to `revision`.
    fn note(peers: &mut Peers, name: &str, revision: u64) {
        let origin = Origin::new(1, 1);
        let mut sync_state = SyncState::default();
        sync_state.vector.advance(origin, revision);
        let header = MessageHeader {
            from: name.to_owned(),
            origin,
            standing: sync_state,
            is_returning: false,
            clock_ms: 0,
            list: 0,
            members: None,
            invites: false,
        };
        peers.note(&header, 0);
    }

    #[tokio::test(start_paused = true)]
    async fn target_is_dropped_if_its_member_loses_data_or_is_gone() {
        let mut peers = Peers::default();
        assert!(Target::choose(&peers).is_none());
        note(&mut peers, "a", 7);
        let target = Target::choose(&peers).expect("a member is reachable");
        note(&mut peers, "a", 8);
        assert!(target.is_attainable(&peers), "the member has more writes now");
        note(&mut peers, "a", 6);
        assert!(!target.is_attainable(&peers), "the member has lost writes");

        let target = Target::choose(&peers).expect("a member is reachable");
        advance(TARGET_TIMEOUT / 2).await;
        assert!(target.is_attainable(&peers), "the member may come back");
        advance(TARGET_TIMEOUT / 2).await;
        assert!(!target.is_attainable(&peers), "the member is gone");
    }
}
