//! The first revision of a restored store.
//!
//! Users and programs remember revisions of the original store, including ones written after the backup, as entity
//! tags, cursors, watch positions and fencing tokens. The restored store must never assign one of them to another
//! write. It therefore starts far above them, and a request for an earlier revision fails as if that revision had been
//! trimmed. Records keep their original revisions, which still identify the same writes.
//!
//! Two stores restored from the same backup know nothing of each other, so the wall clock separates their revisions.
//! A restore starts at the *ceiling*, a revision that rises by [`REVISIONS_PER_MS`]. No store writes that fast, so none
//! catches up with a store that is restored later. A restored store records its ceiling, and the next restore continues
//! it: restores consume revisions by the time between them, not by their number.
//!
//! ```text
//! clock       guarantee
//! correct     no revision that was ever assigned is reused, and later ones are greater
//! behind      the same with respect to the original cluster, unless its writes after the backup exceed the gap.
//!             Two stores restored from one backup may share revisions if both clocks were behind
//! far ahead   as for "behind"; also, a store restored later with a correct clock starts lower
//! ```

use crate::planted_bugs::{PlantedBug, planted};
use crate::storage::engine::WriteTxn;
use crate::storage::error::StorageError;
use crate::storage::kv::{REVISION_CEILING, SYSTEM};
use crate::storage::migrate::revisions::lead_over_ceiling;
use crate::storage::pages::page::MAX_TXN as MAX_REVISION;
use crate::types::Revision;

/// The start of 2026, in milliseconds since the Unix epoch.
const EPOCH_MS: u64 = 1_767_225_600_000;

/// About the peak write rate of the state machine alone (`apply100_nosync` in docs/BENCHMARKS.md). With clients, a
/// quorum and disks the rate is a fraction of that. Revisions have 48 bits, which last until 2061.
const REVISIONS_PER_MS: u64 = 250;

/// Allowance for the revisions that a cluster without a ceiling may have written since the backup.
const FIRST_GAP: u64 = 1_000_000_000_000;

/// The same for a cluster with a ceiling, if the clock is evidently wrong. 48 bits hold over 25,000 of them.
const GAP: u64 = 10_000_000_000;

/// The ceiling at a wall-clock time.
#[derive(Clone, Copy, Debug)]
struct Ceiling {
    revision: Revision,
    unix_ms: u64,
}

impl Ceiling {
    const AT_EPOCH: Ceiling = Ceiling { revision: 0, unix_ms: EPOCH_MS };

    /// Returns `None` for an earlier time, and for one at which the revisions are exhausted.
    fn at(self, unix_ms: u64) -> Option<Ceiling> {
        let rise = unix_ms.checked_sub(self.unix_ms)?.saturating_mul(REVISIONS_PER_MS);
        Some(Ceiling { revision: self.revision.saturating_add(rise), unix_ms })
            .filter(|it| it.revision < MAX_REVISION)
    }
}

/// Returns the first revision of a store that is restored at `now_ms`, and records it. The backup has the revision
/// `last`, and its last command is from `taken_at_ms`.
pub(super) fn first_revision(
    txn: &mut WriteTxn<'_>,
    last: Revision,
    taken_at_ms: u64,
    now_ms: u64,
) -> Result<Revision, StorageError> {
    if planted(PlantedBug::RestoreGoesOn) {
        return Ok(last);
    }
    let recorded = match txn.get(SYSTEM, REVISION_CEILING)?.unwrap_or_default().as_chunks() {
        (&[revision, unix_ms], []) => Some(Ceiling {
            revision: u64::from_le_bytes(revision),
            unix_ms: u64::from_le_bytes(unix_ms),
        }),
        _ => None,
    };
    let Ceiling { revision, unix_ms } = next_ceiling(recorded, last, taken_at_ms, now_ms);
    txn.put(SYSTEM, REVISION_CEILING, [revision, unix_ms].map(u64::to_le_bytes).as_flattened())?;
    Ok(revision)
}

fn next_ceiling(
    recorded: Option<Ceiling>,
    last: Revision,
    taken_at_ms: u64,
    now_ms: u64,
) -> Ceiling {
    // Skip at most half of the remaining revisions, so that another restore is always possible.
    let skip = |from: Revision, gap: u64| from + gap.min((MAX_REVISION - from) / 2);
    let start = recorded.unwrap_or(Ceiling::AT_EPOCH);
    let now = start.at(now_ms).unwrap_or(start);
    let revision = match recorded {
        None => {
            let then = start.at(taken_at_ms).unwrap_or(start).revision;
            let lead = lead_over_ceiling(last, then, FIRST_GAP);
            skip(now.revision, lead).max(skip(last, FIRST_GAP))
        }
        Some(_) if now.revision > last && now_ms >= taken_at_ms => now.revision,
        Some(_) => skip(now.revision.max(last), GAP),
    };
    Ceiling { revision, ..now }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = EPOCH_MS + 30_000_000_000;

    #[test]
    fn later_restore_of_any_generation_starts_above_all_earlier_revisions() {
        let mut stores = vec![next_ceiling(None, 42, NOW_MS, NOW_MS)];
        for minute in 1..100 {
            let (source, newest) = (stores[(minute * 7 / 11) as usize], stores[stores.len() - 1]);
            let next = next_ceiling(
                Some(source),
                source.revision + 1_000,
                source.unix_ms + 10,
                NOW_MS + minute * 60_000,
            );
            assert!(next.revision >= newest.revision + 200_000 * 60, "{newest:?}, {next:?}");
            stores.push(next);
        }
        assert!(next_ceiling(None, 42, NOW_MS, NOW_MS + 6_000_000).revision > stores[99].revision);
    }

    #[test]
    fn restores_of_a_store_that_release_0_4_restored_are_ordered() {
        let last = next_ceiling(None, 42, NOW_MS, NOW_MS).revision;
        let [first, second] = [1, 2].map(|n| {
            next_ceiling(None, last + n, NOW_MS + n * 1_000, NOW_MS + n * 60_000).revision
        });
        assert!(second >= first + 200_000 * 60, "{first}, {second}");
    }

    #[test]
    fn wrong_clock_leaves_a_gap() {
        let restored = next_ceiling(None, 42, NOW_MS, NOW_MS);
        for now_ms in [0, EPOCH_MS, NOW_MS + 500, 4 * EPOCH_MS, u64::MAX] {
            for (recorded, last, gap) in [
                (None, 42, FIRST_GAP),
                (None, 1 << 46, FIRST_GAP),
                (Some(restored), restored.revision + 9, GAP),
            ] {
                let first = next_ceiling(recorded, last, NOW_MS + 1_000, now_ms).revision;
                assert!(first >= last + gap && first < MAX_REVISION, "{last} at {now_ms}: {first}");
            }
        }
    }

    #[test]
    fn ten_thousand_restores_use_less_than_half_of_the_revisions() {
        let clocks: [fn(u64) -> u64; 3] = [|ms| ms, |_| 0, |ms| ms * (ms / 1_000 % 2)];
        for clock in clocks {
            let mut store = next_ceiling(None, 42, NOW_MS, NOW_MS);
            for ms in (1..=10_000).map(|second| NOW_MS + second * 1_000) {
                let last = store.revision + 100;
                store = next_ceiling(Some(store), last, ms - 1, clock(ms));
                assert!(store.revision > last && store.revision < MAX_REVISION / 2);
            }
        }
    }
}
