//! Tests of users, permissions and lease ownership in the replicated state.

use super::*;
use crate::api::access::Role;
use crate::types::{
    ADMIN, AccessChange, AccessRefusal, AuthorizedOperation, Caller, LeaseId, MAX_PREFIX_BYTES,
    NotOwner, Operation,
};

fn access(change: AccessChange) -> Operation {
    Operation::Access(Box::new(change))
}

fn user(name: &str, role: &str) -> AccessChange {
    let roles = Some(vec![role.to_owned()]);
    AccessChange::SetUser { name: name.to_owned(), roles, password: None }
}

fn as_user(user: &str, epoch: u64, operation: Operation) -> Operation {
    let caller = Caller { user: user.into(), is_admin: user == "ada" };
    Operation::Judged(Arc::new(AuthorizedOperation { epoch, caller, operation }))
}

#[test]
fn write_applies_only_in_the_epoch_that_authorized_it() {
    let mut driver = Driver::new();
    assert_eq!(driver.apply(access(user("ada", ADMIN))), Outcome::None);
    assert_eq!(driver.kv.access().epoch, 1);
    let write = || put("k", "v", Condition::None);
    let outdated = [write(), as_user("ada", 0, write()), as_user("ada", 2, write())];
    for operation in outdated {
        assert_eq!(driver.apply_with_request_id(Some(("c", 1)), operation), Outcome::Outdated);
    }
    assert!(driver.value("k").is_none());
    // No session was recorded, so the reauthorized write can reuse the request id.
    let written = driver.apply_with_request_id(Some(("c", 1)), as_user("ada", 1, write()));
    std::assert_matches!(written, Outcome::Put { revision: 1, .. });
    assert_eq!(driver.apply_with_request_id(Some(("c", 1)), as_user("ada", 1, write())), written);
    assert_eq!(driver.apply(as_user("ada", 1, access(user("bob", ADMIN)))), Outcome::None);
    assert_eq!(driver.apply(as_user("ada", 1, write())), Outcome::Outdated);
}

/// Runs at the first protocol level. From level 8 on, a user who may write all keys of a lease may use it too.
#[test]
fn lease_is_usable_only_by_its_owner_or_an_admin() {
    let mut driver = Driver::new();
    let Outcome::Lease(Lease { id: unowned_lease, .. }) =
        driver.apply(Operation::LeaseGrant { ttl_ms: 1_000 })
    else {
        panic!("the lease was not granted")
    };
    driver.apply(access(user("ada", ADMIN)));
    let granted = driver.apply(as_user("bob", 1, Operation::LeaseGrant { ttl_ms: 1_000 }));
    let Outcome::Lease(Lease { id, .. }) = granted else { panic!("{granted:?}") };
    let put_with_lease = |id: LeaseId| Operation::Put {
        key: key("k"),
        value: Bytes::new(),
        condition: Condition::None,
        lifetime: Lifetime::Lease(id),
    };
    let uses =
        |id| [Operation::LeaseKeepAlive { id }, put_with_lease(id), Operation::LeaseRevoke { id }];
    for (name, lease) in [("eve", id), ("bob", unowned_lease)] {
        for operation in uses(lease) {
            let outcome = driver.apply(as_user(name, 1, operation));
            assert_eq!(outcome, Outcome::NotOwner(NotOwner(lease)), "{name}");
        }
    }
    for (name, lease) in [("bob", id), ("ada", unowned_lease)] {
        for operation in uses(lease) {
            let outcome = driver.apply(as_user(name, 1, operation));
            assert!(!matches!(outcome, Outcome::NotOwner(_)), "{name}: {outcome:?}");
        }
    }
}

#[test]
fn recreated_user_does_not_inherit_leases() {
    let mut driver = Driver::new();
    driver.apply(access(user("ada", ADMIN)));
    let mut apply_in_current_epoch = |caller: &str, operation| {
        let epoch = driver.kv.access().epoch;
        driver.apply(as_user(caller, epoch, operation))
    };
    let leases = [("bob", 1), ("eve", 2)].map(|(name, number)| {
        apply_in_current_epoch("ada", access(user(name, ADMIN)));
        let id = LeaseId::new(number).unwrap();
        apply_in_current_epoch(name, Operation::LeaseGrantAs { id, ttl_ms: 60_000 });
        id
    });
    apply_in_current_epoch("ada", access(AccessChange::RemoveUser { name: "bob".to_owned() }));
    apply_in_current_epoch("ada", access(user("bob", ADMIN)));
    let [bobs_lease, eves_lease] = leases;
    let refused = apply_in_current_epoch("bob", Operation::LeaseRevoke { id: bobs_lease });
    assert_eq!(refused, Outcome::NotOwner(NotOwner(bobs_lease)));
    let revoked = apply_in_current_epoch("eve", Operation::LeaseRevoke { id: eves_lease });
    std::assert_matches!(revoked, Outcome::Deleted { .. });
}

#[test]
fn users_survive_a_refused_change_and_a_restart() {
    let disk = MemDisk::new();
    let mut kv = open(&disk);
    let mut index = 0;
    let mut apply = |kv: &mut Kv, operation| {
        index += 1;
        let command = Command { time_ms: 1, request_id: None, operation };
        let id = LogId { term: 1, index };
        kv.apply(vec![Entry { id, payload: command.into() }]).unwrap()
    };
    apply(&mut kv, access(user("ada", ADMIN)));
    let remove = access(AccessChange::RemoveUser { name: "bob".to_owned() });
    let refused = Outcome::AccessRefused(AccessRefusal::NoUser("bob".to_owned()));
    assert_eq!(apply(&mut kv, as_user("ada", 1, remove)), [refused]);
    let before = kv.access().clone();
    if let Some(checkpoint) = kv.begin_checkpoint().unwrap() {
        kv.finish_checkpoint(checkpoint.write()).unwrap();
    }
    drop(kv);
    assert_eq!(open(&disk).access(), &before);
}

#[test]
fn role_that_exceeds_the_access_table_size_is_refused() {
    let mut driver = Driver::new();
    let set = |number: usize| {
        let prefixes = vec!["p".repeat(MAX_PREFIX_BYTES); 256];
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
