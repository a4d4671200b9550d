//! Tests that one user cannot exhaust the leases or the sessions.

use super::*;
use crate::storage::kv::holdings::Holdings;

fn grant(driver: &mut Driver, user: &str) -> Outcome {
    driver.apply_as(user, 0, Operation::LeaseGrant { ttl_ms: 1_000 })
}

fn held_leases(driver: &mut Driver, user: &str) -> u64 {
    Holdings::Leases.get(&driver.kv.store.begin(), user.as_bytes()).unwrap()
}

#[test]
fn leases_are_counted_from_the_rise_of_the_level_until_they_end() {
    let mut driver = Driver::new();
    driver.apply(Operation::Raise { level: OLDEST_LIVE_LEVEL });
    for name in [ROOT, "ada", "bob"] {
        let (name, roles) = (name.to_owned(), Some(vec![ADMIN.to_owned()]));
        let change = AccessChange::SetUser { name, roles, password: None };
        driver.apply_as(ROOT, 0, Operation::Access(Box::new(change)));
    }
    let Outcome::Lease(Lease { id, .. }) = grant(&mut driver, "ada") else { panic!() };
    grant(&mut driver, "ada");
    driver.apply(Operation::Raise { level: NEWEST_LEVEL });
    grant(&mut driver, "ada");
    grant(&mut driver, "bob");
    assert_eq!(["ada", "bob"].map(|user| held_leases(&mut driver, user)), [3, 1]);
    driver.apply_as(ROOT, 0, Operation::LeaseRevoke { id });
    let removal = AccessChange::RemoveUser { name: "bob".into() };
    driver.apply_as(ROOT, 0, Operation::Access(Box::new(removal)));
    assert_eq!(["ada", "bob"].map(|user| held_leases(&mut driver, user)), [2, 0]);
    driver.apply_as(ROOT, 1_000, Operation::Expire);
    assert_eq!(held_leases(&mut driver, "ada"), 0);
}

#[test]
#[ignore = "long: grants 900,000 leases"]
fn user_with_most_leases_is_refused_while_others_are_not() {
    let mut driver = Driver::at_newest_level();
    let mut granted = 0;
    loop {
        let entries = Vec::from_iter((0..1_000).map(|_| {
            let operation = Operation::LeaseGrant { ttl_ms: 1_000 };
            driver.entry_of("flood", Command { time_ms: 0, request_id: None, operation })
        }));
        let outcomes = driver.kv.apply(entries).unwrap();
        granted += outcomes.iter().filter(|it| matches!(it, Outcome::Lease(_))).count();
        if outcomes.contains(&Outcome::LeaseLimit(LeaseLimit::Share)) {
            break;
        }
        checkpoint(&mut driver.kv);
        assert!(granted < 1_000_000);
    }
    assert_eq!(granted, 888_889);
    for user in ["quiet", ROOT] {
        std::assert_matches!(grant(&mut driver, user), Outcome::Lease(_));
    }
}

fn write_with_ids(driver: &mut Driver, time_ms: u64, ids: impl Iterator<Item = RequestId>) {
    let command = |id| Command { time_ms, request_id: Some(id), operation: Operation::Tick };
    let entries = ids.map(|id| driver.entry_of("any", command(id))).collect();
    driver.kv.apply(entries).unwrap();
}

#[test]
fn flood_of_one_user_leaves_the_sessions_of_another_for_five_minutes() {
    let client = |number: u64| RequestId { client: format!("c{number}"), sequence: 1 };
    let opaque = |number: u64| RequestId::opaque(&number.to_le_bytes());
    let kinds = [(client as fn(u64) -> RequestId, MAX_SESSIONS), (opaque, MAX_OPAQUE_KEYS)];
    for (id, capacity) in kinds {
        let mut driver = Driver::at_newest_level();
        let ids = |user, numbers: std::ops::Range<u64>| numbers.map(move |it| id(it).of_user(user));
        let kept = |driver: &Driver, user, numbers| {
            let is_kept =
                |id: &RequestId| driver.snapshot().session_outcome(id, None).unwrap().is_some();
            ids(user, numbers).filter(is_kept).count() as u64
        };
        write_with_ids(&mut driver, 0, ids("quiet", 0..10));
        write_with_ids(&mut driver, 1_000, ids("flood", 0..capacity + 100));
        assert_eq!(
            [kept(&driver, "quiet", 0..10), kept(&driver, "flood", 0..capacity + 100)],
            [10, capacity]
        );
        write_with_ids(&mut driver, 300_999, ids("other", 0..10));
        assert_eq!(kept(&driver, "quiet", 0..10), 10);
        write_with_ids(&mut driver, 301_000, ids("other", 10..20));
        assert_eq!(kept(&driver, "quiet", 0..10), 0);
        let sessions = driver.snapshot().entries(crate::storage::kv::sessions::SESSIONS).count();
        assert_eq!(
            sessions as u64,
            capacity + 20,
            "only those that the last writes evicted are spared"
        );
    }
}

#[test]
fn spared_session_returns_to_the_table_with_its_next_write() {
    let mut driver = Driver::at_newest_level();
    let id = |user, number: u64, sequence| {
        RequestId { client: format!("c{number}"), sequence }.of_user(user)
    };
    write_with_ids(&mut driver, 0, [id("quiet", 0, 1)].into_iter());
    write_with_ids(&mut driver, 0, (0..MAX_SESSIONS).map(|number| id("flood", number, 1)));
    write_with_ids(&mut driver, 0, [id("quiet", 0, 2)].into_iter());
    let outcome = driver.snapshot().session_outcome(&id("quiet", 0, 1), None).unwrap();
    assert_eq!(outcome, Some(Outcome::Superseded { last_sequence: 2 }));
    let txn = driver.kv.store.begin();
    let held =
        ["quiet", "flood", ""].map(|it| Holdings::SparedSessions.get(&txn, it.as_bytes()).unwrap());
    assert_eq!(held, [0, 1, 1]);
}
