//! The first revision of a restored store.
//!
//! Users and programs remember revisions of the original store, including ones written after the backup, as entity
//! tags, cursors, watch positions and fencing tokens. The restored store must never assign one of them to another
//! write. It therefore starts far above them, and a request for an earlier revision fails as if that revision had been
//! trimmed. Records keep their original revisions, which still identify the same writes.
//!
//! Two stores restored from the same backup know nothing of each other, so the wall clock separates their revisions:
//! the first revision is at least [`REVISIONS_PER_MS`] times the milliseconds since [`EPOCH_MS`]. No store writes that
//! fast, so none catches up with a store that is restored later. The guarantee thus depends on the wall clock at the
//! time of the restore:
//!
//! ```text
//! clock       guarantee
//! correct     no revision that was ever assigned is reused, and later ones are greater
//! behind      the same with respect to the original cluster, unless it wrote `GAP` revisions after the
//!             backup. Two stores restored from one backup may share revisions if both clocks were behind
//! far ahead   as for "behind"; also, a store restored later with a correct clock starts lower
//! ```

use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::pages::page::MAX_TXN as MAX_REVISION;
use crate::types::Revision;

/// The start of 2026, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_767_225_600_000;

/// About the peak write rate of the state machine alone (`apply100_nosync` in docs/BENCHMARKS.md). With clients, a
/// quorum and disks the rate is a fraction of that. Revisions have 48 bits, which last until 2061.
const REVISIONS_PER_MS: u64 = 250;

/// Allowance for the revisions that the original cluster may have written since the backup.
const GAP: u64 = 1_000_000_000_000;

/// Returns the first revision of a store that is restored at `now_ms` from a backup at revision `last`.
pub(super) fn first_revision(last: Revision, now_ms: u64) -> Revision {
    if planted(PlantedBug::RestoreGoesOn) {
        return last;
    }
    // Skip at most half of the remaining revisions, so that another restore is always possible.
    let by_gap = last + GAP.min((MAX_REVISION - last) / 2);
    let by_clock = now_ms.saturating_sub(EPOCH_MS).saturating_mul(REVISIONS_PER_MS);
    match by_clock < MAX_REVISION {
        true => by_gap.max(by_clock),
        false => by_gap,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = EPOCH_MS + 30_000_000_000;

    #[test]
    fn later_restore_starts_above_any_revision_of_an_earlier_one() {
        let first = first_revision(42, NOW_MS);
        let later = first_revision(42, NOW_MS + 60_000);
        assert!(later - first >= 200_000 * 60, "{first}, {later}");
        assert!(later < 1 << 53, "the revision must fit into a JavaScript number");
    }

    #[test]
    fn first_revision_exceeds_the_backup_by_the_gap_for_any_clock() {
        for now_ms in [0, EPOCH_MS, NOW_MS, 4 * EPOCH_MS, u64::MAX] {
            for last in [0, 42, 1 << 40, first_revision(42, NOW_MS)] {
                let first = first_revision(last, now_ms);
                assert!(first >= last + GAP && first < MAX_REVISION, "{last} at {now_ms}: {first}");
            }
        }
    }

    #[test]
    fn repeated_restores_leave_revisions_for_writes() {
        let mut last = 0;
        for _ in 0..300 {
            last = first_revision(last, 0);
        }
        assert!(last + 100_000 < MAX_REVISION, "{last}");
    }
}
