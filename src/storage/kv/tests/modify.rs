//! Adds, touches and copies. `tests/http/manual` has their ordinary cases, and the simulator checks them against a model.

use crate::storage::kv::commit::MAX_SCANNED_KEYS;
use std::time::Duration;

use super::{Driver, key, put};
use crate::storage::migrate::{FIRST_LEVEL, Rules};
use crate::types::*;

fn modify(name: &str, modification: Modification) -> Operation {
    Operation::Modify {
        key: key(name),
        condition: Condition::None,
        modification: Box::new(modification),
    }
}

fn add(name: &str, increment: Increment) -> Operation {
    modify(name, Modification::Add(increment))
}

fn touch(name: &str, ttl_ms: u64) -> Operation {
    modify(name, Modification::Touch { ttl_ms })
}

fn copy(from: &str, to: &str, is_rename: bool) -> Operation {
    modify(from, Modification::Copy { to: key(to), overwrites: false, is_rename })
}

fn cause(outcome: &Outcome) -> Option<ModifyRefusal> {
    if let Outcome::NotModified { cause, .. } = outcome { Some(*cause) } else { None }
}

fn put_leased(driver: &mut Driver, name: &str) -> LeaseId {
    let Outcome::Lease(Lease { id, .. }) = driver.apply(Operation::LeaseGrant { ttl_ms: 1_000 })
    else {
        panic!()
    };
    driver.apply(Operation::Put {
        key: key(name),
        value: "1".into(),
        condition: Condition::None,
        lifetime: Lifetime::Lease(id),
    });
    id
}

#[test]
fn only_decimal_integers_are_counters() {
    let mut driver = Driver::new();
    for (stored, sum) in [
        (" 41\r\n", "42"),
        ("+007", "8"),
        ("-1", "0"),
        ("-9223372036854775808", "-9223372036854775807"),
    ] {
        driver.apply(put("n", stored, Condition::None));
        driver.apply(add("n", 1.into()));
        assert_eq!(driver.value("n").unwrap(), sum);
    }
    for stored in ["", " ", "1.0", "1e3", "0x10", "1 2", "\"1\"", "9223372036854775808"] {
        driver.apply(put("n", stored, Condition::None));
        assert_eq!(cause(&driver.apply(add("n", (-1).into()))), Some(ModifyRefusal::NotAnInteger));
        assert_eq!(driver.value("n").unwrap(), stored);
    }
}

#[test]
fn a_retry_returns_every_kind_of_outcome_although_the_keys_are_gone() {
    let mut driver = Driver::new();
    let lease = put_leased(&mut driver, "leased");
    driver.apply(put("large", &"x".repeat(9_000), Condition::None));
    let in_txn = |name| ExtendedOp::Add { key: key(name), increment: (-2).into() };
    let txn = |success| {
        Operation::ExtendedTxn(ExtendedTxn::new(Vec::new(), success, Vec::new()).unwrap())
    };
    let cases = [
        (add("n", Increment::by(-3).with_ttl(Duration::from_secs(1))), None),
        (
            add("n", Increment::by(4).at_most(0)),
            Some(ModifyRefusal::OutOfBounds { current: -3, ttl_ms: Some(1_000) }),
        ),
        (add("n", i64::MIN.into()), Some(ModifyRefusal::Overflow { current: -3 })),
        (add("leased", 1.into()), None),
        (touch("leased", 1), Some(ModifyRefusal::Leased(lease))),
        (touch("absent", 1), Some(ModifyRefusal::NoKey)),
        (touch("large", 1_000), None),
        (copy("n", "large", true), Some(ModifyRefusal::TargetExists)),
        (txn(vec![in_txn("n"), in_txn("m")]), None),
        (txn(vec![in_txn("n"), in_txn("large")]), Some(ModifyRefusal::NotAnInteger)),
    ];
    let send_all = |driver: &mut Driver| -> Vec<Outcome> {
        let numbered = cases.iter().enumerate();
        numbered
            .map(|(client, (operation, _))| {
                driver.apply_with_request_id(Some((&client.to_string(), 1)), operation.clone())
            })
            .collect()
    };
    let first = send_all(&mut driver);
    assert_eq!(first.iter().map(cause).collect::<Vec<_>>(), cases.each_ref().map(|case| case.1));
    assert_eq!(driver.value("n").unwrap(), "-5");
    driver.apply(Operation::DeleteRange { range: KeyRange::default() });
    assert_eq!(send_all(&mut driver), first);
    assert_eq!(driver.value("n"), None);
}

