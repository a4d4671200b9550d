//! The rule that ends the initial sync.
//!
//! A new node takes one version vector of each member that responds as a *target*. It has the store when it has reached all
//! targets, and either no member is silent or one of them has confirmed that it has the store itself. One target is not
//! enough, because its member may be as new as this node.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use super::peers::Peers;
use super::wire::MessageHeader;
use crate::eventual::Vector;
use crate::storage::kv::replica::Replica;

/// The time after which a target is given up if no reachable member has it. Its last writes may exist nowhere else.
const TARGET_TIMEOUT: Duration = Duration::from_secs(30);

/// The share of the seeds that lead to this node or to a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SeedsReached {
    #[default]
    All,
    Some,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// A target has not been reached.
    Behind,
    /// The node has the data of all members that respond, but a silent one may be the only one with the store.
    MemberSilent,
    /// The node has the data of all members that it lists.
    Complete,
    /// The node has the data of a member that has the store.
    Confirmed,
}

#[derive(Default)]
pub(crate) struct InitialSync {
    pub seeds: SeedsReached,
    targets: BTreeMap<String, Target>,
    /// The members of this node's store before a merge, whose data it already has.
    earlier_members: BTreeSet<String>,
}

struct Target {
    vector: Vector,
    has_store: bool,
    /// The last time at which a reachable member had these writes.
    available_at: Instant,
    /// Whether the message that set the target is still being processed, so that its member list may be unknown.
    is_pending: bool,
}

impl Target {
    fn new(vector: &Vector) -> Target {
        Target {
            vector: vector.clone(),
            has_store: false,
            available_at: Instant::now(),
            is_pending: false,
        }
    }
}

impl InitialSync {
    /// Discards the targets of an earlier sync.
    pub(crate) fn restart<'a>(&mut self, earlier_members: impl Iterator<Item = &'a String>) {
        self.targets.clear();
        self.earlier_members = earlier_members.cloned().collect();
    }

    /// Sets a target from a message that shows new data or members. The sync cannot end before [`Self::note_processed`].
    pub(crate) fn expect(&mut self, header: &MessageHeader) {
        let target = Target { is_pending: true, ..Target::new(&header.standing.vector) };
        self.targets.insert(header.from.clone(), target);
    }

    /// Notes that the member list of a message has been merged.
    pub(crate) fn note_processed(&mut self, header: &MessageHeader) {
        if header.is_returning {
            // During a full resync, the version vector omits writes that the member has.
            self.targets.remove(&header.from);
        } else if let Some(target) = self.targets.get_mut(&header.from) {
            target.is_pending = false;
        }
    }

    /// Sets a target from the message of a member that has the store.
    pub(crate) fn confirm(&mut self, header: &MessageHeader) {
        let target = Target { has_store: true, ..Target::new(&header.standing.vector) };
        self.targets.insert(header.from.clone(), target);
    }

    /// Updates the targets, and compares them with this node's data. `members` are the other members.
    pub(crate) fn progress(
        &mut self,
        replica: &Replica,
        members: &[&String],
        peers: &Peers,
    ) -> Progress {
        self.update_targets(peers);
        let is_reached = |target: &Target| {
            !target.is_pending && replica.standing.vector.covers_all(&target.vector)
        };
        let is_heard = |name: &&String| {
            self.targets.contains_key(*name) || self.earlier_members.contains(*name)
        };
        if replica.before.is_some() || !self.targets.values().all(is_reached) {
            Progress::Behind
        } else if self.targets.values().any(|target| target.has_store) {
            Progress::Confirmed
        } else if members.iter().all(is_heard) {
            Progress::Complete
        } else {
            Progress::MemberSilent
        }
    }

    fn update_targets(&mut self, peers: &Peers) {
        let mut is_any_lost = false;
        for (name, target) in &mut self.targets {
            if target.is_pending {
                // Only the timeout applies.
            } else if peers
                .ready()
                .any(|(_, peer)| peer.sync_state.vector.covers_all(&target.vector))
            {
                target.available_at = Instant::now();
            } else {
                // A member that responds without these writes has lost its disk.
                is_any_lost |= peers.ready().any(|(ready, _)| ready == name);
            }
            is_any_lost |= target.available_at.elapsed() >= TARGET_TIMEOUT;
        }
        // The other members may have received a part of the lost target in the meantime.
        if is_any_lost {
            self.targets.clear();
        }
        for (name, peer) in peers.ready() {
            self.targets
                .entry(name.clone())
                .or_insert_with(|| Target::new(&peer.sync_state.vector));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;
    use crate::eventual::{Members, Origin, SyncState};

    /// Returns the message of a member that has one origin's writes up to `revision`.
    fn header(name: &str, revision: u64) -> MessageHeader {
        let origin = Origin::new(1, 1);
        let mut sync_state = SyncState::default();
        sync_state.vector.advance(origin, revision);
        MessageHeader {
            from: name.to_owned(),
            origin,
            standing: sync_state,
            is_returning: false,
            clock_ms: 0,
            list: 0,
            members: None,
            invites: false,
        }
    }

    /// Returns the progress of a node with the members `a` and `b`, and the writes up to `revision`.
    fn progress(sync: &mut InitialSync, peers: &Peers, revision: u64) -> Progress {
        let MessageHeader { origin, standing, .. } = header("own", revision);
        let members = Members::default();
        let replica = Replica {
            origin,
            since: 0,
            began: 0,
            standing,
            before: None,
            members,
            is_apart: false,
        };
        sync.progress(&replica, &[&"a".into(), &"b".into()], peers)
    }

    #[tokio::test(start_paused = true)]
    async fn silent_member_is_awaited_unless_another_has_the_store() {
        let (mut sync, mut peers) = (InitialSync::default(), Peers::default());
        peers.note(&header("a", 0), 0);
        assert_eq!(progress(&mut sync, &peers, 0), Progress::MemberSilent);
        peers.note(&header("a", 7), 0);
        sync.confirm(&header("a", 7));
        assert_eq!(progress(&mut sync, &peers, 6), Progress::Behind);
        peers.note(&header("a", 9), 0);
        assert_eq!(progress(&mut sync, &peers, 7), Progress::Confirmed, "the target does not move");
    }

    #[tokio::test(start_paused = true)]
    async fn target_is_dropped_if_its_member_loses_data_or_is_gone() {
        let (mut sync, mut peers) = (InitialSync::default(), Peers::default());
        peers.note(&header("a", 7), 0);
        peers.note(&header("b", 5), 0);
        assert_eq!(progress(&mut sync, &peers, 6), Progress::Behind);
        peers.note(&header("a", 6), 0);
        assert_eq!(progress(&mut sync, &peers, 6), Progress::Complete);

        peers.get_mut("a").unwrap().is_responsive = false;
        advance(TARGET_TIMEOUT / 2).await;
        assert_eq!(progress(&mut sync, &peers, 5), Progress::Behind, "the member may come back");
        advance(TARGET_TIMEOUT / 2).await;
        assert_eq!(progress(&mut sync, &peers, 5), Progress::MemberSilent);
    }
}
