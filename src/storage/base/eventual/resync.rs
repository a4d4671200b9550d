//! Full resync of a node that has missed tombstones which the others have purged.
//!
//! This applies to a new node, one that was offline for too long, one whose directory was restored from an older copy,
//! and a cluster that ran separately. The node scans all data of a member and compares key by key. It sends data to no
//! other node until the resync is complete.

use super::gc::SyncState;
use super::stamp::{HybridTimestamp, Stamp};
use super::vector::Vector;

/// The action that a full resync takes for one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResyncAction {
    /// Adopt the member's state: accept its version, or remove the local one.
    Take,
    /// Reissue the local version with this timestamp, because no other node will deliver it.
    TellAnew { time: HybridTimestamp },
    /// Delete the key again: this node had seen the member's version and now has none, so the key was deleted here and
    /// its tombstone was purged. The new tombstone gets a timestamp later than `after`.
    DeleteAnew { after: HybridTimestamp },
}

/// Decides the action for one key in a full resync.
///
/// `local` is the local version. `remote` is the member's version, and whether that is a tombstone. `remote_vector` is the
/// member's version vector, and `local_vector` is this node's from before the resync.
pub fn resync_action(
    local: Option<&Stamp>,
    remote: Option<(&Stamp, bool)>,
    remote_vector: &Vector,
    local_vector: &Vector,
) -> ResyncAction {
    let had_seen_remote = remote.is_some_and(|(stamp, _)| local_vector.covers(stamp.dot()));
    match (local, remote) {
        (None, Some((stamp, false))) if had_seen_remote => {
            ResyncAction::DeleteAnew { after: stamp.time }
        }
        (Some(local), _) if !remote_vector.covers(local.dot()) => match remote {
            None => ResyncAction::TellAnew { time: local.time },
            Some((stamp, _)) if local.beats(stamp) => ResyncAction::TellAnew { time: local.time },
            // This node had seen the member's version, so the local one is causally later regardless of the
            // timestamps.
            Some((stamp, _)) if had_seen_remote => {
                ResyncAction::TellAnew { time: local.time.max(stamp.time.next()) }
            }
            Some(_) => ResyncAction::Take,
        },
        _ => ResyncAction::Take,
    }
}

/// Returns whether copying a local value may undo a delete. The member has no version of that key and has never seen this one, but has
/// purged tombstones that are newer.
pub fn may_undo_delete(local: &Stamp, remote: &SyncState) -> bool {
    !remote.vector.covers(local.dot()) && local.time <= remote.settled.time
}

#[cfg(test)]
mod tests {
    use super::super::stamp::{Dot, Origin};
    use super::*;

    const LOCAL: u64 = 1;
    const REMOTE: u64 = 2;

    fn stamp(joined: u64, revision: u64, ms: u64) -> Stamp {
        let dot = Dot { origin: Origin::new(joined, 0), revision, ordinal: 0 };
        Stamp::for_write(None, HybridTimestamp::at_ms(ms), dot)
    }

    fn vector<const N: usize>(entries: [(u64, u64); N]) -> Vector {
        entries.into_iter().map(|(joined, revision)| (Origin::new(joined, 0), revision)).collect()
    }

    #[test]
    fn local_only_version_is_reissued_with_its_timestamp() {
        let (local, remote) = (stamp(LOCAL, 4, 10), stamp(REMOTE, 1, 9));
        let (remote_vector, local_vector) =
            (vector([(LOCAL, 3), (REMOTE, 1)]), vector([(LOCAL, 4)]));
        let expected = ResyncAction::TellAnew { time: HybridTimestamp::at_ms(10) };
        assert_eq!(resync_action(Some(&local), None, &remote_vector, &local_vector), expected);
        assert_eq!(
            resync_action(Some(&local), Some((&remote, false)), &remote_vector, &local_vector),
            expected
        );
        let greater = stamp(REMOTE, 1, 11);
        assert_eq!(
            resync_action(Some(&local), Some((&greater, false)), &remote_vector, &local_vector),
            ResyncAction::Take
        );
        let has_seen = vector([(LOCAL, 4), (REMOTE, 1)]);
        let later = ResyncAction::TellAnew { time: HybridTimestamp::at_ms(11).next() };
        assert_eq!(
            resync_action(Some(&local), Some((&greater, false)), &remote_vector, &has_seen),
            later
        );
    }

    #[test]
    fn remotely_purged_key_is_removed_locally() {
        let local = stamp(LOCAL, 3, 10);
        let (remote_vector, local_vector) = (vector([(LOCAL, 3)]), vector([(LOCAL, 3)]));
        assert_eq!(
            resync_action(Some(&local), None, &remote_vector, &local_vector),
            ResyncAction::Take
        );
    }

    #[test]
    fn locally_purged_key_is_deleted_again() {
        let remote = stamp(REMOTE, 2, 10);
        let (remote_vector, local_vector) = (vector([(REMOTE, 2)]), vector([(REMOTE, 2)]));
        let expected = ResyncAction::DeleteAnew { after: remote.time };
        assert_eq!(
            resync_action(None, Some((&remote, false)), &remote_vector, &local_vector),
            expected
        );
        assert_eq!(
            resync_action(None, Some((&remote, true)), &remote_vector, &local_vector),
            ResyncAction::Take
        );
        assert_eq!(
            resync_action(None, Some((&remote, false)), &remote_vector, &vector([])),
            ResyncAction::Take
        );
    }
}
