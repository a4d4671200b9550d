//! Tests of leases, whose keys expire together and atomically.

use super::*;
use crate::storage::kv::ChangeKind;

/// Returns a put that attaches its key to a lease.
fn put_with_lease(text: &str, id: LeaseId) -> Operation {
    let (key, value) = (key(text), Bytes::from_static(b"v"));
    Operation::Put { key, value, condition: Condition::None, lifetime: Lifetime::Lease(id) }
}

impl Driver {
    fn grant_at(&mut self, time_ms: u64, ttl_ms: u64) -> LeaseId {
        match self.apply_at(time_ms, Operation::LeaseGrant { ttl_ms }) {
            Outcome::Lease(Lease { id, .. }) => id,
            other => panic!("{other:?}"),
        }
    }

    fn lease(&self, id: LeaseId) -> Option<Lease> {
        self.snapshot().lease(id).unwrap()
    }
}

#[test]
fn lease_and_its_keys_expire_together_in_one_revision() {
    let mut driver = Driver::new();
    let id = driver.grant_at(1_000, 500);
    assert_eq!(driver.snapshot().revision(), 0, "a grant takes no revision");
    driver.apply_at(1_000, put_with_lease("a", id));
    driver.apply_at(1_000, put_with_lease("b", id));
    driver.apply_at(1_000, put("other", "", Condition::None));
    // A keep-alive at the deadline succeeds, because no entry has expired the lease.
    let renewed = driver.apply_at(1_500, Operation::LeaseKeepAlive { id });
    let lease = Lease { id, ttl_ms: 500, expires_at_ms: 2_000, keys: 2 };
    assert_eq!((renewed, driver.lease(id)), (Outcome::Lease(lease), Some(lease)));
    let nothing = Outcome::Expired { keys: 0, leases: 0, revision: 3 };
    assert_eq!(driver.apply_at(1_999, Operation::Expire), nothing);
    let before = driver.snapshot();
    let expiry_outcome = Outcome::Expired { keys: 2, leases: 1, revision: 4 };
    assert_eq!(driver.apply_at(2_000, Operation::Expire), expiry_outcome);
    let state = driver.snapshot();
    let changes: Vec<_> = state.changes(4, true).unwrap().map(|change| change.unwrap()).collect();
    let events: Vec<_> = changes.iter().map(|it| (it.revision, it.kind, it.key.clone())).collect();
    let expired = |text| (4, ChangeKind::Expire, key(text));
    assert_eq!(events, [expired("a"), expired("b")]);
    assert_eq!(changes[0].previous.as_ref().unwrap().lease(), Some(id));
    assert!(before.get(&key("a")).unwrap().is_some() && driver.value("other").is_some());
    assert_eq!((driver.lease(id), driver.deadline_count()), (None, 0));
    // An expired lease cannot be revived.
    for operation in
        [Operation::LeaseKeepAlive { id }, Operation::LeaseRevoke { id }, put_with_lease("a", id)]
    {
        assert_eq!(driver.apply_at(2_000, operation), Outcome::NoLease(id));
    }
    assert_eq!(driver.snapshot().revision(), 4);
}

#[test]
fn a_client_may_choose_an_id_that_no_lease_has() {
    let mut driver = Driver::new();
    // Clients see lease ids as signed numbers.
    let id = LeaseId::new(-7i64 as u64).unwrap();
    let grant = |ttl_ms| Operation::LeaseGrantAs { id, ttl_ms };
    let lease = Lease { id, ttl_ms: 500, expires_at_ms: 1_500, keys: 0 };
    assert_eq!(driver.apply_at(1_000, grant(500)), Outcome::Lease(lease));
    driver.apply_at(1_000, put_with_lease("a", id));
    let conflict = Outcome::ConditionFailed { current: None, revision: 1 };
    assert_eq!(driver.apply_at(1_200, grant(9_000)), conflict);
    assert_eq!(
        driver.lease(id),
        Some(Lease { keys: 1, ..lease }),
        "the existing lease is unchanged"
    );
    driver.apply_at(1_500, Operation::Expire);
    let again = Lease { ttl_ms: 9_000, expires_at_ms: 10_500, ..lease };
    assert_eq!(
        driver.apply_at(1_500, grant(9_000)),
        Outcome::Lease(again),
        "the ID is free again after expiry"
    );
}

#[test]
fn generated_ids_are_positive_with_16_digits_from_level_7() {
    let mut driver = Driver::new();
    let ill_formed = |driver: &mut Driver| {
        let ids = (0..64).map(|_| driver.grant_at(0, 100).number() as i64);
        ids.filter(|id| *id < 0 || format!("{id:x}").len() != 16).count()
    };
    // Below level 7, ids have any form, as in release 0.1, because all members must generate the same ids.
    assert!((16..48).contains(&ill_formed(&mut driver)));
    driver.apply_at(0, Operation::Raise { level: 7 });
    assert_eq!(ill_formed(&mut driver), 0);
}

