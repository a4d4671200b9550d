//! Conversion of records to [`Entry`], and upper bounds on their size as JSON.

use crate::api::item::{Entry, VersionKind, write_bytes};
use crate::types::{Authorship, Key, Record};
use conure_node::actors::messages::{ChangeKind, Version};

/// The longest JSON encoding of one byte: `\u001f`. Base64 is shorter.
const MAX_JSON_BYTES_PER_BYTE: usize = 6;

/// The length from which a value is examined for a closer bound.
const MIN_EXAMINED_BYTES: usize = 256 * 1024;

/// An upper bound on the field names, numbers and punctuation of one item.
const FRAME_BYTES: usize = 304;

/// Returns an upper bound on the JSON size of an entry with `len_bytes` of key and value.
pub(crate) fn max_json_bytes(len_bytes: usize) -> usize {
    len_bytes * MAX_JSON_BYTES_PER_BYTE + FRAME_BYTES
}

/// Returns an upper bound on the JSON size of a record's entry.
pub(crate) fn max_item_bytes(key: &Key, record: &Record, key_only: bool) -> usize {
    let value_bytes = if key_only { 0 } else { max_value_bytes(&record.value) };
    max_json_bytes(key.as_bytes().len()) + max_user_bytes(&record.authorship) + value_bytes
}

/// Returns an upper bound on the JSON size of a version's user, whose name has no control characters.
pub(crate) fn max_user_bytes(authorship: &Authorship) -> usize {
    authorship.user.as_ref().map_or(0, |user| 2 * user.len())
}

/// Returns an upper bound on the memory of a value and its JSON.
pub(crate) fn max_value_bytes(value: &[u8]) -> usize {
    if value.len() < MIN_EXAMINED_BYTES {
        return value.len() * MAX_JSON_BYTES_PER_BYTE;
    }
    // Apart from control characters, a byte takes at most two.
    let control_bytes = value.iter().filter(|byte| **byte < b' ').count();
    3 * value.len() + (MAX_JSON_BYTES_PER_BYTE - 2) * control_bytes
}

pub(crate) fn record_entry<'a>(key: &'a Key, record: &'a Record, key_only: bool) -> Entry<'a> {
    let entry = Entry::of_record(record).with_key(key.as_bytes());
    if key_only { entry } else { entry.with_value(&record.value) }
}

/// Writes the same JSON as serializing [`record_entry`], but in a fraction of serde's time. This is the hot path of
/// large ranges.
pub(crate) fn write_record(out: &mut Vec<u8>, key: &Key, record: &Record, key_only: bool) {
    out.push(b'{');
    write_bytes(out, "key", key.as_bytes());
    if !key_only {
        out.push(b',');
        write_bytes(out, "value", &record.value);
    }
    let expires_at_ms = record.expires_at_ms();
    let mut digits = std::fmt::NumBuffer::new();
    for (name, number) in [
        (",\"mod_revision\":", Some(record.mod_revision)),
        (",\"create_revision\":", Some(record.create_revision)),
        (",\"version\":", Some(record.version)),
        (",\"expires_at_ms\":", expires_at_ms),
    ] {
        if let Some(number) = number {
            out.extend_from_slice(name.as_bytes());
            out.extend_from_slice(number.format_into(&mut digits).as_bytes());
        }
    }
    if let Some(lease) = record.lease() {
        out.extend_from_slice(format!(",\"lease\":\"{lease}\"").as_bytes());
    }
    if let Some(time_ms) = record.authorship.time_ms {
        out.extend_from_slice(b",\"time_ms\":");
        out.extend_from_slice(time_ms.format_into(&mut digits).as_bytes());
    }
    if let Some(user) = &record.authorship.user {
        out.push(b',');
        write_bytes(out, "user", user.as_bytes());
    }
    out.push(b'}');
}

/// Converts one version in a key's history to an entry.
pub(crate) fn version_entry(version: &Version) -> Entry<'_> {
    let entry = version.record.as_ref().map(|record| Entry {
        mod_revision: None,
        ..Entry::of_record(record).with_value(&record.value)
    });
    let kind = match version.kind {
        ChangeKind::Put => VersionKind::Put,
        ChangeKind::Delete => VersionKind::Delete,
        ChangeKind::Expire => VersionKind::Expire,
    };
    Entry { kind: Some(kind), revision: Some(version.revision), ..entry.unwrap_or_default() }
        .with_authorship(&version.authorship)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::prelude::*;

    use super::*;
    use crate::types::{Expiry, LeaseId};

    fn bytes(min_len: usize) -> impl Strategy<Value = Bytes> {
        let text = "[a\"\\\\\n\u{1f}\u{7f}\u{2028}é]{0,40}".prop_map(Bytes::from);
        let any = proptest::collection::vec(any::<u8>(), 0..40).prop_map(Bytes::from);
        prop_oneof![text, any]
            .prop_filter("keys must not be empty", move |bytes| bytes.len() >= min_len)
    }

    proptest! {
        #[test]
        fn write_record_matches_serde_output(
            (key, value) in (bytes(1), bytes(0)),
            [create_revision, mod_revision, version, number] in any::<[u64; 4]>(),
            (end, key_only) in (0..3, any::<bool>()),
            (time_ms, user) in any::<(Option<u64>, Option<String>)>(),
        ) {
            let end = match (end, LeaseId::new(number)) {
                (1, _) => Expiry::At { ms: number },
                (2, Some(id)) => Expiry::WithLease(id),
                _ => Expiry::Never,
            };
            let (key, authorship) = (Key::new(key).unwrap(), Authorship { time_ms, user: user.map(Into::into) });
            let record = Record { create_revision, mod_revision, version, end, value, authorship };
            let mut written = Vec::new();
            write_record(&mut written, &key, &record, key_only);
            let expected = serde_json::to_string(&record_entry(&key, &record, key_only)).unwrap();
            prop_assert_eq!(String::from_utf8(written).unwrap(), expected);
        }
    }
}
