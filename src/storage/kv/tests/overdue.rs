//! The parts of the rule for overdue keys that the model lacks: its limit, restores and eventually consistent stores.

use super::*;
use crate::eventual::Origin;
use crate::eventual::step::Step;
use crate::storage::kv::overdue::MAX_RANGE_DEADLINES;

/// Stores the counters `00000`, `00001` and so on, and lets their TTL run out.
fn add_overdue_keys(driver: &mut Driver, count: usize) {
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    let puts = (0..count).map(|number| Operation::Put {
        key: key(&format!("{number:05}")),
        value: "3".into(),
        condition: Condition::None,
        lifetime: Lifetime::Ttl { ms: 1 },
    });
    let entries = puts.map(|put| driver.entry(None, put)).collect();
    driver.kv.apply(entries).unwrap();
    driver.apply_at(1, Operation::Tick);
}

#[test]
fn backlog_limits_the_expiry_of_ranges_but_not_of_single_keys() {
    let mut driver = Driver::new();
    add_overdue_keys(&mut driver, MAX_RANGE_DEADLINES + 3);
    let single = KeyRange::only(&key(&MAX_RANGE_DEADLINES.to_string()));
    for (range, count) in [(single, 0), (KeyRange::default(), 2)] {
        let outcome = driver.apply(Operation::DeleteRange { range });
        assert_eq!(outcome, Outcome::Deleted { count, revision: driver.snapshot().revision() });
    }
    assert_eq!(driver.deadline_count(), 0);
}

#[test]
fn restore_can_stop_between_an_expiry_and_the_write_that_caused_it() {
    let mut driver = Driver::new();
    add_overdue_keys(&mut driver, 1);
    let create = put("00000", "new", Condition::Absent);
    driver.kv.last_revision = 3;
    driver.apply_with_request_id(Some(("c", 1)), create.clone());
    assert_eq!((driver.snapshot().revision(), driver.value("00000")), (3, None));
    // The restored store has not seen the request.
    driver.kv.last_revision = Revision::MAX;
    let retried = driver.apply_with_request_id(Some(("c", 1)), create);
    assert_eq!(retried, Outcome::Put { revision: 4, create_revision: 4, version: 1 });
}

#[test]
fn eventually_consistent_store_follows_the_rule() {
    let mut driver = Driver::new();
    driver.apply(Operation::Replica(Step::Begin { origin: Origin::new(1, 0) }.into()));
    add_overdue_keys(&mut driver, 2);
    let refused = driver.apply_at(1, put("00000", "new", Condition::Present));
    std::assert_matches!(refused, Outcome::ConditionFailed { current: None, .. });
    let revision = driver.snapshot().revision() + 2;
    let created = driver.apply_at(1, put("00001", "new", Condition::Absent));
    std::assert_matches!(created, Outcome::Stamped { stamp, .. } if stamp.name.revision == revision);
    assert_eq!(
        created.unstamped(),
        Outcome::Put { revision, create_revision: revision, version: 1 }
    );
}