#[test]
fn a_revoked_lease_deletes_its_keys_and_an_empty_one_takes_no_revision() {
    let mut driver = Driver::new();
    let (id, empty) = (driver.grant_at(0, 500), driver.grant_at(0, 500));
    assert_ne!(id, empty);
    driver.apply_at(0, put_with_lease("b", id));
    driver.apply_at(0, put_with_lease("a", id));
    let revoked = driver.apply_at(0, Operation::LeaseRevoke { id });
    assert_eq!(revoked, Outcome::Deleted { count: 2, revision: 3 });
    let state = driver.snapshot();
    let kinds = state.changes(3, false).unwrap().map(|change| change.unwrap().kind);
    assert_eq!(kinds.collect::<Vec<_>>(), [ChangeKind::Delete; 2]);
    let revoked = driver.apply_at(0, Operation::LeaseRevoke { id: empty });
    assert_eq!(revoked, Outcome::Deleted { count: 0, revision: 3 });
    assert_eq!((driver.snapshot().lease_count(), driver.deadline_count()), (0, 0));
}

#[test]
fn last_put_determines_the_lease_of_a_key() {
    let mut driver = Driver::new();
    let (first, second) = (driver.grant_at(0, 100), driver.grant_at(0, 200));
    for text in ["stays", "moves", "no ttl", "own ttl", "deleted"] {
        driver.apply_at(0, put_with_lease(text, first));
    }
    driver.apply_at(0, put_with_lease("moves", second));
    driver.apply_at(0, put("no ttl", "", Condition::None));
    let lifetime = Lifetime::Ttl { ms: 300 };
    let (value, condition) = (Bytes::new(), Condition::None);
    driver.apply_at(0, Operation::Put { key: key("own ttl"), value, condition, lifetime });
    driver.apply_at(0, Operation::Delete { key: key("deleted"), condition });
    let keys = |driver: &Driver, id| driver.lease(id).map(|lease| lease.keys);
    assert_eq!((keys(&driver, first), keys(&driver, second)), (Some(1), Some(1)));
    driver.apply_at(100, Operation::Expire);
    let exists = ["stays", "moves", "no ttl", "own ttl"].map(|text| driver.value(text).is_some());
    assert_eq!(exists, [false, true, true, true]);
    driver.apply_at(300, Operation::Expire);
    let exists = ["moves", "no ttl", "own ttl"].map(|text| driver.value(text).is_some());
    assert_eq!((exists, driver.snapshot().lease_count()), ([false, true, false], 0));
}

#[test]
fn transaction_with_a_missing_lease_writes_nothing() {
    let mut driver = Driver::new();
    let id = driver.grant_at(0, 100);
    let missing = LeaseId::new(u64::MAX).unwrap();
    let put = |text, id| TxnOp::Put {
        key: key(text),
        value: Bytes::new(),
        lifetime: Lifetime::Lease(id),
    };
    let txn = |success| Operation::Txn(Txn::new(vec![], success, vec![put("c", missing)]).unwrap());
    let refused = driver.apply_at(0, txn(vec![put("a", id), put("b", missing)]));
    assert_eq!((refused, driver.snapshot().revision()), (Outcome::NoLease(missing), 0));
    // A missing lease in the branch that is not taken is ignored.
    let outcome = driver.apply_at(0, txn(vec![put("a", id), put("b", id)]));
    std::assert_matches!(outcome, Outcome::Txn { succeeded: true, revision: 1, .. });
    assert_eq!(driver.lease(id).map(|lease| lease.keys), Some(2));
}

