//! Tests of quotas with nested prefixes, for which the model's keys are too short.

use proptest::prelude::*;

use super::*;
use crate::storage::kv::model::Model;

fn set_quota(prefix: &str, bytes: Option<u64>, keys: Option<u64>) -> Operation {
    let prefix = Bytes::copy_from_slice(prefix.as_bytes());
    Operation::SetQuota { prefix, limits: Some(QuotaLimits { bytes, keys }) }
}

/// Returns the start of the refusal's message, or "ok".
fn result(outcome: Outcome) -> String {
    let Outcome::QuotaExceeded(exceeded) = outcome else { return "ok".into() };
    exceeded.to_string().split(';').next().unwrap().replace("quota exceeded: the prefix ", "")
}

#[test]
fn limit_is_exact_and_a_write_that_does_not_grow_passes() {
    let mut driver = Driver::at_newest_level();
    driver.apply(put("a/1", "1234567", Condition::None));
    driver.apply(set_quota("a/", Some(20), None));
    let mut write = |key, value| result(driver.apply(put(key, value, Condition::None)));
    assert_eq!(
        write("a/2", "12345678"),
        r#""a/" uses 10 of 20 bytes, and this write would add 11"#
    );
    assert_eq!([write("a/2", "1234567"), write("a/2", "7654321"), write("a0", "x")], ["ok"; 3]);
    driver.apply(set_quota("a/", Some(5), Some(1)));
    let mut write = |key, value| result(driver.apply(put(key, value, Condition::None)));
    assert_eq!(write("a/2", "123"), "ok");
    assert_eq!(write("a/2", "1234"), r#""a/" uses 16 of 5 bytes, and this write would add 1"#);
}

#[test]
fn retry_of_a_refused_write_stays_refused() {
    let mut driver = Driver::at_newest_level();
    driver.apply(set_quota("a/", Some(1), None));
    let refused = driver.apply_with_request_id(Some(("c", 1)), put("a/1", "", Condition::None));
    std::assert_matches!(refused, Outcome::QuotaExceeded(_));
    driver.apply(Operation::SetQuota { prefix: "a/".into(), limits: None });
    assert_eq!(
        driver.apply_with_request_id(Some(("c", 1)), put("a/1", "", Condition::None)),
        refused
    );
}

#[test]
fn number_of_quotas_is_limited() {
    let mut driver = Driver::at_newest_level();
    let mut txn = driver.kv.store.begin();
    for number in 0..MAX_QUOTAS {
        let limits = Some(QuotaLimits::default());
        crate::storage::kv::store_quota(&mut txn, number.to_string().as_bytes(), limits).unwrap();
    }
    txn.commit().unwrap();
    driver.kv.quotas = crate::storage::kv::Quotas::load(&driver.kv.store.snapshot()).unwrap();
    let outcomes = ["7", "new"].map(|prefix| driver.apply(set_quota(prefix, Some(1), None)));
    assert_eq!(outcomes, [Outcome::None, Outcome::QuotaRefused(QuotaRefusal::TooMany)]);
}

#[test]
fn quota_of_a_member_ends_with_its_membership() {
    let mut driver = Driver::at_newest_level();
    let set_members = |driver: &mut Driver, members: &[NodeId]| {
        let payload = Payload::Membership { entry: Bytes::new(), members: members.to_vec() };
        let entry = Entry { payload, ..driver.entry(None, Operation::Tick) };
        driver.kv.apply(vec![entry]).unwrap();
    };
    set_members(&mut driver, &[1, 2, 3]);
    for (node_id, bytes) in [(1, 10), (2, 20), (3, 30), (4, 40), (3, 0)] {
        driver.apply(Operation::SetMemberQuota { node_id, bytes });
    }
    set_members(&mut driver, &[1, 3]);
    assert_eq!(driver.snapshot().member_quotas().unwrap(), [(1, 10)].into());
}

fn operations() -> impl Strategy<Value = Operation> {
    let (prefix, name) = ("[ab]{0,3}", || "[ab]{1,4}".prop_map(|text| key(&text)));
    let put = (name(), "x{0,6}").prop_map(|(key, value)| TxnPart::Put {
        key,
        value: Some(value.into()),
        lifetime: Some(Lifetime::Unbounded),
        with_previous: false,
    });
    let delete = (name(), name()).prop_map(|(start, end)| {
        let [start, end] = [start, end].map(|key| Bytes::copy_from_slice(key.as_bytes()));
        TxnPart::Delete { range: KeyRange { start, end: Some(end) }, with_previous: false }
    });
    let txn = proptest::collection::vec(prop_oneof![4 => put, 1 => delete], 1..5)
        .prop_map(|success| TxnPart::Txn(NestedTxn { compare: vec![], success, failure: vec![] }));
    let limits = (proptest::option::of(0..60_u64), proptest::option::of(0..8_u64));
    prop_oneof![
        8 => txn.prop_map(|txn| Operation::Nested(Box::new(txn))),
        2 => (name(), name(), any::<bool>()).prop_map(|(key, to, is_rename)| Operation::Modify {
            key,
            condition: Condition::None,
            modification: Box::new(Modification::Copy { to, overwrites: true, is_rename }),
        }),
        2 => (prefix, limits).prop_map(|(prefix, (bytes, keys))| set_quota(&prefix, bytes, keys)),
        1 => prefix.prop_map(|prefix| Operation::SetQuota { prefix: prefix.into(), limits: None }),
    ]
}

proptest! {
    /// The short history makes commits roll back and split.
    #[test]
    fn nested_quotas_match_the_model_however_commits_are_grouped(
        operations in proptest::collection::vec(operations(), 1..120),
        entries_per_commit in 1..20_usize,
    ) {
        let mut model = Model::new(5);
        let mut driver = Driver { kv: open_with(&MemDisk::new(), model.retention()), next_index: 0 };
        let operations = [Operation::Raise { level: NEWEST_LEVEL }].into_iter().chain(operations);
        let entries = Vec::from_iter(operations.map(|operation| driver.entry(None, operation)));
        for entries in entries.chunks(entries_per_commit) {
            let expected = Vec::from_iter(entries.iter().map(|entry| model.apply(entry)));
            prop_assert_eq!(driver.kv.apply(entries.to_vec()).unwrap(), expected);
        }
        let records = driver.snapshot().records(&KeyRange::default(), false, false);
        let records = records.map(Result::unwrap).map(|(key, it)| (key.as_bytes().to_vec(), it));
        prop_assert!(records.eq(model.current().clone()));
    }
}
