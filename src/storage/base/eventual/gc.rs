//! Tombstone garbage collection.
//!
//! A tombstone is purged once every member has it, never by age: a member that was offline would resurrect the key. Two
//! replicas exchange data only if their GC horizons are equal. Otherwise one could accept an old version of a key whose
//! tombstone it has already purged.

use std::cmp::Ordering;

use serde::{Deserialize, Serialize};

use super::stamp::{HybridTimestamp, Stamp};
use super::vector::Vector;

/// The GC horizon, which determines the versions that may be purged: the tombstones that `vector` covers, and the
/// records that it covers and that expired at or before `time`. These versions are *within* the horizon.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct GcHorizon {
    pub vector: Vector,
    pub time: HybridTimestamp,
}

impl GcHorizon {
    /// Returns the horizon that purges everything that either horizon purges.
    pub fn join(&self, other: &GcHorizon) -> GcHorizon {
        GcHorizon {
            vector: self.vector.clone().join(&other.vector),
            time: self.time.max(other.time),
        }
    }

    /// Returns whether this horizon purges a version. `expiry` is its expiry time, if it has a TTL.
    pub fn removes(
        &self,
        stamp: &Stamp,
        is_deleted: bool,
        expiry: Option<HybridTimestamp>,
    ) -> bool {
        let is_dead = is_deleted || expiry.is_some_and(|expiry| expiry <= self.time);
        is_dead && self.vector.covers(stamp.dot())
    }
}

/// The sync state of a node: its version vector and GC horizon. Every message carries it, read from the same
/// pinned state as the message's data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncState {
    pub vector: Vector,
    /// The GC horizon.
    pub settled: GcHorizon,
}

/// The action that the receiver of a message takes after comparing GC horizons.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Agreement {
    /// The horizons are equal, so the data are accepted.
    Same,
    /// Advance the GC horizon, which is safe because each node's version vector covers the other's horizon. The value
    /// is the join of both horizons. The receiver advances to the join, and may accept the data if the join equals the
    /// sender's horizon.
    Forget(GcHorizon),
    /// Start a full resync: the receiver has missed tombstones that the sender has purged.
    Return,
    /// The sender has missed purged tombstones. The receiver waits for the sender's full resync.
    Wait,
}

/// Decides how a node in sync state `local` handles a message from one in `remote`. Neither node may be in a full
/// resync.
pub fn agree(local: &SyncState, remote: &SyncState) -> Agreement {
    if local.settled == remote.settled {
        return Agreement::Same;
    }
    let local_covers_remote = local.vector.covers_all(&remote.settled.vector);
    let remote_covers_local = remote.vector.covers_all(&local.settled.vector);
    match (local_covers_remote, remote_covers_local) {
        (true, true) => Agreement::Forget(local.settled.join(&remote.settled)),
        (true, false) => Agreement::Wait,
        (false, true) => Agreement::Return,
        // Each node has missed tombstones that the other has purged, as when two clusters ran separately. Break the
        // tie, so that exactly one of them resyncs.
        (false, false) => match local.settled.vector.order(&remote.settled.vector) {
            Ordering::Less => Agreement::Return,
            _ => Agreement::Wait,
        },
    }
}

/// Returns the *cut*: the join of all members' version vectors at one point in time. The tombstones that the cut covers
/// are purged only once every member's version vector covers the whole cut. Such a member has received these
/// tombstones, and also the versions that they replaced.
///
/// `pending` is an earlier cut that some member does not cover yet, if there is one. It is returned instead of a new
/// cut, lowered to exclude the writes that no member has any longer.
pub fn cut<'a>(pending: Option<&Vector>, members: impl IntoIterator<Item = &'a Vector>) -> Vector {
    let joined = members.into_iter().fold(Vector::default(), Vector::join);
    match pending {
        Some(pending) => pending.meet(&joined),
        None => joined,
    }
}

#[cfg(test)]
mod tests {
    use super::super::stamp::{Dot, Origin};
    use super::*;

    fn vector<const N: usize>(entries: [(u64, u64); N]) -> Vector {
        entries.into_iter().map(|(joined, revision)| (Origin::new(joined, 0), revision)).collect()
    }

    fn sync_state<const N: usize, const M: usize>(
        covered: [(u64, u64); N],
        horizon: [(u64, u64); M],
    ) -> SyncState {
        let horizon = GcHorizon { vector: vector(horizon), time: HybridTimestamp::default() };
        SyncState { vector: vector(covered), settled: horizon }
    }

    #[test]
    fn node_that_missed_a_purged_tombstone_resyncs() {
        let (fresh, old) = (sync_state([(2, 1)], []), sync_state([(1, 9), (2, 1)], [(1, 9)]));
        assert_eq!(agree(&fresh, &old), Agreement::Return);
        assert_eq!(agree(&old, &fresh), Agreement::Wait);
    }

    #[test]
    fn up_to_date_nodes_join_their_horizons() {
        let one = sync_state([(1, 9), (2, 4)], [(1, 9)]);
        let other = sync_state([(1, 9), (2, 4)], [(2, 4)]);
        let both = GcHorizon { vector: vector([(1, 9), (2, 4)]), time: HybridTimestamp::default() };
        assert_eq!(agree(&one, &other), Agreement::Forget(both.clone()));
        assert_eq!(agree(&other, &one), Agreement::Forget(both));
        assert_eq!(agree(&one, &one), Agreement::Same);
    }

    #[test]
    fn exactly_one_of_two_diverged_clusters_resyncs() {
        let (one, other) = (sync_state([(1, 9)], [(1, 9)]), sync_state([(2, 4)], [(2, 4)]));
        assert_eq!(agree(&one, &other), Agreement::Wait);
        assert_eq!(agree(&other, &one), Agreement::Return);
    }

    #[test]
    fn cut_joins_all_vectors_and_drops_lost_writes() {
        let (one, other) = (vector([(1, 9)]), vector([(1, 3), (2, 4)]));
        let first = cut(None, [&one, &other]);
        assert_eq!(first, vector([(1, 9), (2, 4)]));
        let later = [vector([(1, 5)]), vector([(1, 5), (2, 7)])];
        assert_eq!(cut(Some(&first), &later), vector([(1, 5), (2, 4)]));
    }

    #[test]
    fn only_covered_tombstones_and_expired_records_are_purged() {
        let dot = |revision| Dot { origin: Origin::new(1, 0), revision, ordinal: 0 };
        let stamp = |revision| Stamp::for_write(None, HybridTimestamp::at_ms(5), dot(revision));
        let horizon = GcHorizon { vector: vector([(1, 3)]), time: HybridTimestamp::at_ms(9) };
        assert!(horizon.removes(&stamp(3), true, None));
        assert!(!horizon.removes(&stamp(4), true, None), "not every member has it");
        assert!(!horizon.removes(&stamp(3), false, None), "a live value is never purged");
        assert!(horizon.removes(&stamp(3), false, Some(HybridTimestamp::at_ms(9))));
        assert!(!horizon.removes(&stamp(3), false, Some(HybridTimestamp::at_ms(10))));
    }
}