#[test]
fn lease_key_count_is_limited_and_all_keys_expire_at_once() {
    let mut driver = Driver::new();
    driver.apply_at(0, Operation::Raise { level: 10 });
    let id = driver.grant_at(0, 100);
    let name = |n: u64| format!("{n:05}");
    let puts: Vec<Entry> = (0..Rules::at(FIRST_LEVEL).max_lease_keys)
        .map(|n| driver.entry(None, put_with_lease(&name(n), id)))
        .collect();
    driver.kv.apply(puts).unwrap();
    let full = Outcome::LeaseLimit(LeaseLimit::Keys(id));
    assert_eq!(driver.apply_at(0, put_with_lease("one more", id)), full);
    std::assert_matches!(
        driver.apply_at(0, put_with_lease(&name(7), id)),
        Outcome::Put { version: 2, .. }
    );
    let more = TxnOp::Put { key: key("x"), value: "".into(), lifetime: Lifetime::Lease(id) };
    let txn = Txn::new(vec![], vec![more], vec![]).unwrap();
    assert_eq!(driver.apply_at(0, Operation::Txn(txn)), full);
    driver.apply_at(0, Operation::Delete { key: key(&name(9)), condition: Condition::None });
    std::assert_matches!(driver.apply_at(0, put_with_lease("x", id)), Outcome::Put { .. });
    driver.apply_at(0, Operation::Raise { level: 11 });
    driver.apply_at(0, put_with_lease("one more", id));

    let revision = driver.snapshot().revision() + 1;
    let expiry_outcome =
        Outcome::Expired { keys: Rules::at(FIRST_LEVEL).max_lease_keys + 1, leases: 1, revision };
    assert_eq!(driver.apply_at(100, Operation::Expire), expiry_outcome);
    assert_eq!(driver.snapshot().records(&KeyRange::default(), false, true).count(), 0);
}

#[test]
fn lease_count_is_limited_and_leases_are_listed_in_pages() {
    let mut driver = Driver::new();
    // Use the lower limit that applies below level 7: granting [`MAX_LEASES`] would take a minute.
    let limit = Rules::at(FIRST_LEVEL).max_leases;
    let grants: Vec<Entry> =
        (0..limit).map(|_| driver.entry(None, Operation::LeaseGrant { ttl_ms: 1_000 })).collect();
    driver.kv.apply(grants).unwrap();
    let full = Outcome::LeaseLimit(LeaseLimit::Leases);
    assert_eq!(driver.apply_at(0, Operation::LeaseGrant { ttl_ms: 1_000 }), full);
    let state = driver.snapshot();
    let (mut listed, mut after) = (0, None);
    loop {
        let page: Vec<Lease> =
            state.leases(after).take(10_000).map(|lease| lease.unwrap()).collect();
        assert!(page.is_sorted_by(|a, b| a.id < b.id));
        let Some(last) = page.last() else { break };
        assert!(Some(page[0].id) > after);
        (listed, after) = (listed + page.len() as u64, Some(last.id));
    }
    assert_eq!((listed, state.lease_count()), (limit, limit));
    // The leases expire in bounded steps.
    let batch = EXPIRE_BATCH_KEYS as u64;
    let expiry_outcome = Outcome::Expired { keys: 0, leases: batch, revision: 0 };
    assert_eq!(driver.apply_at(1_000, Operation::Expire), expiry_outcome);
    assert_eq!(driver.snapshot().lease_count(), limit - batch);
    // Level 7 raises the limit.
    driver.apply_at(1_000, Operation::Raise { level: 7 });
    for _ in 0..=batch {
        driver.grant_at(1_000, 1_000);
    }
    assert_eq!(driver.snapshot().lease_count(), limit + 1);
}

#[test]
fn lease_keys_are_listed_after_a_given_key() {
    let mut driver = Driver::new();
    let (id, next) = (driver.grant_at(0, 100), driver.grant_at(0, 100));
    for text in ["c", "a", "b", &"k".repeat(MAX_KEY_BYTES)] {
        driver.apply_at(0, put_with_lease(text, id));
    }
    driver.apply_at(0, put_with_lease("d", next));
    let state = driver.snapshot();
    let keys = |after: Option<&Key>| -> Vec<Key> {
        state.lease_keys(id, after).map(|key| key.unwrap()).collect()
    };
    let longest = key(&"k".repeat(MAX_KEY_BYTES));
    assert_eq!(keys(None), [key("a"), key("b"), key("c"), longest.clone()]);
    assert_eq!(keys(Some(&key("b"))), [key("c"), longest.clone()]);
    assert_eq!(keys(Some(&longest)), []);
}

#[test]
fn range_delete_exceeding_retention_detaches_keys_from_leases() {
    let retention = Retention { changes: 100, bytes: 1 << 30, age_ms: None };
    let mut driver = Driver { kv: open_with(&MemDisk::new(), retention), next_index: 0 };
    let id = driver.grant_at(0, 100);
    for n in 0..700 {
        driver.apply_at(0, put_with_lease(&format!("k{n:03}"), id));
    }
    driver.apply_at(0, put_with_lease("a", id));
    let deleted = driver.apply_at(0, Operation::DeleteRange { range: KeyRange::prefix("k") });
    assert_eq!(deleted, Outcome::Deleted { count: 700, revision: 702 });
    assert_eq!(driver.lease(id).map(|lease| lease.keys), Some(1));
    let expiry_outcome = Outcome::Expired { keys: 1, leases: 1, revision: 703 };
    assert_eq!(driver.apply_at(100, Operation::Expire), expiry_outcome);
}
