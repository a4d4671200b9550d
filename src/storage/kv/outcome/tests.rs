//! Round trips of sessions, and malformed ones.

use super::super::layout::tests::expiries;
use super::*;
use crate::types::LeaseId;
use proptest::prelude::*;

fn results() -> impl Strategy<Value = TxnResult> {
    let n = any::<u64>;
    let bytes = |len| proptest::collection::vec(any::<u8>(), len).prop_map(Bytes::from);
    let item = (bytes(1..9), n(), n(), expiries(), bytes(0..9)).prop_map(
        |(key, create_revision, mod_revision, end, value)| {
            let version = create_revision ^ 1;
            let key = Key::new(key).unwrap();
            (
                key,
                Record { create_revision, mod_revision, version, end, value, ..Record::default() },
            )
        },
    );
    prop_oneof![
        (n(), n())
            .prop_map(|(create_revision, version)| TxnResult::Put { create_revision, version }),
        n().prop_map(|count| TxnResult::Deleted { count }),
        (proptest::collection::vec(item, 0..4), any::<bool>())
            .prop_map(|(items, has_more)| TxnResult::Found { items, has_more }),
        Just(TxnResult::Forgotten),
    ]
}

fn lease_ids() -> impl Strategy<Value = LeaseId> {
    (1..=u64::MAX).prop_map(|number| LeaseId::new(number).unwrap())
}

fn outcomes() -> impl Strategy<Value = Outcome> {
    let n = any::<u64>;
    prop_oneof![
        Just(Outcome::None),
        (n(), n(), n()).prop_map(|(revision, create_revision, version)| Outcome::Put {
            revision,
            create_revision,
            version
        }),
        (n(), n()).prop_map(|(count, revision)| Outcome::Deleted { count, revision }),
        (n(), n()).prop_map(|(count, revision)| Outcome::PartlyDeleted { count, revision }),
        (any::<Option<u64>>(), n())
            .prop_map(|(current, revision)| Outcome::ConditionFailed { current, revision }),
        n().prop_map(|last_sequence| Outcome::Superseded { last_sequence }),
        (any::<bool>(), n(), proptest::collection::vec(results(), 0..6)).prop_map(
            |(succeeded, revision, results)| Outcome::Txn { succeeded, revision, results }
        ),
        (lease_ids(), n(), n(), n()).prop_map(|(id, ttl_ms, expires_at_ms, keys)| {
            Outcome::Lease(Lease { id, ttl_ms, expires_at_ms, keys })
        }),
        lease_ids().prop_map(Outcome::NoLease),
        Just(Outcome::KeyReused),
        lease_ids().prop_map(|id| Outcome::NotOwner(NotOwner(id))),
        any::<[u64; 7]>().prop_map(|n| Outcome::Stamped {
            stamp: Stamp {
                time: HybridTimestamp::from_number(n[0]),
                base: HybridTimestamp::from_number(n[1]),
                name: Dot {
                    origin: Origin::from_number(n[2]),
                    revision: n[3],
                    ordinal: n[4] as u16,
                },
                told: None,
            },
            outcome: Box::new(Outcome::Deleted { count: n[5], revision: n[6] }),
        }),
        Just(Outcome::LeaseLimit(LeaseLimit::Leases)),
        lease_ids().prop_map(|id| Outcome::LeaseLimit(LeaseLimit::Keys(id))),
        (n(), n(), n()).prop_map(|(keys, leases, revision)| Outcome::Expired {
            keys,
            leases,
            revision
        }),
    ]
}

proptest! {
    #[test]
    fn sessions_round_trip(
        (sequence, used_at, digest) in any::<(u64, u64, Option<u32>)>(),
        outcome in outcomes(),
    ) {
        let session = Session { sequence, used_at, digest, outcome };
        let bytes = Bytes::from(encode_session(&session));
        prop_assert_eq!(decode_session(&bytes), Ok(session));
        for len in 0..bytes.len() {
            prop_assert!(decode_session(&bytes.slice(..len)).is_err());
        }
    }

    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
        let _ = decode_session(&bytes.into());
    }
}

#[test]
fn large_outcome_is_stored_without_its_reads() {
    let record = Record {
        create_revision: 1,
        mod_revision: 1,
        version: 1,
        value: vec![0; MAX_SESSION_READ_BYTES].into(),
        ..Record::default()
    };
    let found = TxnResult::Found { items: vec![(Key::new("k").unwrap(), record)], has_more: false };
    let results = vec![TxnResult::Deleted { count: 7 }, found];
    let outcome = Outcome::Txn { succeeded: true, revision: 9, results };
    let session = Session { sequence: 1, used_at: 1, digest: None, outcome };
    let bytes = Bytes::from(encode_session(&session));
    let kept = vec![TxnResult::Deleted { count: 7 }, TxnResult::Forgotten];
    let outcome = Outcome::Txn { succeeded: true, revision: 9, results: kept };
    assert_eq!(decode_session(&bytes), Ok(Session { outcome, ..session }));
    assert!(bytes.len() < 64);
}
