//! Tests of history compaction: which revisions stay readable, and when the changes are removed.

use super::*;
use crate::storage::kv::retention::MAX_TRIMS_PER_RETAIN;
use crate::storage::kv::{CHANGES, ChangeId, HistoryError};

/// Returns a store with five puts of one key, at revisions 1 to 5.
fn store_with_five_puts() -> Driver {
    let mut driver = Driver::new();
    for value in 1..6 {
        driver.apply(put("a", &value.to_string(), Condition::None));
    }
    driver
}

fn compact(driver: &mut Driver, revision: Revision) -> Outcome {
    driver.apply(Operation::Compact { revision })
}

fn retain(driver: &mut Driver) {
    driver.apply(Operation::Retain(Retention::default()));
}

#[test]
fn history_starts_at_the_compaction_revision() {
    let mut driver = store_with_five_puts();
    assert_eq!(compact(&mut driver, 6), Outcome::RevisionToCome);
    assert_eq!(compact(&mut driver, 0), Outcome::Compacted { revision: 5 });
    assert_eq!((driver.snapshot().oldest_revision(), driver.snapshot().has_leftover()), (0, false));
    assert_eq!(compact(&mut driver, 4), Outcome::Compacted { revision: 5 });
    for revision in [0, 3, 4] {
        assert_eq!(compact(&mut driver, revision), Outcome::AlreadyCompacted);
    }
    for is_removed in [false, true] {
        let state = driver.snapshot();
        assert_eq!((state.oldest_revision(), state.has_leftover()), (4, !is_removed));
        std::assert_matches!(state.get_at(&key("a"), 3), Err(HistoryError::Trimmed { oldest: 4 }));
        let oldest = state.get_at(&key("a"), 4).expect("the revision is retained").unwrap();
        assert_eq!(oldest.value, "4");
        let refused = state.changes(3, false).err();
        std::assert_matches!(refused, Some(HistoryError::Trimmed { oldest: 4 }));
        let changes = state.changes(4, true).expect("the changes are retained");
        let revisions = changes.map(|change| change.unwrap().revision);
        assert_eq!(revisions.collect::<Vec<_>>(), [4, 5]);
        let versions = state
            .versions(&key("a"), ChangeId::after_revision(5))
            .expect("the revision is retained");
        let revisions = versions.map(|version| version.unwrap().revision);
        assert_eq!(revisions.collect::<Vec<_>>(), [5, 4]);
        retain(&mut driver);
    }
}

#[test]
fn watcher_can_read_compacted_changes_until_they_are_removed() {
    let mut driver = store_with_five_puts();
    let at = ChangeId { revision: 2, ordinal: 0 };
    compact(&mut driver, 5);
    driver.apply(put("a", "6", Condition::None));
    let state = driver.snapshot();
    let changes = state.changes_from(at, false).expect("the changes are not removed yet");
    let values = changes.map(|change| change.unwrap().record.unwrap().value);
    assert_eq!(values.collect::<Vec<_>>(), ["2", "3", "4", "5", "6"]);
    retain(&mut driver);
    let refused = driver.snapshot().changes_from(at, false).err();
    std::assert_matches!(refused, Some(HistoryError::Trimmed { oldest: 5 }));
    assert_eq!(driver.snapshot().kept_changes().0, 2);
}

#[test]
fn compacted_changes_are_removed_in_bounded_steps() {
    let mut driver = Driver::new();
    let puts = 3 * MAX_TRIMS_PER_RETAIN;
    let entries = (0..puts).map(|_| driver.entry(None, put("a", "", Condition::None))).collect();
    driver.kv.apply(entries).unwrap();
    compact(&mut driver, puts);
    let mut steps = 0;
    while driver.snapshot().needs_trimming(0).unwrap() {
        let before = driver.snapshot().entries(CHANGES).count() as u64;
        retain(&mut driver);
        let after = driver.snapshot().entries(CHANGES).count() as u64;
        assert!(before - after <= MAX_TRIMS_PER_RETAIN + 512, "{before} to {after}");
        steps += 1;
    }
    assert!(steps > 1, "{steps} steps");
    assert_eq!(driver.snapshot().entries(CHANGES).count(), 1);
}
