//! A past that a client gives up: what can be asked of it then, and when its changes go.

use super::*;
use crate::storage::kv::retention::RETAIN_TRIMS;
use crate::storage::kv::{CHANGES, ChangeId, PastError};

/// Five puts of one key, from revision 1 on.
fn written() -> Driver {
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
fn the_past_begins_with_the_revision_it_is_compacted_to() {
    let mut driver = written();
    assert_eq!(compact(&mut driver, 6), Outcome::RevisionToCome);
    assert_eq!(compact(&mut driver, 0), Outcome::Compacted { revision: 5 });
    assert_eq!((driver.snapshot().oldest_revision(), driver.snapshot().has_leftover()), (0, false));
    assert_eq!(compact(&mut driver, 4), Outcome::Compacted { revision: 5 });
    for revision in [0, 3, 4] {
        assert_eq!(compact(&mut driver, revision), Outcome::AlreadyCompacted);
    }
    for is_gone in [false, true] {
        let state = driver.snapshot();
        assert_eq!((state.oldest_revision(), state.has_leftover()), (4, !is_gone));
        assert!(matches!(state.get_at(&key("a"), 3), Err(PastError::Trimmed { oldest: 4 })));
        let oldest = state.get_at(&key("a"), 4).expect("it can be read").expect("it was there");
        assert_eq!(oldest.value, "4");
        let refused = state.changes(3, false).err();
        assert!(matches!(refused, Some(PastError::Trimmed { oldest: 4 })));
        let changes = state.changes(4, true).expect("they are kept");
        let revisions = changes.map(|change| change.expect("no I/O fails").revision);
        assert_eq!(revisions.collect::<Vec<_>>(), [4, 5]);
        let versions = state.versions(&key("a"), ChangeId::behind(5)).expect("it is kept");
        let revisions = versions.map(|version| version.expect("no I/O fails").revision);
        assert_eq!(revisions.collect::<Vec<_>>(), [5, 4]);
        retain(&mut driver);
    }
}

#[test]
fn who_follows_misses_nothing_until_the_leader_clears_it_away() {
    let mut driver = written();
    let at = ChangeId { revision: 2, ordinal: 0 };
    compact(&mut driver, 5);
    driver.apply(put("a", "6", Condition::None));
    let state = driver.snapshot();
    let changes = state.changes_from(at, false).expect("they are still there");
    let values = changes.map(|change| change.expect("no I/O fails").record.expect("a put").value);
    assert_eq!(values.collect::<Vec<_>>(), ["2", "3", "4", "5", "6"]);
    retain(&mut driver);
    let refused = driver.snapshot().changes_from(at, false).err();
    assert!(matches!(refused, Some(PastError::Trimmed { oldest: 5 })));
    assert_eq!(driver.snapshot().kept_changes().0, 2);
}

#[test]
fn what_was_given_up_goes_in_bounded_steps() {
    let mut driver = Driver::new();
    let puts = 3 * RETAIN_TRIMS;
    let entries = (0..puts).map(|_| driver.entry(None, put("a", "", Condition::None))).collect();
    driver.kv.apply(entries).expect("no I/O fails");
    compact(&mut driver, puts);
    let mut steps = 0;
    while driver.snapshot().keeps_too_much(0).expect("no I/O fails") {
        let before = driver.snapshot().entries(CHANGES).count() as u64;
        retain(&mut driver);
        let after = driver.snapshot().entries(CHANGES).count() as u64;
        assert!(before - after <= RETAIN_TRIMS + 512, "{before} to {after}");
        steps += 1;
    }
    assert!(steps > 1, "{steps} steps");
    assert_eq!(driver.snapshot().entries(CHANGES).count(), 1);
}