#[test]
fn only_a_touch_moves_a_deadline_and_an_overdue_key_counts_as_missing() {
    let mut driver = Driver::new();
    let count = || add("n", Increment::by(1).with_ttl(Duration::from_millis(500)));
    for (time_ms, operation, deadline) in [
        (1_000, count(), Some(1_500)),
        (1_200, count(), Some(1_500)),
        (1_499, touch("n", 501), Some(2_000)),
        (2_000, touch("n", 500), None),
        (3_000, count(), Some(3_500)),
        (3_500, count(), Some(4_000)),
        (4_000, copy("n", "m", false), None),
    ] {
        driver.apply_at(time_ms, operation);
        assert_eq!(
            driver.snapshot().get(&key("n")).unwrap().map(|it| it.end),
            deadline.map(|ms| Expiry::At { ms })
        );
        assert_eq!(driver.deadline_count(), usize::from(deadline.is_some()));
    }
}

#[test]
fn copies_join_the_lease_up_to_its_limit_and_a_rename_needs_no_room() {
    let mut driver = Driver::new();
    let id = put_leased(&mut driver, "a");
    for number in 1..Rules::at(FIRST_LEVEL).max_lease_keys {
        driver.apply(copy("a", &number.to_string(), false));
    }
    assert_eq!(driver.apply(copy("a", "b", false)), Outcome::LeaseLimit(LeaseLimit::Keys(id)));
    driver.apply(copy("a", "b", true));
    assert_eq!((driver.value("a"), driver.value("b")), (None, Some("1".into())));
    std::assert_matches!(
        driver.apply(Operation::LeaseRevoke { id }),
        Outcome::Deleted { count: 4_096, .. }
    );
    assert_eq!(driver.value("b"), None);
}

#[test]
fn touches_of_large_values_are_applied_in_several_steps() {
    let mut driver = Driver::new();
    driver.apply(put("large", &"x".repeat(4 << 20), Condition::None));
    let entries: Vec<_> = (0..9).map(|_| driver.entry(None, touch("large", 1_000))).collect();
    assert_eq!(driver.kv.apply_some(&entries).unwrap().len(), 4);
    assert_eq!(driver.kv.apply(entries[4..].to_vec()).unwrap().len(), 5);
    assert_eq!(driver.snapshot().get(&key("large")).unwrap().unwrap().version, 10);
}

#[test]
fn comparisons_of_large_ranges_are_applied_in_several_steps() {
    let mut driver = Driver::new();
    for number in 0..1_000 {
        driver.apply(put(&format!("k{number}"), "", Condition::None));
    }
    let all = RangeCompare {
        range: KeyRange::prefix("k"),
        is: Relation::Equal,
        to: RangeOperand::Version(1),
    };
    let txn = NestedTxn { compare: vec![all; MAX_SCANNED_KEYS / 2_000], ..NestedTxn::default() };
    let operation = Operation::Nested(Box::new(TxnPart::Txn(txn)));
    let entries: Vec<_> = (0..5).map(|_| driver.entry(None, operation.clone())).collect();
    assert_eq!(driver.kv.apply_some(&entries).unwrap().len(), 2);
    assert_eq!(driver.kv.apply(entries[2..].to_vec()).unwrap().len(), 3);
}
