//! Serialization of peer frames and log payloads.
//!
//! The encoding is bincode 2 (variable-length integers, little-endian). Decoding always has a size limit and must
//! consume all input. Other modules see only [`encode`] and [`decode`], so that the encoding can be replaced
//! (docs/design/protocols.md, "bincode encoding"). B-tree pages and log record headers have explicit layouts and do not
//! use this module.
//!
//! bincode's decoding limit does not count encoded bytes: it counts every integer, length and variant tag at its full
//! in-memory width. Encoding therefore checks this full-width size too, so that every release can decode whatever is
//! encoded here.

use bincode::config::{Config, standard};
use bincode::enc::write::SizeWriter;
use bincode::error::DecodeError;
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use crate::types::shared;

/// The maximum size of one value, encoded or decoded: the largest configurable user value (64 MiB), plus its key and
/// envelope. It bounds peer frames and log entries.
pub const MAX_ENCODED_BYTES: usize = 66 * 1024 * 1024;

/// An error from encoding or decoding.
#[derive(Debug, thiserror::Error)]
pub enum CodecError {
    #[error("cannot encode: {0}")]
    Encode(#[from] bincode::error::EncodeError),
    #[error("cannot decode {len_bytes} bytes: {source}")]
    Decode { len_bytes: usize, source: bincode::error::DecodeError },
    #[error("{extra_bytes} trailing bytes after the value")]
    Trailing { extra_bytes: usize },
    #[error("message of {len_bytes} bytes exceeds the limit of {MAX_ENCODED_BYTES}")]
    TooLarge { len_bytes: usize },
}

/// The most bytes that one encoded byte can count toward the decoder's limit: a small `u128` is encoded in one byte.
const MAX_DECODED_BYTES_PER_BYTE: usize = 16;

/// A higher decoding limit, for the oversized transactions that release 0.2 could write to its log but not read back.
/// They have no integer wider than 8 bytes, so the decoder's count is at most eight times their encoded size.
const OVERSIZED_LIMIT_BYTES: usize = 8 * MAX_ENCODED_BYTES;

fn configuration() -> impl Config {
    standard().with_limit::<MAX_ENCODED_BYTES>()
}

/// Checks that `value`, whose encoding has `len_bytes`, is within the decoder's limit.
fn check_decodable<T: Serialize>(value: &T, len_bytes: usize) -> Result<(), CodecError> {
    if len_bytes <= MAX_ENCODED_BYTES / MAX_DECODED_BYTES_PER_BYTE {
        return Ok(());
    }
    // The decoder's count is the size of the encoding with fixed-width integers.
    let mut counted = SizeWriter::default();
    bincode::serde::encode_into_writer(value, &mut counted, standard().with_fixed_int_encoding())?;
    match len_bytes.max(counted.bytes_written) {
        len_bytes if len_bytes > MAX_ENCODED_BYTES => Err(CodecError::TooLarge { len_bytes }),
        _ => Ok(()),
    }
}

/// The initial buffer capacity, enough for most messages. An empty buffer would grow at every field.
const EXPECTED_BYTES: usize = 512;

/// Encodes `value`.
pub fn encode<T: Serialize>(value: &T) -> Result<Vec<u8>, CodecError> {
    encode_expecting(value, EXPECTED_BYTES)
}

/// Encodes `value` into a buffer with capacity `expected_bytes`. A good estimate avoids copies; one that is too high
/// only wastes memory.
pub fn encode_expecting<T: Serialize>(
    value: &T,
    expected_bytes: usize,
) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::with_capacity(expected_bytes.min(MAX_ENCODED_BYTES));
    bincode::serde::encode_into_std_write(value, &mut bytes, configuration())?;
    check_decodable(value, bytes.len())?;
    Ok(bytes)
}

/// Appends the encoding of `value` to `bytes`. On failure, `bytes` is unchanged.
pub fn encode_append<T: Serialize>(value: &T, bytes: &mut Vec<u8>) -> Result<(), CodecError> {
    let before = bytes.len();
    let encoded = bincode::serde::encode_into_std_write(value, bytes, configuration());
    let checked = match encoded {
        Ok(len_bytes) if bytes.len() <= MAX_ENCODED_BYTES => check_decodable(value, len_bytes),
        Ok(_) => Err(CodecError::TooLarge { len_bytes: bytes.len() }),
        Err(error) => Err(error.into()),
    };
    checked.inspect_err(|_| bytes.truncate(before))
}

