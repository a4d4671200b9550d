//! The protobuf messages that etcd stores in its buckets `key` and `lease`.

use bytes::Bytes;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost::{Message, length_delimiter_len};

use crate::types::Record;

/// A key as of one revision. For a deletion only the key is set.
#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(int64, tag = "2")]
    pub create_revision: i64,
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    #[prost(int64, tag = "4")]
    pub version: i64,
    #[prost(bytes = "bytes", tag = "5")]
    pub value: Bytes,
    #[prost(int64, tag = "6")]
    pub lease: i64,
}

/// A lease and its granted TTL in seconds.
#[derive(Clone, PartialEq, Message)]
pub struct Lease {
    #[prost(int64, tag = "1")]
    pub id: i64,
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

impl KeyValue {
    /// Converts a record to etcd's form, which has no deadlines other than those of leases.
    pub fn of(key: Bytes, record: Record) -> KeyValue {
        KeyValue {
            key,
            create_revision: record.create_revision as i64,
            mod_revision: record.mod_revision as i64,
            version: record.version as i64,
            lease: record.lease().map_or(0, |id| id.number() as i64),
            value: record.value,
        }
    }

    /// Returns the encoded size of a converted record, given the record without its value and the value's length.
    pub fn len_bytes(key: &[u8], record: &Record, value_bytes: usize) -> usize {
        let field_bytes = |len_bytes| match len_bytes {
            0 => 0,
            _ => 1 + length_delimiter_len(len_bytes) + len_bytes,
        };
        let numbers = KeyValue::of(Bytes::new(), record.clone()).encoded_len();
        numbers + field_bytes(key.len()) + field_bytes(value_bytes)
    }

    pub fn read(bytes: &[u8]) -> Option<KeyValue> {
        KeyValue::decode(bytes).ok()
    }

    pub fn write(&self, buffer: &mut Vec<u8>) {
        self.encode_raw(buffer);
    }
}

impl Lease {
    pub fn read(bytes: &[u8]) -> Option<Lease> {
        Lease::decode(bytes).ok()
    }

    pub fn write(&self) -> Vec<u8> {
        self.encode_to_vec()
    }
}

/// Maximum number of bytes before the key in an encoded [`KeyValue`].
pub const MAX_KEY_OFFSET: usize = 1 + 10;

/// Returns the offset and length of the key, the first field of an encoded [`KeyValue`]. Needs only the first
/// [`MAX_KEY_OFFSET`] bytes.
pub fn locate_key(mut encoded: &[u8]) -> Option<(u64, u64)> {
    let total_len = encoded.len();
    let field = decode_key(&mut encoded).ok()?;
    let len = decode_varint(&mut encoded).ok()?;
    (field == (1, WireType::LengthDelimited)).then_some(((total_len - encoded.len()) as u64, len))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Expiry, LeaseId};

    #[test]
    fn record_length_is_computed_without_its_value() {
        let expiries = [
            Expiry::Never,
            Expiry::At { ms: 7 },
            Expiry::WithLease(LeaseId::new(u64::MAX).unwrap()),
        ];
        for (end, value_bytes) in expiries.into_iter().zip([0, 127, 70_000]) {
            let (create_revision, mod_revision) = (300, u64::MAX >> 20);
            let record =
                Record { create_revision, mod_revision, version: 1, end, ..Record::default() };
            let predicted = KeyValue::len_bytes(b"a key", &record, value_bytes);
            let whole = Record { value: vec![7; value_bytes].into(), ..record };
            let mut encoded = Vec::new();
            KeyValue::of("a key".into(), whole).write(&mut encoded);
            assert_eq!(encoded.len(), predicted, "{value_bytes} bytes");
        }
    }
}
