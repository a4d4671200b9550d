//! Round-trip tests of the encodings, and decoding of malformed input.

use super::*;
use crate::eventual::Stamp;
use crate::eventual::{Dot, HybridTimestamp, Origin};
use crate::storage::StoredValue;
use crate::storage::record_head::WIDE_BYTES;
use crate::types::{Expiry, Record};
use proptest::prelude::*;

/// Generates every kind of record expiry.
pub(crate) fn expiries() -> impl Strategy<Value = Expiry> {
    prop_oneof![
        Just(Expiry::Never),
        any::<u64>().prop_map(|ms| Expiry::At { ms }),
        (1..=u64::MAX).prop_map(|id| Expiry::WithLease(lease_id(id).unwrap())),
    ]
}

pub(crate) fn authorships() -> impl Strategy<Value = Option<StoredAuthorship>> {
    let fields = (0..1_u64 << 48, 0..1_u32 << 24);
    proptest::option::of(
        fields.prop_map(|(time_ms, user_id)| StoredAuthorship { time_ms, user_id }),
    )
}

proptest! {
    #[test]
    fn records_round_trip(
        revisions in prop_oneof![
            any::<(u64, u64, u64)>(),
            any::<(u32, u32, u16)>().prop_map(|(create, since, version)| {
                (create.into(), u64::from(create) + u64::from(since), version.into())
            }),
        ],
        (end, authorship) in (expiries(), authorships()),
        (ordinal, is_deleted) in any::<(u32, bool)>(),
        value in proptest::collection::vec(any::<u8>(), 0..64),
    ) {
        let record = Record {
            create_revision: revisions.0,
            mod_revision: revisions.1,
            version: revisions.2,
            end,
            value: value.into(),
            ..Record::default()
        };
        let value = record.value.clone();
        let stored = StoredRecord { record, ordinal, is_deleted, authorship };
        let (head, len) = encode_record_head(&stored);
        prop_assert_eq!(len, crate::storage::record_head::head_len(head[0]));
        prop_assert_eq!(decode_record_head(&mut &head[..len]).map(|it| it.authorship), Ok(authorship));
        let stored = StoredRecord { authorship: None, ..stored };
        let (head, len) = encode_record_head(&stored);
        let head = Bytes::copy_from_slice(&head[..len]);
        let inline = StoredValue { head: [&head, &value].map(|b| &b[..]).concat().into(), body: Bytes::new() };
        prop_assert_eq!(decode_stamped(inline), Ok((stored.clone(), None)));
        let name = Dot { origin: Origin::new(revisions.0, 7), revision: 9, ordinal: ordinal as u16 };
        let stamp = Stamp::for_write(None, HybridTimestamp::at_ms(revisions.1), name);
        let stamp = if is_deleted { stamp } else { stamp.reissue(name) };
        let mut stamped = head.to_vec();
        add_stamp(&mut stamped, &stamp);
        for (head, stamp) in [(head, None), (stamped.into(), Some(stamp))] {
            let overflowed = StoredValue { head, body: value.clone() };
            prop_assert_eq!(decode_stamped(overflowed), Ok((stored.clone(), stamp)));
        }
    }

    #[test]
    fn narrow_encoding_is_used_only_if_numbers_fit(
        create in prop_oneof![(1u64 << 48) - 2..(1 << 48) + 2, 0..4u64],
        since in prop_oneof![(1u64 << 32) - 2..(1 << 32) + 2, 0..4u64],
        version in prop_oneof![(1u64 << 16) - 2..(1 << 16) + 2, 0..4u64],
    ) {
        let record = Record {
            create_revision: create,
            mod_revision: create + since,
            version,
            ..Record::default()
        };
        let fits = create >> 48 == 0 && since >> 32 == 0 && version >> 16 == 0;
        let (head, len) = encode_record_head(&record.clone().into());
        prop_assert_eq!(len, if fits { RECORD_HEAD_BYTES } else { 1 + WIDE_BYTES });
        prop_assert_eq!(decode_record_head(&mut &head[..len]), Ok(record.into()));
    }

    #[test]
    fn metadata_round_trips(
        applied in any::<Option<(u64, u64)>>(),
        (revision, sessions, trimmed) in any::<(u64, u64, u64)>(),
        (change_bytes, clock_ms, raised) in any::<(u64, u64, Level)>(),
        (is_compacted, has_leftover) in any::<(bool, bool)>(),
    ) {
        let applied = applied.map(|(term, index)| LogId { term, index });
        let metadata = KvMetadata {
            applied, raised, revision, sessions, trimmed, is_compacted, has_leftover, change_bytes, clock_ms,
        };
        prop_assert_eq!(KvMetadata::decode(&metadata.encode()), metadata);
    }

    #[test]
    fn leases_and_deadlines_round_trip(
        (number, ttl_ms, expires_at_ms, keys) in (1..=u64::MAX, any::<u64>(), any::<u64>(), any::<u64>()),
        key in proptest::collection::vec(any::<u8>(), 1..20),
    ) {
        let id = lease_id(number).unwrap();
        let lease = Lease { id, ttl_ms, expires_at_ms, keys };
        prop_assert_eq!(decode_lease(&encode_lease_id(id), &encode_lease(&lease)), Ok(lease));
        for due in [Due::Record(&key), Due::Lease(id)] {
            let bytes = deadline_key(expires_at_ms, due);
            prop_assert_eq!(split_deadline(&bytes), Ok((expires_at_ms, due)));
        }
        let bytes = lease_key(id, &key);
        prop_assert_eq!(key_of_lease(&bytes), Ok(&key[..]));
    }

    #[test]
    fn garbage_never_panics(bytes in proptest::collection::vec(any::<u8>(), 0..64)) {
        let (head, body) = bytes.split_at(bytes.len() / 2);
        let _ = decode_record(StoredValue {
            head: Bytes::copy_from_slice(head),
            body: Bytes::copy_from_slice(body),
        });
        let _ = (split_deadline(&bytes), decode_lease(head, body), key_of_lease(head));
        let _ = decode_log_id(&bytes.into());
    }
}
