//! Who may do what, as a part of the state.

use super::*;
use crate::api::access::Role;
use crate::types::{
    ADMIN, AccessChange, AccessRefusal, Caller, Judged, LeaseId, MAX_PREFIX_BYTES, MAX_PREFIXES,
    NotOwner, Operation,
};

fn access(change: AccessChange) -> Operation {
    Operation::Access(Box::new(change))
}

fn user(name: &str, role: &str) -> AccessChange {
    let roles = Some(vec![role.to_owned()]);
    AccessChange::SetUser { name: name.to_owned(), roles, password: None }
}

fn by(user: &str, epoch: u64, operation: Operation) -> Operation {
    let caller = Caller { user: user.into(), is_admin: user == "ada" };
    Operation::Judged(Arc::new(Judged { epoch, caller, operation }))
}

#[test]
fn a_write_counts_by_the_rules_that_it_was_judged_by_or_not_at_all() {
    let mut driver = Driver::new();
    assert_eq!(driver.apply(access(user("ada", ADMIN))), Outcome::None);
    assert_eq!(driver.kv.access().epoch, 1);
    let write = || put("k", "v", Condition::None);
    let outdated = [write(), by("ada", 0, write()), by("ada", 2, write())];
    for operation in outdated {
        assert_eq!(driver.apply_as(Some(("c", 1)), operation), Outcome::Outdated);
    }
    assert!(driver.value("k").is_none());
    // Judged anew it is sent under the same name, of which nothing was kept.
    let written = driver.apply_as(Some(("c", 1)), by("ada", 1, write()));
    assert!(matches!(written, Outcome::Put { revision: 1, .. }), "{written:?}");
    assert_eq!(driver.apply_as(Some(("c", 1)), by("ada", 1, write())), written);
    assert_eq!(driver.apply(by("ada", 1, access(user("bob", ADMIN)))), Outcome::None);
    assert_eq!(driver.apply(by("ada", 1, write())), Outcome::Outdated);
}

#[test]
fn a_lease_is_its_owners() {
    let mut driver = Driver::new();
    let Outcome::Lease(Lease { id: older, .. }) =
        driver.apply(Operation::LeaseGrant { ttl_ms: 1_000 })
    else {
        panic!("a grant")
    };
    driver.apply(access(user("ada", ADMIN)));
    let granted = driver.apply(by("bob", 1, Operation::LeaseGrant { ttl_ms: 1_000 }));
    let Outcome::Lease(Lease { id, .. }) = granted else { panic!("{granted:?}") };
    let with = |id: LeaseId| Operation::Put {
        key: key("k"),
        value: Bytes::new(),
        condition: Condition::None,
        lifetime: Lifetime::Lease(id),
    };
    let uses = |id| [Operation::LeaseKeepAlive { id }, with(id), Operation::LeaseRevoke { id }];
    for (who, lease) in [("eve", id), ("bob", older)] {
        for operation in uses(lease) {
            let outcome = driver.apply(by(who, 1, operation));
            assert_eq!(outcome, Outcome::NotOwner(NotOwner(lease)), "{who}");
        }
    }
    for (who, lease) in [("bob", id), ("ada", older)] {
        for operation in uses(lease) {
            let outcome = driver.apply(by(who, 1, operation));
            assert!(!matches!(outcome, Outcome::NotOwner(_)), "{who}: {outcome:?}");
        }
    }
}

#[test]
fn a_later_user_of_the_same_name_gets_no_lease_of_the_former() {
    let mut driver = Driver::new();
    driver.apply(access(user("ada", ADMIN)));
    let mut as_of_now = |who: &str, operation| {
        let epoch = driver.kv.access().epoch;
        driver.apply(by(who, epoch, operation))
    };
    let leases = [("bob", 1), ("eve", 2)].map(|(name, number)| {
        as_of_now("ada", access(user(name, ADMIN)));
        let id = LeaseId::new(number).expect("not 0");
        as_of_now(name, Operation::LeaseGrantAs { id, ttl_ms: 60_000 });
        id
    });
    as_of_now("ada", access(AccessChange::RemoveUser { name: "bob".to_owned() }));
    as_of_now("ada", access(user("bob", ADMIN)));
    let [of_bob, of_eve] = leases;
    let refused = as_of_now("bob", Operation::LeaseRevoke { id: of_bob });
    assert_eq!(refused, Outcome::NotOwner(NotOwner(of_bob)));
    let revoked = as_of_now("eve", Operation::LeaseRevoke { id: of_eve });
    assert!(matches!(revoked, Outcome::Deleted { .. }), "{revoked:?}");
}

#[test]
fn users_outlast_a_restart_and_a_refused_change_leaves_them() {
    let disk = MemDisk::new();
    let mut kv = open(&disk);
    let mut index = 0;
    let mut apply = |kv: &mut Kv, operation| {
        index += 1;
        let command = Command { time_ms: 1, request_id: None, operation };
        let id = LogId { term: 1, index };
        kv.apply(vec![Entry { id, payload: command.into() }]).expect("no I/O fails")
    };
    apply(&mut kv, access(user("ada", ADMIN)));
    let remove = access(AccessChange::RemoveUser { name: "bob".to_owned() });
    let refused = Outcome::AccessRefused(AccessRefusal::NoUser("bob".to_owned()));
    assert_eq!(apply(&mut kv, by("ada", 1, remove)), [refused]);
    let before = kv.access().clone();
    if let Some(checkpoint) = kv.begin_checkpoint().expect("no I/O fails") {
        kv.finish_checkpoint(checkpoint.write()).expect("no I/O fails");
    }
    drop(kv);
    assert_eq!(open(&disk).access(), &before);
}

#[test]
fn roles_that_would_outgrow_their_place_are_refused_and_the_store_goes_on() {
    let mut driver = Driver::new();
    let set = |number: usize| {
        let prefixes = vec!["p".repeat(MAX_PREFIX_BYTES); MAX_PREFIXES];
        let role = Role { read: prefixes.clone(), write: prefixes, ..Role::default() };
        access(AccessChange::SetRole { name: format!("role{number}"), role })
    };
    for number in 0..15 {
        assert_eq!(driver.apply(set(number)), Outcome::None);
    }
    assert_eq!(driver.apply(set(15)), Outcome::AccessRefused(AccessRefusal::TooLarge));
    assert_eq!((driver.kv.access().roles.len(), driver.kv.access().epoch), (15, 15));
    driver.apply(access(AccessChange::RemoveRole { name: "role0".to_owned() }));
    assert_eq!(driver.apply(set(15)), Outcome::None);
}