/// Returns the CRC-32 of the encoding of `value`, without allocating the encoding.
pub fn checksum<T: Serialize>(value: &T) -> Result<u32, CodecError> {
    struct ChecksumWriter(crc32fast::Hasher);

    impl std::io::Write for ChecksumWriter {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.update(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    let mut writer = ChecksumWriter(crc32fast::Hasher::new());
    bincode::serde::encode_into_std_write(value, &mut writer, configuration())?;
    Ok(writer.0.finalize())
}

/// Decodes a sequence of concatenated values that fills `bytes`.
pub fn decode_all<T: DeserializeOwned>(mut bytes: &[u8]) -> Result<Vec<T>, CodecError> {
    let mut values = Vec::new();
    while !bytes.is_empty() {
        values.push(decode_next(&mut bytes)?);
    }
    Ok(values)
}

/// Decodes the first value in `bytes` and advances `bytes` past it.
pub fn decode_next<T: DeserializeOwned>(bytes: &mut &[u8]) -> Result<T, CodecError> {
    let (value, used) = decode_first(bytes)?;
    *bytes = &bytes[used..];
    Ok(value)
}

/// Decodes a value that fills `bytes`.
pub fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CodecError> {
    let (value, used) = decode_first(bytes)?;
    match bytes.len() - used {
        0 => Ok(value),
        extra_bytes => Err(CodecError::Trailing { extra_bytes }),
    }
}

/// Decodes a short-lived value without copying: its keys and values are slices of `bytes`, and keep the whole buffer
/// alive.
pub fn decode_shared<T: DeserializeOwned>(bytes: &Bytes) -> Result<T, CodecError> {
    shared::within(bytes, decode)
}

/// Decodes the first value in `bytes`, and returns it with its encoded length.
fn decode_first<T: DeserializeOwned>(bytes: &[u8]) -> Result<(T, usize), CodecError> {
    let len_bytes = bytes.len();
    if len_bytes > MAX_ENCODED_BYTES {
        return Err(CodecError::TooLarge { len_bytes });
    }
    let mut decoded = bincode::serde::decode_from_slice(bytes, configuration());
    // Retry with the higher limit only if the input is long enough to exceed the normal one legitimately. A shorter
    // input that exceeds it has a false length prefix, which must not cause a large allocation.
    if matches!(decoded, Err(DecodeError::LimitExceeded))
        && len_bytes > MAX_ENCODED_BYTES / MAX_DECODED_BYTES_PER_BYTE
    {
        let oversized = standard().with_limit::<OVERSIZED_LIMIT_BYTES>();
        decoded = bincode::serde::decode_from_slice(bytes, oversized);
    }
    decoded.map_err(|source| CodecError::Decode { len_bytes, source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Command, Condition, Key, Lifetime, Operation, RequestId};
    use proptest::prelude::*;

    fn command(value: Vec<u8>) -> Command {
        Command {
            time_ms: 1,
            request_id: Some(RequestId { client: "c".into(), sequence: 7 }),
            operation: Operation::Put {
                key: Key::new(&b"k"[..]).unwrap(),
                value: Bytes::from(value),
                condition: Condition::ModRevision(3),
                lifetime: Lifetime::Ttl { ms: 9 },
            },
        }
    }

    #[test]
    fn command_round_trips() {
        let command = command(vec![0, 255, 7]);
        assert_eq!(decode::<Command>(&encode(&command).unwrap()).unwrap(), command);
        assert_eq!(checksum(&command).unwrap(), crc32fast::hash(&encode(&command).unwrap()));
    }

    #[test]
    fn only_decode_shared_borrows_from_the_input() {
        let sent = command(vec![0, 255, 7]);
        let bytes = Bytes::from(encode(&sent).unwrap());
        let slices = |decoded: Result<Command, CodecError>| {
            let decoded = decoded.unwrap();
            assert_eq!(decoded, sent);
            let Operation::Put { key, value, .. } = decoded.operation else { unreachable!() };
            [key.into_bytes(), value].map(|part| bytes.as_ptr_range().contains(&part.as_ptr()))
        };
        assert_eq!(slices(decode_shared(&bytes)), [true, true]);
        assert_eq!(slices(decode(&bytes)), [false, false]);
        assert_eq!(slices(shared::within(&"other".into(), |_| decode(&bytes))), [false, false]);
        assert!(bytes.is_unique());
    }

    #[test]
    fn concatenated_values_round_trip_unless_truncated() {
        let commands = [command(vec![1]), command(Vec::new()), command(vec![2; 300])];
        let mut bytes = Vec::new();
        let mut ends = vec![0];
        for command in &commands {
            encode_append(command, &mut bytes).unwrap();
            ends.push(bytes.len());
        }
        for len in 0..=bytes.len() {
            let complete_count = ends.iter().position(|end| *end == len);
            let decoded = decode_all::<Command>(&bytes[..len]).ok();
            assert_eq!(
                decoded,
                complete_count.map(|count| commands[..count].to_vec()),
                "truncated at {len}"
            );
        }
    }

    #[test]
    fn truncation_and_trailing_bytes_are_errors() {
        let mut bytes = encode(&command(b"value".to_vec())).unwrap();
        for len in 0..bytes.len() {
            assert!(decode::<Command>(&bytes[..len]).is_err(), "truncated at {len}");
        }
        bytes.push(0);
        std::assert_matches!(
            decode::<Command>(&bytes),
            Err(CodecError::Trailing { extra_bytes: 1 })
        );
    }

    #[test]
    fn oversized_length_is_rejected_before_allocation() {
        // A byte string that claims u64::MAX bytes (marker 253, then 8 bytes).
        let claim = [&[253u8][..], &u64::MAX.to_le_bytes()].concat();
        assert!(decode::<Bytes>(&claim).is_err());
    }

    proptest! {
        #[test]
        fn random_input_never_panics_and_decodes_the_same_when_shared(bytes in proptest::collection::vec(any::<u8>(), 0..256)) {
            let bytes = Bytes::from(bytes);
            prop_assert_eq!(decode::<Command>(&bytes).ok(), decode_shared(&bytes).ok());
        }
    }
}
